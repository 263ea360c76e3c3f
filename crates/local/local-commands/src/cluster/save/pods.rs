//! Waits until the pods of a copy are back to how they were saved.
//!
//! A copy's store says that its pods are ready before any container runs, so a client cannot wait for them itself until
//! the kubelets have corrected that.

use crate::cluster::progress::Progress;
use crate::cluster::ready::object;
use anyhow::{Context, Result};
use isopod_api::view::core::{ContainerStatus, Pod};
use isopod_api::view::{List, View};
use isopod_rules::pod::{is_ready, is_terminal};
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

/// A server that cannot answer must not keep its cluster from being saved.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// A pod may depend on something that the copy lacks, so the cluster is kept after this time.
const READY_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(25);
const REPORT_INTERVAL: Duration = Duration::from_secs(3);

/// The pods of a snapshot.
pub(in crate::cluster) struct SavedPods {
    /// The nodes that start with the copy.
    pub(super) nodes: BTreeSet<String>,
    /// The IDs of the containers that ran in the original.
    pub(super) containers: BTreeSet<String>,
    /// The UIDs of the pods that were ready.
    pub(super) ready: BTreeSet<String>,
}

/// The UIDs of the ready pods; none if they cannot be listed.
pub(super) async fn ready(client: &isopod_client::Client) -> BTreeSet<String> {
    let pods = list(client).await.unwrap_or_default();
    pods.iter().filter(|pod| is_ready(pod)).map(|pod| pod.metadata().uid().to_owned()).collect()
}

impl SavedPods {
    /// Returns when no pod's status is the original's, and those that were ready are ready again or have ended.
    pub(in crate::cluster) async fn wait_for_pods(
        &self,
        client: isopod_client::Client,
        timeout: Duration,
        progress: &Progress,
    ) -> Result<()> {
        let (begin, mut report_at) = (Instant::now(), REPORT_INTERVAL);
        let timeout = timeout.min(READY_TIMEOUT);
        loop {
            let awaited = list(&client).await.map(|pods| self.describe_awaited(&pods));
            let elapsed = begin.elapsed();
            match awaited {
                Ok(None) => {
                    progress.step("pods have restarted");
                    return Ok(());
                }
                awaited if elapsed >= timeout => {
                    let pods = awaited.context("failed to list the pods")?.unwrap_or_default();
                    eprintln!("warning: not ready after {}s: {pods}", elapsed.as_secs());
                    return Ok(());
                }
                Ok(Some(pods)) if elapsed >= report_at => {
                    progress.step(&format!("waiting for {pods}"));
                    report_at = elapsed + REPORT_INTERVAL;
                }
                _ => {}
            }
            tokio::time::sleep((elapsed / 30).max(POLL_INTERVAL_MIN)).await;
        }
    }

    fn describe_awaited(&self, pods: &[Pod]) -> Option<String> {
        let mut awaited = pods.iter().filter(|pod| self.is_awaited(pod));
        let first = awaited.next()?.metadata();
        let name = format!("pod {}/{}", first.namespace(), first.name());
        Some(match awaited.count() {
            0 => name,
            others => format!("{name} and {others} more"),
        })
    }

    fn is_awaited(&self, pod: &Pod) -> bool {
        let (metadata, status) = (pod.metadata(), pod.status());
        let is_original = |container: &ContainerStatus| {
            let id = container.container_id().rsplit('/').next().unwrap_or_default();
            container.state().running().is_set() && self.containers.contains(id)
        };
        let mut containers = status.init_container_statuses().iter().chain(status.container_statuses());
        let is_over = is_terminal(pod) || metadata.is_deleting();
        self.nodes.contains(pod.spec().node_name())
            && !is_over
            && (containers.any(is_original) || (self.ready.contains(metadata.uid()) && !is_ready(pod)))
    }
}

async fn list(client: &isopod_client::Client) -> Result<Vec<Pod>> {
    let list = tokio::time::timeout(REQUEST_TIMEOUT, object(client, "/api/v1/pods")).await??;
    Ok(list["items"].view::<List<Pod>>().as_slice().to_vec())
}

#[cfg(test)]
mod tests {
    use super::*;
    use isopod_api::json;

    #[test]
    fn pod_status_restored_from_a_snapshot_does_not_count_as_ready() {
        let [nodes, containers, ready] =
            ["a", "old", "was-ready"].map(|one| BTreeSet::from([one.to_owned()]));
        let saved = SavedPods { nodes, containers, ready };
        for (uid, node, phase, container, ready, is_awaited) in [
            ("was-ready", "a", "Running", "old", "True", true),
            ("was-ready", "a", "Running", "new", "False", true),
            ("was-ready", "a", "Running", "new", "True", false),
            ("was-ready", "a", "Failed", "old", "False", false),
            ("was-ready", "stopped", "Running", "old", "True", false),
            ("other", "a", "Running", "old", "False", true),
            ("other", "a", "Running", "new", "False", false),
        ] {
            let pod = json!({"metadata": {"uid": uid}, "spec": {"nodeName": node}, "status": {
                "phase": phase,
                "conditions": [{"type": "Ready", "status": ready}],
                "containerStatuses": [{"containerID": format!("isopod://{container}"), "state": {"running": {}}}],
            }});
            assert_eq!(saved.is_awaited(pod.view()), is_awaited, "{pod}");
        }
    }
}
