//! The files of one cgroup, which is given by its directory.
//!
//! Which cgroups exist and which limits they get is up to the kubelet, the runtime and local clusters. Each also finds
//! its own hierarchies: the kubelet those of five controllers at their usual paths, the runtime those that runc would use,
//! and a local cluster all that its nodes must see.

use std::fmt::Display;
use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use super::{Error, failed};

const CONTROLLERS: &str = "cgroup.controllers";
pub(crate) const PROCESSES: &str = "cgroup.procs";
const SUBTREE_CONTROL: &str = "cgroup.subtree_control";

/// Whether a directory is a cgroup of either version, and not just a mount point for one.
pub fn is_cgroup(dir: &Path) -> bool {
    dir.join(PROCESSES).exists()
}

/// Whether a directory is a cgroup v2.
pub fn is_v2(dir: &Path) -> bool {
    dir.join(CONTROLLERS).exists()
}

/// Whether a directory is a cgroup v2 other than the host's root. Only that root may have both processes and controllers.
pub fn is_nested_v2(dir: &Path) -> bool {
    dir.join("cgroup.type").exists()
}

/// The controllers that a cgroup v2 has.
pub fn controllers(dir: &Path) -> Result<Vec<String>, Error> {
    Ok(read(&dir.join(CONTROLLERS))?.split_whitespace().map(str::to_owned).collect())
}

/// Whether a cgroup v2 has a controller.
pub fn has_controller(dir: &Path, name: &str) -> bool {
    controllers(dir).is_ok_and(|names| names.iter().any(|own| own == name))
}

/// Enables controllers for the children of a cgroup v2: all of them, or none if one is refused.
pub fn enable(dir: &Path, controllers: &[impl Display]) -> io::Result<()> {
    let changes: Vec<String> = controllers.iter().map(|name| format!("+{name}")).collect();
    fs::write(dir.join(SUBTREE_CONTROL), changes.join(" "))
}

/// The controllers that a cgroup v2 has but has not enabled for its children.
pub fn disabled_controllers(dir: &Path) -> Result<Vec<String>, Error> {
    let (mut names, enabled) = (controllers(dir)?, read(&dir.join(SUBTREE_CONTROL))?);
    names.retain(|name| enabled.split_whitespace().all(|other| other != name));
    Ok(names)
}

/// Whether this process may [`enable`] controllers.
pub fn may_enable(dir: &Path) -> bool {
    nix::unistd::access(&dir.join(SUBTREE_CONTROL), nix::unistd::AccessFlags::W_OK).is_ok()
}

/// The processes in a cgroup, without its descendants. Those of other PID namespaces are listed as 0.
pub fn processes(dir: &Path) -> io::Result<Vec<u32>> {
    Ok(fs::read_to_string(dir.join(PROCESSES))?.lines().filter_map(|pid| pid.parse().ok()).collect())
}

/// The [`processes`] of a cgroup and its descendants. A cgroup that cannot be read has none.
pub fn processes_below(dir: &Path) -> Vec<u32> {
    let mut pids = processes(dir).unwrap_or_default();
    pids.extend(children(dir).into_iter().flatten().flat_map(|child| processes_below(&child)));
    pids
}

/// Moves a process into a cgroup. 0 is the caller.
pub fn add_process(dir: &Path, pid: u32) -> io::Result<()> {
    fs::write(dir.join(PROCESSES), pid.to_string())
}

/// The subdirectories: the children of a cgroup, or the hierarchies of cgroup v1 without their aliases.
pub fn children(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let entries = fs::read_dir(dir)?.flatten();
    Ok(entries
        .filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()))
        .map(|entry| entry.path())
        .collect())
}

/// Removes a cgroup and its descendants, which must have no processes. It may be gone already.
///
/// `isopod-dir-tree` cannot do this, because the files of a cgroup cannot be unlinked.
pub fn remove_tree(dir: &Path) -> Result<(), Error> {
    // Most have no children, and a listing has dozens of files.
    if fs::remove_dir(dir).is_ok() {
        return Ok(());
    }
    let removed = match children(dir) {
        Ok(children) => {
            children.iter().try_for_each(|child| remove_tree(child))?;
            fs::remove_dir(dir)
        }
        Err(error) => Err(error),
    };
    match removed {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        removed => removed.map_err(failed("remove cgroup", dir)),
    }
}

/// Gives a cpuset of cgroup v1 its parent's CPUs and NUMA nodes, unless it has some. A new one is empty, and so takes no
/// process.
pub fn inherit_cpuset(dir: &Path) -> Result<(), Error> {
    for name in ["cpuset.cpus", "cpuset.mems"] {
        let path = dir.join(name);
        if read(&path)?.trim().is_empty() {
            let inherited = read(&dir.with_file_name(name))?;
            fs::write(&path, &inherited).map_err(failed(&format!("write {} to", inherited.trim()), &path))?;
        }
    }
    Ok(())
}

/// The number in a file. `None` also for `max` and `-1`, which mean unlimited.
pub fn number(dir: &Path, file: &str) -> Option<u64> {
    fs::read_to_string(dir.join(file)).ok()?.trim().parse().ok()
}

/// One value from the text of a flat keyed file, such as `memory.stat`.
pub fn field(text: &str, key: &str) -> Option<u64> {
    text.lines().find_map(|line| line.strip_prefix(key)?.strip_prefix(' ')?.trim().parse().ok())
}

fn read(path: &Path) -> Result<String, Error> {
    fs::read_to_string(path).map_err(failed("read", path))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tree(files: &[(&str, &str)]) -> tempfile::TempDir {
        let root = tempfile::tempdir().unwrap();
        for (name, text) in files {
            let path = root.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
        root
    }

    #[test]
    fn controllers_and_values_are_matched_by_their_whole_name() {
        let root = tree(&[(CONTROLLERS, "cpuset memory\n"), ("a.max", "max\n"), ("b.max", "7\n")]);
        let root = root.path();
        assert_eq!(["cpu", "memory"].map(|name| has_controller(root, name)), [false, true]);
        enable(root, &controllers(root).unwrap()).unwrap();
        assert_eq!(read(&root.join(SUBTREE_CONTROL)).unwrap(), "+cpuset +memory");
        assert_eq!(["a.max", "b.max", "c.max"].map(|file| number(root, file)), [None, Some(7), None]);
        assert_eq!(field("oom_kill_disable 0\noom_kill 3\n", "oom_kill"), Some(3));
    }

    #[test]
    fn descendants_are_listed_and_removed_but_no_file_is() {
        let root = tree(&[(PROCESSES, "1\n0\n"), ("a/b/cgroup.procs", "5\n")]);
        assert_eq!(processes_below(root.path()), [1, 0, 5]);
        let (parent, leaf) = (root.path().join("a"), root.path().join("a/b"));
        assert_eq!(remove_tree(&parent).unwrap_err().action, format!("remove cgroup {}", leaf.display()));
        fs::remove_file(leaf.join(PROCESSES)).unwrap();
        remove_tree(&parent).unwrap();
        assert!(!parent.exists() && remove_tree(&parent).is_ok());
    }

    #[test]
    fn only_an_empty_cpuset_is_inherited() {
        let root = tree(&[
            ("cpuset.cpus", "0-3"),
            ("cpuset.mems", "0"),
            ("a/cpuset.cpus", "1"),
            ("a/cpuset.mems", "\n"),
        ]);
        let child = root.path().join("a");
        inherit_cpuset(&child).unwrap();
        assert_eq!(["cpuset.cpus", "cpuset.mems"].map(|name| read(&child.join(name)).unwrap()), ["1", "0"]);
    }
}
