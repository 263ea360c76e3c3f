//! Pressure stall information (PSI, KEP-4205): how long the tasks of a cgroup have waited for CPU, memory or I/O.
//!
//! Only cgroup v2 has it, and only if the kernel's PSI is enabled.

use std::fs;

use isopod_cri::v1::{PsiData, PsiStats};

use super::{Cgroups, Layout};

impl Cgroups {
    /// The pressure on `cpu`, `memory` or `io` in a cgroup; `/` is the whole node.
    pub(crate) fn pressure(&self, path: &str, resource: &str) -> Option<PsiStats> {
        let Layout::V2(root) = &self.layout else { return None };
        let file = root.join(path.trim_start_matches('/')).join(format!("{resource}.pressure"));
        let text = fs::read_to_string(file).ok()?;
        Some(PsiStats { full: line(&text, "full"), some: Some(line(&text, "some")?) })
    }

    /// The parent cgroup of all pods.
    pub(crate) fn of_pods(&self) -> String {
        self.path(isopod_kubelet_core::cgroup::ROOT)
    }
}

/// Parses a line such as `some avg10=0.00 avg60=0.00 avg300=0.00 total=0`. The total stays in microseconds.
fn line(text: &str, kind: &str) -> Option<PsiData> {
    let fields = text.lines().find_map(|line| line.strip_prefix(kind))?;
    let value =
        |name: &str| fields.split_whitespace().find_map(|field| field.strip_prefix(name)?.strip_prefix('='));
    let average = |name: &str| value(name)?.parse::<f64>().ok();
    Some(PsiData {
        total: value("total")?.parse().ok()?,
        avg10: average("avg10")?,
        avg60: average("avg60")?,
        avg300: average("avg300")?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn psi_is_read_where_the_kernel_provides_it() {
        let root = tempfile::tempdir().unwrap();
        let groups = Cgroups::new(Layout::V2(root.path().to_owned()), "");
        fs::write(root.path().join("cpu.pressure"), "some avg10=1.50 avg60=0.25 avg300=0.00 total=77\n")
            .unwrap();
        let some = Some(PsiData { total: 77, avg10: 1.5, avg60: 0.25, avg300: 0.0 });
        assert_eq!(groups.pressure("/", "cpu"), Some(PsiStats { full: None, some }));
        assert_eq!(groups.pressure("/", "io"), None);
    }
}
