//! cgroup v1 (legacy and hybrid) and v2 through the cgroup filesystem: the operations that the runtime and its shims
//! need beyond what the OCI runtime does when it creates a container.
//!
//! A cgroup is identified by its path below each controller's mount point (`/kubepods/burstable/pod…/…`).
//!
//! In a user namespace only a delegated cgroup v2 subtree is used, and limits that its controllers cannot enforce are
//! left out. Without one, [`pinned`] finds the processes of a container.

mod enter;
mod entrance;
mod hierarchies;
mod limits;
mod pinned;
mod process_table;
mod stats;

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use isopod_host::cgroups::{CGROUP_MOUNT, LEAF, Membership, OWN_MEMBERSHIPS, files};
use isopod_host::mounts::Mount;
use isopod_host::userns::Delegation;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::error::{Context, Error};
pub use enter::V1Resources;
pub use entrance::Entrance;
pub use limits::Limits;
use pinned::PinnedGroups;
use process_table::ProcessTable;
pub use stats::Stats;

/// The cgroup mount points of this host.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Cgroups {
    /// cgroup v1 mount points by controller; empty on cgroup v2.
    pub v1: BTreeMap<String, PathBuf>,
    /// The cgroup v2 mount point, which has no controllers on a hybrid host.
    pub v2: Option<PathBuf>,
    /// The cgroup v1 mount points, in the order of the mount table.
    hierarchies: Vec<PathBuf>,
    /// What stands in for cgroups if none can be created.
    pinned: Option<PinnedGroups>,
}

/// Attempts to follow a container's init process into another cgroup.
const JOIN_ATTEMPTS: u32 = 10;

/// Attempts to empty the root of a delegated subtree, whose processes may fork meanwhile.
const VACATE_ATTEMPTS: u32 = 10;

/// How long a cgroup may stay busy after its processes were killed.
const REMOVE_TIMEOUT: Duration = Duration::from_secs(10);

impl Cgroups {
    /// Finds the mounts in `/proc/self/mountinfo`.
    pub fn detect() -> Result<Self, Error> {
        // The mount table of a user namespace also lists the host's mounts, even if they are covered.
        if let Some(namespace) = isopod_host::userns::current() {
            let v2 = (namespace.cgroup != Delegation::Unavailable).then(|| CGROUP_MOUNT.into());
            return Ok(Self { v2, ..Self::default() });
        }
        let mounts = isopod_host::mounts::read().what(|| "read the mount table".to_owned())?;
        let found = Self::from_mounts(&mounts);
        if found.v1.is_empty() && found.v2.is_none() {
            return Err(Error::Precondition("no cgroup filesystem is mounted at /sys/fs/cgroup".to_owned()));
        }
        Ok(found)
    }

    /// As [`Self::detect`], but finds the containers of the runtime with this state directory also without cgroups.
    pub fn of_runtime(state: &Path) -> Result<Self, Error> {
        let found = Self::detect()?;
        let pinned = (found.v1.is_empty() && found.v2.is_none()).then(|| PinnedGroups::new(state));
        Ok(Self { pinned, ..found })
    }

    /// What [`Self::detect`] has found, without reading the mount table again.
    pub fn mounted(&self) -> Self {
        Self { pinned: None, ..self.clone() }
    }

    /// Moves the processes in the root of a delegated subtree to a child, since a cgroup with processes cannot enable
    /// controllers. systemd does so too, but other init systems in LXC do not. Unlike `delegate_cgroup`, it enables no
    /// controller, and reports a process that it cannot move.
    pub fn vacate_delegated_root(&self) -> Result<(), Error> {
        let is_delegated =
            |root: &&PathBuf| isopod_host::userns::current().is_some() && files::is_nested_v2(root);
        let Some(root) = self.v2.as_ref().filter(is_delegated) else { return Ok(()) };
        let target = root.join(LEAF);
        for _ in 0..VACATE_ATTEMPTS {
            let listed = files::processes(root).unwrap_or_default();
            if listed.is_empty() {
                break;
            }
            std::fs::create_dir_all(&target).what(|| format!("create {}", target.display()))?;
            // Processes of other PID namespaces are listed as 0.
            for pid in listed.into_iter().filter(|pid| *pid != 0) {
                match files::add_process(&target, pid) {
                    Err(e) if e.raw_os_error() == Some(nix::libc::ESRCH) => {}
                    moved => moved.what(|| format!("move process {pid} to {}", target.display()))?,
                }
            }
        }
        Ok(())
    }

    /// The cgroup namespace that a container must join, if that is how its processes are found.
    pub fn namespace_of(&self, group: &str) -> Option<PathBuf> {
        self.pinned.as_ref().map(|pinned| pinned.path(group))
    }

    /// Creates that namespace, if there is to be one, and moves the calling process into it.
    pub fn create_namespace(&self, group: &str) -> Result<(), Error> {
        self.pinned.as_ref().map_or(Ok(()), |pinned| pinned.create(group))
    }

    /// Without cgroups, removes the namespaces of all containers with their processes, even if no record names them.
    pub fn remove_namespaces(&self) -> Result<(), Error> {
        self.pinned.iter().flat_map(PinnedGroups::all).try_for_each(|group| self.remove(&group))
    }

    /// Without cgroups, kills all descendants of a shim, including those that left their container's namespace.
    pub fn kill_untracked(&self, shim: i32) {
        if self.pinned.is_some() {
            pinned::kill_all(|| ProcessTable::read().descendants(shim));
        }
    }

    fn from_mounts(mounts: &[Mount]) -> Self {
        let mut found = Self::default();
        // As for runc, a host is on cgroup v2 even if a program, such as a VPN client, has mounted a v1 controller.
        let top = isopod_host::mounts::containing(mounts, Path::new(CGROUP_MOUNT));
        found.v2 = top.filter(|mount| mount.fs_type == "cgroup2").map(|mount| mount.point.clone());
        let has_v1_controllers = found.v2.is_none();
        for mount in mounts {
            match mount.fs_type.as_str() {
                "cgroup" => {
                    for option in &mount.options {
                        let is_controller = has_v1_controllers && CONTROLLERS.contains(&option.as_str());
                        if (is_controller || option.starts_with("name=")) && !found.v1.contains_key(option) {
                            found.v1.insert(option.clone(), mount.point.clone());
                            found.hierarchies.push(mount.point.clone());
                        }
                    }
                }
                "cgroup2" if found.v2.is_none() => found.v2 = Some(mount.point.clone()),
                _ => {}
            }
        }
        found.hierarchies.dedup();
        found
    }

    /// Whether the controllers are on cgroup v2.
    pub fn is_v2(&self) -> bool {
        self.v1.keys().all(|name| name.starts_with("name="))
    }

    /// The directory of a cgroup for a controller.
    pub fn dir(&self, controller: &str, group: &str) -> Option<PathBuf> {
        let group = group.trim_start_matches('/');
        if self.is_v2() {
            return Some(self.v2.as_ref()?.join(group));
        }
        Some(self.v1.get(controller)?.join(group))
    }

    /// A container's cgroup v1 directories by controller, without the hierarchies that only track its processes.
    pub fn v1_dirs(&self, group: &str) -> Vec<(String, PathBuf)> {
        let group = group.trim_start_matches('/');
        let controllers = self.v1.iter().filter(|(name, _)| !hierarchies::only_tracks(name));
        controllers.map(|(name, mount)| (name.clone(), mount.join(group))).collect()
    }

    fn dirs(&self, group: &str) -> Vec<PathBuf> {
        let group = group.trim_start_matches('/');
        let mut dirs: Vec<PathBuf> = self.v1.values().map(|mount| mount.join(group)).collect();
        dirs.extend(self.v2.iter().map(|mount| mount.join(group)));
        dirs.sort();
        dirs.dedup();
        dirs
    }

    /// Moves the calling process out of reach of a supervisor that kills services by cgroup. It joins `group` in the
    /// hierarchies that supervisors use, unless it is already in their root.
    ///
    /// Other hierarchies are left alone, since each move waits for a kernel grace period.
    pub fn leave_service(&self, group: &str) -> Result<(), Error> {
        let own = std::fs::read_to_string(OWN_MEMBERSHIPS).what(|| format!("read {OWN_MEMBERSHIPS}"))?;
        for (mount, own_group) in self.supervised(&own) {
            if own_group == "/" {
                continue;
            }
            let dir = mount.join(group.trim_start_matches('/'));
            let join = || {
                std::fs::create_dir_all(&dir).what(|| format!("create {}", dir.display()))?;
                files::add_process(&dir, 0).what(|| format!("write {}/cgroup.procs", dir.display()))
            };
            // Another runtime that is purged removes the group while it is empty.
            join().or_else(|_| join())?;
        }
        Ok(())
    }

    /// The hierarchies that supervisors use, each with this process's cgroup according to `/proc/self/cgroup`.
    fn supervised<'a>(&self, own: &'a str) -> Vec<(PathBuf, &'a str)> {
        let mut found = Vec::new();
        for Membership { controllers, path: group } in Membership::all(own) {
            let mount = match controllers {
                "" => self.v2.clone(),
                name if name.starts_with("name=") => self.v1.get(name).cloned(),
                _ => None,
            };
            found.extend(mount.map(|mount| (mount, group)));
        }
        found
    }

    /// Moves a process into the cgroup of the container whose init process is `init`.
    pub fn join(&self, group: &str, init: i32, pid: u32) -> io::Result<()> {
        for dir in self.dirs(group) {
            let Err(refused) = files::add_process(&dir, pid) else { continue };
            let missing = refused.kind() == io::ErrorKind::NotFound;
            match &self.v2 {
                Some(mount) if dir.starts_with(mount) && (self.is_v2() || !missing) => {
                    follow(mount, init, pid).map_err(|e| e.unwrap_or(refused))?;
                }
                // Not every v1 hierarchy has a cgroup for the container.
                _ if missing => {}
                _ => return Err(refused),
            }
        }
        Ok(())
    }

    /// Whether the cgroup exists.
    pub fn exists(&self, group: &str) -> bool {
        self.dirs(group).iter().any(|dir| dir.exists())
    }

    /// The processes in the cgroup and its descendants.
    pub fn pids(&self, group: &str) -> Vec<i32> {
        let mut pids = self.pinned.as_ref().map_or_else(Vec::new, |pinned| pinned.pids(group));
        if let Some(dir) = self.dir("pids", group).or_else(|| self.dir("memory", group)) {
            pids.extend(files::processes_below(&dir).into_iter().map(u32::cast_signed));
        }
        pids
    }

    /// Sends SIGKILL to every process in the cgroup.
    pub fn kill(&self, group: &str) {
        if self.pinned.is_some() {
            return pinned::kill_all(|| self.pids(group));
        }
        if self.is_v2()
            && let Some(dir) = self.dir("", group)
            && std::fs::write(dir.join("cgroup.kill"), "1").is_ok()
        {
            return;
        }
        // Processes of other PID namespaces are listed as 0, which to `kill` means the caller's process group.
        for pid in self.pids(group).into_iter().filter(|pid| *pid > 0) {
            let _ = kill(Pid::from_raw(pid), Signal::SIGKILL);
        }
    }

    /// Kills the remaining processes, and removes the cgroup and its descendants.
    pub fn remove(&self, group: &str) -> Result<(), Error> {
        if group.trim_matches('/').is_empty() {
            return Err(Error::Invalid("refusing to remove the root cgroup".to_owned()));
        }
        // A killed process leaves its cgroup only when its parent reaps it, which can be slow on a busy host.
        let until = std::time::Instant::now() + REMOVE_TIMEOUT;
        for attempt in 0u32.. {
            let mut busy = self
                .pinned
                .as_ref()
                .and_then(|pinned| Some((pinned.path(group), pinned.remove(group).err()?)));
            for dir in self.dirs(group) {
                if let Err(e) = files::remove_tree(&dir) {
                    busy = Some((dir, e.source));
                }
            }
            match busy {
                None => return Ok(()),
                Some((dir, e))
                    if std::time::Instant::now() > until || e.kind() != io::ErrorKind::ResourceBusy =>
                {
                    return Err(e).what(|| format!("remove {}", dir.display()));
                }
                Some(_) => {
                    self.kill(group);
                    pause(Duration::from_millis(u64::from(attempt.min(10)) + 1));
                }
            }
        }
        Ok(())
    }

    /// Removes a cgroup that other programs may use too, unless it has processes. Never kills any.
    pub fn remove_if_unused(&self, group: &str) {
        if self.pids(group).is_empty() {
            for dir in self.dirs(group) {
                // Busy: a process has just joined, or is in another PID namespace and not listed.
                let _ = files::remove_tree(&dir);
            }
        }
    }

    /// How many processes of the cgroup were OOM-killed.
    pub fn oom_kills(&self, group: &str) -> u64 {
        let file = if self.is_v2() { "memory.events" } else { "memory.oom_control" };
        let Some(dir) = self.dir("memory", group) else { return 0 };
        let text = std::fs::read_to_string(dir.join(file)).unwrap_or_default();
        files::field(&text, "oom_kill").unwrap_or(0)
    }
}

const CONTROLLERS: &[&str] = &[
    "blkio",
    "cpu",
    "cpuacct",
    "cpuset",
    "devices",
    "freezer",
    "hugetlb",
    "memory",
    "misc",
    "net_cls",
    "net_prio",
    "perf_event",
    "pids",
    "rdma",
];

/// Waits on the calling thread. Used by shims, which have no other work then, and on blocking threads.
pub fn pause(time: Duration) {
    let millis = u16::try_from(time.as_millis()).unwrap_or(u16::MAX);
    let _ = nix::poll::poll(&mut [], millis);
}

/// Moves a process into the current cgroup of `init`, as runc does. A container may have moved its processes into child
/// cgroups, as systemd and Docker do; on cgroup v2 its own cgroup then accepts no processes. Fails without a specific
/// error if there is no such cgroup.
fn follow(mount: &Path, init: i32, pid: u32) -> Result<(), Option<io::Error>> {
    let (mut last, mut reason) = (String::new(), None);
    // Init may move again in the meantime.
    for _ in 0..JOIN_ATTEMPTS {
        let own = std::fs::read_to_string(format!("/proc/{init}/cgroup"))?;
        let Some(group) = Membership::v2(&own).map(|own| own.relative_path()) else { break };
        // A cgroup outside our cgroup namespace has no path here.
        if group.starts_with("..") || (reason.is_some() && group == last) {
            break;
        }
        match files::add_process(&mount.join(group), pid) {
            Ok(()) => return Ok(()),
            Err(e) => (last, reason) = (group.to_owned(), Some(e)),
        }
    }
    Err(reason)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hybrid_and_unified_layouts_are_detected_from_mounts() {
        let hybrid = "30 25 0:26 / /sys/fs/cgroup/cpu,cpuacct rw - cgroup cgroup rw,cpu,cpuacct\n\
                      31 25 0:27 / /sys/fs/cgroup/memory rw shared:1 - cgroup cgroup rw,memory\n\
                      32 25 0:28 / /sys/fs/cgroup/systemd rw - cgroup cgroup rw,name=systemd\n\
                      33 25 0:29 / /sys/fs/cgroup/unified rw - cgroup2 cgroup2 rw\n";
        let of_table = |table: &str| Cgroups::from_mounts(&isopod_host::mounts::parse(table.as_bytes()));
        let found = of_table(hybrid);
        assert!(!found.is_v2());
        assert_eq!(found.dir("cpuacct", "/a/b"), Some("/sys/fs/cgroup/cpu,cpuacct/a/b".into()));
        assert_eq!(found.dirs("/a").len(), 4);
        let unified = of_table("24 19 0:22 / /sys/fs/cgroup rw,nosuid - cgroup2 cgroup2 rw,nsdelegate\n");
        assert!(unified.is_v2());
        assert_eq!(unified.dir("memory", "/a/b"), Some("/sys/fs/cgroup/a/b".into()));
        let with_stray_v1 = of_table(
            "24 19 0:22 / /sys/fs/cgroup rw - cgroup2 cgroup2 rw\n\
             25 24 0:23 / /sys/fs/cgroup/net_cls rw - cgroup net_cls rw,net_cls\n",
        );
        assert_eq!(with_stray_v1, unified);
    }

    /// Needs root and a mounted cgroup v2 hierarchy, which every supported host has.
    #[test]
    fn process_joins_inits_cgroup_if_the_container_cgroup_refuses_it() {
        let mount = Cgroups::detect().unwrap().v2.unwrap();
        let name = format!("isopod-test-join-{}", std::process::id());
        let (container, moved_to) = (format!("{name}/container"), format!("{name}-moved"));
        for group in [&name, &container, &format!("{name}/threads"), &moved_to] {
            std::fs::create_dir(mount.join(group)).unwrap();
        }
        let sleep = || std::process::Command::new("sleep").arg("1000").spawn().unwrap();
        let (mut init, mut plain, mut moved) = (sleep(), sleep(), sleep());
        let place = |pid: u32| std::fs::read_to_string(format!("/proc/{pid}/cgroup")).unwrap();
        let groups = Cgroups { v2: Some(mount.clone()), ..Cgroups::default() };
        let first = i32::try_from(init.id()).unwrap();

        groups.join(&container, first, plain.id()).unwrap();
        assert!(place(plain.id()).contains(&container));
        // Init moves elsewhere, and the cgroup stops accepting processes: here because a sibling is threaded, which
        // needs no controller.
        for child in [&init, &plain] {
            std::fs::write(mount.join(&moved_to).join("cgroup.procs"), child.id().to_string()).unwrap();
        }
        std::fs::write(mount.join(&name).join("threads/cgroup.type"), "threaded").unwrap();
        let joined = groups.join(&container, first, moved.id());
        let found = place(moved.id());

        for child in [&mut init, &mut plain, &mut moved] {
            child.kill().unwrap();
            child.wait().unwrap();
        }
        groups.remove(&name).unwrap();
        groups.remove(&moved_to).unwrap();
        joined.unwrap();
        assert!(found.contains(&moved_to), "{found}");
    }
}
