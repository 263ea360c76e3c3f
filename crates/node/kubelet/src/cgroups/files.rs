//! Changes one cgroup, and tolerates a missing controller.

use std::fs;
use std::io;
use std::path::Path;

use isopod_host::cgroups::files;

pub(super) fn put(dir: &Path, file: &str, value: &str) -> io::Result<()> {
    if !isopod_host::userns::may_use_controller(file) {
        return Ok(());
    }
    let path = dir.join(file);
    match fs::write(&path, value) {
        // Without the controller the limit is not enforced, but the pod still runs. The error is then EACCES, since
        // files cannot be created in the cgroup filesystem.
        Err(_) if !path.exists() => Ok(()),
        Err(e) => Err(io::Error::new(e.kind(), format!("write {value:?} to {}: {e}", path.display()))),
        Ok(()) => Ok(()),
    }
}

pub(super) fn enable_controllers(parent: &Path) {
    // Each write takes the kernel's lock on all cgroups, even if it changes nothing.
    let disabled = files::disabled_controllers(parent).ok();
    let is_disabled = |name: &&str| disabled.as_ref().is_none_or(|names| names.iter().any(|own| own == name));
    for controller in ["cpu", "memory", "pids", "cpuset", "io", "hugetlb"].into_iter().filter(is_disabled) {
        // Enable controllers one by one, because a missing one fails the whole write.
        let _ = files::enable(parent, &[controller]);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// sysfs and the cgroup filesystem are both kernfs, and refuse new files alike.
    #[test]
    fn a_limit_without_its_controller_is_left_out() {
        put(Path::new("/sys/kernel"), "pids.max", "1").unwrap();
        assert!(put(Path::new("/sys/kernel"), "mm", "1").is_err());
    }

    #[test]
    fn only_a_disabled_controller_is_enabled() {
        let parent = tempfile::tempdir().unwrap();
        let control = parent.path().join("cgroup.subtree_control");
        fs::write(parent.path().join("cgroup.controllers"), "cpuset cpu memory\n").unwrap();
        for (before, after) in [("cpuset cpu memory\n", "cpuset cpu memory\n"), ("cpuset memory\n", "+cpu")] {
            fs::write(&control, before).unwrap();
            enable_controllers(parent.path());
            assert_eq!(fs::read_to_string(&control).unwrap(), after);
        }
    }
}
