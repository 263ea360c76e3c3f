//! Tests when the kubelet runs probes.

use super::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_readiness_probe_that_errs_right_after_the_startup_probe_is_retried_early() {
    let node = Node::start().await;
    // Three attempts make one run.
    node.fake.fail("exec_sync", 3);
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let socket = json!({"host": "127.0.0.1", "port": listener.local_addr().unwrap().port()});
    let container = json!({"name": "a", "image": "public:1",
        "startupProbe": {"tcpSocket": socket},
        "readinessProbe": {"exec": {"command": ["true"]}, "periodSeconds": 3600}});
    node.pod("late", json!({"containers": [container]})).await;
    node.eventually("the probe has run again", || async {
        let calls = node.fake.count("exec_sync");
        if calls > 3 { Ok(()) } else { Err(format!("{calls} calls")) }
    })
    .await;
    node.end().await;
}
