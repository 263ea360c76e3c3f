//! Holds back the containers of a pod until its NetworkPolicies are in effect.
//!
//! The built-in runtime waits for them while it creates the sandbox. An external runtime does not, so the kubelet asks
//! before each container: unlike a check after `RunPodSandbox`, that also covers a sandbox that an earlier process created.

use std::fmt::Debug;

use futures::future::BoxFuture;
use isopod_cri::{Error, RuntimeService, v1};

/// Decides when the containers of a pod on the pod network may start.
pub trait StartGate: Debug + Send + Sync {
    /// Waits until they may. After an error, which becomes an event, the kubelet asks again.
    fn wait(&self, sandbox: v1::PodSandboxStatus) -> BoxFuture<'_, Result<(), Error>>;
}

/// Waits until the gate lets the containers of a sandbox start.
pub(crate) async fn pass(
    gate: &dyn StartGate,
    runtime: &dyn RuntimeService,
    sandbox: &str,
) -> Result<(), Error> {
    let request = v1::PodSandboxStatusRequest { pod_sandbox_id: sandbox.to_owned(), verbose: false };
    let status = runtime.pod_sandbox_status(request).await?.status;
    gate.wait(status.ok_or_else(|| Error::not_found("the sandbox has no status"))?).await
}
