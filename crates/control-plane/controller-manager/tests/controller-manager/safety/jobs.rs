//! The tracking finalizer of a Job's pods.

use kube::api::{Patch, PatchParams};
use serde_json::{Value, json};

use super::{controller_ref, get, object, patch, template, wait_for, wait_for_all};
use crate::support::lag::Lag;
use crate::support::{Cluster, list};

fn job(mut spec: Value) -> Value {
    spec["template"] = template("job");
    spec["template"]["spec"]["restartPolicy"] = json!("Never");
    object("batch/v1", "Job", "job", json!({"spec": spec}))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn scaling_down_and_suspending_are_not_failures() {
    let cluster = Cluster::start(|_| {}).await;
    cluster.account("default").await;
    let jobs = cluster.api("batch/v1", "Job", "jobs", Some("default"));
    let pods = cluster.api("v1", "Pod", "pods", Some("default"));
    cluster.create("jobs", job(json!({"parallelism": 3, "completions": 9, "backoffLimit": 0}))).await;
    for (spec, active) in [
        (json!({}), 3),
        (json!({"parallelism": 1}), 1),
        (json!({"suspend": true}), 0),
        (json!({"suspend": false, "parallelism": 2}), 2),
    ] {
        patch(&jobs, "job", json!({"spec": spec})).await;
        wait_for_all(&pods, |all| all.len() == active).await;
        wait_for(&jobs, "job", |job| {
            job["status"]["active"].as_u64().unwrap_or(0) == active as u64
                && job["status"]["terminating"] == 0
        })
        .await;
        let status = &get(&jobs, "job").await["status"];
        assert!(status["failed"].is_null(), "{spec}: {status}");
    }
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_finished_job_releases_a_late_pod() {
    let cluster = Cluster::start(|_| {}).await;
    cluster.account("default").await;
    let jobs = cluster.api("batch/v1", "Job", "jobs", Some("default"));
    let pods = cluster.api("v1", "Pod", "pods", Some("default"));
    let owner = cluster.create("jobs", job(json!({"completions": 0}))).await;
    wait_for(&jobs, "job", |job| job["status"]["completionTime"].is_string()).await;
    let mut pod = template("job");
    pod["metadata"] = json!({"ownerReferences": [controller_ref(&owner)],
        "finalizers": ["batch.kubernetes.io/job-tracking"]});
    cluster.create("pods", object("v1", "Pod", "late", pod)).await;
    wait_for(&pods, "late", |pod| pod["metadata"]["finalizers"].is_null()).await;
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stale_job_cache_does_not_repeat_a_completion() {
    let mut cluster = Cluster::start(|_| {}).await;
    cluster.account("default").await;
    let jobs = cluster.api("batch/v1", "Job", "jobs", Some("default"));
    let pods = cluster.api("v1", "Pod", "pods", Some("default"));
    cluster.create("jobs", job(json!({}))).await;
    wait_for(&jobs, "job", |job| job["status"]["active"] == 1).await;
    let mut second = job(json!({}));
    second["metadata"]["name"] = json!("marker");
    cluster.create("jobs", second).await;
    wait_for(&jobs, "marker", |job| job["status"]["active"] == 1).await;
    cluster.restart_with_lag(&Lag::frozen("jobs"), |config| config.concurrent_syncs = 1).await;

    // The pods are listed by name, and the one worker is done with the first Job when the second completes.
    for (pod, job) in list(&pods).await.iter().zip(["job", "marker"]) {
        let status = Patch::Merge(json!({"status": {"phase": "Succeeded"}}));
        let name = pod["metadata"]["name"].as_str().unwrap();
        pods.patch_status(name, &PatchParams::default(), &status).await.unwrap();
        wait_for(&jobs, job, |job| job["status"]["completionTime"].is_string()).await;
    }
    assert_eq!(list(&pods).await.len(), 2);
    cluster.end().await;
}
