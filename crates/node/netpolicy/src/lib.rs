//! Enforces NetworkPolicies for the pods of this node.
//!
//! The IO shell of `isopod-netpolicy-core`. It watches policies, namespaces, local pods and the controller manager's
//! summary of all other pods, and applies pending changes to nftables in one transaction. Rules persist when the
//! process exits and the next process replaces them without a gap, so a restart never lifts isolation.
//!
//! As upstream requires, a pod is isolated before its first container starts. The pod network is wrapped in a
//! [`guard`](Policies::guard), which reports a pod's IPs before the API has them and returns to the runtime only once
//! the pod's rules are in effect. If they cannot be, it fails, and the kubelet records an event and retries.

mod enforcer;
mod guard;
mod kernel;
mod sandboxes;
mod watch;

pub use guard::NotEnforced;
pub use kernel::Kernel;
pub use sandboxes::Sandbox;

use futures::future::BoxFuture;
use isopod_client::{EventRecorder, Informers};
use isopod_cri::PodNetwork;
use isopod_netfilter::netlink::NetlinkError;
use isopod_nftables::Family;
use sandboxes::Shared;
use std::sync::Arc;
use tokio_util::sync::CancellationToken;

/// Configuration of network policy enforcement.
#[derive(Debug, Clone)]
pub struct Config {
    /// Name of the node object.
    pub node_name: String,
    /// The cluster's pod CIDRs, whose IP families have rules from the start.
    pub cluster_cidrs: Vec<ipnet::IpNet>,
    /// Whether the cluster opts in by allowing the node to list policies. Upstream's roles do not, and leave them to the
    /// CNI plugin. Otherwise pods wait while the node is forbidden to.
    pub is_opt_in: bool,
}

impl Config {
    fn families(&self) -> Vec<Family> {
        let has =
            |family: &Family| self.cluster_cidrs.iter().any(|range| Family::of(range.addr()) == *family);
        [Family::V4, Family::V6].into_iter().filter(has).collect()
    }
}

/// A shared handle to this node's network policy enforcement.
#[derive(Clone, Default)]
pub struct Policies(Arc<Shared>);

impl Policies {
    /// Wraps the pod network so that attaching a pod waits for its policies.
    #[must_use]
    pub fn guard(&self, network: Arc<dyn PodNetwork>) -> Arc<dyn PodNetwork> {
        Arc::new(guard::Guard { network, shared: self.0.clone() })
    }

    /// Takes the IPs of pods from their status, for an external runtime whose pod network cannot be
    /// [guarded](Self::guard). The kubelet must then [`isolate`](Self::isolate) a pod before it starts a container.
    pub fn use_reported_ips(&self) {
        self.0.uses_reported_ips.store(true, std::sync::atomic::Ordering::Relaxed);
    }

    /// Waits until the rules of an external runtime's sandbox are in effect.
    ///
    /// # Errors
    /// They are not, so the pod must not start yet.
    pub async fn isolate(&self, sandbox: Sandbox) -> Result<(), NotEnforced> {
        guard::wait_for_rules(&self.0, sandbox).await
    }

    /// Registers sandboxes that a previous process attached. Call before [`run`](Self::run).
    pub fn take_over(&self, sandboxes: impl IntoIterator<Item = Sandbox>) {
        sandboxes.into_iter().for_each(|sandbox| self.0.attached(sandbox));
    }

    /// Runs until `shutdown`.
    pub fn run(
        self,
        config: Config,
        informers: Informers,
        recorder: EventRecorder,
        shutdown: CancellationToken,
    ) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            tokio::select! {
                () = shutdown.cancelled() => {}
                () = watch::run(&config, &informers, &recorder, &self.0) => {}
            }
        })
    }
}

/// Removes all rules, leaving every pod unisolated.
pub fn purge() -> BoxFuture<'static, Result<(), NetlinkError>> {
    Box::pin(isopod_netfilter::tables::remove(isopod_netpolicy_core::TABLE))
}
