//! Nodes that are not on the same link, connected by kernel WireGuard, which container hosts often lack.

use super::{binary, boot, kubectl};
use anyhow::{Context, Result, ensure};
use isopod_testkit::{Agent, Cluster, ClusterOptions, busybox, run_ok, until};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::time::Duration;

const IMAGE: &str = "test.local/busybox:1";
const DONE: &str = "all pods reach each other";
/// Generous, since the machine may be emulated.
const LIMIT: Duration = Duration::from_secs(300);

/// The machine gets this program, and runs the test below.
#[test]
fn pods_on_nodes_without_a_shared_link_connect_over_wireguard() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let file = |name: &str| dir.path().join(name);
    std::fs::copy(std::env::current_exe()?, file("test"))?;
    std::fs::copy(binary(), file("isopod")).context("copy the binary")?;
    std::fs::copy(kubectl()?, file("kubectl")).context("copy kubectl")?;
    std::fs::write(file("programs"), "/usr/sbin/nft\n/usr/sbin/ip\n/usr/bin/nsenter\n")?;
    std::fs::rename(busybox(IMAGE)?.write(dir.path())?, file("busybox.tar"))?;
    let run = "exec /test/test --exact wireguard::machines --ignored --nocapture 2>&1";
    std::fs::write(file("run"), format!("#!/bin/sh\nPATH=/usr/sbin:/usr/bin:$PATH:/test\n{run}\n"))?;
    std::fs::set_permissions(file("run"), PermissionsExt::from_mode(0o755))?;
    ensure!(boot("vm", dir.path())?.contains(DONE), "the machine did not reach the end");
    Ok(())
}

#[test]
#[ignore = "the test above runs it, in a virtual machine"]
fn machines() -> Result<()> {
    let mut cluster = Cluster::prepare(Path::new("/test/isopod"), &ClusterOptions::default())?;
    cluster.launch()?;
    until("the server's node is Ready", LIMIT, || cluster.wait_ready())?;
    let image = Path::new("/test/busybox.tar");
    cluster.import(image)?;
    // A router lies between these and the server. That of the second lets nobody in.
    let hosts = [("node-2", cluster.lan.routed_host()?), ("node-3", cluster.lan.host_behind_nat()?)];
    let agents = hosts.into_iter().map(|(name, host)| Agent::join(&cluster, host, name, image));
    let agents = agents.collect::<Result<Vec<_>>>()?;
    let mut pods = Vec::new();
    for node in ["node-1", "node-2", "node-3"] {
        let serve = format!("mkdir /tmp/www; echo {node} > /tmp/www/index.html; httpd -f -p 80 -h /tmp/www");
        let pod = serde_json::json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": node}, "spec": {"nodeName": node,
            "containers": [{"name": "c", "image": IMAGE, "command": ["sh", "-c", serve]}]}});
        pods.push(pod);
    }
    cluster.apply(&serde_json::json!({"apiVersion": "v1", "kind": "List", "items": pods}).to_string())?;
    let ips = until("all pods run", LIMIT, || {
        let ips = cluster.kubectl(&["get", "pods", "-o", "jsonpath={.items[*].status.podIP}"])?;
        let ips: Vec<String> = ips.split_whitespace().map(str::to_owned).collect();
        ensure!(ips.len() == pods.len(), "{ips:?}");
        Ok(ips)
    })?;
    // Each asks them all, itself included.
    let ask = format!("for ip in {}; do get $ip 80 / | tail -n 1; done", ips.join(" "));
    for from in ["node-1", "node-2", "node-3"] {
        until("its pod reaches those of the others", LIMIT, || {
            let answers = cluster.kubectl(&["exec", from, "--", "sh", "-c", &ask])?;
            ensure!(answers.split_whitespace().eq(["node-1", "node-2", "node-3"]), "{from}: {answers}");
            Ok(())
        })?;
    }
    let by_wireguard = "of other nodes: 2 by WireGuard";
    until("the server's node has them by WireGuard", LIMIT, || {
        let status = cluster.isopod(&["status"], &["--timeout-seconds=30"])?;
        ensure!(status.contains(by_wireguard), "{status}");
        Ok(())
    })?;
    for agent in &agents {
        let status = until("the agent is healthy", LIMIT, || {
            run_ok(agent.isopod("status").arg("--timeout-seconds=30"))
        })?;
        ensure!(status.contains(by_wireguard), "{status}");
    }
    println!("{DONE}");
    Ok(())
}
