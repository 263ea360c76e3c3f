//! Configuration of the CPU, memory and topology managers.

use std::collections::BTreeMap;
use std::time::Duration;

use isopod_kubelet_core::numa::cpu_manager;
use isopod_kubelet_core::numa::hints::Policy;
use isopod_kubelet_core::resources::Amounts;

/// CPU, memory and topology manager settings.
#[derive(Clone, Debug)]
pub struct Placing {
    /// Enables the static CPU manager policy with these options.
    pub cpus: Option<cpu_manager::Options>,
    /// How often the CPU manager reconciles running containers.
    pub reconcile: Duration,
    /// Enables the static memory manager policy, with this memory reserved per NUMA node.
    pub memory: Option<BTreeMap<u32, Amounts>>,
    /// The topology manager policy.
    pub topology: Policy,
    /// Aligns resources per pod rather than per container.
    pub whole_pods: bool,
    /// Prefers NUMA nodes that are close to each other when several are needed.
    pub closest: bool,
    /// Maximum number of NUMA nodes that the topology manager supports.
    pub nodes_max: usize,
}

impl Default for Placing {
    fn default() -> Self {
        Self {
            cpus: None,
            reconcile: Duration::from_secs(10),
            memory: None,
            topology: Policy::None,
            whole_pods: false,
            closest: false,
            nodes_max: 8,
        }
    }
}
