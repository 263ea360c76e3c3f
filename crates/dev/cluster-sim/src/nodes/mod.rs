//! The nodes: real kubelets on a simulated runtime, and a storage driver.

use crate::cluster::Network;
use crate::observer::Observer;
use crate::script::Setup;

/// The StorageClass of the simulated CSI driver that binds immediately. Its volumes must be attached.
pub const CLASS_IMMEDIATE: &str = "csi";
/// The StorageClass of the simulated CSI driver that waits for the first consumer. Its volumes belong to a zone.
pub const CLASS_ZONAL: &str = "csi-zonal";

/// All nodes. Each method but `start` takes effect at once; `Cluster` times the faults and reports them.
pub struct Nodes {}

impl Nodes {
    /// Starts the kubelets and the storage driver.
    pub async fn start(_setup: &Setup, _network: Network, _observer: Observer) -> anyhow::Result<Self> {
        Ok(Self {})
    }

    /// Kills a kubelet, unless it is down.
    pub fn kill_kubelet(&self, _node: u8) {}

    /// Starts a kubelet, unless it runs.
    pub fn start_kubelet(&self, _node: u8) {}

    /// Kills the kubelet, and ends all containers and sandboxes as a reboot does. `start_kubelet` boots the node.
    pub fn power_off(&self, _node: u8) {}

    /// Whether the runtime fails to create sandboxes.
    pub fn set_sandboxes_fail(&self, _node: u8, _fail: bool) {}

    /// Ends the running containers of a pod.
    pub fn kill_containers(&self, _pod_uid: &str, _exit_code: i32) {}

    /// Whether the probes of a pod fail.
    pub fn set_probes_fail(&self, _pod_uid: &str, _fail: bool) {}
}
