//! Configuration of resource reservations and eviction thresholds.

use std::time::Duration;

use isopod_kubelet_core::cpuset::CpuSet;
use isopod_kubelet_core::resources::Amounts;
use isopod_kubelet_core::thresholds::{Signal, Threshold, Value};

/// In a container, active page cache is not available. A larger share would evict pods from a small node that runs well.
const MEMORY_AVAILABLE_PERCENT_MAX: u64 = 5;

/// Node-pressure eviction settings.
#[derive(Clone, Debug)]
pub struct Eviction {
    /// Hard and soft eviction thresholds.
    pub thresholds: Vec<Threshold>,
    /// How long a condition stays after its cause went, so that it does not flap.
    pub pressure_transition: Duration,
    /// Maximum termination grace period for soft evictions, in seconds; zero grants only the minimum.
    pub max_pod_grace_seconds: i64,
}

impl Default for Eviction {
    fn default() -> Self {
        let hard = [
            (Signal::MemoryAvailable, Value::QuantityString(100 << 20)),
            (Signal::NodefsAvailable, Value::Percent(10.0)),
            (Signal::NodefsInodesFree, Value::Percent(5.0)),
            (Signal::ImagefsAvailable, Value::Percent(15.0)),
            (Signal::ImagefsInodesFree, Value::Percent(5.0)),
        ];
        Self {
            thresholds: hard.into_iter().map(|(signal, value)| Threshold::hard(signal, value)).collect(),
            pressure_transition: Duration::from_secs(300),
            max_pod_grace_seconds: 0,
        }
    }
}

impl Eviction {
    /// Lowers the threshold of `memory.available` to a share of the node's memory, in whole MiB. It is meant for the default:
    /// upstream's 100 MiB would leave nothing of a small machine.
    pub fn scale_to_memory(&mut self, capacity_bytes: u64) {
        let mebibytes = (capacity_bytes >> 20) * MEMORY_AVAILABLE_PERCENT_MAX / 100;
        let most = i64::try_from(mebibytes.max(1) << 20).unwrap_or(i64::MAX);
        for threshold in &mut self.thresholds {
            if let (Signal::MemoryAvailable, Value::QuantityString(bytes)) =
                (threshold.signal, &mut threshold.value)
            {
                *bytes = most.min(*bytes);
            }
        }
    }
}

/// A cgroup that the kubelet does not own, but limits to its reservation.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReservedGroup {
    /// Path relative to the cgroup root.
    pub path: String,
    /// Sets only the CPU weight, and does not limit memory or PIDs.
    pub compressible_only: bool,
}

/// Resources that are not allocatable to pods.
#[derive(Clone, Debug)]
pub struct Reserve {
    /// Reserved for Kubernetes components, by resource.
    pub kube: Amounts,
    /// Reserved for the system, by resource.
    pub system: Amounts,
    /// CPUs reserved for both. If not empty, this overrides the CPU amounts.
    pub cpus: CpuSet,
    /// Limits all pods together to what remains.
    pub enforce_pods: bool,
    /// The cgroup on which `kube` is enforced.
    pub kube_group: Option<ReservedGroup>,
    /// The cgroup on which `system` is enforced.
    pub system_group: Option<ReservedGroup>,
}

impl Default for Reserve {
    fn default() -> Self {
        Self {
            kube: Amounts::new(),
            system: Amounts::new(),
            cpus: CpuSet::default(),
            enforce_pods: true,
            kube_group: None,
            system_group: None,
        }
    }
}

impl Reserve {
    /// The kube and system reservations, with reserved CPUs converted to amounts.
    pub(crate) fn amounts(&self) -> [Amounts; 2] {
        let (mut kube, mut system) = (self.kube.clone(), self.system.clone());
        if !self.cpus.is_empty() {
            kube.remove("cpu");
            system.insert("cpu".to_owned(), i64::try_from(self.cpus.len()).unwrap_or(i64::MAX) * 1000);
        }
        [kube, system]
    }
}
