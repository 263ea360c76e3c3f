//! A machine that is described to the kubelet, in place of the host.

/// What [`run_on`](crate::run_on) knows of its machine, which has no cgroups, mounts, devices or sockets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Machine {
    /// The number of CPUs.
    pub cpus: u32,
    /// The memory capacity.
    pub memory_bytes: u64,
    /// The capacity of ephemeral storage.
    pub storage_bytes: u64,
    /// Changes with each boot.
    pub boot_id: String,
    /// The names of its CSI drivers. Their volumes need no work on the node, and their node ID is the node's name.
    pub csi_drivers: Vec<String>,
}
