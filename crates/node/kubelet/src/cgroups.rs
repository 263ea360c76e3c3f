//! Pod and QoS class cgroups, on cgroup v1 (one hierarchy per controller) and cgroup v2.
//!
//! The runtime manages container cgroups, with the pod's cgroup as their parent. A cgroup has a name, such as
//! `/kubepods/burstable`, and a path, which differs from it by the cgroup root and with the systemd driver.

pub(crate) mod driver;
mod gauges;
mod memory_qos;
mod pressure;
mod slices;
mod systemd;
mod units;
mod usage;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use isopod_cgroup_delegation::freezer;
use isopod_kubelet_core::cgroup::{self, Limits};
use isopod_kubelet_core::memory_qos::MemoryQos;
use isopod_kubelet_core::resources::{self, Amounts};
use isopod_kubelet_core::{huge_pages, reserve};
use isopod_rules::qos::QosClass;
use isopod_userns::Delegation;
use k8s_openapi::api::core::v1::Pod;

use crate::metrics::cgroup_operation;
use crate::node::outer_cgroup::{OuterCgroup, field};
pub(crate) use gauges::Gauges;
use systemd::{Systemd, UnitChange};
pub(crate) use units::stop_slices;
pub(crate) use usage::{BlockIo, Detail, Stat, Usage};

const ROOT: &str = "/sys/fs/cgroup";
const SWAP: &str = "memory.swap.max";
const CLASSES: [&str; 3] = [cgroup::ROOT, BURSTABLE, BEST_EFFORT];
const BURSTABLE: &str = "/kubepods/burstable";
const BEST_EFFORT: &str = "/kubepods/besteffort";
/// The cgroup v1 controllers in which the kubelet creates cgroups.
const V1: [&str; 5] = ["cpu", "memory", "pids", "cpuset", "hugetlb"];

/// The machine's cgroup version and mount points.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Layout {
    /// Root directory by controller. Several controllers may share a directory.
    V1(BTreeMap<&'static str, PathBuf>),
    V2(PathBuf),
    /// The node runs in a user namespace to which no cgroup is delegated.
    Unavailable,
}

/// The cgroups that this kubelet manages.
#[derive(Clone, Debug)]
pub(crate) struct Cgroups {
    layout: Layout,
    base: String,
    pids: i64,
    /// See `Config::cpu_quota_period`.
    cpu_period: Option<Duration>,
    /// The quota of the container or local cluster node in which the kubelet runs. cgroup v1 refuses a larger one below it.
    outer_quota_us: i64,
    /// Set with the systemd driver.
    systemd: Option<Arc<Systemd>>,
    /// The settings that take effect on this node.
    memory_qos: MemoryQos,
}

impl Cgroups {
    fn new(layout: Layout, base: &str) -> Self {
        let base = base.trim_end_matches('/').to_owned();
        Self {
            layout,
            base,
            pids: 0,
            cpu_period: None,
            outer_quota_us: i64::MAX,
            systemd: None,
            memory_qos: MemoryQos::default(),
        }
    }

    /// Detects the cgroup layout. `base` is the parent of the kubelet's cgroups.
    pub(crate) fn detect(base: &str, pids: i64, cpu_period: Option<Duration>) -> Self {
        let root = Path::new(ROOT);
        let layout = if isopod_userns::current().is_some_and(|own| own.cgroup == Delegation::Unavailable) {
            Layout::Unavailable
        } else if root.join("cgroup.controllers").exists() {
            Layout::V2(root.to_owned())
        } else {
            // systemd leaves an empty directory for a controller that it cannot mount.
            let is_mounted = |(_, dir): &(&str, PathBuf)| dir.join("cgroup.procs").exists();
            Layout::V1(V1.iter().map(|c| (*c, root.join(c))).filter(is_mounted).collect())
        };
        let outer = OuterCgroup::of_node().cpu_quota_milli().and_then(|milli| i64::try_from(milli).ok());
        let outer_quota_us = outer.map_or(i64::MAX, cgroup::quota_us);
        Self { pids, cpu_period, outer_quota_us, ..Self::new(layout, base) }
    }

    /// The CFS quota and period to set for a limit, or `None` for none.
    pub(crate) fn bandwidth(&self, quota_us: i64) -> Option<(i64, i64)> {
        let quota_us = if self.is_v2() { quota_us } else { quota_us.min(self.outer_quota_us) };
        cgroup::bandwidth(quota_us, self.cpu_period)
    }

    /// Whether the machine has the unified hierarchy.
    pub(crate) fn is_v2(&self) -> bool {
        matches!(self.layout, Layout::V2(_))
    }

    /// The cgroup version; `None` if the node has no cgroups.
    pub(crate) fn version(&self) -> Option<u8> {
        match self.layout {
            Layout::V1(_) => Some(1),
            Layout::V2(_) => Some(2),
            Layout::Unavailable => None,
        }
    }

    /// Extra cgroup v2 settings of a container: its swap limit, and `memory.oom.group` unless `singleProcessOOMKill` is
    /// set, because a partly killed container is not restarted.
    pub(crate) fn unified(
        &self,
        single_process_oom_kill: Option<bool>,
        swap_bytes: i64,
    ) -> BTreeMap<String, String> {
        let Layout::V2(root) = &self.layout else { return BTreeMap::new() };
        let controllers = fs::read_to_string(root.join("cgroup.controllers")).unwrap_or_default();
        let mut out = BTreeMap::new();
        if !controllers.split_whitespace().any(|c| c == "memory") {
            return out;
        }
        if single_process_oom_kill != Some(true) {
            out.insert("memory.oom.group".to_owned(), "1".to_owned());
        }
        // The file is missing if swap accounting is disabled.
        if self.dirs(cgroup::ROOT).iter().any(|(_, dir)| dir.join(SWAP).exists()) {
            out.insert(SWAP.to_owned(), swap_bytes.to_string());
        }
        out
    }

    /// The pod's cgroup parent, as passed to the runtime.
    pub(crate) fn name(&self, pod: &Pod) -> String {
        self.path(&cgroup::of_pod(pod))
    }

    /// The cgroup that a runtime of this name gives to a container, by convention.
    pub(crate) fn of_container(&self, pod_path: &str, runtime: &str, id: &str) -> String {
        let prefix = match runtime {
            "cri-o" if self.systemd.is_none() => return format!("{pod_path}/crio-{id}"),
            _ if self.systemd.is_none() => return format!("{pod_path}/{id}"),
            "containerd" => "cri-containerd",
            "cri-o" => "crio",
            other => other,
        };
        format!("{pod_path}/{prefix}-{id}.scope")
    }

    fn path(&self, name: &str) -> String {
        let path = format!("{}{name}", self.base);
        if self.systemd.is_some() { slices::path(&path) } else { path }
    }

    /// A cgroup's directories in all hierarchies. On cgroup v1 the runtime creates those that the kubelet does not, as
    /// the parents of containers' cgroups.
    fn all_dirs(&self, name: &str) -> Vec<PathBuf> {
        let path = self.path(name);
        let roots: Vec<PathBuf> = match &self.layout {
            Layout::V1(_) => {
                let entries = fs::read_dir(ROOT).into_iter().flatten().flatten();
                entries.filter(|e| e.file_type().is_ok_and(|kind| kind.is_dir())).map(|e| e.path()).collect()
            }
            Layout::V2(root) => vec![root.clone()],
            Layout::Unavailable => Vec::new(),
        };
        roots.iter().map(|root| root.join(path.trim_start_matches('/'))).collect()
    }

    fn dirs(&self, name: &str) -> Vec<(&'static str, PathBuf)> {
        self.paths(&self.path(name))
    }

    /// The directories of a cgroup, which need not be below the kubelet's cgroup root.
    fn paths(&self, path: &str) -> Vec<(&'static str, PathBuf)> {
        let relative = path.trim_start_matches('/');
        match &self.layout {
            Layout::V1(roots) => roots.iter().map(|(c, p)| (*c, p.join(relative))).collect(),
            Layout::V2(root) => vec![("unified", root.join(relative))],
            Layout::Unavailable => Vec::new(),
        }
    }

    /// Creates the parent cgroups of pods.
    pub(crate) async fn set_up(&self) -> io::Result<()> {
        for name in CLASSES {
            self.start_slice(name, Vec::new()).await?;
            self.make(name)?;
        }
        self.clear_protection();
        self.update(BEST_EFFORT, &Limits { shares: cgroup::shares(0), ..Limits::default() })
    }

    /// Limits the `kubepods` cgroup to these amounts.
    pub(crate) fn hold_pods(&self, amounts: &Amounts) -> io::Result<()> {
        hold(self.dirs(cgroup::ROOT), amounts)?;
        self.queue(&self.of_pods(), UnitChange::Set(slices::of_amounts(self.is_v2(), amounts)));
        Ok(())
    }

    /// Limits a cgroup that the kubelet does not own to these amounts.
    pub(crate) fn hold_other(&self, path: &str, amounts: &Amounts) -> io::Result<()> {
        let is_slice = self.systemd.is_some() && slices::unit(path).is_none();
        let path = &if is_slice { slices::path(path) } else { path.to_owned() };
        let mut dirs = self.paths(path);
        // systemd creates no cgroups in that hierarchy.
        dirs.retain(|(controller, _)| *controller != "hugetlb");
        if dirs.iter().any(|(_, dir)| !dir.is_dir()) {
            return Err(io::Error::new(io::ErrorKind::NotFound, format!("{path:?} cgroup does not exist")));
        }
        hold(dirs, amounts)?;
        self.queue(path, UnitChange::Set(slices::of_amounts(self.is_v2(), amounts)));
        self.set_memory(path, &self.memory_qos.of_reservation(amounts))
    }

    /// The memory limit and working set of the `kubepods` cgroup; `None` if it has no limit.
    pub(crate) fn memory_of_pods(&self) -> Option<(u64, u64)> {
        let dir = self.memory(&self.of_pods())?;
        // An unlimited cgroup has `max` or a huge number.
        let limit = if self.is_v2() { "memory.max" } else { "memory.limit_in_bytes" };
        let limit = number(&dir, limit).filter(|bytes| *bytes < 1 << 60)?;
        Some((limit, self.working_set(&dir)?))
    }

    /// The directory with a cgroup's memory controller files.
    fn memory(&self, path: &str) -> Option<PathBuf> {
        let dirs = self.paths(path).into_iter();
        dirs.filter(|(name, _)| ["memory", "unified"].contains(name)).map(|(_, dir)| dir).next()
    }

    /// The working set: memory usage minus what the kernel can reclaim.
    fn working_set(&self, dir: &Path) -> Option<u64> {
        let (usage, inactive) = match self.is_v2() {
            true => ("memory.current", "inactive_file"),
            false => ("memory.usage_in_bytes", "total_inactive_file"),
        };
        let usage = number(dir, usage)?;
        let stat = fs::read_to_string(dir.join("memory.stat")).ok()?;
        Some(usage.saturating_sub(field(&stat, inactive).unwrap_or(0)))
    }

    /// The working set of a pod, which includes its memory-backed volumes.
    pub(crate) fn memory_of(&self, pod: &Pod) -> Option<u64> {
        self.working_set(&self.memory(&self.name(pod))?)
    }

    /// The file that freezes a pod; `None` if the node has no cgroups.
    pub(crate) fn freezer(&self, pod: &Pod) -> Option<PathBuf> {
        let (root, file) = match &self.layout {
            Layout::V1(_) => (Path::new(ROOT).join("freezer"), freezer::CONTROL_V1),
            Layout::V2(root) => (root.clone(), freezer::CONTROL_V2),
            Layout::Unavailable => return None,
        };
        Some(root.join(self.name(pod).trim_start_matches('/')).join(file))
    }

    /// How many processes and threads a pod has.
    pub(crate) fn processes(&self, pod: &Pod) -> i64 {
        let dirs = self.dirs(&cgroup::of_pod(pod));
        let dir = dirs.iter().find(|(name, _)| ["pids", "unified"].contains(name));
        let count = dir.and_then(|(_, dir)| number(dir, "pids.current")).unwrap_or(0);
        i64::try_from(count).unwrap_or(i64::MAX)
    }

    fn make(&self, name: &str) -> io::Result<()> {
        for (controller, dir) in self.dirs(name) {
            if let (Layout::V2(_), Some(parent)) = (&self.layout, dir.parent()) {
                fs::create_dir_all(parent)?;
                enable_controllers(parent);
            }
            fs::create_dir_all(&dir)?;
            if controller == "cpuset" {
                inherit_cpuset(&dir)?;
            }
        }
        Ok(())
    }

    /// Changes the limits of an existing cgroup.
    fn update(&self, name: &str, limits: &Limits) -> io::Result<()> {
        let _timer = cgroup_operation("update");
        self.write(name, limits)?;
        self.queue(
            &self.path(name),
            UnitChange::Set(slices::of_limits(self.is_v2(), limits, self.cpu_period)),
        );
        Ok(())
    }

    fn write(&self, name: &str, l: &Limits) -> io::Result<()> {
        let bandwidth = self.bandwidth(l.quota_us);
        let bandwidth =
            if self.systemd.is_some() { bandwidth.map(slices::round_bandwidth) } else { bandwidth };
        for (controller, dir) in self.dirs(name) {
            match controller {
                "cpu" => {
                    put(&dir, "cpu.shares", &l.shares.to_string())?;
                    if let Some((quota_us, period_us)) = bandwidth {
                        put(&dir, "cpu.cfs_period_us", &period_us.to_string())?;
                        put(&dir, "cpu.cfs_quota_us", &quota_us.to_string())?;
                    }
                }
                "memory" if l.memory_bytes > 0 => {
                    put(&dir, "memory.limit_in_bytes", &l.memory_bytes.to_string())?;
                }
                "unified" => {
                    put(&dir, "cpu.weight", &cgroup::weight(l.shares).to_string())?;
                    if let Some((quota_us, period_us)) = bandwidth {
                        put(&dir, "cpu.max", &format!("{quota_us} {period_us}"))?;
                    }
                    if l.memory_bytes > 0 {
                        put(&dir, "memory.max", &l.memory_bytes.to_string())?;
                    }
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// Creates a pod's cgroup with its limits. A pod `with_own_cpus` (exclusive CPUs) gets no CFS quota.
    pub(crate) async fn create(&self, pod: &Pod, with_own_cpus: bool) -> io::Result<()> {
        let _timer = cgroup_operation("create");
        let name = cgroup::of_pod(pod);
        let mut limits = cgroup::pod_limits(pod);
        limits.quota_us = if with_own_cpus { -1 } else { limits.quota_us };
        let mut properties = slices::of_limits(self.is_v2(), &limits, self.cpu_period);
        properties.extend((self.pids > 0).then(|| slices::tasks(self.pids)));
        self.start_slice(&name, properties).await?;
        self.make(&name)?;
        self.write(&name, &limits)?;
        self.set_pod_memory(pod)?;
        if self.pids > 0 {
            for (controller, dir) in self.dirs(&name) {
                if matches!(controller, "pids" | "unified") {
                    put(&dir, "pids.max", &self.pids.to_string())?;
                }
            }
        }
        Ok(())
    }

    /// Limits the huge pages that a pod may use and reserve.
    pub(crate) fn limit_huge_pages(&self, pod: &Pod, limits: &[huge_pages::Limit]) -> io::Result<()> {
        let suffix = if self.is_v2() { "max" } else { "limit_in_bytes" };
        let dirs = self.dirs(&cgroup::of_pod(pod));
        let Some((_, dir)) = dirs.iter().find(|(name, _)| ["hugetlb", "unified"].contains(name)) else {
            return Ok(());
        };
        for (size, bytes) in limits {
            for file in [format!("hugetlb.{size}.{suffix}"), format!("hugetlb.{size}.rsvd.{suffix}")] {
                if dir.join(&file).exists() {
                    put(dir, &file, &bytes.to_string())?;
                }
            }
        }
        Ok(())
    }

    /// Changes the limits of a pod's cgroup. Refuses a memory limit below current usage, which would cause an OOM kill.
    pub(crate) fn resize(&self, pod: &Pod, limits: &Limits, with_own_cpus: bool) -> io::Result<()> {
        let (name, limit) = (cgroup::of_pod(pod), limits.memory_bytes);
        let used = self.memory_of(pod).unwrap_or(0);
        if limit > 0 && used > limit.unsigned_abs() {
            let text = format!("attempting to set pod memory limit ({limit}) below current usage ({used})");
            return Err(io::Error::new(io::ErrorKind::ResourceBusy, text));
        }
        self.update(
            &name,
            &Limits { quota_us: if with_own_cpus { -1 } else { limits.quota_us }, ..*limits },
        )?;
        self.set_pod_memory(pod)
    }

    /// Sets the CPU weight and the memory protection of the QoS classes' cgroups from their pods' requests.
    pub(crate) fn weigh(&self, pods: &[Arc<Pod>]) {
        self.protect_classes(pods);
        let milli: i64 = pods
            .iter()
            .filter(|p| QosClass::of(p) == QosClass::Burstable)
            .map(|p| resources::pod_requests(p).get("cpu").copied().unwrap_or(0))
            .sum();
        let limits = Limits { shares: cgroup::shares(milli), ..Limits::default() };
        if let Err(error) = self.update(BURSTABLE, &limits) {
            tracing::debug!(%error, "failed to set the CPU weight of the burstable cgroup");
        }
    }

    /// Removes a pod's cgroup and any child cgroups that the runtime left. Its processes have exited by then.
    pub(crate) fn remove(&self, pod: &Pod) -> io::Result<()> {
        self.remove_named(&cgroup::of_pod(pod))
    }

    fn remove_named(&self, name: &str) -> io::Result<()> {
        let _timer = cgroup_operation("destroy");
        self.all_dirs(name).iter().try_for_each(|dir| remove(dir))?;
        // Only now that it is known to be empty: stopping a slice kills its processes.
        self.queue(&self.path(name), UnitChange::Stop);
        Ok(())
    }

    /// Removes the cgroups of pods for which `known` is false. Returns the UIDs for which that failed.
    pub(crate) fn remove_orphans(&self, known: impl Fn(&str) -> bool) -> BTreeSet<String> {
        let mut failed = BTreeSet::new();
        for class in CLASSES {
            for uid in self.pods_in(class).iter().filter(|uid| !known(uid)) {
                if let Err(error) = self.remove_named(&format!("{class}/pod{uid}")) {
                    tracing::debug!(uid, %error, "failed to remove orphaned pod cgroup");
                    failed.insert(uid.clone());
                }
            }
        }
        failed
    }

    /// The UIDs of the pods that have a cgroup in a QoS class, in any hierarchy.
    fn pods_in(&self, class: &str) -> BTreeSet<String> {
        let uid = |name: &str| match self.systemd {
            Some(_) => slices::pod_uid(name),
            None => name.strip_prefix("pod").map(str::to_owned),
        };
        let entries = self.all_dirs(class).into_iter().flat_map(fs::read_dir).flatten().flatten();
        entries.filter_map(|entry| uid(entry.file_name().to_str()?)).collect()
    }
}

fn number(dir: &Path, file: &str) -> Option<u64> {
    fs::read_to_string(dir.join(file)).ok()?.trim().parse().ok()
}

/// The cgroup files and values that enforce the amounts.
fn held(controller: &str, amounts: &Amounts) -> Vec<(String, String)> {
    let file = |name: &str, file: &str, value: &dyn Fn(i64) -> i64| {
        amounts.get(name).map(|amount| (file.to_owned(), value(*amount).to_string()))
    };
    let same = |amount| amount;
    // Huge pages cannot be reserved, and their number may grow while pods run.
    let list = match controller {
        "cpu" => vec![file("cpu", "cpu.shares", &cgroup::shares)],
        "memory" => vec![file("memory", "memory.limit_in_bytes", &same)],
        "pids" => vec![file(reserve::PIDS, "pids.max", &same)],
        "unified" => vec![
            file("cpu", "cpu.weight", &|milli| cgroup::weight(cgroup::shares(milli))),
            file("memory", "memory.max", &same),
            file(reserve::PIDS, "pids.max", &same),
        ],
        _ => Vec::new(),
    };
    list.into_iter().flatten().collect()
}

fn hold(dirs: Vec<(&'static str, PathBuf)>, amounts: &Amounts) -> io::Result<()> {
    for (controller, dir) in dirs {
        for (file, value) in held(controller, amounts) {
            // cgroup v2 OOM-kills when a new limit is below usage, whereas v1 rejects the limit.
            let used = number(&dir, "memory.current").filter(|_| file == "memory.max").unwrap_or(0);
            if value.parse::<u64>().is_ok_and(|limit| used > limit) {
                let text = format!("{used} bytes of memory are in use, more than {value}");
                return Err(io::Error::new(io::ErrorKind::ResourceBusy, text));
            }
            put(&dir, &file, &value)?;
        }
    }
    Ok(())
}

fn put(dir: &Path, file: &str, value: &str) -> io::Result<()> {
    if !isopod_userns::may_use_controller(file) {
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

fn enable_controllers(parent: &Path) {
    for c in ["cpu", "memory", "pids", "cpuset", "io", "hugetlb"] {
        // Enable controllers one by one, because a missing one fails the whole write.
        let _ = fs::write(parent.join("cgroup.subtree_control"), format!("+{c}"));
    }
}

/// A new v1 cpuset has no CPU and no NUMA node; it takes its parent's.
fn inherit_cpuset(dir: &Path) -> io::Result<()> {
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

fn remove(dir: &Path) -> io::Result<()> {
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
    use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

    use super::*;

    #[test]
    fn oom_group_is_set_on_cgroup_v2_unless_single_process_oom_kill() {
        let root = tempfile::tempdir().unwrap();
        let of = |layout: Layout, single: Option<bool>| {
            let groups = Cgroups::new(layout, "");
            groups.unified(single, 0).get("memory.oom.group").cloned()
        };
        let v2 = || Layout::V2(root.path().to_owned());
        fs::write(root.path().join("cgroup.controllers"), "cpuset cpu io memory pids\n").unwrap();
        assert_eq!(of(v2(), None).as_deref(), Some("1"));
        assert_eq!(of(v2(), Some(false)).as_deref(), Some("1"));
        assert_eq!(of(v2(), Some(true)), None);
        let swap = || Cgroups::new(v2(), "").unified(None, 7).get(SWAP).cloned();
        assert_eq!(swap(), None);
        fs::create_dir_all(root.path().join("kubepods")).unwrap();
        fs::write(root.path().join("kubepods").join(SWAP), "max").unwrap();
        assert_eq!(swap().as_deref(), Some("7"));
        assert_eq!(of(Layout::V1(BTreeMap::new()), None), None);
        // The file is missing without the memory controller.
        fs::write(root.path().join("cgroup.controllers"), "cpu pids\n").unwrap();
        assert_eq!(of(v2(), None), None);
    }

    #[test]
    fn on_version_1_no_quota_exceeds_that_of_the_node() {
        let on = |layout| Cgroups {
            cpu_period: Some(Duration::from_millis(50)),
            outer_quota_us: cgroup::quota_us(1000),
            ..Cgroups::new(layout, "")
        };
        let (v1, v2) = (on(Layout::V1(BTreeMap::new())), on(Layout::V2(PathBuf::new())));
        assert_eq!(v1.bandwidth(cgroup::quota_us(500)), Some((25_000, 50_000)));
        assert_eq!(v1.bandwidth(cgroup::quota_us(2000)), Some((50_000, 50_000)));
        assert_eq!(v1.bandwidth(cgroup::quota_us(0)), None);
        assert_eq!(v2.bandwidth(cgroup::quota_us(2000)), Some((100_000, 50_000)));
    }

    /// sysfs and the cgroup filesystem are both kernfs, and refuse new files alike.
    #[test]
    fn a_limit_without_its_controller_is_left_out() {
        put(Path::new("/sys/kernel"), "pids.max", "1").unwrap();
        assert!(put(Path::new("/sys/kernel"), "mm", "1").is_err());
    }

    #[test]
    fn allocatable_limits_are_written_to_the_cgroup_files() {
        let amounts = [("cpu", 1500), ("memory", 4096), ("pid", 100), ("hugepages-2Mi", 0)];
        let amounts: Amounts = amounts.map(|(name, amount)| (name.to_owned(), amount)).into();
        let files = |controller: &str| {
            let list = held(controller, &amounts).into_iter().map(|(file, value)| format!("{file}={value}"));
            list.collect::<Vec<_>>().join(" ")
        };
        assert_eq!(files("cpu"), "cpu.shares=1536");
        assert_eq!(files("memory"), "memory.limit_in_bytes=4096");
        assert_eq!(files("cpuset"), "");
        assert_eq!(files("unified"), "cpu.weight=138 memory.max=4096 pids.max=100");
        let dir = tempfile::tempdir().unwrap();
        let groups = Cgroups::new(Layout::V2(dir.path().to_owned()), "/b");
        let own = dir.path().join("b/kubepods");
        fs::create_dir_all(&own).unwrap();
        let write = |file: &str, text: &str| fs::write(own.join(file), text).unwrap();
        assert_eq!(groups.memory_of_pods(), None);
        groups.hold_pods(&amounts).unwrap();
        write("memory.current", "4000");
        write("memory.stat", "anon 1\ninactive_file 1000\n");
        assert_eq!(groups.memory_of_pods(), Some((4096, 3000)));
        let pod =
            Pod { metadata: ObjectMeta { uid: Some("1".into()), ..ObjectMeta::default() }, ..Pod::default() };
        let limits = |memory_bytes| Limits { memory_bytes, ..Limits::default() };
        fs::create_dir_all(own.join("besteffort/pod1")).unwrap();
        write("besteffort/pod1/memory.current", "4000");
        write("besteffort/pod1/memory.stat", "inactive_file 1000\n");
        groups.resize(&pod, &limits(3000), false).unwrap();
        assert_eq!(groups.memory_of(&pod), Some(3000));
        write("besteffort/pod1/hugetlb.2MB.max", "max");
        groups.limit_huge_pages(&pod, &[("2MB".to_owned(), 4 << 20), ("1GB".to_owned(), 0)]).unwrap();
        assert_eq!(fs::read_to_string(own.join("besteffort/pod1/hugetlb.2MB.max")).unwrap(), "4194304");
        let refused = groups.resize(&pod, &limits(2999), false).unwrap_err().to_string();
        assert_eq!(refused, "attempting to set pod memory limit (2999) below current usage (3000)");
        assert_eq!(fs::read_to_string(own.join("besteffort/pod1/memory.max")).unwrap(), "3000");
        write("memory.current", "5000");
        assert!(groups.hold_pods(&amounts).unwrap_err().to_string().contains("5000 bytes"));
        let missing = groups.hold_other("/system", &amounts).unwrap_err().to_string();
        assert_eq!(missing, "\"/system\" cgroup does not exist");
    }
}
