//! PodDisruptionBudgets (PDBs) over pods of custom controllers.

use kube::api::{EvictParams, Patch, PatchParams};
use serde_json::{Value, json};

use super::{controller_ref, define_widgets, object, template, wait_for};
use crate::support::Cluster;

/// Creates ready pods `app-0`, `app-1`, … and the PDB `app` over them.
async fn create_guarded(cluster: &Cluster, app: &str, owner: Value, count: usize) {
    let pods = cluster.api("v1", "Pod", "pods", Some("default"));
    for index in 0..count {
        let (name, mut pod) = (format!("{app}-{index}"), template(app));
        pod["metadata"]["ownerReferences"] = json!([owner]);
        cluster.create("pods", object("v1", "Pod", &name, pod)).await;
        let ready =
            json!({"status": {"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]}});
        pods.patch_status(&name, &PatchParams::default(), &Patch::Merge(ready)).await.unwrap();
    }
    let spec = json!({"spec": {"maxUnavailable": 1, "selector": {"matchLabels": {"app": app}}}});
    cluster.create("poddisruptionbudgets", object("policy/v1", "PodDisruptionBudget", app, spec)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pdb_expected_pods_come_from_the_scale_subresource() {
    let cluster = Cluster::start(|config| {
        // It would delete the pod whose owner has another UID.
        config.controllers = vec!["*".into(), "-garbage-collector-controller".into()];
    })
    .await;
    cluster.account("default").await;
    define_widgets(&cluster).await;
    let widget = object("example.com/v1", "Widget", "w", json!({"spec": {"size": 3}}));
    let widget = controller_ref(&cluster.create("widgets", widget).await);
    let budgets = cluster.api("policy/v1", "PodDisruptionBudget", "poddisruptionbudgets", Some("default"));

    create_guarded(&cluster, "scaled", widget.clone(), 3).await;
    wait_for(&budgets, "scaled", |budget| {
        budget["status"]["expectedPods"] == 3 && budget["status"]["disruptionsAllowed"] == 1
    })
    .await;
    let pods: kube::Api<k8s_openapi::api::core::v1::Pod> =
        kube::Api::namespaced(cluster.client.clone().into(), "default");
    pods.evict("scaled-0", &EvictParams::default()).await.unwrap();

    let mut replaced = widget;
    replaced["uid"] = json!("another");
    let map = cluster.create("configmaps", object("v1", "ConfigMap", "m", json!({}))).await;
    for (app, owner, message) in [
        ("replaced", replaced, "found no controllers for pod \"replaced-0\""),
        ("unscaled", controller_ref(&map), "configmaps does not implement the scale subresource"),
    ] {
        create_guarded(&cluster, app, owner, 1).await;
        wait_for(&budgets, app, |budget| budget["status"]["conditions"][0]["message"] == message).await;
    }
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pdb_counts_finished_pods_and_stale_disruption_target_is_reset() {
    let cluster = Cluster::start(|_| {}).await;
    cluster.account("default").await;
    let pods = cluster.api("v1", "Pod", "pods", Some("default"));
    let stale =
        json!({"type": "DisruptionTarget", "status": "True", "lastTransitionTime": "2020-01-01T00:00:00Z"});
    for (name, status) in
        [("done", json!({"phase": "Succeeded"})), ("spared", json!({"conditions": [stale]}))]
    {
        cluster.create("pods", object("v1", "Pod", name, template("a"))).await;
        pods.patch_status(name, &PatchParams::default(), &Patch::Merge(json!({"status": status})))
            .await
            .unwrap();
    }
    wait_for(&pods, "spared", |pod| pod["status"]["conditions"][0]["status"] == "False").await;
    let spec = json!({"spec": {"minAvailable": 1, "selector": {"matchLabels": {"app": "a"}}}});
    cluster.create("poddisruptionbudgets", object("policy/v1", "PodDisruptionBudget", "a", spec)).await;
    let budgets = cluster.api("policy/v1", "PodDisruptionBudget", "poddisruptionbudgets", Some("default"));
    wait_for(&budgets, "a", |budget| budget["status"]["expectedPods"] == 2).await;
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pdb_expected_pods_follow_workload_changes_without_pod_events() {
    let cluster = Cluster::start(|config| config.controllers = vec!["disruption-controller".into()]).await;
    cluster.create("serviceaccounts", object("v1", "ServiceAccount", "default", json!({}))).await;
    let workload = |kind, replicas| {
        let spec = json!({"replicas": replicas, "selector": {"matchLabels": {"app": "a"}}, "template": template("a")});
        object("apps/v1", kind, "a", json!({"spec": spec}))
    };
    let deployment = cluster.create("deployments", workload("Deployment", 3)).await;
    let mut set = workload("ReplicaSet", 2);
    set["metadata"]["ownerReferences"] = json!([controller_ref(&deployment)]);
    let set = cluster.create("replicasets", set).await;
    create_guarded(&cluster, "a", controller_ref(&set), 2).await;
    let budgets = cluster.api("policy/v1", "PodDisruptionBudget", "poddisruptionbudgets", Some("default"));
    wait_for(&budgets, "a", |budget| budget["status"]["expectedPods"] == 3).await;

    let sets = cluster.api("apps/v1", "ReplicaSet", "replicasets", Some("default"));
    for (patch, expected) in
        [(json!({"metadata": {"ownerReferences": null}}), 2), (json!({"spec": {"replicas": 5}}), 5)]
    {
        sets.patch("a", &PatchParams::default(), &Patch::Merge(patch)).await.unwrap();
        wait_for(&budgets, "a", |budget| budget["status"]["expectedPods"] == expected).await;
    }
    cluster.end().await;
}
