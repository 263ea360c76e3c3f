//! The check that a node that is Ready starts a pod in time.
//!
//! Each node gets a pod that bypasses the scheduler. A node's time runs from when its pod exists, and starts again
//! whenever the node is not Ready or is under pressure: such a node promises nothing.

use crate::cluster::{IMAGE, TestCluster};
use crate::plan::node_name;
use crate::workload::{PODS, conditions, name};
use crate::{POLL, TIMEOUT};
use anyhow::{Result, bail, ensure};
use isopod_testkit::until;
use serde_json::{Value, json};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread::sleep;
use std::time::{Duration, Instant};

const START_MAX: Duration = Duration::from_secs(30);

/// Numbers the pods, so that none is mistaken for that of an earlier check.
static PROBES: AtomicUsize = AtomicUsize::new(0);

/// A node that has not started its pod yet.
struct Probe {
    node: String,
    pod: String,
    ready_since: Option<Instant>,
}

impl Probe {
    fn new(node: usize) -> Self {
        let pod = format!("probe-{}", PROBES.fetch_add(1, Ordering::Relaxed));
        Self { node: node_name(node), pod, ready_since: None }
    }

    fn manifest(&self) -> Value {
        json!({
            "apiVersion": "v1",
            "kind": "Pod",
            "metadata": {"name": self.pod, "labels": {"app": "probe"}},
            "spec": {
                "nodeName": self.node,
                "restartPolicy": "Never",
                "containers": [{"name": "c", "image": IMAGE, "command": ["true"]}],
            },
        })
    }
}

fn has_started(pod: &Value) -> bool {
    matches!(pod["status"]["phase"].as_str(), Some("Running" | "Succeeded"))
}

/// Fails unless each of `nodes` starts a new pod, within [`START_MAX`] of being Ready. All requests go to `server`.
/// Returns the longest time that a Ready node was seen without its pod.
pub(crate) fn check(cluster: &TestCluster, server: usize, nodes: &[usize]) -> Result<Duration> {
    let (api, selected) = (&cluster.api, format!("{PODS}?labelSelector=app%3Dprobe"));
    let mut waiting: Vec<Probe> = nodes.iter().copied().map(Probe::new).collect();
    let (begun, mut longest) = (Instant::now(), Duration::ZERO);
    while let Some(first) = waiting.first() {
        ensure!(begun.elapsed() <= TIMEOUT, "{} has not started a pod within {TIMEOUT:?}", first.node);
        // The time is from before the requests, so that a slow response does not count against a node.
        let (asked, pods, objects) = until("pods and Nodes are listed", TIMEOUT, || {
            Ok((Instant::now(), api.list(server, &selected)?, api.list(server, "/api/v1/nodes")?))
        })?;
        let pod_of = |probe: &Probe| pods.iter().find(|pod| name(pod) == probe.pod);
        waiting.retain(|probe| pod_of(probe).is_none_or(|pod| !has_started(pod)));
        for probe in &mut waiting {
            let (path, pod) = (format!("{PODS}/{}", probe.pod), pod_of(probe));
            // A request that fails is repeated in the next round. A pod that was rejected is replaced.
            let exists = match pod {
                None => api.apply(server, &path, &probe.manifest().to_string()).is_ok(),
                Some(pod) if pod["status"]["phase"] == "Failed" => {
                    api.send(server, "DELETE", &path, None).is_ok()
                }
                Some(_) => true,
            };
            if !objects.iter().any(|node| name(node) == probe.node && conditions(node) == ["Ready"]) {
                probe.ready_since = None;
            } else if exists {
                let waited =
                    asked.saturating_duration_since(*probe.ready_since.get_or_insert_with(Instant::now));
                longest = longest.max(waited);
                if waited > START_MAX {
                    let status = pod.map_or(&Value::Null, |pod| &pod["status"]);
                    let Probe { node, pod, .. } = probe;
                    bail!("{node} is Ready, but has not started {pod} in {START_MAX:?}: {status}");
                }
            }
        }
        if !waiting.is_empty() {
            sleep(POLL);
        }
    }
    until("the probes are deleted", TIMEOUT, || api.send(server, "DELETE", &selected, None))?;
    Ok(longest)
}
