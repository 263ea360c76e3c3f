//! What registration and status updates of the Node depend on.

use std::sync::Arc;
use std::time::Duration;

use isopod_api::view::core::Node;
use isopod_client::{Client, Clock};
use isopod_cri::{Code, RuntimeService, v1};
use tokio::sync::watch;

use crate::config::Config;
use crate::csi;
use crate::events::Events;
use crate::images;
use crate::node::conditions::Conditions;
use crate::node::devices;

/// The longest retry delay while the container runtime restarts.
const RUNTIME_RETRY_MAX: Duration = Duration::from_secs(1);

/// The sources of the Node's status, and the clients that publish it.
#[derive(isopod_thread_safe::ThreadSafe)]
pub(crate) struct Context {
    pub(crate) config: Arc<Config>,
    pub(crate) client: Client,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) runtime: Arc<dyn RuntimeService>,
    pub(crate) runtime_version: Arc<(String, String)>,
    pub(crate) images: Arc<images::Context>,
    pub(crate) csi: Arc<csi::Context>,
    pub(crate) devices: Arc<devices::Context>,
    pub(crate) events: Events,
    pub(crate) node: watch::Sender<Arc<Node>>,
    pub(crate) conditions: Arc<Conditions>,
}

impl Context {
    /// The Node as last written or seen.
    pub(super) fn node(&self) -> Arc<Node> {
        self.node.borrow().clone()
    }

    /// Passes the node's pod CIDRs to the runtime, and waits for one that is down.
    pub(crate) async fn update_pod_cidrs(&self, ranges: &[String]) {
        let network_config = Some(v1::NetworkConfig { pod_cidr: ranges.join(",") });
        let request =
            v1::UpdateRuntimeConfigRequest { runtime_config: Some(v1::RuntimeConfig { network_config }) };
        let mut backoff = isopod_backoff::Backoff::up_to(RUNTIME_RETRY_MAX);
        while let Err(error) = self.runtime.update_runtime_config(request.clone()).await {
            tracing::warn!(%error, "failed to update the pod CIDR in the container runtime");
            if error.code != Code::Unavailable {
                return;
            }
            tokio::time::sleep(backoff.next_delay()).await;
        }
    }
}
