//! The cgroups of a cluster and its nodes, on cgroup v1 and v2.
//!
//! A cluster's cgroup is a child of each hierarchy's root, as `/kubepods` is on a host, so it does not end with the login
//! session or the unit that started it. An ordinary user's cluster is below a scope that systemd has delegated for it, or
//! has no cgroups. The supervisor stays outside the cluster's cgroup, which it freezes.

use crate::error::Context;
use crate::{ClusterDir, Error, Name, NodeSize, Result, wait};
use isopod_host::cgroups::wait::{TIMEOUT, retry_while_busy};
use isopod_host::cgroups::{
    CGROUP_MOUNT, LEAF, Membership, OWN_MEMBERSHIPS, delegate_cgroup, files, freezer, scope_of,
};
use isopod_host::mounts::Mount;
use isopod_host::userns::Delegation;
use nix::unistd::{AccessFlags, access};
use serde::{Deserialize, Serialize};
use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// The start of the names of clusters' cgroups, and of the systemd scopes that are made for them.
const PREFIX: &str = "isopod-";
const CPU_PERIOD_MICROS: u64 = 100_000;

/// A cgroup in every hierarchy. It may not exist, and has no hierarchy if the user cannot create cgroups.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Cgroup(Vec<CgroupDir>);

/// A cgroup in one hierarchy.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct CgroupDir {
    /// Where the host mounts the hierarchy.
    pub(crate) mount_point: PathBuf,
    pub(crate) path: PathBuf,
    is_v2: bool,
}

impl CgroupDir {
    /// The controllers that nodes get from this cgroup v2. In the hybrid layout nodes use cgroup v1, so the unified
    /// hierarchy is left as it is, even if it has a controller such as `hugetlb`.
    fn controllers_for_nodes(&self, directory: &Path) -> Result<Vec<String>> {
        if self.is_v2 && self.mount_point == Path::new(CGROUP_MOUNT) {
            Ok(files::controllers(directory)?)
        } else {
            Ok(Vec::new())
        }
    }
}

/// Moves this process into the cgroups of another, as far as this user may.
pub(crate) fn join(pid: &str) {
    let memberships = fs::read_to_string(format!("/proc/{pid}/cgroup")).unwrap_or_default();
    for membership in Membership::all(&memberships) {
        let hierarchy = Path::new(CGROUP_MOUNT).join(membership.controllers.trim_start_matches("name="));
        let _ = write(&hierarchy.join(membership.relative_path()).join("cgroup.procs"), "0");
    }
}

impl Cgroup {
    /// The parent of the clusters that this process starts.
    pub(crate) fn of_host() -> Result<Self> {
        if isopod_host::userns::current().is_some_and(|own| own.cgroup == Delegation::Unavailable) {
            let own = fs::read_to_string(OWN_MEMBERSHIPS).unwrap_or_default();
            let scope = scope(&own).filter(|path| access(path, AccessFlags::W_OK).is_ok());
            let directory = |path| CgroupDir { mount_point: CGROUP_MOUNT.into(), path, is_v2: true };
            return Ok(Self(scope.map(directory).into_iter().collect()));
        }
        let mut roots = Self::roots(&isopod_host::mounts::read().failed_to("read the mount table")?);
        // The table also has mounts that others cover.
        roots.0.retain(|root| files::is_cgroup(&root.path));
        Ok(roots)
    }

    fn roots(table: &[Mount]) -> Self {
        let mut roots: Vec<CgroupDir> = Vec::new();
        for mount in table.iter().filter(|mount| mount.point.starts_with(CGROUP_MOUNT)) {
            if ["cgroup", "cgroup2"].contains(&mount.fs_type.as_str()) {
                roots.retain(|covered| !covered.path.starts_with(&mount.point));
                let (path, is_v2) = (mount.point.clone(), mount.fs_type == "cgroup2");
                roots.push(CgroupDir { mount_point: path.clone(), path, is_v2 });
            }
        }
        Self(roots)
    }

    /// The child for a cluster. Clusters of the same name in different state directories get different ones.
    pub(crate) fn cluster(&self, cluster: &ClusterDir) -> Result<Self> {
        let directory = cluster.open()?.metadata().failed_on("read", cluster.path())?;
        Ok(self.child(&format!("{PREFIX}{}-{:x}-{:x}", cluster.name(), directory.dev(), directory.ino())))
    }

    /// The child for a node. Without the prefix, a node named `tasks` would clash with a file.
    pub(crate) fn node(&self, name: &Name) -> Self {
        self.child(&format!("node-{name}"))
    }

    fn child(&self, name: &str) -> Self {
        Self(self.0.iter().map(|dir| CgroupDir { path: dir.path.join(name), ..dir.clone() }).collect())
    }

    pub(crate) fn directories(&self) -> &[CgroupDir] {
        &self.0
    }

    /// Moves this process, which must have one thread, out of its caller's cgroups into this parent of clusters.
    pub(crate) fn enter_parent(&self) -> Result<()> {
        let mut home = self.clone();
        for dir in home.0.iter_mut().filter(|dir| files::is_nested_v2(&dir.path)) {
            if !dir.controllers_for_nodes(&dir.path)?.is_empty() {
                delegate_cgroup(&dir.path)?;
                dir.path.push(LEAF);
            }
        }
        home.enter()
    }

    /// Moves this process, which must have one thread, into the cgroup.
    pub(crate) fn enter(&self) -> Result<()> {
        // Moving a thread instead of a process spares the wait for an RCU grace period.
        let file = |dir: &CgroupDir| dir.path.join(if dir.is_v2 { "cgroup.procs" } else { "tasks" });
        self.0.iter().try_for_each(|dir| write(&file(dir), "0"))
    }

    /// Creates the cgroup with all controllers that its parent has. One that was left behind is removed first.
    pub(crate) fn create(&self) -> Result<()> {
        self.remove()?;
        for dir @ CgroupDir { path, is_v2, .. } in &self.0 {
            let parent = path.parent().unwrap_or(path);
            // One may be refused, as `cpu` is while there are real-time processes. A limit that needs it says so.
            for controller in dir.controllers_for_nodes(parent)? {
                let _ = files::enable(parent, &[controller]);
            }
            fs::create_dir(path).failed_on("create the cgroup", path)?;
            if !is_v2 && path.join("cpuset.cpus").exists() {
                files::inherit_cpuset(path)?;
            }
        }
        Ok(())
    }

    /// Sets the limits of a new cgroup.
    pub(crate) fn limit(&self, size: NodeSize) -> Result<()> {
        if let Some(millis) = size.cpu_millis {
            let quota = u64::from(millis) * CPU_PERIOD_MICROS / 1000;
            let is_set = self.set("cpu.max", &format!("{quota} {CPU_PERIOD_MICROS}"))?
                || self.set("cpu.cfs_quota_us", &quota.to_string())?;
            is_set.then_some(()).ok_or(Error::NoController("cpu"))?;
        }
        if let Some(bytes) = size.memory_bytes.map(|bytes| bytes.to_string()) {
            let is_set = self.set("memory.max", &bytes)? || self.set("memory.limit_in_bytes", &bytes)?;
            is_set.then_some(()).ok_or(Error::NoController("memory"))?;
            // These are missing without swap accounting.
            self.set("memory.swap.max", "0")?;
            self.set("memory.memsw.limit_in_bytes", &bytes)?;
        }
        Ok(())
    }

    /// Suspends all processes and waits for that. Returns false if there is no freezer.
    pub(crate) fn freeze(&self) -> Result<bool> {
        let Some(control) = self.freezer() else { return Ok(false) };
        let mut outcome = Ok(false);
        wait::until(TIMEOUT, || {
            outcome = freezer::freeze(&control);
            !matches!(outcome, Ok(false))
        });
        if matches!(outcome, Ok(true)) {
            return Ok(true);
        }
        self.thaw();
        outcome.and(Err(ErrorKind::TimedOut.into())).failed_to("freeze the cluster's processes")
    }

    /// Resumes all processes. On cgroup v1, a frozen process cannot even be killed.
    pub(crate) fn thaw(&self) {
        let Some(control) = self.freezer() else { return };
        if let Err(error) = freezer::thaw(&control).failed_on("write", &control) {
            tracing::warn!(error = error.describe(), "failed to thaw the cluster");
        }
    }

    fn freezer(&self) -> Option<PathBuf> {
        self.find(freezer::CONTROL_V1).or_else(|| self.find(freezer::CONTROL_V2))
    }

    /// Removes the cgroup and those below it, waiting for processes that are exiting.
    pub(crate) fn remove(&self) -> Result<()> {
        let remove = |path| retry_while_busy(|| files::remove_tree(path).map_err(|error| error.source));
        self.0.iter().try_for_each(|dir| remove(&dir.path).failed_on("remove", &dir.path))
    }

    fn find(&self, name: &str) -> Option<PathBuf> {
        self.0.iter().map(|dir| dir.path.join(name)).find(|path| path.exists())
    }

    /// Writes a file, and returns false if no hierarchy has it.
    fn set(&self, name: &str, value: &str) -> Result<bool> {
        self.find(name).map_or(Ok(false), |path| write(&path, value).map(|()| true))
    }
}

/// The delegated scope of a process with this `/proc/PID/cgroup`. Other cgroups that the user may write, such as a
/// terminal's, are not isopod's to rearrange.
fn scope(own: &str) -> Option<PathBuf> {
    scope_of(own, Path::new(CGROUP_MOUNT), PREFIX)
}

fn write(path: &Path, value: &str) -> Result<()> {
    fs::write(path, value).failed_on(&format!("write {} to", value.trim()), path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_unified_hierarchy_of_a_hybrid_layout_is_left_as_it_is() {
        let directory = tempfile::tempdir().unwrap();
        fs::write(directory.path().join("cgroup.controllers"), "hugetlb\n").unwrap();
        let at = |point: &str| {
            let dir = CgroupDir { mount_point: point.into(), path: point.into(), is_v2: true };
            dir.controllers_for_nodes(directory.path()).unwrap()
        };
        assert_eq!(at("/sys/fs/cgroup"), ["hugetlb"]);
        assert!(at("/sys/fs/cgroup/unified").is_empty());
    }

    #[test]
    fn each_visible_hierarchy_is_found_once() {
        let roots = |mounts: &[(&str, &str)]| {
            let line = |(point, kind): &(&str, &str)| format!("2 1 0:1 / {point} rw - {kind} {kind} rw\n");
            let table = isopod_host::mounts::parse(mounts.iter().map(line).collect::<String>().as_bytes());
            Cgroup::roots(&table)
                .0
                .iter()
                .map(|dir| format!("{} {}", dir.path.display(), dir.is_v2))
                .collect::<Vec<_>>()
        };
        let v1 = [
            ("/sys/fs/cgroup", "tmpfs"),
            ("/sys/fs/cgroup/cpu", "cgroup"),
            ("/sys/fs/cgroup/unified", "cgroup2"),
        ];
        assert_eq!(roots(&v1), ["/sys/fs/cgroup/cpu false", "/sys/fs/cgroup/unified true"]);
        let v2 = [("/host/cgroup", "cgroup2"), ("/sys/fs/cgroup", "cgroup2"), ("/sys/fs/cgroup", "cgroup2")];
        assert_eq!(roots(&[v1, v2].concat()), ["/sys/fs/cgroup true"]);
    }

    #[test]
    fn only_a_scope_that_was_made_for_clusters_is_used() {
        let own = "/user.slice/user@1000.service/app.slice/isopod-rootless-7.scope";
        for cgroups in [format!("0::{own}\n"), format!("1:name=x:/\n0::{own}/init\n")] {
            assert_eq!(scope(&cgroups), Some(format!("{CGROUP_MOUNT}{own}").into()));
        }
        for other in ["0::/\n", "0::/init\n", "0::/user.slice/vte-spawn-1.scope\n", "1:cpu:/isopod-a\n"] {
            assert_eq!(scope(other), None, "{other}");
        }
    }

    #[test]
    fn node_limits_are_written_per_cgroup_version_or_refused() {
        let size = NodeSize { cpu_millis: Some(1500), memory_bytes: Some(4096) };
        let limit = |files: &[&str]| {
            let directory = tempfile::tempdir().unwrap();
            let path = directory.path();
            files.iter().for_each(|name| fs::write(path.join(name), "").unwrap());
            let cgroup = Cgroup(vec![CgroupDir { mount_point: path.into(), path: path.into(), is_v2: true }]);
            cgroup.limit(size)?;
            Ok::<Vec<_>, Error>(
                files.iter().map(|name| fs::read_to_string(path.join(name)).unwrap()).collect(),
            )
        };
        assert_eq!(
            limit(&["cpu.max", "memory.max", "memory.swap.max"]).unwrap(),
            ["150000 100000", "4096", "0"]
        );
        assert_eq!(limit(&["cpu.cfs_quota_us", "memory.limit_in_bytes"]).unwrap(), ["150000", "4096"]);
        assert!(matches!(limit(&["memory.max"]), Err(Error::NoController("cpu"))));
        assert!(matches!(limit(&["cpu.max"]), Err(Error::NoController("memory"))));
    }
}
