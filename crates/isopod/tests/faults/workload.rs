//! The objects that run during the faults, and what they look like once the cluster has recovered.

use crate::TIMEOUT;
use crate::cluster::{IMAGE, TestCluster};
use crate::plan::{NODES, SERVERS, node_name};
use anyhow::{Context, Result, bail, ensure};
use isopod_testkit::until;
use serde_json::Value;
use std::collections::BTreeSet;
use std::path::Path;

pub(crate) const PODS: &str = "/api/v1/namespaces/default/pods";
/// Evicted pods remain as objects, as they do upstream.
const LIVE_PODS: &str = "/api/v1/namespaces/default/pods?fieldSelector=status.phase!=Failed";
const API_ENDPOINTS: &str = "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices/kubernetes";

const ORDINALS: usize = 3;
const REPLICAS: [(&str, usize); 5] =
    [("web", 4), ("ledger", ORDINALS), ("journal", NODES), ("client", NODES), ("canary", NODES)];

pub(crate) fn apply(cluster: &TestCluster, server: usize, manifest: &str) -> Result<()> {
    let text = manifest.replace("IMAGE", IMAGE).replace("SHARED", &cluster.shared().to_string_lossy());
    for document in text.split("---\n# ").skip(1) {
        let (path, body) = document.split_once('\n').context("a document without a path")?;
        cluster.api.apply(server, path, body)?;
    }
    Ok(())
}

pub(crate) fn create(cluster: &TestCluster) -> Result<()> {
    // So that the pods are spread over all of them.
    until("the nodes are ready", TIMEOUT, || nodes_are_ready(cluster))?;
    until("the workload is created", TIMEOUT, || apply(cluster, 0, include_str!("workload.yaml")))
}

fn canary(step: usize) -> String {
    format!("canary-{step}")
}

/// Creates a Service for this step, and replaces the pod on each node that calls it.
pub(crate) fn start_canaries(cluster: &TestCluster, step: usize) -> Result<()> {
    apply(cluster, 0, &include_str!("canary.yaml").replace("CANARY", &canary(step)))
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

pub(crate) fn name(object: &Value) -> &str {
    text(&object["metadata"]["name"])
}

/// The types of the object's conditions that are true.
pub(crate) fn conditions(object: &Value) -> Vec<&str> {
    let all = items(&object["status"]["conditions"]);
    all.filter(|condition| condition["status"] == "True").map(|condition| text(&condition["type"])).collect()
}

pub(crate) fn nodes_are_ready(cluster: &TestCluster) -> Result<()> {
    let objects = cluster.api.list(0, "/api/v1/nodes")?;
    ensure!(objects.len() == NODES, "there are {} nodes", objects.len());
    for node in &cluster.nodes {
        let object = objects.iter().find(|object| name(object) == node.name).context("a node is missing")?;
        ensure!(conditions(object) == ["Ready"], "{} has the conditions {:?}", node.name, conditions(object));
        let taints: Vec<&str> = items(&object["spec"]["taints"]).map(|taint| text(&taint["key"])).collect();
        ensure!(taints.is_empty(), "{} has the taints {taints:?}", node.name);
        let address = node.host.address.to_string();
        let mut addresses = items(&object["status"]["addresses"]);
        ensure!(addresses.any(|entry| entry["address"] == address), "{} lacks {address}", node.name);
    }
    Ok(())
}

/// Fails with the first thing that is not as it should be after this step.
pub(crate) fn converged(cluster: &TestCluster, step: usize) -> Result<()> {
    nodes_are_ready(cluster)?;
    let pods = cluster.api.list(1, LIVE_PODS)?;
    for pod in &pods {
        let (name, node) = (name(pod), text(&pod["spec"]["nodeName"]));
        ensure!(pod["metadata"]["deletionTimestamp"].is_null(), "pod {name} on {node:?} is terminating");
        ensure!(conditions(pod).contains(&"Ready"), "pod {name} on {node:?} is not ready\n{}", pod["status"]);
        let service = pod["metadata"]["labels"]["service"].as_str();
        ensure!(
            service.is_none_or(|service| service == canary(step)),
            "pod {name} on {node:?} is not replaced"
        );
    }
    for (app, replicas) in REPLICAS {
        let count = pods.iter().filter(|pod| pod["metadata"]["labels"]["app"] == app).count();
        ensure!(count == replicas, "{app} has {count} of {replicas} pods");
    }
    let slice = cluster.api.get(2, API_ENDPOINTS)?;
    let published: BTreeSet<String> =
        items(&slice["endpoints"]).map(|endpoint| text(&endpoint["addresses"][0]).to_owned()).collect();
    let servers: BTreeSet<String> =
        cluster.nodes[..SERVERS].iter().map(|node| node.host.address.to_string()).collect();
    ensure!(published == servers, "the Service kubernetes has the endpoints {published:?}");
    Ok(())
}

/// One of the pods of an app.
fn choose<'a>(pods: &'a [Value], app: &str, choice: usize) -> Result<&'a Value> {
    let of_app: Vec<&Value> = pods.iter().filter(|pod| pod["metadata"]["labels"]["app"] == app).collect();
    of_app.get(choice % of_app.len().max(1)).copied().context("no pod")
}

/// Deletes a pod of each StatefulSet and one of the Deployment, if a server accepts that.
pub(crate) fn delete_pods(cluster: &TestCluster, choice: usize) {
    let delete = |server: usize| -> Result<()> {
        let pods = cluster.api.list(server, LIVE_PODS)?;
        for app in ["ledger", "journal", "web"] {
            cluster.api.send(
                server,
                "DELETE",
                &format!("{PODS}/{}", name(choose(&pods, app, choice)?)),
                None,
            )?;
        }
        Ok(())
    };
    let _ = (0..SERVERS).any(|next| delete((choice + next) % SERVERS).is_ok());
}

/// Deletes a pod of each of `apps` in a healthy cluster, and waits until its successor runs.
pub(crate) fn replace_pods(cluster: &TestCluster, apps: &[&str], choice: usize) -> Result<()> {
    let old = until("the pods are listed", TIMEOUT, || cluster.api.list(0, LIVE_PODS))?;
    for app in apps {
        let pod = name(choose(&old, app, choice)?);
        let path = format!("{PODS}?fieldSelector=metadata.name%3D{pod}");
        until("a pod is deleted", TIMEOUT, || cluster.api.send(0, "DELETE", &path, None))?;
    }
    let is_new = |pod: &Value| old.iter().all(|old| old["metadata"]["uid"] != pod["metadata"]["uid"]);
    until("the pods are replaced", TIMEOUT, || {
        let pods = cluster.api.list(0, LIVE_PODS)?;
        let running = pods.iter().filter(|pod| is_new(pod) && pod["status"]["phase"] == "Running").count();
        ensure!(running >= apps.len(), "{running} new pods run");
        Ok(())
    })
}

/// The IDs of all containers but the canaries.
pub(crate) fn containers(cluster: &TestCluster) -> Result<BTreeSet<String>> {
    let pods = until("the pods are listed", TIMEOUT, || cluster.api.list(0, LIVE_PODS))?;
    let lasting = pods.iter().filter(|pod| pod["metadata"]["labels"]["app"] != "canary");
    let statuses = lasting.flat_map(|pod| items(&pod["status"]["containerStatuses"]));
    Ok(statuses.map(|status| text(&status["containerID"]).to_owned()).collect())
}

/// Fails if a container of the StatefulSet wrote to the file of its ordinal after its successor had. Returns how many
/// containers have been succeeded.
pub(crate) fn check_ordinals(shared: &Path) -> Result<usize> {
    let mut all = 0;
    for ordinal in 0..ORDINALS {
        let path = shared.join(format!("ledger-{ordinal}"));
        let lines = std::fs::read_to_string(&path).with_context(|| format!("read {}", path.display()))?;
        // The last line may be incomplete.
        let mut writers: Vec<&str> =
            lines.split_inclusive('\n').filter(|line| line.ends_with('\n')).collect();
        writers.dedup();
        let mut seen = BTreeSet::new();
        if let Some(writer) = writers.iter().find(|writer| !seen.insert(**writer)) {
            bail!("{} ran at the same time as another ledger-{ordinal}", writer.trim());
        }
        all += writers.len().saturating_sub(1);
    }
    Ok(all)
}

/// Saves the objects that explain a failure, from each server that responds.
pub(crate) fn save_objects(cluster: &TestCluster, directory: &Path) {
    for server in 0..SERVERS {
        for resource in ["nodes", "pods", "events"] {
            let Ok(list) = cluster.api.send(server, "GET", &format!("/api/v1/{resource}"), None) else {
                break;
            };
            let _ = std::fs::write(directory.join(format!("{}-{resource}.json", node_name(server))), list);
        }
    }
}
