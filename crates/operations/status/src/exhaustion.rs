//! Finds the limit that a running server or agent has reached, which it may be unable to report itself.

use isopod_host::cgroups::{CGROUP_MOUNT, Membership};
use serde::Serialize;
use std::path::Path;

/// Something of which the process can get no more.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum Exhausted {
    FileDescriptors,
    Pids,
}

impl Exhausted {
    pub(crate) fn of(pid: i32) -> Option<Self> {
        let read = |path: &Path| std::fs::read_to_string(path).ok();
        let descriptors = std::fs::read_dir(format!("/proc/{pid}/fd")).map_or(0, Iterator::count);
        find(pid, descriptors, read)
    }

    pub(crate) fn problem(self, role: &str) -> String {
        match self {
            Self::FileDescriptors => {
                format!(
                    "the {role} has run out of file descriptors: raise its limit (LimitNOFILE, or `prlimit --nofile`)"
                )
            }
            Self::Pids => format!(
                "the {role} has run out of PIDs: raise the limit of its cgroup (TasksMax, or pids.max)"
            ),
        }
    }
}

fn find(pid: i32, descriptors: usize, read: impl Fn(&Path) -> Option<String>) -> Option<Exhausted> {
    let of_process = |file: &str| read(Path::new(&format!("/proc/{pid}/{file}"))).unwrap_or_default();
    let limits = of_process("limits");
    let soft = limits.lines().find_map(|line| line.strip_prefix("Max open files")?.split_whitespace().next());
    if soft.and_then(|soft| soft.parse().ok()).is_some_and(|soft: usize| descriptors >= soft) {
        return Some(Exhausted::FileDescriptors);
    }
    let cgroups = of_process("cgroup");
    let (mount, cgroup) = match Membership::v1(&cgroups, "pids") {
        Some(own) => (Path::new(CGROUP_MOUNT).join("pids"), own.relative_path()),
        None => (CGROUP_MOUNT.into(), Membership::v2(&cgroups)?.relative_path()),
    };
    let is_full = |cgroup: &Path| {
        let number = |file: &str| read(&mount.join(cgroup).join(file))?.trim().parse::<u64>().ok();
        number("pids.max").zip(number("pids.current")).is_some_and(|(max, current)| current >= max)
    };
    Path::new(cgroup).ancestors().any(is_full).then_some(Exhausted::Pids)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reached_limit_of_the_process_or_of_an_enclosing_cgroup_is_found() {
        let found = |descriptors, current: &str| {
            find(7, descriptors, |path| match path.to_str()? {
                "/proc/7/limits" => {
                    Some("Max open files            1024                 4096                 files\n".into())
                }
                "/proc/7/cgroup" => Some("0::/system.slice/isopod.service\n".into()),
                "/sys/fs/cgroup/system.slice/isopod.service/pids.max" => Some("max\n".into()),
                "/sys/fs/cgroup/system.slice/pids.max" => Some("100\n".into()),
                "/sys/fs/cgroup/system.slice/pids.current" => Some(current.into()),
                _ => None,
            })
        };
        assert_eq!(found(1023, "99\n"), None);
        assert_eq!(found(1024, "99\n"), Some(Exhausted::FileDescriptors));
        assert_eq!(found(1023, "100\n"), Some(Exhausted::Pids));
    }
}
