//! Wraps the pod network for the container runtime: attaching a pod completes only once its policies are enforced.

use crate::sandboxes::{PodWaiter, Sandbox, Shared};
use async_trait::async_trait;
use isopod_cri::{Error, PodNetwork, PodNetworkRequest};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;

/// How long one attempt waits for a pod's policies. It then fails, so that the pod gets an event and can be deleted.
const WAIT_MAX: Duration = Duration::from_secs(10);

/// Why a pod must not start yet.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NotEnforced {
    /// The API server is unavailable, or does not have the pod.
    #[error("waiting for NetworkPolicies: the node has not read them and the pod from the API server yet")]
    NotSynced,
    /// The node lacks the permission.
    #[error("waiting for NetworkPolicies: the node is forbidden to list them")]
    Forbidden,
    /// The kernel rejected the rules.
    #[error("waiting for NetworkPolicies: failed to apply their rules: {0}")]
    Rejected(String),
    /// The node has no nftables.
    #[error(
        "a NetworkPolicy selects the pod, but this node cannot use nftables ({0}); to run pods \
         without their policies, start the node with --disable-network-policy"
    )]
    NoNftables(String),
}

/// Waits until the rules of a sandbox are in effect.
pub(crate) async fn wait_for_rules(shared: &Shared, sandbox: Sandbox) -> Result<(), NotEnforced> {
    let (done, completion) = oneshot::channel();
    shared.wait(PodWaiter { pod: sandbox.key(), sandbox, done });
    // The sender is also dropped at shutdown.
    let answer = tokio::time::timeout(WAIT_MAX, completion).await.ok().and_then(Result::ok);
    answer.unwrap_or(Err(NotEnforced::NotSynced))
}

pub(crate) struct Guard {
    pub(crate) network: Arc<dyn PodNetwork>,
    pub(crate) shared: Arc<Shared>,
}

#[async_trait]
impl PodNetwork for Guard {
    async fn attach(&self, request: PodNetworkRequest) -> Result<Vec<IpAddr>, Error> {
        let mut sandbox = Sandbox {
            id: request.sandbox_id.clone(),
            namespace: request.namespace.clone(),
            name: request.name.clone(),
            uid: request.uid.clone(),
            ips: Vec::new(),
        };
        let ips = self.network.attach(request).await?;
        if ips.is_empty() {
            return Ok(ips);
        }
        sandbox.ips.clone_from(&ips);
        self.shared.attached(sandbox.clone());
        // The runtime detaches a sandbox that has failed.
        wait_for_rules(&self.shared, sandbox).await.map_err(Error::unavailable)?;
        Ok(ips)
    }

    async fn detach(&self, request: PodNetworkRequest) -> Result<(), Error> {
        // First, since the IP may be reassigned as soon as it is released. The pod's containers have already stopped.
        self.shared.detached(&request.sandbox_id);
        self.network.detach(request).await
    }

    async fn ready(&self) -> Result<(), Error> {
        self.network.ready().await
    }

    async fn set_pod_cidr(&self, pod_cidr: &str) -> Result<(), Error> {
        self.network.set_pod_cidr(pod_cidr).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Policies;

    struct OneAddress;

    #[async_trait]
    impl PodNetwork for OneAddress {
        async fn attach(&self, _: PodNetworkRequest) -> Result<Vec<IpAddr>, Error> {
            Ok(vec![[10, 42, 0, 2].into()])
        }

        async fn detach(&self, _: PodNetworkRequest) -> Result<(), Error> {
            Ok(())
        }
    }

    async fn attach(policies: &Policies) -> Result<(), String> {
        let request = PodNetworkRequest {
            netns_path: String::new(),
            namespace: "ns".into(),
            name: "web".into(),
            uid: "web".into(),
            sandbox_id: "1".into(),
            host_ports: Vec::new(),
            annotations: Default::default(),
        };
        policies.guard(Arc::new(OneAddress)).attach(request).await.map(drop).map_err(|error| error.message)
    }

    #[tokio::test(start_paused = true)]
    async fn a_pod_does_not_start_before_the_policies_are_read() {
        let policies = Policies::default();
        for _ in 0..2 {
            assert_eq!(attach(&policies).await, Err(NotEnforced::NotSynced.to_string()));
        }
        assert_eq!(policies.0.take().waiting.len(), 1, "attempts that have ended do not pile up");
    }

    #[tokio::test(start_paused = true)]
    async fn a_pod_does_not_start_when_enforcement_stops() {
        let policies = Policies::default();
        let (attached, ()) = tokio::join!(biased; attach(&policies), async { drop(policies.0.take()) });
        assert_eq!(attached, Err(NotEnforced::NotSynced.to_string()));
    }
}
