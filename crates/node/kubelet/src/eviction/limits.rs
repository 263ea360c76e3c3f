//! Evicts pods that exceed their ephemeral storage limits, regardless of node pressure.
//!
//! This walks volumes, which may take minutes, so nothing else waits for it.
//!
//! A limit of 0 means no limit, where upstream evicts the pod at once. Also unlike upstream, the `sizeLimit` of an
//! `emptyDir` in memory causes no eviction, since the size of the tmpfs enforces it.

use std::sync::Arc;

use isopod_kubelet_core::stored;

use super::{Context, INTERVAL, container_stats, end, is_evictable, signals, stored as kept};
use crate::pods::PodShared;

/// The grace period of a pod that exceeds a local storage limit.
const GRACE_SECONDS: i64 = 1;

/// Evicts pods that exceed their ephemeral storage limits, until shutdown.
pub(crate) async fn run(cx: Arc<Context>) {
    let mut timer = tokio::time::interval(INTERVAL);
    timer.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        timer.tick().await;
        let pods: Vec<_> = cx.pods.list().into_iter().filter(|p| is_held(p)).collect();
        if pods.is_empty() {
            continue;
        }
        let stats = container_stats(&cx).await;
        let (_, disks) = signals::observe(&cx).await;
        for p in pods {
            let stored = kept::of(&cx.config, &p, &stats).await;
            if let Some(excess) = stored::excess(&p.pod(), &stored, disks) {
                end(&cx, &p, excess.signal, excess.message, GRACE_SECONDS, None);
            }
        }
    }
}

/// Whether the pod can be evicted for exceeding a storage limit. Only such pods are measured.
fn is_held(p: &PodShared) -> bool {
    is_evictable(p) && stored::is_limited(&p.pod())
}

#[cfg(test)]
mod tests {
    use isopod_api::view::View;

    use super::*;
    use isopod_api::json;

    #[test]
    fn critical_and_static_pods_are_exempt_from_storage_limit_eviction() {
        let held = |priority: i32, limits: isopod_api::Value, is_static: bool| {
            let containers = json!([{"name": "c", "resources": {"limits": limits}}]);
            let pod = json!({"spec": {"priority": priority, "containers": containers}});
            is_held(&PodShared::new(Arc::new(View::from_json(pod)), is_static))
        };
        let limits = json!({"ephemeral-storage": "1Ki"});
        assert!(held(1_000_000_000, limits.clone(), false) && !held(0, json!({}), false));
        assert!(!held(2_000_000_000, limits.clone(), false) && !held(0, limits, true));
    }
}
