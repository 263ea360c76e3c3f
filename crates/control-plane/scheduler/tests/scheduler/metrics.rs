//! Tests that the scheduler exports upstream's metric names.

use crate::{Cluster, object};
use isopod_scheduler::{Config, ResourceMetrics, leader_election};
use kube::api::PostParams;
use serde_json::json;
use std::time::Duration;

fn render_metrics() -> String {
    isopod_metrics::Target::Scheduler.render()
}

#[tokio::test(flavor = "multi_thread")]
async fn attempts_extension_points_and_plugins_are_counted() {
    let cluster = Cluster::start().await;
    cluster.node("a", "z").await;
    // Other tests count in the same process, under the usual name.
    let stop = cluster.schedule("profiles: [{schedulerName: measured}]");
    for (name, cpu) in [("fits", "1"), ("waits", "9")] {
        let pod = json!({"metadata": {"name": name}, "spec": {"schedulerName": "measured", "containers":
            [{"name": "c", "image": "i", "resources": {"requests": {"cpu": cpu}}}]}});
        cluster.pods().create(&PostParams::default(), &object(pod)).await.unwrap();
    }
    for line in [
        r#"scheduler_schedule_attempts_total{profile="measured",result="scheduled"}"#,
        r#"scheduler_schedule_attempts_total{profile="measured",result="unschedulable"}"#,
        r#"scheduler_framework_extension_point_duration_seconds_count{extension_point="Filter",profile="measured",status="Success"}"#,
        r#"scheduler_framework_extension_point_duration_seconds_count{extension_point="Filter",profile="measured",status="Unschedulable"}"#,
        r#"scheduler_framework_extension_point_duration_seconds_count{extension_point="PostFilter",profile="measured",status="Unschedulable"}"#,
        r#"scheduler_framework_extension_point_duration_seconds_count{extension_point="Bind",profile="measured",status="Success"}"#,
        r#"scheduler_plugin_evaluation_total{extension_point="Filter",plugin="NodeResourcesFit",profile="measured"}"#,
        r#"scheduler_unschedulable_pods{plugin="NodeResourcesFit",profile="measured"} 1"#,
        r#"scheduler_queue_incoming_pods_total{event="UnschedulablePodAdd",queue="active"}"#,
        r#"scheduler_pending_pods{queue="unschedulable"}"#,
        r#"scheduler_goroutines{operation="binding"}"#,
        r#"scheduler_pod_scheduling_sli_duration_seconds_bucket{attempts="1",le="5242.88"}"#,
    ] {
        let there = async {
            while !render_metrics().lines().any(|known| known.starts_with(line)) {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        let found = tokio::time::timeout(Duration::from_secs(20), there).await;
        assert!(found.is_ok(), "{line} is not in\n{}", render_metrics());
    }
    assert!(
        !render_metrics().contains("\nscheduler_preemption_attempts_total 0\n"),
        "a search without victims counts"
    );
    stop.cancel();
    cluster.server.stop();
}

#[tokio::test(flavor = "multi_thread")]
async fn only_the_leader_reports_the_resources_of_pods() {
    let cluster = Cluster::start().await;
    cluster.pod("waits", json!({}), "9").await;
    let start = |identity| {
        let config = Config { leader_elect: Some(leader_election(identity)), ..Config::default() };
        (config.resource_metrics.clone(), cluster.schedule_with(config))
    };
    let until_reports = async |metrics: &ResourceMetrics, is_expected: bool| {
        let waits = r#"node="",pod="waits",priority="0",resource="cpu",scheduler="default-scheduler",unit="cores"} 9"#;
        let reached = async {
            while metrics.render().await.contains(waits) != is_expected {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(60), reached).await.unwrap();
    };
    let (first, stop_first) = start("first");
    until_reports(&first, true).await;
    let (second, stop_second) = start("second");
    assert_eq!(second.render().await, "");
    stop_first.cancel();
    until_reports(&second, true).await;
    until_reports(&first, false).await;
    stop_second.cancel();
    cluster.server.stop();
}
