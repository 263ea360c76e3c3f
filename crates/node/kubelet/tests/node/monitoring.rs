//! What the summary API and the metrics endpoints report about a pod.

use serde_json::{Value, json};

use crate::sh;
use crate::support::{Cluster, NODE};

pub async fn read(c: &Cluster, path: &str) -> String {
    let request = http::Request::get(format!("/api/v1/nodes/{NODE}/proxy/{path}")).body(Vec::new()).unwrap();
    c.client.request_text(request).await.unwrap()
}

pub async fn summary_and_metrics_report_usage_and_probes(c: &mut Cluster) {
    let mut container = sh("echo hello; sleep 1000");
    container["readinessProbe"] = json!({"exec": {"command": ["sh", "-c", ":"]}, "periodSeconds": 1});
    container["resources"] = json!({"limits": {"cpu": "500m", "memory": "64Mi"}});
    container["volumeMounts"] = json!([{"name": "scratch", "mountPath": "/scratch"}]);
    let volumes = json!([{"name": "scratch", "emptyDir": {}}]);
    c.pod("watched", json!({"containers": [container], "volumes": volumes})).await;
    c.field("watched", "/status/containerStatuses/0/ready", json!(true)).await;
    let summary = async |path: &str| {
        let summary: Value = serde_json::from_str(&read(c, path).await).unwrap();
        let pod = summary["pods"].as_array().unwrap().iter().find(|pod| pod["podRef"]["name"] == "watched");
        (summary["node"].clone(), pod.cloned().unwrap_or_default())
    };
    c.eventually("local storage is measured", || async {
        let (_, pod) = summary("stats/summary").await;
        let used = [&pod["ephemeral-storage"], &pod["containers"][0]["logs"]];
        if used.iter().all(|usage| usage["usedBytes"].is_u64()) { Ok(()) } else { Err(pod.to_string()) }
    })
    .await;
    let (node, pod) = summary("stats/summary").await;
    for (stats, pointer) in [
        (&node, "/runtime/imageFs/inodesUsed"),
        (&node, "/systemContainers/0/memory/rssBytes"),
        (&pod, "/containers/0/logs/inodesUsed"),
    ] {
        assert!(stats.pointer(pointer).is_some_and(Value::is_u64), "{pointer}: {stats}");
    }
    let runtime = node["systemContainers"].as_array().unwrap().iter().find(|one| one["name"] == "runtime");
    assert!(runtime.is_some_and(|runtime| runtime["memory"]["rssBytes"].is_u64()), "{node}");
    let images = &node["runtime"]["imageFs"]["usedBytes"];
    assert!(images.as_u64() < node["fs"]["usedBytes"].as_u64(), "images are a part of the disk: {node}");
    assert!(!pod.to_string().contains(":null"), "{pod}");
    let (node, pod) = summary("stats/summary?only_cpu_and_memory=true").await;
    let pods = node["systemContainers"].as_array().unwrap().last().unwrap();
    assert!(
        node["fs"].is_null() && pods["name"] == "pods" && pods["cpu"]["usageNanoCores"].is_u64(),
        "{node}"
    );
    assert!(pod["ephemeral-storage"].is_null() && pod["containers"][0]["memory"].is_object(), "{pod}");

    containers_are_measured(c).await;
    operations_are_counted(c).await;
    c.delete("watched", 0).await;
    c.eventually("the pod's series are gone", || async {
        let text = read(c, "metrics/cadvisor").await + &read(c, "metrics/probes").await;
        if text.contains("watched") { Err(text) } else { Ok(()) }
    })
    .await;
}

/// The value of the only series of a family that has these parts of labels, written without quotes.
#[track_caller]
pub fn value(text: &str, family: &str, labels: &[&str]) -> f64 {
    let samples = text.lines().filter_map(|line| line.strip_prefix(family)).map(|line| line.replace('"', ""));
    let own = |line: &String| line.starts_with(['{', ' ']) && labels.iter().all(|label| line.contains(label));
    let found: Vec<String> = samples.filter(own).collect();
    assert_eq!(found.len(), 1, "{family} {labels:?}: {text}");
    found[0].split(' ').nth(1).unwrap().parse().unwrap()
}

async fn containers_are_measured(c: &Cluster) {
    let text = read(c, "metrics/cadvisor").await;
    let image = format!("image={},", crate::support::IMAGE);
    let container = ["pod=watched", "container=c,", "/kubepods/pod", &image];
    let of_container = |family| value(&text, family, &container);
    for family in ["container_cpu_usage_seconds_total", "container_memory_rss", "container_threads"] {
        assert!(of_container(family) > 0.0, "{family}: {text}");
    }
    // A scrape does not wait long for these.
    c.eventually("processes are counted", || async {
        let text = read(c, "metrics/cadvisor").await;
        let has =
            |family: &str| text.lines().any(|line| line.starts_with(family) && line.contains("watched"));
        let families = ["container_processes", "container_file_descriptors", "container_ulimits_soft"];
        if !families.into_iter().all(has) {
            return Err(text);
        }
        assert!(families.into_iter().all(|family| value(&text, family, &container) >= 1.0), "{text}");
        Ok(())
    })
    .await;
    assert!(
        of_container("container_cpu_cfs_periods_total")
            >= of_container("container_cpu_cfs_throttled_periods_total")
    );
    assert!(of_container("container_fs_usage_bytes") < of_container("container_fs_limit_bytes"));
    assert_eq!(of_container("container_spec_cpu_quota"), 50_000.0);
    assert_eq!(of_container("container_spec_memory_limit_bytes"), f64::from(64 << 20));
    let of_pod =
        value(&text, "container_memory_working_set_bytes", &["pod=watched", "container=,", "name=,"]);
    assert!(of_pod > 0.0 && of_pod < value(&text, "machine_memory_bytes", &[]), "{text}");

    assert_eq!(
        ["container_scrape_error", "machine_scrape_error"].map(|name| value(&text, name, &[])),
        [0.0; 2]
    );

    let text = read(c, "metrics/resource").await;
    assert!(value(&text, "pod_cpu_usage_seconds_total", &["pod=watched"]) > 0.0, "{text}");
    assert_eq!(value(&text, "resource_scrape_error", &[]), 0.0);
}

async fn operations_are_counted(c: &Cluster) {
    let probes = read(c, "metrics/probes").await;
    assert!(value(&probes, "prober_probe_total", &["pod=watched", "result=successful"]) >= 1.0);
    assert_eq!(read(c, "healthz").await, "ok");
    assert_eq!(value(&read(c, "metrics/slis").await, "kubernetes_healthcheck", &["name=syncloop"]), 1.0);

    let text = read(c, "metrics").await;
    let empty_dir = "=kubernetes.io/empty-dir";
    for (family, labels) in [
        ("kubelet_node_name", &[NODE][..]),
        ("kubelet_running_pods", &[]),
        ("kubelet_running_containers", &["container_state=running"]),
        ("kubelet_runtime_operations_total", &["operation_type=run_podsandbox"]),
        ("kubelet_pod_worker_duration_seconds_count", &["operation_type=create"]),
        ("kubelet_pod_start_duration_seconds_count", &[]),
        ("kubelet_cgroup_manager_duration_seconds_count", &["operation_type=create"]),
        ("storage_operation_duration_seconds_count", &[empty_dir, "=volume_mount", "=success"]),
        ("volume_manager_total_volumes", &[empty_dir, "state=actual_state_of_world"]),
    ] {
        assert!(value(&text, family, labels) >= 1.0, "{family}: {text}");
    }
    assert!(!text.contains("\napiserver_"), "the API server runs in this process: {text}");
}
