//! Has the files of ConfigMap, Secret and projected volumes written again if something on the node deletes them.
//!
//! Upstream rewrites each volume at every sync. Here a volume is written only when its source changes, so this looks at
//! the directories instead.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use isopod_api::view::View;

use super::atomic;
use crate::pods::{PodShared, Pods};

const INTERVAL: Duration = Duration::from_secs(30);

pub(crate) async fn run(pods: Arc<Pods>) {
    loop {
        tokio::time::sleep(INTERVAL).await;
        let all = pods.list();
        let _ = tokio::task::spawn_blocking(move || {
            for pod in all.iter().filter(|pod| pod.holds_resources()) {
                if !directories(pod).iter().all(|directory| atomic::is_intact(directory)) {
                    pod.change(|desired| desired.refresh = true);
                }
            }
        })
        .await;
    }
}

fn directories(shared: &PodShared) -> Vec<PathBuf> {
    let (pod, mounted) = (shared.pod(), shared.with_view(|view| view.volumes.clone()));
    let written = pod.spec().volumes().iter().filter(|v| {
        v.config_map().is_set() || v.secret().is_set() || v.downward_api().is_set() || v.projected().is_set()
    });
    written.filter_map(|volume| mounted.paths.get(volume.name()).cloned()).collect()
}
