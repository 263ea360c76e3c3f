//! Fills the caches that kubelets need before the server accepts connections.
//!
//! After a restart all kubelets resume their watches at once. If those had to wait for a cache, they would hold every
//! seat, and rejecting the retries of the others would take the CPU that the cache needs to fill.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;

use crate::registry::{Registry, Stored};

/// The core resources that kubelets watch, or that the Node authorizer reads.
const RESOURCES: [&str; 5] = ["nodes", "pods", "services", "configmaps", "secrets"];
/// Revisions of history to load for each node: four minutes of its Lease renewals. A watch resumes from its last
/// bookmark, which is at most a minute old, and other writes use revisions too.
const REVISIONS_PER_NODE: i64 = 24;
/// Health checks get no answer meanwhile, and kubeadm's startup probe allows four minutes.
const TIME_MAX: Duration = Duration::from_secs(60);

/// Returns when the caches are filled, or cannot be. The first request for one that failed tries again.
pub(crate) async fn run(registry: &Registry) {
    let all = RESOURCES.iter().filter_map(|plural| registry.stored("", plural).ok());
    // A KMS plugin may itself need this server.
    let all: Vec<Arc<Stored>> = all.filter(|stored| !stored.cache.spec.asks_others()).collect();
    let load = async {
        join_all(all.iter().map(|stored| stored.fill_cache())).await;
        let nodes = registry.stored("", "nodes").map_or(0, |nodes| nodes.cache.counts().0);
        let revisions = REVISIONS_PER_NODE * i64::try_from(nodes).unwrap_or(0);
        for stored in &all {
            stored.cache.preload_history(stored.store(), revisions).await;
        }
    };
    if tokio::time::timeout(TIME_MAX, load).await.is_err() {
        tracing::warn!("serving before the watch caches are filled");
    }
}
