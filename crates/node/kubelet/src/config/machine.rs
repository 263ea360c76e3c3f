//! A machine that is described to the kubelet, in place of the host.

use std::cell::Cell;

thread_local! {
    static HAS_THREAD: Cell<bool> = const { Cell::new(false) };
}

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

impl Machine {
    /// Reserves the calling thread for kubelets on described machines.
    pub(crate) fn take_this_thread() {
        HAS_THREAD.set(true);
    }

    /// Whether the caller runs on a described machine, for code that has no configuration at hand.
    pub(crate) fn has_this_thread() -> bool {
        HAS_THREAD.get()
    }
}
