//! Gives a pod whose link was deleted, or whose lease is lost, a new sandbox. It would otherwise stay Ready without a network.

use super::pod_network::NodeNetwork;
use isopod_cri::RuntimeService;
use isopod_cri::v1::{PodSandboxStatusRequest, StopPodSandboxRequest};
use isopod_runtime::Runtime;
use std::collections::BTreeSet;
use tokio_util::sync::CancellationToken;
use tracing::warn;

/// Stops such sandboxes until `shutdown`, so that the kubelet creates them again.
pub(crate) fn stop_sandboxes(network: &NodeNetwork, runtime: Runtime, shutdown: &CancellationToken) {
    let Some(network) = network.built_in().cloned() else { return };
    isopod_files::blocking::spawn(shutdown.clone().run_until_cancelled_owned(async move {
        loop {
            let sandboxes = network.disconnected_sandboxes().await.unwrap_or_else(|error| {
                warn!(error = error.report(), "failed to find the pods that have lost their link");
                Default::default()
            });
            for sandbox in sandboxes {
                warn!(sandbox, "stopping a sandbox whose link was deleted");
                stop(&runtime, sandbox).await;
            }
        }
    }));
}

/// Stops the running `sandboxes` that the network does not know, unless they are on the host network. Their lease is
/// lost, or they are from before a switch to or from CNI plugins, so another pod could get their address.
pub(super) fn stop_without_lease(runtime: &Runtime, sandboxes: BTreeSet<String>) {
    for sandbox in sandboxes {
        let runtime = runtime.clone();
        isopod_files::blocking::spawn(async move {
            let request = PodSandboxStatusRequest { pod_sandbox_id: sandbox.clone(), verbose: false };
            let status = runtime.pod_sandbox_status(request).await.ok().and_then(|answer| answer.status);
            if status.and_then(|status| status.network).is_some_and(|network| !network.ip.is_empty()) {
                warn!(sandbox, "stopping a sandbox whose IP address lease is lost");
                stop(&runtime, sandbox).await;
            }
        });
    }
}

async fn stop(runtime: &Runtime, sandbox: String) {
    if let Err(error) =
        runtime.stop_pod_sandbox(StopPodSandboxRequest { pod_sandbox_id: sandbox.clone() }).await
    {
        warn!(sandbox, %error, "failed to stop the sandbox");
    }
}
