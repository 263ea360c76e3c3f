//! Agents whose watches end without notice: their server is cut off, or comes back with an older store.

use super::{TIMEOUT, three_servers, virtual_ip};
use crate::{BUSYBOX, agents, cluster, sandbox};
use anyhow::{Result, ensure};
use isopod_testkit::{Agent, busybox, run_ok, until};
use serde_json::json;
use std::net::IpAddr;
use std::process::Command;
use std::time::Instant;

/// Creates a pod on the agent, and waits until it is Ready.
fn start_pod(kubectl: impl Fn(&[&str]) -> Result<String>, name: &str) -> Result<()> {
    let spec = json!({"spec": {"nodeName": "agent", "terminationGracePeriodSeconds": 0}});
    let (image, overrides) = (format!("--image={BUSYBOX}"), format!("--overrides={spec}"));
    until(&format!("pod {name} is Ready"), TIMEOUT, || {
        let ready = "-ojsonpath={.status.containerStatuses[0].ready}";
        let found = kubectl(&["get", "pod", name, ready]);
        if found.is_err() {
            kubectl(&["run", name, &image, &overrides, "--", "sleep", "3600"])?;
        }
        ensure!(found? == "true");
        Ok(())
    })
}

#[test]
fn an_agent_starts_pods_after_the_holder_of_the_virtual_ip_is_cut_off() -> Result<()> {
    sandbox!();
    let vip: IpAddr = "192.168.77.100".parse()?;
    let (mut cluster, servers) = three_servers(&[&format!("--api-vip={vip}"), "--disable-agent"], Some(vip))?;
    let (host, image) = (cluster.lan.host()?, busybox(BUSYBOX)?.write(cluster.directory.path())?);
    // The agent reaches only the virtual IP, or its health check might leave that while nobody holds it.
    let only_vip = format!(
        "add table ip test; add chain ip test out {{ type filter hook output priority 0; }}; \
         add rule ip test out tcp dport 6443 ip daddr != {vip} reject with tcp reset"
    );
    run_ok(host.command("nft").arg(only_vip))?;
    let mut agent = Agent::new(&cluster, host.clone(), "agent", &image)?;
    let token = run_ok(servers[0].isopod("token").args(["create", "--node"]))?;
    agent.launch(&[
        "--server",
        &format!("https://{vip}:6443"),
        "--token",
        token.trim(),
        "--node-name=agent",
    ])?;
    let old = virtual_ip::holder(&servers, &cluster.host, vip)?;
    let other = &servers[(old + 1) % servers.len()];
    start_pod(|arguments| other.kubectl(arguments), "before")?;
    let sockets =
        run_ok(host.command("ss").args(["-Htno", "state", "established", "dst", &vip.to_string()]))?;
    ensure!(sockets.contains("keepalive"), "{sockets}");

    cluster.lan.set_connected(&servers[old].host, false)?;
    let begin = Instant::now();
    start_pod(|arguments| other.kubectl(arguments), "after")?;
    println!("a pod was Ready {:.1?} after the cut", begin.elapsed());
    until("the server that was cut off has dropped the agent's connections", TIMEOUT, || {
        let peer = host.address.to_string();
        let sockets =
            run_ok(servers[old].host.command("ss").args(["-Htn", "state", "established", "dst", &peer]))?;
        ensure!(sockets.trim().is_empty(), "{sockets}");
        Ok(())
    })
}

#[test]
fn an_agent_resyncs_after_the_stores_files_are_restored() -> Result<()> {
    sandbox!();
    let mut cluster = cluster()?;
    let _agent = agents::join(&mut cluster, "agent")?;
    start_pod(|arguments| cluster.kubectl(arguments), "kept")?;
    let (store, copy) = (cluster.data_dir().join("etcd"), cluster.directory.path().join("etcd-copy"));
    cluster.terminate()?;
    run_ok(Command::new("cp").arg("-a").arg(&store).arg(&copy))?;
    cluster.launch()?;
    cluster.wait_ready()?;
    // Enough revisions that the restored store does not reach them during the test.
    let map = |n| json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": format!("m{n}")}});
    cluster.apply(
        &json!({"apiVersion": "v1", "kind": "List", "items": (0..200).map(map).collect::<Vec<_>>()})
            .to_string(),
    )?;
    cluster.kubectl(&["create", "service", "clusterip", "lost", "--tcp=80"])?;
    start_pod(|arguments| cluster.kubectl(arguments), "lost")?;
    let resolves = |cluster: &isopod_testkit::Cluster, service: &str| {
        let name = format!("{service}.default.svc.cluster.local.");
        cluster.kubectl(&["exec", "kept", "--", "nslookup", "-type=a", &name])
    };
    until("the agent knows the Service", TIMEOUT, || resolves(&cluster, "lost"))?;

    cluster.terminate()?;
    std::fs::remove_dir_all(&store)?;
    std::fs::rename(&copy, &store)?;
    cluster.launch()?;
    cluster.wait_ready()?;
    cluster.kubectl(&["create", "service", "clusterip", "new", "--tcp=80"])?;
    start_pod(|arguments| cluster.kubectl(arguments), "new")?;
    until("the agent's DNS server has the restored Services", TIMEOUT, || {
        resolves(&cluster, "new")?;
        ensure!(resolves(&cluster, "lost").is_err());
        Ok(())
    })?;
    until("the agent runs only the pods that exist", TIMEOUT, || {
        let pods = cluster.kubectl(&["get", "--raw", "/api/v1/nodes/agent/proxy/runningpods/"])?;
        ensure!(pods.contains("\"kept\"") && !pods.contains("\"lost\""), "{pods}");
        Ok(())
    })
}
