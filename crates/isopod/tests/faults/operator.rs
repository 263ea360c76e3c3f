//! The procedures of the manual that an operator runs on a whole cluster.

use crate::cluster::{TestCluster, VIRTUAL_IP, url};
use crate::plan::{SERVERS, other_server};
use crate::traffic::{CONFIG_MAPS, Traffic};
use crate::{TIMEOUT, workload};
use anyhow::{Context, Result, ensure};
use isopod_testkit::{run_ok, until};
use std::fs;
use std::time::Instant;

/// Takes a snapshot on `server`, changes the cluster, and restores the snapshot as in "Restore an HA cluster".
pub(crate) fn restore(
    cluster: &mut TestCluster,
    traffic: &Traffic,
    server: usize,
    churn: usize,
) -> Result<()> {
    let begun = Instant::now();
    let saved = run_ok(cluster.nodes[server].isopod("snapshot").arg("save"))?;
    let snapshot = saved.lines().last().context("the snapshot has no name")?;

    let marker = "{apiVersion: v1, kind: ConfigMap, metadata: {name: undone}}";
    until("a write follows the snapshot", TIMEOUT, || {
        cluster.api.apply(server, &format!("{CONFIG_MAPS}/undone"), marker)
    })?;
    // Not `ledger`: a restore brings back its old pod, which may start before another node has stopped the new one.
    workload::replace_pods(cluster, &["journal", "web"], churn)?;

    cluster.nodes[..SERVERS].iter_mut().try_for_each(|node| node.down())?;
    traffic.allow_lost_writes(begun..Instant::now());
    run_ok(cluster.nodes[server].isopod("snapshot").args(["restore", snapshot]))?;
    cluster.nodes[server].launch(&[])?;
    let maps = until("the restored server responds", TIMEOUT, || cluster.api.list(server, CONFIG_MAPS))?;
    ensure!(maps.iter().all(|map| map["metadata"]["name"] != "undone"), "the restore kept a later write");
    for other in (0..SERVERS).filter(|other| *other != server) {
        let (url, token) = (url(cluster.nodes[server].host.address), cluster.token(server, other)?);
        cluster.nodes[other].rejoin(&url, &token)?;
    }
    Ok(())
}

/// Replaces the CAs of all nodes.
pub(crate) fn rotate_ca(cluster: &TestCluster, server: usize) -> Result<()> {
    let old = fs::read_to_string(cluster.nodes[server].pki().join("serving-ca.crt"))?;
    run_ok(cluster.nodes[server].isopod("certificate").arg("rotate-ca"))?;
    for node in &cluster.nodes[..SERVERS] {
        let trusted = fs::read_to_string(node.pki().join("serving-ca.crt"))?;
        ensure!(!trusted.contains(old.trim()), "{} still trusts the old CA", node.name);
    }
    Ok(())
}

/// Rejoins a running server and a running agent. They do so at the same time, since the agent takes up to a minute.
pub(crate) fn rejoin(cluster: &mut TestCluster, [server, agent]: [usize; 2]) -> Result<()> {
    let other = other_server(server);
    let (server_token, agent_token) = (cluster.token(other, server)?, cluster.token(other, agent)?);
    let other = url(cluster.nodes[other].host.address);
    let [server, agent] = cluster.nodes.get_disjoint_mut([server, agent])?;
    std::thread::scope(|scope| {
        let agent = scope.spawn(|| agent.rejoin(&url(VIRTUAL_IP), &agent_token));
        server.rejoin(&other, &server_token)?;
        agent.join().expect("no panic")
    })
}
