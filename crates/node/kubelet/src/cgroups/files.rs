//! Reads, writes and removes the files and directories of one cgroup.

use std::fs;
use std::io;
use std::path::Path;

pub(super) fn number(dir: &Path, file: &str) -> Option<u64> {
    fs::read_to_string(dir.join(file)).ok()?.trim().parse().ok()
}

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
    for c in ["cpu", "memory", "pids", "cpuset", "io", "hugetlb"] {
        // Enable controllers one by one, because a missing one fails the whole write.
        let _ = fs::write(parent.join("cgroup.subtree_control"), format!("+{c}"));
    }
}

/// A new v1 cpuset has no CPU and no NUMA node; it takes its parent's.
pub(super) fn inherit_cpuset(dir: &Path) -> io::Result<()> {
    for file in ["cpuset.cpus", "cpuset.mems"] {
        let own = fs::read_to_string(dir.join(file)).unwrap_or_default();
        if !own.trim().is_empty() {
            continue;
        }
        if let Some(parent) = dir.parent() {
            let value = fs::read_to_string(parent.join(file)).unwrap_or_default();
            put(dir, file, value.trim())?;
        }
    }
    Ok(())
}

pub(super) fn remove(dir: &Path) -> io::Result<()> {
    let entries = match fs::read_dir(dir) {
        Ok(entries) => entries,
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(()),
        Err(e) => return Err(e),
    };
    for e in entries {
        let e = e?;
        if e.file_type()?.is_dir() {
            remove(&e.path())?;
        }
    }
    match fs::remove_dir(dir) {
        Err(e) if e.kind() != io::ErrorKind::NotFound => {
            Err(io::Error::new(e.kind(), format!("remove cgroup {}: {e}", dir.display())))
        }
        _ => Ok(()),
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
}
