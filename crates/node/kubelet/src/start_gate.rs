//! Holds back the containers of a pod until its NetworkPolicies are in effect.
//!
//! The built-in runtime waits for them while it creates the sandbox. An external runtime does not, so the kubelet asks
//! before each container: unlike a check after `RunPodSandbox`, that also covers a sandbox that an earlier process created.

use std::fmt::Debug;

use futures::future::BoxFuture;
use isopod_cri::{Error, v1};
use isopod_kubelet_core::spec;
use k8s_openapi::api::core::v1::Pod;

use crate::kubelet::Kubelet;

/// Decides when the containers of a pod on the pod network may start.
pub trait StartGate: Debug + Send + Sync {
    /// Waits until they may. After an error, which becomes an event, the kubelet asks again.
    fn wait(&self, sandbox: v1::PodSandboxStatus) -> BoxFuture<'_, Result<(), Error>>;
}

/// Waits for the kubelet's gate, if it has one.
pub(crate) async fn pass(kubelet: &Kubelet, pod: &Pod, sandbox: &str) -> Result<(), Error> {
    let Some(gate) = kubelet.config.start_gate.as_ref().filter(|_| !spec::host_network(pod)) else {
        return Ok(());
    };
    let request = v1::PodSandboxStatusRequest { pod_sandbox_id: sandbox.to_owned(), verbose: false };
    let status = kubelet.runtime.pod_sandbox_status(request).await?.status;
    gate.wait(status.ok_or_else(|| Error::not_found("the sandbox has no status"))?).await
}
