//! cgroup v1 (legacy and hybrid) and v2 through the cgroup filesystem: the operations that the runtime and its shims
//! need beyond what the OCI runtime does when it creates a container.
//!
//! A cgroup is identified by its path below each controller's mount point (`/kubepods/burstable/pod…/…`).
//!
//! In a user namespace only a delegated cgroup v2 subtree is used, and limits that its controllers cannot enforce are
//! left out. Without one, [`pinned`] finds the processes of a container.

mod pinned;
mod process_table;

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use isopod_mount_table::Mount;
use isopod_userns::{CGROUP_MOUNT, Delegation, may_use_controller};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::error::{Context, Error};
use pinned::PinnedGroups;
use process_table::ProcessTable;

/// The cgroup mount points of this host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Cgroups {
    /// cgroup v1 mount points by controller; empty on cgroup v2.
    pub v1: BTreeMap<String, PathBuf>,
    /// The cgroup v2 mount point, which has no controllers on a hybrid host.
    pub v2: Option<PathBuf>,
    /// What stands in for cgroups if none can be created.
    pinned: Option<PinnedGroups>,
}

/// Resource usage of a cgroup.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Stats {
    /// Cumulative CPU time in nanoseconds.
    pub cpu_nanos: u64,
    /// Memory in use with page cache, bytes.
    pub memory_usage_bytes: u64,
    /// The working set in bytes: usage without inactive page cache.
    pub working_set_bytes: u64,
    /// Anonymous memory, bytes.
    pub rss_bytes: u64,
    /// Page faults.
    pub page_faults: u64,
    /// Page faults that read from disk.
    pub major_page_faults: u64,
    /// Limit of memory, bytes; none if unlimited.
    pub memory_limit_bytes: Option<u64>,
    /// Swap in use, bytes.
    pub swap_bytes: u64,
    /// Processes and threads.
    pub pids: u64,
}

/// Limits that can be changed while a container runs. Zero and empty leave a limit as it is.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Limits {
    /// Relative weight, 2 to 262144.
    pub cpu_shares: u64,
    /// Microseconds of CPU time in each period; negative means unlimited.
    pub cpu_quota: i64,
    /// Length of a period in microseconds.
    pub cpu_period: u64,
    /// CPUs, as a list.
    pub cpus: String,
    /// NUMA nodes, as a list.
    pub mems: String,
    /// Bytes; negative means unlimited.
    pub memory: i64,
    /// Bytes of memory and swap together; negative means unlimited.
    pub memory_swap: i64,
    /// cgroup v2 file values, by file name.
    pub unified: BTreeMap<String, String>,
}

/// Attempts to follow a container's init process into another cgroup.
const JOIN_ATTEMPTS: u32 = 10;

/// The cgroup for the processes that were in the root of a delegated subtree.
const INIT: &str = "init";
/// Attempts to empty that root, whose processes may fork meanwhile.
const VACATE_ATTEMPTS: u32 = 10;

/// How long a cgroup may stay busy after its processes were killed.
const REMOVE_TIMEOUT: Duration = Duration::from_secs(10);

impl Cgroups {
    /// Finds the mounts in `/proc/self/mountinfo`.
    pub fn detect() -> Result<Self, Error> {
        // The mount table of a user namespace also lists the host's mounts, even if they are covered.
        if let Some(namespace) = isopod_userns::current() {
            let v2 = (namespace.cgroup != Delegation::Unavailable).then(|| CGROUP_MOUNT.into());
            return Ok(Self { v1: BTreeMap::new(), v2, pinned: None });
        }
        let mounts = isopod_mount_table::read().what(|| "read the mount table".to_owned())?;
        let found = Self::from_mounts(&mounts);
        if found.v1.is_empty() && found.v2.is_none() {
            return Err(Error::Precondition("no cgroup filesystem is mounted at /sys/fs/cgroup".to_owned()));
        }
        Ok(found)
    }

    /// As [`Self::detect`], but finds the containers of the runtime with this state directory also without cgroups.
    pub(crate) fn of_runtime(state: &Path) -> Result<Self, Error> {
        let found = Self::detect()?;
        let pinned = (found.v1.is_empty() && found.v2.is_none()).then(|| PinnedGroups::new(state));
        Ok(Self { pinned, ..found })
    }

    /// Moves the processes in the root of a delegated subtree to a child, since a cgroup with processes cannot enable
    /// controllers. systemd does so too, but other init systems in LXC do not.
    pub(crate) fn vacate_delegated_root(&self) -> Result<(), Error> {
        // The host's root cgroup has no type, and may have processes.
        let is_delegated =
            |root: &&PathBuf| isopod_userns::current().is_some() && root.join("cgroup.type").exists();
        let Some(root) = self.v2.as_ref().filter(is_delegated) else { return Ok(()) };
        let target = root.join(INIT);
        for _ in 0..VACATE_ATTEMPTS {
            let listed = std::fs::read_to_string(root.join("cgroup.procs")).unwrap_or_default();
            if listed.is_empty() {
                break;
            }
            std::fs::create_dir_all(&target).what(|| format!("create {}", target.display()))?;
            // Processes of other PID namespaces are listed as 0.
            for pid in listed.lines().filter(|pid| *pid != "0") {
                match std::fs::write(target.join("cgroup.procs"), pid) {
                    Err(e) if e.raw_os_error() == Some(nix::libc::ESRCH) => {}
                    moved => moved.what(|| format!("move process {pid} to {}", target.display()))?,
                }
            }
        }
        Ok(())
    }

    /// The cgroup namespace that a container must join, if that is how its processes are found.
    pub(crate) fn namespace_of(&self, group: &str) -> Option<PathBuf> {
        self.pinned.as_ref().map(|pinned| pinned.path(group))
    }

    /// Creates that namespace, if there is to be one, and moves the calling process into it.
    pub(crate) fn create_namespace(&self, group: &str) -> Result<(), Error> {
        self.pinned.as_ref().map_or(Ok(()), |pinned| pinned.create(group))
    }

    /// Without cgroups, removes the namespaces of all containers with their processes, even if no record names them.
    pub(crate) fn remove_namespaces(&self) -> Result<(), Error> {
        self.pinned.iter().flat_map(PinnedGroups::all).try_for_each(|group| self.remove(&group))
    }

    /// Without cgroups, kills all descendants of a shim, including those that left their container's namespace.
    pub(crate) fn kill_untracked(&self, shim: i32) {
        if self.pinned.is_some() {
            pinned::kill_all(|| ProcessTable::read().descendants(shim));
        }
    }

    fn from_mounts(mounts: &[Mount]) -> Self {
        let mut found = Self { v1: BTreeMap::new(), v2: None, pinned: None };
        for mount in mounts {
            match mount.fs_type.as_str() {
                "cgroup" => {
                    for option in &mount.options {
                        if CONTROLLERS.contains(&option.as_str()) || option.starts_with("name=") {
                            found.v1.entry(option.clone()).or_insert_with(|| mount.point.clone());
                        }
                    }
                }
                "cgroup2" if found.v2.is_none() => found.v2 = Some(mount.point.clone()),
                _ => {}
            }
        }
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

    /// A container's cgroup v1 directories by controller. Named hierarchies are left to their owners, and the OCI
    /// runtime creates no cgroup for `rdma`.
    pub(crate) fn v1_dirs(&self, group: &str) -> Vec<(String, PathBuf)> {
        let group = group.trim_start_matches('/');
        let controllers =
            self.v1.iter().filter(|(name, _)| !self.is_v2() && !name.starts_with("name=") && *name != "rdma");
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
    pub(crate) fn leave_service(&self, group: &str) -> Result<(), Error> {
        let path = "/proc/self/cgroup";
        let own = std::fs::read_to_string(path).what(|| format!("read {path}"))?;
        for (mount, own_group) in self.supervised(&own) {
            if own_group == "/" {
                continue;
            }
            let dir = mount.join(group.trim_start_matches('/'));
            std::fs::create_dir_all(&dir).what(|| format!("create {}", dir.display()))?;
            let procs = dir.join("cgroup.procs");
            std::fs::write(&procs, "0").what(|| format!("write {}", procs.display()))?;
        }
        Ok(())
    }

    /// The hierarchies that supervisors use, each with this process's cgroup according to `/proc/self/cgroup`.
    fn supervised<'a>(&self, own: &'a str) -> Vec<(PathBuf, &'a str)> {
        let mut found = Vec::new();
        for line in own.lines() {
            let mut fields = line.splitn(3, ':').skip(1);
            let (Some(controllers), Some(group)) = (fields.next(), fields.next()) else { continue };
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
    pub(crate) fn join(&self, group: &str, init: i32, pid: u32) -> io::Result<()> {
        for dir in self.dirs(group) {
            let Err(refused) = std::fs::write(dir.join("cgroup.procs"), pid.to_string()) else { continue };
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
        fn collect(dir: &Path, pids: &mut Vec<i32>) {
            let procs = std::fs::read_to_string(dir.join("cgroup.procs")).unwrap_or_default();
            pids.extend(procs.lines().filter_map(|line| line.parse::<i32>().ok()));
            for entry in std::fs::read_dir(dir).into_iter().flatten().flatten() {
                if entry.file_type().is_ok_and(|t| t.is_dir()) {
                    collect(&entry.path(), pids);
                }
            }
        }
        let mut pids = self.pinned.as_ref().map_or_else(Vec::new, |pinned| pinned.pids(group));
        if let Some(dir) = self.dir("pids", group).or_else(|| self.dir("memory", group)) {
            collect(&dir, &mut pids);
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
                if let Err(e) = remove_tree(&dir) {
                    busy = Some((dir, e));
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
                let _ = remove_tree(&dir);
            }
        }
    }

    /// How many processes of the cgroup were OOM-killed.
    pub fn oom_kills(&self, group: &str) -> u64 {
        let file = if self.is_v2() { "memory.events" } else { "memory.oom_control" };
        let Some(dir) = self.dir("memory", group) else { return 0 };
        let text = std::fs::read_to_string(dir.join(file)).unwrap_or_default();
        field(&text, "oom_kill").unwrap_or(0)
    }

    /// The resource usage of a cgroup.
    pub fn stats(&self, group: &str) -> Result<Stats, Error> {
        let missing = || Error::NotFound(format!("cgroup {group} not found"));
        if let Some(pinned) = &self.pinned {
            return pinned.stats(group).ok_or_else(missing);
        }
        let memory = self.dir("memory", group).ok_or_else(missing)?;
        if !memory.exists() {
            return Err(missing());
        }
        if !may_use_controller("memory") {
            // CPU time is accounted without a controller.
            let cpu_nanos = stats_v2(&memory).cpu_nanos;
            return Ok(Stats { cpu_nanos, ..ProcessTable::recent().usage(&self.pids(group)) });
        }
        Ok(if self.is_v2() { stats_v2(&memory) } else { self.stats_v1(group, &memory) })
    }

    fn stats_v1(&self, group: &str, memory: &Path) -> Stats {
        let mut stats = Stats::default();
        if let Some(dir) = self.dir("cpuacct", group) {
            stats.cpu_nanos = number(&dir.join("cpuacct.usage")).unwrap_or(0);
        }
        if let Some(dir) = self.dir("pids", group) {
            stats.pids = number(&dir.join("pids.current")).unwrap_or(0);
        }
        let text = std::fs::read_to_string(memory.join("memory.stat")).unwrap_or_default();
        stats.memory_usage_bytes = number(&memory.join("memory.usage_in_bytes")).unwrap_or(0);
        let inactive = field(&text, "total_inactive_file").unwrap_or(0);
        stats.working_set_bytes = stats.memory_usage_bytes.saturating_sub(inactive);
        stats.rss_bytes = field(&text, "total_rss").unwrap_or(0);
        stats.page_faults = field(&text, "total_pgfault").unwrap_or(0);
        stats.major_page_faults = field(&text, "total_pgmajfault").unwrap_or(0);
        stats.swap_bytes = field(&text, "total_swap").unwrap_or(0);
        // "Unlimited" is the largest number of pages.
        stats.memory_limit_bytes =
            number(&memory.join("memory.limit_in_bytes")).filter(|limit| *limit < 1 << 62);
        stats
    }

    /// Applies limits to a cgroup.
    pub fn update(&self, group: &str, limits: &Limits) -> Result<(), Error> {
        let mut files = if self.is_v2() { limits.files_v2() } else { limits.files_v1() };
        if !self.is_v2() && limits.memory_swap != 0 {
            let both =
                ("memory", "memory.memsw.limit_in_bytes".to_owned(), limits.memory_swap.max(-1).to_string());
            let known = self.dir("memory", group).and_then(|dir| number(&dir.join("memory.limit_in_bytes")));
            let grows = limits.memory < 0 || known.is_some_and(|known| limits.memory.unsigned_abs() > known);
            // The memory+swap limit must never be below the memory limit.
            let at = files.iter().position(|(_, name, _)| name == "memory.limit_in_bytes");
            files.insert(at.map_or(files.len(), |at| if grows { at } else { at + 1 }), both);
        }
        files.retain(|(_, name, _)| may_use_controller(name));
        for (controller, name, value) in files {
            let Some(dir) = self.dir(controller, group) else {
                return Err(Error::Precondition(format!("cgroup controller {controller} is not available")));
            };
            let path = dir.join(name);
            std::fs::write(&path, &value).what(|| format!("write {value} to {}", path.display()))?;
        }
        Ok(())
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
    "net_cls",
    "net_prio",
    "perf_event",
    "pids",
    "rdma",
];

impl Limits {
    fn files_v1(&self) -> Vec<(&'static str, String, String)> {
        let mut files = Vec::new();
        let mut set =
            |controller, name: &str, value: String| files.push((controller, name.to_owned(), value));
        if self.cpu_shares > 0 {
            set("cpu", "cpu.shares", self.cpu_shares.to_string());
        }
        if self.cpu_period > 0 {
            set("cpu", "cpu.cfs_period_us", self.cpu_period.to_string());
        }
        if self.cpu_quota != 0 {
            set("cpu", "cpu.cfs_quota_us", self.cpu_quota.max(-1).to_string());
        }
        if !self.cpus.is_empty() {
            set("cpuset", "cpuset.cpus", self.cpus.clone());
        }
        if !self.mems.is_empty() {
            set("cpuset", "cpuset.mems", self.mems.clone());
        }
        if self.memory != 0 {
            set("memory", "memory.limit_in_bytes", self.memory.max(-1).to_string());
        }
        files
    }

    fn files_v2(&self) -> Vec<(&'static str, String, String)> {
        let mut files = Vec::new();
        let mut set = |name: &str, value: String| files.push(("", name.to_owned(), value));
        if self.cpu_shares > 0 {
            set("cpu.weight", weight_of_shares(self.cpu_shares).to_string());
        }
        if self.cpu_quota != 0 || self.cpu_period > 0 {
            let period = if self.cpu_period > 0 { self.cpu_period } else { 100_000 };
            let quota = if self.cpu_quota > 0 { self.cpu_quota.to_string() } else { "max".to_owned() };
            set("cpu.max", format!("{quota} {period}"));
        }
        if !self.cpus.is_empty() {
            set("cpuset.cpus", self.cpus.clone());
        }
        if !self.mems.is_empty() {
            set("cpuset.mems", self.mems.clone());
        }
        let bytes = |value: i64| if value < 0 { "max".to_owned() } else { value.to_string() };
        if self.memory != 0 {
            set("memory.max", bytes(self.memory));
        }
        if self.memory_swap != 0 {
            // cgroup v2 limits swap separately from memory.
            let swap = if self.memory_swap < 0 { -1 } else { (self.memory_swap - self.memory.max(0)).max(0) };
            set("memory.swap.max", bytes(swap));
        }
        for (name, value) in &self.unified {
            set(name, value.clone());
        }
        files
    }
}

/// Converts cgroup v1 CPU shares to a v2 weight as OCI runtimes have since 2025: the default of 1024 shares maps to the
/// default weight of 100.
pub(crate) fn weight_of_shares(shares: u64) -> u64 {
    if shares <= 2 {
        return 1;
    }
    if shares >= 262_144 {
        return 10_000;
    }
    #[allow(
        clippy::cast_precision_loss,
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        reason = "between 1 and 10,000"
    )]
    let weight = {
        let l = (shares as f64).log2();
        10f64.powf((l * l + 125.0 * l) / 612.0 - 7.0 / 34.0).ceil() as u64
    };
    weight
}

fn stats_v2(dir: &Path) -> Stats {
    let text = |name: &str| std::fs::read_to_string(dir.join(name)).unwrap_or_default();
    let memory = text("memory.stat");
    let usage = number(&dir.join("memory.current")).unwrap_or(0);
    Stats {
        cpu_nanos: field(&text("cpu.stat"), "usage_usec").unwrap_or(0) * 1000,
        memory_usage_bytes: usage,
        working_set_bytes: usage.saturating_sub(field(&memory, "inactive_file").unwrap_or(0)),
        rss_bytes: field(&memory, "anon").unwrap_or(0),
        page_faults: field(&memory, "pgfault").unwrap_or(0),
        major_page_faults: field(&memory, "pgmajfault").unwrap_or(0),
        memory_limit_bytes: number(&dir.join("memory.max")),
        swap_bytes: number(&dir.join("memory.swap.current")).unwrap_or(0),
        pids: number(&dir.join("pids.current")).unwrap_or(0),
    }
}

fn remove_tree(dir: &Path) -> io::Result<()> {
    let entries = match std::fs::read_dir(dir) {
        Ok(entries) => entries,
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(()),
        Err(e) => return Err(e),
    };
    for entry in entries.flatten() {
        if entry.file_type().is_ok_and(|t| t.is_dir()) {
            remove_tree(&entry.path())?;
        }
    }
    match std::fs::remove_dir(dir) {
        Err(e) if e.kind() != io::ErrorKind::NotFound => Err(e),
        _ => Ok(()),
    }
}

/// Waits on the calling thread. Used by shims, which have no other work then, and on blocking threads.
pub(crate) fn pause(time: Duration) {
    let millis = u16::try_from(time.as_millis()).unwrap_or(u16::MAX);
    let _ = nix::poll::poll(&mut [], millis);
}

fn number(path: &Path) -> Option<u64> {
    std::fs::read_to_string(path).ok()?.trim().parse().ok()
}

/// Moves a process into the current cgroup of `init`, as runc does. A container may have moved its processes into child
/// cgroups, as systemd and Docker do; on cgroup v2 its own cgroup then accepts no processes. Fails without a specific
/// error if there is no such cgroup.
fn follow(mount: &Path, init: i32, pid: u32) -> Result<(), Option<io::Error>> {
    let (mut last, mut reason) = (String::new(), None);
    // Init may move again in the meantime.
    for _ in 0..JOIN_ATTEMPTS {
        let own = std::fs::read_to_string(format!("/proc/{init}/cgroup"))?;
        let Some(group) = own.lines().find_map(|line| line.strip_prefix("0::/")) else { break };
        // A cgroup outside our cgroup namespace has no path here.
        if group.starts_with("..") || (reason.is_some() && group == last) {
            break;
        }
        match std::fs::write(mount.join(group).join("cgroup.procs"), pid.to_string()) {
            Ok(()) => return Ok(()),
            Err(e) => (last, reason) = (group.to_owned(), Some(e)),
        }
    }
    Err(reason)
}

/// The number on the line that starts with `name`.
pub(crate) fn field(text: &str, name: &str) -> Option<u64> {
    text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.trim().parse().ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mounts_of_each_layout() {
        let hybrid = "30 25 0:26 / /sys/fs/cgroup/cpu,cpuacct rw - cgroup cgroup rw,cpu,cpuacct\n\
                      31 25 0:27 / /sys/fs/cgroup/memory rw shared:1 - cgroup cgroup rw,memory\n\
                      32 25 0:28 / /sys/fs/cgroup/systemd rw - cgroup cgroup rw,name=systemd\n\
                      33 25 0:29 / /sys/fs/cgroup/unified rw - cgroup2 cgroup2 rw\n";
        let of_table = |table: &str| Cgroups::from_mounts(&isopod_mount_table::parse(table.as_bytes()));
        let found = of_table(hybrid);
        assert!(!found.is_v2());
        assert_eq!(found.dir("cpuacct", "/a/b"), Some("/sys/fs/cgroup/cpu,cpuacct/a/b".into()));
        assert_eq!(found.dirs("/a").len(), 4);
        let unified = of_table("24 19 0:22 / /sys/fs/cgroup rw,nosuid - cgroup2 cgroup2 rw,nsdelegate\n");
        assert!(unified.is_v2());
        assert_eq!(unified.dir("memory", "/a/b"), Some("/sys/fs/cgroup/a/b".into()));
    }

    /// Needs root and a mounted cgroup v2 hierarchy, which every supported host has.
    #[test]
    fn a_process_follows_where_the_containers_group_takes_none() {
        let mount = Cgroups::detect().unwrap().v2.unwrap();
        let name = format!("isopod-test-join-{}", std::process::id());
        let (container, moved_to) = (format!("{name}/container"), format!("{name}-moved"));
        for group in [&name, &container, &format!("{name}/threads"), &moved_to] {
            std::fs::create_dir(mount.join(group)).unwrap();
        }
        let sleep = || std::process::Command::new("sleep").arg("1000").spawn().unwrap();
        let (mut init, mut plain, mut moved) = (sleep(), sleep(), sleep());
        let place = |pid: u32| std::fs::read_to_string(format!("/proc/{pid}/cgroup")).unwrap();
        let groups = Cgroups { v1: BTreeMap::new(), v2: Some(mount.clone()), pinned: None };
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

    #[test]
    fn limits_in_each_version() {
        let limits = Limits {
            cpu_shares: 1024,
            cpu_quota: 50_000,
            cpu_period: 100_000,
            memory: 1 << 20,
            memory_swap: 1 << 20,
            ..Limits::default()
        };
        let show = |files: Vec<(&str, String, String)>| {
            files.into_iter().map(|(_, name, value)| format!("{name}={value}")).collect::<Vec<_>>().join(" ")
        };
        assert_eq!(
            show(limits.files_v1()),
            "cpu.shares=1024 cpu.cfs_period_us=100000 cpu.cfs_quota_us=50000 memory.limit_in_bytes=1048576"
        );
        assert_eq!(
            show(limits.files_v2()),
            "cpu.weight=100 cpu.max=50000 100000 memory.max=1048576 memory.swap.max=0"
        );
    }
}
