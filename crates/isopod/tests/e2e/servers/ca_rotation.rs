//! CA rotation, as one command and in steps. Either runs on any one server, and nothing is copied.

use super::expired_certificates::{mark_lost, wait_for_status_error};
use super::{Server, TIMEOUT, three_servers};
use crate::{BUSYBOX, agents, cluster_with, sandbox};
use anyhow::{Result, ensure};
use isopod_testkit::{Agent, busybox, eventually, run, run_ok, until};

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

/// Starts a pod on a node, and waits until its logs and exec work.
pub(super) fn run_pod(kubectl: impl Fn(&[&str]) -> Result<String>, name: &str, node: &str) -> Result<()> {
    let placed = format!(r#"--overrides={{"spec":{{"nodeName":"{node}"}}}}"#);
    until("the pod runs", TIMEOUT, || {
        if kubectl(&["get", "pod", name]).is_err() {
            kubectl(&["get", "node", node])?;
            let script = "echo here; sleep 3600";
            kubectl(&["run", name, "--image", BUSYBOX, &placed, "--command", "--", "sh", "-c", script])?;
        }
        ensure!(kubectl(&["logs", name])? == "here\n");
        kubectl(&["exec", name, "--", "true"]).map(drop)
    })
}

#[test]
fn one_command_rotates_the_cas_of_an_ha_cluster() -> Result<()> {
    sandbox!();
    let (mut cluster, mut servers) = three_servers(&[], None)?;
    let (host, image) = (cluster.lan.host()?, busybox(BUSYBOX)?.write(cluster.directory.path())?);
    let mut agent = Agent::new(&cluster, host, "node-4", &image)?;
    let token = run_ok(servers[0].isopod("token").args(["create", "--node"]))?;
    let (url, server_token) = (servers[0].url(), servers[0].token()?);
    let join = ["--server", &url, "--token", token.trim(), "--node-name", "node-4"];
    agent.launch(&join)?;
    for server in &servers {
        run_ok(server.isopod("image").arg("import").arg(&image))?;
    }
    run_pod(|arguments| servers[0].kubectl(arguments), "old", "node-4")?;
    let old = ca_files(&servers[0])?;

    servers[2].terminate()?;
    let refused = run(servers[1].isopod("certificate").args(["rotate-ca", "--force", "--timeout=2s"]), None)?;
    ensure!(!refused.ok && ca_files(&servers[1])? == old, "{refused:?}");
    let rejoin = ["--server", &url, "--token", &server_token];
    servers[2].launch(&rejoin)?;
    let done = run(servers[1].isopod("certificate").arg("rotate-ca"), None)?;
    ensure!(done.ok && done.err.is_empty() && done.out.matches("restarting node-").count() == 9, "{done:?}");

    let new = ca_files(&servers[0])?;
    ensure!(new.iter().zip(&old).all(|(new, old)| !new.contains(old.as_str())), "an old CA is left");
    for server in &servers {
        ensure!(ca_files(server)? == new, "{} has other CAs", server.name);
    }
    // Tokens in configuration files name the old CA.
    agent.kill();
    agent.launch(&join)?;
    servers[2].terminate()?;
    servers[2].launch(&rejoin)?;
    for node in ["node-1", "node-2", "node-3", "node-4"] {
        run_pod(|arguments| servers[2].kubectl(arguments), &format!("on-{node}"), node)?;
    }
    Ok(())
}

#[test]
fn a_rotation_waits_for_an_agent_unless_forced() -> Result<()> {
    sandbox!();
    let mut cluster = cluster_with(&["--node-monitor-grace-period=1h"])?;
    let (_present, mut absent) =
        (agents::join(&mut cluster, "node-2")?, agents::join(&mut cluster, "node-3")?);
    let kubectl = |arguments: &[&str]| cluster.kubectl(arguments);
    let nodes = ["node-1", "node-2", "node-3"];
    nodes.iter().try_for_each(|node| run_pod(kubectl, &format!("old-{node}"), node))?;
    kubectl(&["exec", "old-node-3", "--", "sh", "-c", "echo kept >/tmp/data"])?;
    let ca = || std::fs::read_to_string(cluster.data_dir().join("pki/serving-ca.crt"));
    let rotate =
        |flags: &[&str]| run(&mut cluster.isopod_command(&["certificate", "rotate-ca"], flags), None);
    let old = ca()?;

    absent.kill();
    until("only the absent agent is named", TIMEOUT, || {
        let stopped = rotate(&["--timeout=1s"])?;
        let is_named = |node| stopped.err.contains(node);
        ensure!(!stopped.ok && nodes.map(is_named) == [false, false, true], "{stopped:?}");
        Ok(())
    })?;
    ensure!(ca()?.starts_with(&old), "the old CA no longer signs");
    for pod in ["old-node-1", "old-node-2"] {
        let file = "/var/run/secrets/kubernetes.io/serviceaccount/ca.crt";
        ensure!(kubectl(&["exec", pod, "--", "cat", file])? == ca()?, "{pod} lacks the new CA");
    }

    mark_lost(&cluster, "node-3")?;
    let forced = rotate(&["--force"])?;
    ensure!(forced.ok && forced.out.starts_with("resuming"), "{forced:?}");
    ensure!(forced.err.contains("left behind: node-3.") && !ca()?.contains(&old), "{forced:?}");

    absent.launch(&[])?;
    wait_for_status_error(&absent, "--token from `isopod token create --node`")?;
    absent.kill();
    let token = cluster.isopod(&["token"], &["create", "--node"])?;
    absent.launch(&[
        "--server",
        &format!("https://{}:6443", cluster.host.address),
        "--token",
        token.trim(),
    ])?;
    nodes.iter().try_for_each(|node| run_pod(kubectl, &format!("new-{node}"), node))?;
    ensure!(kubectl(&["exec", "old-node-3", "--", "cat", "/tmp/data"])? == "kept\n");
    Ok(())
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
        until("the agent is reached", TIMEOUT, || server.kubectl(&["get", "--raw", path]))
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
    until("the third server is named", TIMEOUT, || {
        let said = format!("{:#}", rotate(&servers[1], "switch").expect_err("it is too early"));
        ensure!(said.contains("not in use on node-3:"), "{said}");
        Ok(())
    })?;
    restart(&mut servers[2])?;
    eventually("the agent trusts both CAs", TIMEOUT, || trusts(&agent, 2))?;

    // The agent misses this step. Had it run, a server that still signs with the old CA would make it wait a minute.
    agent.kill();
    let certificates = |agent: &Agent| {
        ["client", "server"].map(|of| agent_file(agent, &format!("kubelet/kubelet-{of}-current.pem")))
    };
    let before = certificates(&agent);
    until("the CAs are switched", TIMEOUT, || rotate(&servers[1], "switch"))?;
    servers.iter_mut().try_for_each(restart)?;
    agent.launch(&[])?;
    eventually("the agent has new certificates", TIMEOUT, || {
        certificates(&agent).iter().zip(&before).all(|(new, old)| new != old)
    })?;

    until("the old CAs are removed", TIMEOUT, || rotate(&servers[2], "remove"))?;
    servers.iter_mut().try_for_each(restart)?;
    eventually("the agent trusts only the new CAs", TIMEOUT, || trusts(&agent, 1))?;
    let new = ca_files(&servers[0])?;
    ensure!(new.iter().zip(&old).all(|(new, old)| !new.contains(old.as_str())), "an old CA is left");
    for server in &servers {
        ensure!(ca_files(server)? == new, "{} has other CAs", server.name);
        ensure!(!server.directory.join("data/pki/etcd/ca.next.key").exists());
        reach_agent(server)?;
    }
    servers[0].wait_for_members("node-1=healthy node-2=healthy node-3=healthy")
}
