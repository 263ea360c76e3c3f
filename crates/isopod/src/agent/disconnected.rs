//! Gives a pod whose link was deleted a new sandbox. It would otherwise stay Ready without a network.

use super::pod_network::NodeNetwork;
use isopod_cri::RuntimeService;
use isopod_cri::v1::StopPodSandboxRequest;
use isopod_runtime::Runtime;
use tokio_util::sync::CancellationToken;
use tracing::warn;

/// Stops such sandboxes until `shutdown`, so that the kubelet creates them again.
pub(crate) fn stop_sandboxes(network: &NodeNetwork, runtime: Runtime, shutdown: &CancellationToken) {
    let Some(network) = network.built_in().cloned() else { return };
    tokio::spawn(shutdown.clone().run_until_cancelled_owned(async move {
        loop {
            let sandboxes = network.disconnected_sandboxes().await.unwrap_or_else(|error| {
                warn!(error = error.report(), "failed to find the pods that have lost their link");
                Default::default()
            });
            for sandbox in sandboxes {
                warn!(sandbox, "stopping a sandbox whose link was deleted");
                let request = StopPodSandboxRequest { pod_sandbox_id: sandbox.clone() };
                if let Err(error) = runtime.stop_pod_sandbox(request).await {
                    warn!(sandbox, %error, "failed to stop the sandbox");
                }
            }
        }
    }));
}
