//! The Kubernetes version that the server reports, and the ordering of API versions.

use std::cmp::Reverse;

use isopod_api::release::{Release, Selection};

/// The version that the server reports, which `--version=VERSION` may have set.
pub(crate) fn reported() -> &'static str {
    isopod_metrics::ProcessInfo::get().map_or(Release::current().git_version(), |info| info.git_version)
}

/// The fields of `/version`, in upstream's order.
pub fn version_info(selection: &Selection, git_version: &str) -> [(&'static str, String); 13] {
    let platform = if cfg!(target_arch = "aarch64") { "linux/arm64" } else { "linux/amd64" };
    let Selection { binary, emulated, min_compatibility, .. } = *selection;
    let [binary, emulated, oldest] =
        [binary, emulated, min_compatibility].map(|release| release.minor().to_string());
    [
        ("major", "1"),
        ("minor", &binary),
        ("emulationMajor", "1"),
        ("emulationMinor", &emulated),
        ("minCompatibilityMajor", "1"),
        ("minCompatibilityMinor", &oldest),
        ("gitVersion", git_version),
        ("gitCommit", ""),
        ("gitTreeState", "clean"),
        ("buildDate", "1970-01-01T00:00:00Z"),
        ("goVersion", ""),
        ("compiler", "rustc"),
        ("platform", platform),
    ]
    .map(|(key, value)| (key, value.to_owned()))
}

/// Rank of a version among others, the highest preferred: `v2`, `v1`, `v2beta1`, `v1alpha1`, then all other names in
/// alphabetical order.
pub(crate) fn priority(version: &str) -> (u8, u32, u32, Reverse<String>) {
    let other = (0, 0, 0, Reverse(version.to_owned()));
    let Some(rest) = version.strip_prefix('v') else { return other };
    let digits = |text: &str| text.find(|c: char| !c.is_ascii_digit()).unwrap_or(text.len());
    let (major, rest) = rest.split_at(digits(rest));
    let (level, minor) = if let Some(minor) = rest.strip_prefix("beta") {
        (2, minor)
    } else if let Some(minor) = rest.strip_prefix("alpha") {
        (1, minor)
    } else {
        (3, rest)
    };
    let number = |text: &str| text.parse::<u32>().ok().filter(|_| !text.starts_with('0'));
    match (number(major), number(minor)) {
        (Some(major), None) if level == 3 && minor.is_empty() => (3, major, 0, Reverse(String::new())),
        (Some(major), Some(minor)) if level < 3 => (level, major, minor, Reverse(String::new())),
        _ => other,
    }
}

#[cfg(test)]
mod tests {
    use super::priority;

    #[test]
    fn versions_are_ranked_as_upstream_ranks_them() {
        let mut versions =
            ["foo1", "v1alpha2", "v10", "v2", "foo10", "v11beta2", "v10beta3", "v12alpha1", "v1"];
        versions.sort_by_key(|version| std::cmp::Reverse(priority(version)));
        let want = ["v10", "v2", "v1", "v11beta2", "v10beta3", "v12alpha1", "v1alpha2", "foo1", "foo10"];
        assert_eq!(versions, want);
    }
}
