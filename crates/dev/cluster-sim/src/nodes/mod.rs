//! The nodes: real kubelets on a simulated runtime, and a storage driver.
//!
//! Each kubelet runs on a described machine (`isopod_kubelet::run_on`), and keeps its files in a temporary directory. The
//! files and the [runtime] outlive it. There is no node-pressure eviction, and there are no devices or static pods.

mod directory;
mod node;
mod runtime;
mod storage;

use tokio_util::task::AbortOnDropHandle;

use crate::cluster::Network;
use crate::observer::Observer;
use crate::script::Setup;
use crate::world::Component;
use directory::Directory;
use node::Node;

/// The name of the simulated CSI driver.
pub const DRIVER: &str = "csi.sim.example";
/// The StorageClass of the simulated CSI driver that binds immediately. Its volumes must be attached.
pub const CLASS_IMMEDIATE: &str = "csi";
/// The StorageClass of the simulated CSI driver that waits for the first consumer. Its volumes belong to a zone.
pub const CLASS_ZONAL: &str = "csi-zonal";

const ZONE_LABEL: &str = "topology.kubernetes.io/zone";

/// All nodes. Each method but `start` takes effect at once; `Cluster` times the faults and reports them.
pub struct Nodes {
    nodes: Vec<Node>,
    _storage_driver: AbortOnDropHandle<()>,
    /// Dropped after the kubelets that use it.
    _directory: Directory,
}

impl Nodes {
    /// Starts the kubelets and the storage driver.
    pub async fn start(setup: &Setup, network: Network, observer: Observer) -> anyhow::Result<Self> {
        let directory = Directory::create()?;
        let new = |number| Node::new(number, setup.cpus, directory.path(), network.clone(), observer.clone());
        let nodes = (0..setup.nodes).map(new).collect::<anyhow::Result<Vec<_>>>()?;
        nodes.iter().for_each(Node::start_kubelet);
        let driver = tokio::spawn(storage::run(network.process(Component::StorageDriver)));
        Ok(Self { nodes, _storage_driver: AbortOnDropHandle::new(driver), _directory: directory })
    }

    fn on(&self, node: u8, act: impl FnOnce(&Node)) {
        if let Some(index) = usize::from(node).checked_rem(self.nodes.len()) {
            act(&self.nodes[index]);
        }
    }

    /// Kills a kubelet, unless it is down.
    pub fn kill_kubelet(&self, node: u8) {
        self.on(node, Node::kill_kubelet);
    }

    /// Starts a kubelet, unless it runs.
    pub fn start_kubelet(&self, node: u8) {
        self.on(node, Node::start_kubelet);
    }

    /// Kills the kubelet, and ends all containers and sandboxes as a reboot does. `start_kubelet` boots the node.
    pub fn power_off(&self, node: u8) {
        self.kill_kubelet(node);
        self.on(node, |node| node.runtime.lock().power_off());
    }

    /// Whether the runtime fails to create sandboxes.
    pub fn set_sandboxes_fail(&self, node: u8, fail: bool) {
        self.on(node, |node| node.runtime.lock().sandboxes_fail = fail);
    }

    /// Ends the running containers of a pod.
    pub fn kill_containers(&self, pod_uid: &str, exit_code: i32) {
        self.nodes.iter().for_each(|node| node.runtime.lock().kill_pod(pod_uid, exit_code));
    }

    /// Whether the probes of a pod fail.
    pub fn set_probes_fail(&self, pod_uid: &str, fail: bool) {
        self.nodes.iter().for_each(|node| node.runtime.lock().set_probes_fail(pod_uid, fail));
    }
}
