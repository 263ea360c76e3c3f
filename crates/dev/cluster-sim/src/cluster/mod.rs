//! The control plane, its store and the network.
//!
//! A client's request travels over the [`Network`] to a real API server, and from there over that server's own connection
//! to the store. Every message takes at least a millisecond, so no loop of requests can keep the clock from moving.
//!
//! All components share the statics of one process. For metrics and logs that does not matter. But when a kubelet asks the
//! watches of its process to [recover](isopod_client::recovery), those of all components do, as on a server with a node.
//! So after an outage all caches catch up within seconds, whereas those of separate processes may take half a minute.

mod conditions;
mod control_plane;
mod faults;
mod network;
mod relay;
mod store;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use isopod_api::view::core::Node;

pub use control_plane::{CA, CLUSTER_CIDR, NODE_PORTS, SERVICE_CIDR};
use faults::Injector;
pub use network::{Network, Process};

use crate::nodes::Nodes;
use crate::observer::Observer;
use crate::script::{Fault, Setup};
use crate::world::Component;

/// How long each stage of the start may take.
const START_MAX: Duration = Duration::from_secs(600);
const START_POLL: Duration = Duration::from_millis(100);

/// A running cluster with its nodes.
pub struct Cluster(Arc<Injector>);

impl Cluster {
    /// Starts all processes, and waits until the nodes are Ready. The release is already selected.
    pub async fn start(setup: &Setup, observer: Observer) -> anyhow::Result<Self> {
        let network = Network::new(setup, observer.clone());
        let mut processes = BTreeMap::new();
        let mut start = |component| processes.insert(component, control_plane::start(&network, component));
        for number in 0..network.server_count {
            start(Component::ApiServer(number));
            until(|| network.is_listening(number)).await.context("an API server did not start")?;
            start(Component::ControllerManager(number));
            start(Component::Scheduler(number));
        }
        let nodes = Nodes::start(setup, network.clone(), observer.clone()).await?;
        let is_usable = |node: &&Node| isopod_rules::node::is_ready(node) && node.spec().taints().is_empty();
        let usable = || observer.world().objects.all::<Node>().filter(is_usable).count();
        until(|| usable() >= setup.nodes.into()).await.context("the nodes did not become Ready")?;
        Ok(Self(Arc::new(Injector::new(network, processes, nodes, setup.nodes))))
    }

    /// The network.
    pub fn network(&self) -> Network {
        self.0.network.clone()
    }

    /// Begins a fault, which ends in the background.
    pub fn inject(&self, fault: &Fault) {
        self.0.inject(fault);
    }

    /// Ends all faults now, and waits for the requests that they have delayed.
    pub async fn heal(&self) {
        self.0.heal().await;
    }
}

async fn until(holds: impl Fn() -> bool) -> Result<(), tokio::time::error::Elapsed> {
    let poll = async {
        while !holds() {
            tokio::time::sleep(START_POLL).await;
        }
    };
    tokio::time::timeout(START_MAX, poll).await
}
