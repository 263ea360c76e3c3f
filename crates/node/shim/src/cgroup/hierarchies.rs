//! The hierarchies of a cgroup v1 host in which a container has a cgroup but no limits, and what it sees of all of them.
//!
//! As with runc, a container is in `name=systemd`, without which systemd does not start in it, and in the cgroup v2
//! hierarchy of a hybrid host, by which eBPF programs identify it. Unlike with runc, it starts even if such a hierarchy
//! is read-only, as it may be on a node that is itself a container. On cgroup v2 it gets the controllers of the same names.

use std::fs::File;
use std::path::{Path, PathBuf};

use isopod_host::cgroups::{CGROUP_MOUNT, files};

use super::Cgroups;

/// Whether the runtime sets no limit in this cgroup v1 hierarchy, and reads no usage from it.
pub(super) fn only_tracks(controller: &str) -> bool {
    controller.starts_with("name=") || matches!(controller, "rdma" | "misc")
}

/// Programs mount hierarchies of their own elsewhere, and nobody would remove a pod's cgroup from those.
fn is_standard(mount: &Path) -> bool {
    mount.parent() == Some(Path::new(CGROUP_MOUNT))
}

impl Cgroups {
    /// Moves the calling process, which must have one thread, to a new cgroup in each such v1 hierarchy.
    pub fn enter_tracking_v1(&self, group: &str) {
        let tracking = self.v1.iter().filter(|(name, mount)| only_tracks(name) && is_standard(mount));
        for (_, mount) in tracking.filter(|_| !self.is_v2()) {
            let dir = mount.join(group.trim_start_matches('/'));
            let _ = std::fs::create_dir_all(&dir).and_then(|()| std::fs::write(dir.join("tasks"), "0"));
        }
    }

    /// On cgroup v2, enables `rdma` and `misc` in the ancestors of a cgroup, as runc does. libcgroups enables the others.
    pub fn enable_tracking_v2(&self, group: &str) {
        let Some(mount) = self.v2.as_ref().filter(|_| self.is_v2()) else { return };
        let mut names = files::controllers(mount).unwrap_or_default();
        names.retain(|name| only_tracks(name));
        if names.is_empty() {
            return;
        }
        let mut dir = mount.clone();
        for name in Path::new(group.trim_start_matches('/')) {
            let _ = std::fs::create_dir(&dir);
            let _ = files::enable(&dir, &names);
            dir.push(name);
        }
    }

    /// Creates and opens a container's cgroup in the cgroup v2 hierarchy, if this is a hybrid host.
    pub fn create_hybrid(&self, group: &str) -> Option<File> {
        let mount = self.v2.as_ref().filter(|mount| !self.is_v2() && is_standard(mount))?;
        let dir = mount.join(group.trim_start_matches('/'));
        std::fs::create_dir_all(&dir).and_then(|()| File::open(&dir)).ok()
    }

    /// A container's cgroup in each v1 hierarchy, with the name of the hierarchy's mount point, such as `cpu,cpuacct`.
    pub fn v1_view(&self, group: &str) -> Vec<(&str, PathBuf)> {
        let group = group.trim_start_matches('/');
        let named = self.hierarchies.iter().filter_map(|mount| Some((mount.file_name()?.to_str()?, mount)));
        named.map(|(name, mount)| (name, mount.join(group))).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn controllers_without_limits_are_enabled_in_each_ancestor_on_cgroup_v2() {
        let root = tempfile::tempdir().unwrap();
        std::fs::write(root.path().join("cgroup.controllers"), "cpu memory rdma misc\n").unwrap();
        let cgroups = Cgroups { v2: Some(root.path().to_owned()), ..Cgroups::default() };
        cgroups.enable_tracking_v2("/pod/container");
        let enabled = ["", "pod", "pod/container"]
            .map(|dir| std::fs::read_to_string(root.path().join(dir).join("cgroup.subtree_control")).ok());
        assert_eq!(enabled, [Some("+rdma +misc".to_owned()), Some("+rdma +misc".to_owned()), None]);
    }

    #[test]
    fn a_container_sees_each_v1_hierarchy_once_in_the_hosts_order() {
        let table = "29 25 0:25 / /sys/fs/cgroup ro - tmpfs tmpfs ro\n\
                     30 29 0:26 / /sys/fs/cgroup/unified rw - cgroup2 cgroup2 rw\n\
                     31 29 0:27 / /sys/fs/cgroup/systemd rw - cgroup cgroup rw,xattr,name=systemd\n\
                     32 29 0:28 / /sys/fs/cgroup/misc rw - cgroup cgroup rw,misc\n\
                     33 29 0:29 / /sys/fs/cgroup/cpu,cpuacct rw - cgroup cgroup rw,cpu,cpuacct\n\
                     34 25 0:29 / /mnt/cpu rw - cgroup cgroup rw,cpu,cpuacct\n";
        let cgroups = Cgroups::from_mounts(&isopod_host::mounts::parse(table.as_bytes()));
        let expected = ["systemd", "misc", "cpu,cpuacct"]
            .map(|name| (name, Path::new(CGROUP_MOUNT).join(name).join("a")));
        assert_eq!(cgroups.v1_view("/a"), expected);
        let limited: Vec<String> = cgroups.v1_dirs("/a").into_iter().map(|(name, _)| name).collect();
        assert_eq!(limited, ["cpu", "cpuacct"]);
    }
}
