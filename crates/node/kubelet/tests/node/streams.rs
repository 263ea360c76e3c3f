//! Logs and exec through an API server that shares the kubelet's process.

use k8s_openapi::api::core::v1::Node;
use kube::api::{AttachParams, LogParams};
use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::sh;
use crate::support::{Cluster, NODE};

/// The established TCP connections to a port.
fn connections_to(port: i32) -> Vec<String> {
    let table = std::fs::read_to_string("/proc/net/tcp").unwrap();
    let rows = table.lines().map(|line| line.split_whitespace().collect::<Vec<_>>());
    let open = rows.filter(|row| row[2].ends_with(&format!(":{port:04X}")) && row[3] == "01");
    open.map(|row| row[1].to_owned()).collect()
}

pub async fn streams_to_the_servers_own_kubelet_use_no_socket(c: &mut Cluster) {
    c.pod("bulk", json!({"terminationGracePeriodSeconds": 0, "containers": [sh("sleep 1000")]})).await;
    c.phase("bulk", "Running").await;
    let node = kube::Api::<Node>::all(c.client.clone().into()).get(NODE).await.unwrap();
    let port = node.status.unwrap().daemon_endpoints.unwrap().kubelet_endpoint.unwrap().port;
    let earlier = connections_to(port);
    let follow = LogParams { follow: true, ..LogParams::default() };
    let pods = c.pods();
    let log = pods.log_stream("bulk", &follow).await.unwrap();
    let params = AttachParams::default().stdin(true).stderr(false).max_stdout_buf_size(1 << 16);
    let mut process = c.pods().exec("bulk", ["cat"], &params.max_stdin_buf_size(1 << 16)).await.unwrap();
    assert!(connections_to(port).iter().all(|connection| earlier.contains(connection)));

    let (mut stdin, mut stdout) = (process.stdin().unwrap(), process.stdout().unwrap());
    let input: Vec<u8> = (0..=250).cycle().take(60_000).collect();
    let mut output = vec![0; input.len()];
    // Enough to enlarge both pipes. kube-rs does not read while it writes, so each piece is read back first.
    for _ in 0..40 {
        stdin.write_all(&input).await.unwrap();
        stdout.read_exact(&mut output).await.unwrap();
        assert!(output == input);
    }
    stdin.shutdown().await.unwrap();
    assert_eq!(process.take_status().unwrap().await.unwrap().status.as_deref(), Some("Success"));
    drop(log);
    c.delete("bulk", 0).await;
}
