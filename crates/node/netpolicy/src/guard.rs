//! Wraps the pod network for the container runtime: attaching a pod completes only once its policies are enforced.

use crate::sandboxes::{PodWaiter, Sandbox, Shared};
use async_trait::async_trait;
use isopod_cri::{Error, PodNetwork, PodNetworkRequest};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;

/// The longest a pod waits for its policies. Without the API server they are unknown, but static pods must still start:
/// the API server may depend on one.
const WAIT_MAX: Duration = Duration::from_secs(10);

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
        let (done, told) = oneshot::channel();
        let waiting = PodWaiter { pod: sandbox.key(), uid: sandbox.uid.clone(), done };
        self.shared.attached(sandbox);
        let pod = waiting.pod.clone();
        self.shared.wait(waiting);
        if tokio::time::timeout(WAIT_MAX, told).await.is_err() {
            tracing::warn!(%pod, "starting pod before its network policies are synced");
        }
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
