//! The control plane, its store and the network.

use isopod_api::identity::UserInfo;

use crate::observer::Observer;
use crate::script::{Fault, Setup};
use crate::world::Component;

/// The network between processes and API servers.
#[derive(Clone)]
pub struct Network {}

/// The connections of one life of a process.
#[derive(Clone)]
pub struct Process {}

impl Network {
    /// Starts a life of a process.
    pub fn process(&self, _component: Component) -> Process {
        Process {}
    }
}

impl Process {
    /// A client with an identity.
    pub fn client(&self, _user: UserInfo) -> kube::Client {
        unreachable!()
    }

    /// Ends this life: its clients never send or receive anything again.
    pub fn kill(&self) {}
}

/// A running cluster with its nodes.
pub struct Cluster {}

impl Cluster {
    /// Starts all processes, and waits until the nodes are Ready. The release is already selected.
    pub async fn start(_setup: &Setup, _observer: Observer) -> anyhow::Result<Self> {
        Ok(Self {})
    }

    /// The network.
    pub fn network(&self) -> Network {
        Network {}
    }

    /// Begins a fault, which ends in the background.
    pub fn inject(&self, _fault: &Fault) {}

    /// Ends all faults now.
    pub async fn heal(&self) {}
}
