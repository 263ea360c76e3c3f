//! CA rotation in an HA cluster: each step runs on any one server, and nothing is copied.

use super::members::kept_because;
use super::{PATIENCE, Server, three_servers};
use crate::{BUSYBOX, sandbox};
use anyhow::{Result, ensure};
use isopod_testkit::{Agent, busybox, eventually, run_ok, until};

const CA_FILES: [&str; 4] = ["client-ca.crt", "serving-ca.key", "etcd/ca.crt", "front-proxy-ca.key"];

fn rotate(server: &Server, step: &str) -> Result<String> {
    run_ok(server.isopod("certificate").args(["rotate-ca", step]))
}

fn ca_files(server: &Server) -> Result<Vec<String>> {
    let read = |name| Ok(std::fs::read_to_string(server.directory.join("data/pki").join(name))?);
    CA_FILES.into_iter().map(read).collect()
}

fn restart(server: &mut Server) -> Result<()> {
    server.terminate()?;
    server.launch(&[])?;
    server.wait_ready()
}

#[test]
fn a_rotation_reaches_all_servers_and_agents() -> Result<()> {
    sandbox!();
    let (mut cluster, mut servers) = three_servers(&[], None)?;
    let (host, image) = (cluster.lan.host()?, busybox(BUSYBOX)?.write(cluster.directory.path())?);
    let mut agent = Agent::new(&cluster, host, "node-4", &image)?;
    let token = run_ok(servers[0].isopod("token").args(["create", "--node"]))?;
    agent.launch(&["--server", &servers[0].url(), "--token", token.trim(), "--node-name", "node-4"])?;
    let reach_agent = |server: &Server| {
        let path = "/api/v1/nodes/node-4/proxy/healthz";
        until("the agent is reached", PATIENCE, || server.kubectl(&["get", "--raw", path]))
    };
    reach_agent(&servers[0])?;
    let agent_file = |agent: &Agent, name: &str| {
        std::fs::read_to_string(agent.directory.join("data").join(name)).unwrap_or_default()
    };
    let trusts =
        |agent: &Agent, cas: usize| agent_file(agent, "agent.json").matches("BEGIN").count() == 2 * cas;
    let old = ca_files(&servers[0])?;

    let said = rotate(&servers[0], "add")?;
    ensure!(said.contains("all servers have received the CAs"), "{said}");
    restart(&mut servers[0])?;
    restart(&mut servers[1])?;
    until("the third server is named", PATIENCE, || {
        let said = format!("{:#}", rotate(&servers[1], "switch").expect_err("it is too early"));
        ensure!(said.contains("not in use on node-3:"), "{said}");
        Ok(())
    })?;
    restart(&mut servers[2])?;
    eventually("the agent trusts both CAs", PATIENCE, || trusts(&agent, 2))?;

    // The agent misses this step. Had it run, a server that still signs with the old CA would make it wait a minute.
    agent.kill();
    let certificates = |agent: &Agent| {
        ["client", "server"].map(|of| agent_file(agent, &format!("kubelet/kubelet-{of}-current.pem")))
    };
    let before = certificates(&agent);
    until("the CAs are switched", PATIENCE, || rotate(&servers[1], "switch"))?;
    servers.iter_mut().try_for_each(restart)?;
    agent.launch(&[])?;
    eventually("the agent has new certificates", PATIENCE, || {
        certificates(&agent).iter().zip(&before).all(|(new, old)| new != old)
    })?;

    until("the old CAs are removed", PATIENCE, || rotate(&servers[2], "remove"))?;
    servers.iter_mut().try_for_each(restart)?;
    eventually("the agent trusts only the new CAs", PATIENCE, || trusts(&agent, 1))?;
    let new = ca_files(&servers[0])?;
    ensure!(new.iter().zip(&old).all(|(new, old)| !new.contains(old.as_str())), "an old CA is left");
    for server in &servers {
        ensure!(ca_files(server)? == new, "{} has other CAs", server.name);
        ensure!(!server.directory.join("data/pki/etcd/ca.next.key").exists());
        reach_agent(server)?;
    }

    // Deleting all Nodes does not dismantle the control plane.
    servers[0].kubectl(&["delete", "nodes", "--all"])?;
    kept_because(&servers[0], "deleted at once")?;
    servers[0].wait_for_members("node-1=healthy node-2=healthy node-3=healthy")
}
