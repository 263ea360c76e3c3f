//! Tracks the processes of containers on a node in a user namespace that can create no cgroups.
//!
//! Each container gets a new cgroup namespace, which needs no access to cgroups. Its processes inherit that, also with
//! a shared PID namespace, after their parents exited, and after `nsenter --mount`. A bind mount pins the namespace, so
//! that a later server finds it, and no other namespace gets its inode.
//!
//! A process that enters another cgroup namespace counts as long as one of its ancestors does. After that, it is killed
//! with its PID namespace or its pod.

use std::collections::BTreeSet;
use std::fs::File;
use std::path::{Path, PathBuf};

use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, unshare};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::Stats;
use super::process_table::{NamespaceId, ProcessTable};
use crate::error::{Context, Error};

/// Replaces `/` in the name of a cgroup to give that of its file.
const SEPARATOR: &str = "+";
/// Rounds of killing for processes that fork meanwhile. Removing a group goes on after that.
const KILL_ROUNDS_MAX: u32 = 16;

/// The directory in which the namespaces are pinned, each under the name of the cgroup that it stands for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct PinnedGroups(PathBuf);

impl PinnedGroups {
    /// Those of the runtime with this state directory.
    pub(super) fn new(state: &Path) -> Self {
        Self(state.join("cgroupns"))
    }

    pub(super) fn path(&self, group: &str) -> PathBuf {
        self.0.join(file_name(group))
    }

    /// Moves the calling process, which must be in the node's mount namespace, into a new group.
    pub(super) fn create(&self, group: &str) -> Result<(), Error> {
        let path = self.path(group);
        let what = || format!("pin a cgroup namespace at {}", path.display());
        unshare(CloneFlags::CLONE_NEWCGROUP).what(|| "create a cgroup namespace".to_owned())?;
        std::fs::create_dir_all(&self.0).and_then(|()| File::create(&path)).what(what)?;
        mount(Some("/proc/self/ns/cgroup"), &path, None::<&str>, MsFlags::MS_BIND, None::<&str>).what(what)
    }

    /// The names of all groups.
    pub(super) fn all(&self) -> Vec<String> {
        let entries = std::fs::read_dir(&self.0).into_iter().flatten().flatten();
        entries.map(|entry| entry.file_name().to_string_lossy().replace(SEPARATOR, "/")).collect()
    }

    /// The file of a container's group, or the files of the groups below that of a pod.
    fn files(&self, group: &str) -> Vec<PathBuf> {
        let own = self.path(group);
        if own.is_file() {
            return vec![own];
        }
        let prefix = file_name(group) + SEPARATOR;
        let entries = std::fs::read_dir(&self.0).into_iter().flatten().flatten();
        entries
            .filter(|entry| entry.file_name().to_string_lossy().starts_with(&prefix))
            .map(|e| e.path())
            .collect()
    }

    pub(super) fn pids(&self, group: &str) -> Vec<i32> {
        // Held open during the search, since the group may be removed meanwhile and its inode be reused.
        let open: Vec<File> = self.files(group).iter().filter_map(|path| File::open(path).ok()).collect();
        if open.is_empty() {
            return Vec::new();
        }
        let namespaces: Vec<NamespaceId> =
            open.iter().flat_map(File::metadata).map(NamespaceId::from).collect();
        ProcessTable::read().members(&namespaces)
    }

    /// `None` if the group has no processes.
    pub(super) fn stats(&self, group: &str) -> Option<Stats> {
        let namespaces: Vec<NamespaceId> =
            self.files(group).iter().flat_map(std::fs::metadata).map(NamespaceId::from).collect();
        let table = ProcessTable::recent();
        let pids = table.members(&namespaces);
        (!pids.is_empty()).then(|| table.usage(&pids))
    }

    /// Unpins a group. Fails with `ResourceBusy` while it has processes, as removing a cgroup does.
    pub(super) fn remove(&self, group: &str) -> std::io::Result<()> {
        if !self.pids(group).is_empty() {
            return Err(nix::Error::EBUSY.into());
        }
        self.files(group).iter().try_for_each(|path| unpin(path))
    }
}

fn file_name(group: &str) -> String {
    group.trim_matches('/').replace('/', SEPARATOR)
}

fn unpin(path: &Path) -> std::io::Result<()> {
    use nix::mount::{MntFlags, umount2};
    // A container's exit and its removal may both get here.
    match umount2(path, MntFlags::MNT_DETACH | MntFlags::UMOUNT_NOFOLLOW) {
        Ok(()) | Err(nix::Error::EINVAL | nix::Error::ENOENT) => {}
        Err(e) => return Err(e.into()),
    }
    match std::fs::remove_file(path) {
        Err(e) if e.kind() != std::io::ErrorKind::NotFound => Err(e),
        _ => Ok(()),
    }
}

/// Kills the processes that `list` returns, until it returns no new ones.
pub(super) fn kill_all(list: impl Fn() -> Vec<i32>) {
    let mut killed = BTreeSet::new();
    for _ in 0..KILL_ROUNDS_MAX {
        let before = killed.len();
        for pid in list().into_iter().filter(|pid| killed.insert(*pid)) {
            let _ = kill(Pid::from_raw(pid), Signal::SIGKILL);
        }
        if killed.len() == before {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pod_group_consists_of_its_container_groups() {
        let state = tempfile::tempdir().unwrap();
        let groups = PinnedGroups::new(state.path());
        std::fs::create_dir(&groups.0).unwrap();
        for group in ["/kubepods/pod1/a", "/kubepods/pod1/b", "/kubepods/pod10/a"] {
            File::create(groups.path(group)).unwrap();
        }
        let count = |group| groups.files(group).len();
        assert_eq!(
            ["/kubepods/pod1/a", "/kubepods/pod1", "/kubepods", "/kube", "/"].map(count),
            [1, 2, 3, 0, 0]
        );
        // A file that is no namespace, as after a crash, has no processes.
        assert!(groups.pids("/kubepods").is_empty());
        groups.remove("/kubepods/pod1").unwrap();
        assert_eq!(groups.all(), ["kubepods/pod10/a"]);
    }
}
