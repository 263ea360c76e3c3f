//! Simulated nodes, whose pods become Running without containers.
//!
//! One simulator stands in for the kubelets of all Nodes with the annotation `kwok.x-k8s.io/node: fake`. It reads the
//! shared Node and Pod informers and keeps no state of its own, so it can stop and start at any time.
//!
//! The annotation, the taint and the label are KWOK's, and pods behave as with its `fast` stages. Deliberate
//! differences:
//! - readiness gates are honoured;
//! - a deleted pod reaches a terminal phase first, and its finalizers are left to their owners;
//! - a node condition that somebody set to True or False is kept, so that tests can simulate failures.

#![warn(missing_docs)]

mod addresses;
mod node;
mod pod;
mod requests;
mod simulator;

use futures::future::BoxFuture;
use isopod_client::leader_election::ElectionOutcome;
use isopod_client::{Client, Informers, LeaderElectionConfig, LeaderElector};
use tokio_util::sync::CancellationToken;

pub use addresses::IpFamily;

/// The most nodes that can be asked for: upstream's limit for a cluster.
pub const COUNT_MAX: u32 = 5000;

/// Which nodes the simulator creates, and what they report.
#[derive(Clone, Debug)]
pub struct Config {
    /// How many Nodes to create, from `fake-node-0` on. Any more that an earlier run created are deleted.
    pub count: u32,
    /// Whether new Nodes get a `NoSchedule` taint, which keeps ordinary pods on the real nodes.
    pub taint: bool,
    /// The version that nodes report as their kubelet's.
    pub kubelet_version: &'static str,
    /// The cluster's IP families, the primary one first. Nodes and pods get an address of each.
    pub ip_families: Vec<IpFamily>,
    /// This candidate's name, if several simulators run and must elect one.
    pub identity: Option<String>,
}

impl Config {
    /// `count` untainted IPv4 nodes, without leader election.
    pub fn new(count: u32, kubelet_version: &'static str) -> Self {
        Self { count, taint: false, kubelet_version, ip_families: vec![IpFamily::V4], identity: None }
    }
}

/// Simulates nodes until `shutdown`. `client` must be allowed to write Nodes, Leases and all pods. Failed requests are
/// logged and retried.
pub fn run(
    config: Config,
    client: Client,
    informers: Informers,
    shutdown: CancellationToken,
) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let simulate = |stop: CancellationToken| {
            stop.run_until_cancelled_owned(simulator::run(&config, client.clone(), &informers))
        };
        let Some(identity) = &config.identity else {
            simulate(shutdown).await;
            return;
        };
        let election = LeaderElectionConfig::new("kube-system", "isopod-fake-nodes", identity);
        loop {
            let elector = LeaderElector::new(client.clone(), election.clone());
            if elector.run(shutdown.clone(), simulate).await != ElectionOutcome::Lost {
                return;
            }
        }
    })
}
