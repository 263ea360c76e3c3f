//! What the summary API and the metrics endpoints report about a pod.

use serde_json::{Value, json};

use crate::sh;
use crate::support::{Cluster, NODE};

pub async fn read(c: &Cluster, path: &str) -> String {
    let request = http::Request::get(format!("/api/v1/nodes/{NODE}/proxy/{path}")).body(Vec::new()).unwrap();
    c.client.request_text(request).await.unwrap()
}

pub async fn reports_usage_and_probes(c: &mut Cluster) {
    let mut container = sh("echo hello; sleep 1000");
    container["readinessProbe"] = json!({"exec": {"command": ["sh", "-c", ":"]}, "periodSeconds": 1});
    c.pod("watched", json!({"containers": [container]})).await;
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
    let (node, pod) = summary("stats/summary?only_cpu_and_memory=true").await;
    let pods = node["systemContainers"].as_array().unwrap().last().unwrap();
    assert!(
        node["fs"].is_null() && pods["name"] == "pods" && pods["cpu"]["usageNanoCores"].is_u64(),
        "{node}"
    );
    assert!(pod["ephemeral-storage"].is_null() && pod["containers"][0]["memory"].is_object(), "{pod}");

    for (path, family, label) in [
        ("metrics/probes", "prober_probe_total{", r#"result="successful""#),
        ("metrics/cadvisor", "container_memory_working_set_bytes{", "image=\""),
    ] {
        let text = read(c, path).await;
        let mut own =
            text.lines().filter(|line| line.starts_with(family) && line.contains(r#"pod="watched""#));
        assert!(own.any(|line| line.contains(label)), "{text}");
    }
    c.delete("watched", 0).await;
}
