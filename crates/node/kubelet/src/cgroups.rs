//! Pod and QoS class cgroups, on cgroup v1 (one hierarchy per controller) and cgroup v2.
//!
//! The runtime manages container cgroups, with the pod's cgroup as their parent. A cgroup has a name, such as
//! `/kubepods/burstable`, and a path, which differs from it by the cgroup root and with the systemd driver.

mod allocatable;
pub(crate) mod driver;
mod files;
mod gauges;
mod memory_qos;
mod pods;
mod pressure;
mod slices;
mod systemd;
mod units;
mod usage;

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use isopod_api::view::core::Pod;
use isopod_host::cgroups::CGROUP_MOUNT;
use isopod_host::cgroups::files::{
    children, field, has_controller, inherit_cpuset, is_cgroup, is_v2, number,
};
use isopod_host::userns::Delegation;
use isopod_kubelet_core::cgroup::{self, Limits};
use isopod_kubelet_core::memory_qos::MemoryQos;
use isopod_kubelet_core::resources;
use isopod_rules::qos::QosClass;

use crate::metrics::cgroup_operation;
use crate::node::outer_cgroup::OuterCgroup;
use files::{enable_controllers, put};
pub(crate) use gauges::Gauges;
use systemd::{Systemd, UnitChange};
pub(crate) use units::stop_slices;
pub(crate) use usage::{BlockIo, Detail, Stat, Usage};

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
    /// The node runs on a described machine, or in a user namespace to which no cgroup is delegated.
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
    is_weighed: Arc<AtomicBool>,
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
            is_weighed: Arc::default(),
        }
    }

    /// For a machine without cgroups. The runtime still gets the limits of containers.
    pub(crate) fn unavailable(cpu_period: Option<Duration>) -> Self {
        Self { cpu_period, ..Self::new(Layout::Unavailable, "") }
    }

    /// Detects the cgroup layout. `base` is the parent of the kubelet's cgroups.
    pub(crate) fn detect(base: &str, pids: i64, cpu_period: Option<Duration>) -> Self {
        let root = Path::new(CGROUP_MOUNT);
        let layout =
            if isopod_host::userns::current().is_some_and(|own| own.cgroup == Delegation::Unavailable) {
                Layout::Unavailable
            } else if is_v2(root) {
                Layout::V2(root.to_owned())
            } else {
                // systemd leaves an empty directory for a controller that it cannot mount.
                let is_mounted = |(_, dir): &(&str, PathBuf)| is_cgroup(dir);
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
        let mut out = BTreeMap::new();
        if !has_controller(root, "memory") {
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
            Layout::V1(_) => children(Path::new(CGROUP_MOUNT)).unwrap_or_default(),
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

    fn make(&self, name: &str) -> io::Result<()> {
        for (controller, dir) in self.dirs(name) {
            if let (Layout::V2(_), Some(parent)) = (&self.layout, dir.parent()) {
                fs::create_dir_all(parent)?;
                enable_controllers(parent);
            }
            fs::create_dir_all(&dir)?;
            if controller == "cpuset" && dir.join("cpuset.cpus").exists() {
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

    /// Whether [`Self::weigh`], which reads all pods, must run when this pod comes or goes. That holds for the first pod in any
    /// case, since an earlier process may have left other values.
    pub(crate) fn needs_weighing(&self, pod: &Pod) -> bool {
        !self.is_weighed.swap(true, Ordering::Relaxed)
            || QosClass::of(pod) != QosClass::BestEffort
            || !resources::pod_requests(pod).is_empty()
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
}

#[cfg(test)]
mod tests {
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

    #[test]
    fn classes_are_weighed_for_the_first_pod_and_for_pods_with_requests() {
        let pod =
            |spec: &str| isopod_api::yaml::from_slice::<Pod>(format!("spec: {spec}").as_bytes()).unwrap();
        let groups = Cgroups::new(Layout::Unavailable, "");
        for (spec, wanted) in [
            ("{containers: [{name: a}]}", true),
            ("{containers: [{name: a}]}", false),
            ("{containers: [{name: a, resources: {requests: {cpu: 1m}}}]}", true),
            ("{containers: [{name: a}], overhead: {memory: 1Mi}}", true),
        ] {
            assert_eq!(groups.needs_weighing(&pod(spec)), wanted, "{spec}");
        }
    }
}
