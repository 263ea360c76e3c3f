//! The evictions of `kubectl drain --ignore-daemonsets --force --timeout=3m`.

use std::time::Duration;

use isopod_api::view::View;
use isopod_api::view::core::Pod;
use isopod_client::api_error::has_code;

use super::api::Call;
use crate::world::Objects;

/// kubectl's pause after a disruption budget has refused an eviction.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);
const ATTEMPTS_MAX: u32 = 36;

/// The evictions that empty a node.
pub(super) fn evictions(node: &str, objects: &Objects) -> Vec<Call> {
    let on_node = objects.all::<Pod>().filter(|pod| pod.spec().node_name() == node);
    on_node
        .filter(|pod| pod.metadata().controller().is_none_or(|owner| owner.kind() != "DaemonSet"))
        .filter_map(|pod| Call::evict(pod.json()).ok())
        .collect()
}

/// Sends all evictions at once, as kubectl does, so that they race for the budgets.
pub(super) async fn run(client: isopod_client::Client, evictions: Vec<Call>) {
    futures::future::join_all(evictions.iter().map(|eviction| evict(&client, eviction))).await;
}

async fn evict(client: &isopod_client::Client, eviction: &Call) {
    for _ in 0..ATTEMPTS_MAX {
        match eviction.send(client).await {
            Err(error) if has_code(&error, 429) => tokio::time::sleep(RETRY_INTERVAL).await,
            _ => return,
        }
    }
}
