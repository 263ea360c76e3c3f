//! Machines that were off for a long time, or whose clock was wrong. Their certificates are issued again for that time.

use super::ca_rotation::run_pod;
use super::{Server, TIMEOUT, three_servers};
use crate::{BUSYBOX, agents, binary, cluster, reissue, sandbox};
use anyhow::{Result, ensure};
use isopod_client::{Clock, SystemClock};
use isopod_testkit::{Agent, Cluster, ClusterOptions, busybox, run, run_ok, until};
use jiff::Timestamp;
use std::time::Duration;

const DAY: Duration = Duration::from_secs(24 * 3600);

fn thirteen_months_ago() -> Timestamp {
    SystemClock.now() - 396 * DAY
}

/// Waits until `isopod status` on the agent fails with a text.
pub(super) fn wait_for_status_error(agent: &Agent, text: &str) -> Result<()> {
    until(text, TIMEOUT, || {
        let status = run(agent.isopod("status").arg("--timeout-seconds=20"), None)?;
        ensure!(!status.ok && status.out.contains(text), "{status:?}");
        Ok(())
    })
}

/// Does what the node controller does after the grace period.
pub(super) fn mark_lost(cluster: &Cluster, node: &str) -> Result<()> {
    let lost = r#"{"status":{"conditions":[{"type":"Ready","status":"Unknown"}]}}"#;
    cluster.kubectl(&["patch", "node", node, "--subresource=status", "-p", lost]).map(drop)
}

#[test]
fn a_cluster_recovers_after_thirteen_months_offline() -> Result<()> {
    sandbox!();
    // The agent's Node stays Ready, so only its old key gets its request approved.
    let flags = ["--disable-agent", "--node-monitor-grace-period=1h"];
    let (mut cluster, mut servers) = three_servers(&flags, None)?;
    let (host, image) = (cluster.lan.host()?, busybox(BUSYBOX)?.write(cluster.directory.path())?);
    let mut agent = Agent::new(&cluster, host, "node-4", &image)?;
    let node_token = |server: &Server| {
        until("a token", TIMEOUT, || run_ok(server.isopod("token").args(["create", "--node"])))
    };
    agent.launch(&[
        "--server",
        &servers[0].url(),
        "--token",
        node_token(&servers[0])?.trim(),
        "--node-name=node-4",
    ])?;
    run_pod(|arguments| servers[0].kubectl(arguments), "old", "node-4")?;
    servers[0].kubectl(&["exec", "old", "--", "sh", "-c", "echo kept >/tmp/data"])?;

    agent.kill();
    let ready =
        serde_json::json!({"type": "Ready", "lastHeartbeatTime": format!("{:.0}", thirteen_months_ago())});
    let last_seen = serde_json::json!({"status": {"conditions": [ready]}}).to_string();
    servers[0].kubectl(&["patch", "node", "node-4", "--subresource=status", "-p", &last_seen])?;
    servers.iter_mut().for_each(Server::kill);
    reissue::agent(
        &agent.directory.join("data"),
        &servers[0].directory.join("data/pki"),
        thirteen_months_ago(),
    )?;
    for server in &mut servers {
        reissue::server(&server.directory.join("data/pki"), thirteen_months_ago())?;
        server.launch(&flags)?;
    }
    servers.iter().try_for_each(Server::wait_ready)?;
    servers[0].wait_for_members("node-1=healthy node-2=healthy node-3=healthy")?;

    agent.launch(&[])?;
    wait_for_status_error(
        &agent,
        "certificates have expired (kubelet-client): check the clock, then restart the agent with",
    )?;
    wait_for_status_error(&agent, "this node's credentials do not work")?;
    agent.kill();
    agent.launch(&["--server", &servers[1].url(), "--token", node_token(&servers[1])?.trim()])?;
    run_pod(|arguments| servers[0].kubectl(arguments), "new", "node-4")?;
    ensure!(servers[0].kubectl(&["exec", "old", "--", "cat", "/tmp/data"])? == "kept\n");
    until("the agent is healthy", TIMEOUT, || run_ok(agent.isopod("status").arg("--timeout-seconds=20")))
        .map(drop)
}

#[test]
fn startup_replaces_certificates_issued_with_a_wrong_clock() -> Result<()> {
    sandbox!();
    let next_month = SystemClock.now() + 30 * DAY;
    for first_start in [next_month, Timestamp::UNIX_EPOCH] {
        let mut cluster =
            Cluster::prepare(binary(), &ClusterOptions { flags: vec!["--disable-agent".into()] })?;
        let config = isopod_pki::Config {
            directory: cluster.data_dir().join("pki"),
            node_name: "node-1".into(),
            server_names: Vec::new(),
            node_addresses: vec![cluster.host.address.into()],
            service_address: [10, 43, 0, 1].into(),
            cluster_domain: "cluster.local".into(),
        };
        isopod_pki::ensure(&config, first_start)?;
        // kubectl also checks the dates of the CA.
        cluster.launch()?;
        cluster.wait_ready()?;
        until("the server is healthy", TIMEOUT, || cluster.isopod(&["status"], &["--timeout-seconds=20"]))?;

        reissue::server(&config.directory, SystemClock.now() - 350 * DAY)?;
        let status = run(&mut cluster.isopod_command(&["status"], &[]), None)?;
        ensure!(!status.ok && status.out.contains("then run `isopod certificate renew`"), "{status:?}");
        cluster.isopod(&["certificate"], &["renew"])?;
        until("the remedy works", TIMEOUT, || cluster.isopod(&["status"], &["--timeout-seconds=20"]))?;
    }
    Ok(())
}

#[test]
fn an_agent_refuses_a_token_of_another_cluster() -> Result<()> {
    sandbox!();
    let mut cluster = cluster()?;
    let mut agent = agents::join(&mut cluster, "node-2")?;
    until("the agent is healthy", TIMEOUT, || run_ok(agent.isopod("status").arg("--timeout-seconds=20")))?;
    let mut other = Server::new(&mut cluster, "other")?;
    other.launch(&["--disable-agent"])?;
    other.wait_ready()?;
    until("it has node settings", TIMEOUT, || {
        other.kubectl(&["-n=kube-system", "get", "cm", "isopod-node-settings"])
    })?;
    let foreign = run_ok(other.isopod("token").args(["create", "--node"]))?;

    agent.kill();
    let own = format!("https://{}:6443", cluster.host.address);
    for (server, cause) in
        [(&other.url(), "server of a different cluster"), (&own, "does not belong to the cluster")]
    {
        let refused = run(agent.isopod("agent").args(["--server", server, "--token", foreign.trim()]), None)?;
        ensure!(
            !refused.ok && refused.err.contains("`isopod rejoin`") && refused.err.contains(cause),
            "{refused:?}"
        );
    }

    // A token of its own cluster even replaces a certificate that is gone.
    std::fs::remove_file(agent.directory.join("data/kubelet/kubelet-client-current.pem"))?;
    mark_lost(&cluster, "node-2")?;
    let token = cluster.isopod(&["token"], &["create", "--node"])?;
    agent.launch(&["--server", &own, "--token", token.trim()])?;
    until("the agent is healthy again", TIMEOUT, || {
        run_ok(agent.isopod("status").arg("--timeout-seconds=20"))
    })?;
    run_pod(|arguments| cluster.kubectl(arguments), "p", "node-2")
}
