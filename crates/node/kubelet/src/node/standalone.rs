//! Standalone mode: without an API server, the Node exists only in memory and the static pods are all there is.

use std::sync::Arc;
use std::time::Duration;

use isopod_backoff::Backoff;

use super::register;
use crate::kubelet::Kubelet;
use crate::pods::orphans;

/// The first interval between status updates while the pod network is not ready.
const UNREADY_INTERVAL_MIN: Duration = Duration::from_millis(50);

/// Removes what earlier pods have left, and keeps the node's status current. The manifests must have been read.
pub(crate) async fn run(kubelet: Arc<Kubelet>, pod_cidrs: Vec<String>) {
    kubelet.pods.set_listed();
    let start = async {
        if !pod_cidrs.is_empty() {
            kubelet.update_pod_cidrs(&pod_cidrs).await;
        }
        kubelet.pods.wait_for_url().await;
        orphans::clean(&kubelet).await;
    };
    tokio::join!(start, update_status(&kubelet));
}

/// Admission reads the node's resources from the status, and pods wait until it shows the network as ready.
async fn update_status(kubelet: &Kubelet) {
    let interval = kubelet.config.node_status_update;
    let mut unready = Backoff::new(UNREADY_INTERVAL_MIN.min(interval), interval);
    loop {
        let is_ready = *kubelet.network_ready.borrow();
        tokio::time::sleep(if is_ready { interval } else { unready.next_delay() }).await;
        kubelet.node.send_replace(Arc::new(register::initial(kubelet).await));
    }
}
