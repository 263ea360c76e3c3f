//! The controllers' metrics against the real API server. One test has the process to itself, so values are exact.

use std::time::Duration;

use crate::support::{Cluster, eventually, list};
use isopod_metrics::Target;
use kube::api::{DeleteParams, Patch, PatchParams};
use serde_json::{Value, json};

/// Waits until each line starts a line of the controller manager's metrics.
async fn wait_for_metrics(lines: &[&str]) {
    eventually("metrics", || async {
        let text = Target::ControllerManager.render();
        let Some(missing) = lines.iter().find(|line| !text.contains(&format!("\n{line}"))) else {
            return Ok(());
        };
        let name = missing.split(['{', ' ']).next().unwrap();
        let found: Vec<_> = text.lines().filter(|line| line.starts_with(name)).collect();
        Err(format!("{missing:?} is not among {found:#?}"))
    })
    .await;
}

fn object(api_version: &str, kind: &str, name: &str, spec: Value) -> Value {
    json!({"apiVersion": api_version, "kind": kind, "metadata": {"name": name, "namespace": "default"}, "spec": spec})
}

fn template(app: &str, restart: &str) -> Value {
    json!({"metadata": {"labels": {"app": app}},
        "spec": {"restartPolicy": restart, "containers": [{"name": "c", "image": "i"}]}})
}

async fn set_pod_statuses(cluster: &Cluster, app: &str, count: usize, status: Value) {
    let pods = cluster.api("v1", "Pod", "pods", Some("default"));
    let status = Patch::Merge(json!({"status": status}));
    eventually(app, || async {
        let mut found = list(&pods).await;
        found.retain(|pod| pod["metadata"]["labels"]["app"] == app);
        for pod in &found {
            let name = pod["metadata"]["name"].as_str().unwrap();
            pods.patch_status(name, &PatchParams::default(), &status).await.unwrap();
        }
        if found.len() == count { Ok(()) } else { Err(format!("{} pods", found.len())) }
    })
    .await;
}

async fn jobs(cluster: &Cluster) {
    let spec = json!({"completionMode": "Indexed", "completions": 2, "parallelism": 2,
        "template": template("job", "Never")});
    cluster.create("jobs", object("batch/v1", "Job", "job", spec)).await;
    set_pod_statuses(cluster, "job", 2, json!({"phase": "Succeeded"})).await;
    wait_for_metrics(&[
        r#"job_controller_job_syncs_total{action="pods_created",completion_mode="Indexed",result="success"}"#,
        r#"job_controller_jobs_finished_total{completion_mode="Indexed",reason="CompletionsReached",result="succeeded"} 1"#,
        r#"job_controller_job_pods_finished_total{completion_mode="Indexed",result="succeeded"} 2"#,
        r#"job_controller_terminated_pods_tracking_finalizer_total{event="add"} 2"#,
        r#"job_controller_terminated_pods_tracking_finalizer_total{event="delete"} 2"#,
    ])
    .await;

    // A schedule that was missed is due at once.
    let spec =
        json!({"schedule": "0 0 1 1 *", "jobTemplate": {"spec": {"template": template("cron", "Never")}}});
    cluster.create("cronjobs", object("batch/v1", "CronJob", "cron", spec)).await;
    let missed = Patch::Merge(json!({"status": {"lastScheduleTime": "2020-01-01T00:00:00Z"}}));
    let crons = cluster.api("batch/v1", "CronJob", "cronjobs", Some("default"));
    crons.patch_status("cron", &PatchParams::default(), &missed).await.unwrap();
    wait_for_metrics(&["cronjob_controller_job_creation_skew_duration_seconds_count 1\n"]).await;
}

async fn autoscaling(cluster: &Cluster) {
    let spec = json!({"replicas": 1, "selector": {"app": "web"}, "template": template("web", "Always")});
    cluster.create("replicationcontrollers", object("v1", "ReplicationController", "web", spec)).await;
    let spec = json!({"minReplicas": 2, "maxReplicas": 3,
        "scaleTargetRef": {"apiVersion": "v1", "kind": "ReplicationController", "name": "web"}});
    let autoscaler = object("autoscaling/v2", "HorizontalPodAutoscaler", "web", spec);
    cluster.create("horizontalpodautoscalers", autoscaler).await;
    // The first pass raises the replicas to the minimum, and later ones find no metrics API.
    wait_for_metrics(&[
        r#"horizontal_pod_autoscaler_controller_reconciliations_total{action="scale_up",error="none"} 1"#,
        r#"horizontal_pod_autoscaler_controller_reconciliations_total{action="none",error="internal"}"#,
        r#"horizontal_pod_autoscaler_controller_metric_computation_total{action="none",error="internal",metric_type="Resource"}"#,
    ])
    .await;
}

async fn endpoint_slices(cluster: &Cluster) {
    set_pod_statuses(cluster, "web", 2, json!({"podIP": "10.42.0.9", "podIPs": [{"ip": "10.42.0.9"}]})).await;
    let spec = json!({"selector": {"app": "web"}, "ports": [{"port": 80}], "publishNotReadyAddresses": true,
        "trafficDistribution": "PreferSameNode"});
    cluster.create("services", object("v1", "Service", "web", spec)).await;
    wait_for_metrics(&[
        "endpoint_slice_controller_endpoints_desired 2\n",
        "endpoint_slice_controller_num_endpoint_slices 1\n",
        "endpoint_slice_controller_desired_endpoint_slices 1\n",
        "endpoint_slice_controller_endpoints_added_per_sync_sum 2\n",
        r#"endpoint_slice_controller_services_count_by_traffic_distribution{traffic_distribution="PreferSameNode"} 1"#,
    ])
    .await;
    let services = cluster.api("v1", "Service", "services", Some("default"));
    services.delete("web", &DeleteParams::default()).await.unwrap();
    wait_for_metrics(&["endpoint_slice_controller_endpoints_desired 0\n"]).await;
}

async fn nodes(cluster: &Cluster) {
    for (name, ready) in [("up", "True"), ("down", "False")] {
        let node = json!({"apiVersion": "v1", "kind": "Node",
            "metadata": {"name": name, "labels": {"topology.kubernetes.io/zone": "z"}},
            "status": {"conditions": [{"type": "Ready", "status": ready, "lastHeartbeatTime": "2026-01-01T00:00:00Z"}]}});
        cluster.create("nodes", node).await;
    }
    wait_for_metrics(&[
        "node_collector_evictions_total{zone=\":\0:z\"} 1\n",
        "node_collector_zone_health{zone=\":\0:z\"} 50\n",
    ])
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn controllers_count_their_work_and_clear_their_gauges() {
    isopod_testkit::own_process!();
    let cluster = Cluster::start(|config| {
        config.autoscaling.sync_period = Duration::from_millis(200);
        config.node_monitor_period = Duration::from_millis(100);
    })
    .await;
    cluster.account("default").await;
    wait_for_metrics(&[r#"running_managed_controllers{manager="kube-controller-manager",name="job"} 1"#])
        .await;
    jobs(&cluster).await;
    autoscaling(&cluster).await;
    endpoint_slices(&cluster).await;
    nodes(&cluster).await;
    cluster.end().await;
    wait_for_metrics(&[r#"running_managed_controllers{manager="kube-controller-manager",name="job"} 0"#])
        .await;
    assert!(!Target::ControllerManager.render().contains("node_collector_zone_size"));
}
