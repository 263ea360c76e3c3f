//! Agents that join with a token, and their certificates.

use crate::{BUSYBOX, binary, sandbox};
use anyhow::{Context, Result, ensure};
use isopod_testkit::{Agent, Cluster, ClusterOptions, busybox, eventually, run_ok, until};
use std::path::PathBuf;
use std::time::Duration;

const MINUTE: Duration = Duration::from_secs(60);

/// A host of the cluster's network that joins it.
pub(crate) fn join(cluster: &mut Cluster, name: &str) -> Result<Agent> {
    let host = cluster.lan.host()?;
    Agent::join(cluster, host, name, &image(cluster)?)
}

fn image(cluster: &Cluster) -> Result<PathBuf> {
    busybox(BUSYBOX)?.write(cluster.directory.path())
}

/// Runs a pod that writes a line and stays, and waits until the API server can read that line.
fn run_pod(cluster: &Cluster, name: &str, node: &str) -> Result<()> {
    let pod = serde_json::json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": {
        "nodeName": node, "containers": [{"name": "c", "image": BUSYBOX, "command": ["sh", "-c", "echo here; sleep 3600"]}]}});
    cluster.apply(&pod.to_string())?;
    cluster.kubectl(&["wait", "--for=condition=Ready", &format!("pod/{name}"), "--timeout=60s"])?;
    // The API server reaches the kubelet only if that shows a certificate that it trusts.
    eventually("the kubelet has a serving certificate", MINUTE, || {
        cluster.kubectl(&["logs", name]).is_ok_and(|log| log.trim() == "here")
    })
}

const CONTAINER: &str =
    "jsonpath={.status.containerStatuses[0].containerID} {.status.containerStatuses[0].restartCount}";

fn is_ready(cluster: &Cluster, node: &str) -> bool {
    let path = "jsonpath={.status.conditions[?(@.type==\"Ready\")].status}";
    cluster.kubectl(&["get", "node", node, "-o", path]).is_ok_and(|status| status == "True")
}

#[test]
fn an_agent_joins_with_a_token() -> Result<()> {
    sandbox!();
    let mut cluster = Cluster::start(binary(), &ClusterOptions::default())?;
    let server = format!("https://{}:6443", cluster.host.address);
    let token = cluster.isopod(&["token"], &["create", "--node"])?;
    let (authority, secret) = token.trim().split_once('.').context("a token")?;
    let host = cluster.lan.host()?;
    let mut agent = Agent::new(&cluster, host, "node-2", &image(&cluster)?)?;
    // Whoever answers there must be of the cluster that the token names.
    let other = format!("{}.{secret}", "0".repeat(authority.len()));
    let mut command = agent.isopod("agent");
    command.args(["--server", &server, "--token", &other, "--node-name", "node-2"]);
    let refused = isopod_testkit::run(&mut command, None)?;
    ensure!(
        !refused.ok && refused.err.contains("does not belong to the cluster that issued the token"),
        "{refused:?}"
    );

    let address = cluster.host.address;
    let unknown = format!("{authority}.abcdef.0123456789abcdef");
    for (url, token, want) in [
        (address.to_string(), token.trim(), format!("use --server {server}")),
        (format!("https://{address}:6444"), token.trim(), "cannot connect to port 6444".to_owned()),
        (server.clone(), &unknown, "create another on a server with `isopod token create`".to_owned()),
    ] {
        let mut command = agent.isopod("agent");
        command.args(["--server", &url, "--token", token, "--node-name", "node-2"]);
        let refused = isopod_testkit::run(&mut command, None)?;
        ensure!(!refused.ok && refused.err.contains(&want), "{refused:?}");
        let status = isopod_testkit::run(&mut agent.isopod("status"), None)?;
        ensure!(status.err.contains("its last run failed") && status.err.contains(&want), "{status:?}");
    }

    // The port defaults to the API server's, not to 443.
    agent.launch(&[
        "--server",
        &format!("https://{address}"),
        "--token",
        token.trim(),
        "--node-name",
        "node-2",
    ])?;
    eventually("node-2 is Ready", MINUTE, || is_ready(&cluster, "node-2"))?;
    run_pod(&cluster, "p", "node-2")?;
    let requests = cluster.kubectl(&["get", "csr", "-o", "jsonpath={.items[*].spec.signerName}"])?;
    for signer in ["kubernetes.io/kube-apiserver-client-kubelet", "kubernetes.io/kubelet-serving"] {
        ensure!(requests.contains(signer), "{requests}");
    }
    until("a pod reaches the API server through the agent's kube-proxy", MINUTE, || {
        cluster.kubectl(&["exec", "p", "--", "sh", "-c", "echo | timeout 5 nc 10.43.0.1 443"])
    })?;

    // The token is good for joining, and not for becoming a node that is there.
    let host = cluster.lan.host()?;
    let mut thief = Agent::new(&cluster, host, "thief", &image(&cluster)?)?;
    thief.launch(&["--server", &server, "--token", token.trim(), "--node-name", "node-1"])?;
    eventually("its request is there", MINUTE, || {
        let waiting = cluster.kubectl(&["get", "csr"]).unwrap_or_default();
        waiting.lines().any(|line| line.contains("Pending"))
    })?;
    eventually("the controllers have looked at it", MINUTE, || {
        std::fs::read_to_string(cluster.log())
            .is_ok_and(|log| log.contains("not approving CSR: delete the Node"))
    })?;
    ensure!(!thief.directory.join("data/agent.json").exists(), "it has not joined");

    // Later starts need no flags, and stop no container.
    let before = cluster.kubectl(&["get", "pod", "p", "-o", CONTAINER])?;
    agent.kill();
    agent.launch(&[])?;
    let renewed = || {
        cluster.kubectl(&[
            "-n",
            "kube-node-lease",
            "get",
            "lease",
            "node-2",
            "-o",
            "jsonpath={.spec.renewTime}",
        ])
    };
    let old = renewed()?;
    eventually("the node goes on", MINUTE, || renewed().is_ok_and(|new| new != old))?;
    ensure!(cluster.kubectl(&["get", "pod", "p", "-o", CONTAINER])? == before);
    let still = until("the kubelet knows its pod", MINUTE, || {
        cluster.kubectl(&["exec", "p", "--", "echo", "still"])
    })?;
    ensure!(still.trim() == "still");
    Ok(())
}

/// A router lies between the two nodes, and it knows nothing of pods.
#[test]
fn an_agent_joins_from_another_network() -> Result<()> {
    sandbox!();
    let mut cluster = Cluster::start(binary(), &ClusterOptions::default())?;
    cluster.import(&busybox(BUSYBOX)?.write(cluster.directory.path())?)?;
    let host = cluster.lan.routed_host()?;
    let _agent = Agent::join(&cluster, host, "node-2", &image(&cluster)?)?;
    eventually("node-2 is Ready", MINUTE, || is_ready(&cluster, "node-2"))?;
    let pods = [("one", "node-1"), ("two", "node-2")];
    for (pod, node) in pods {
        run_pod(&cluster, pod, node)?;
        let serve = format!("echo {pod} >/tmp/index.html; httpd -p 80 -h /tmp");
        cluster.kubectl(&["exec", pod, "--", "sh", "-c", &serve])?;
        cluster.kubectl(&["label", "pod", pod, &format!("name={pod}")])?;
        cluster.kubectl(&["expose", "pod", pod, "--port=80"])?;
    }
    for (from, to) in [("one", "two"), ("two", "one")] {
        let pod = cluster.kubectl(&["get", "pod", to, "-o", "jsonpath={.status.podIP}"])?;
        let service = cluster.kubectl(&["get", "service", to, "-o", "jsonpath={.spec.clusterIP}"])?;
        for ip in [pod, service] {
            isopod_testkit::until("a pod reaches the other network", MINUTE, || {
                let answer = cluster.kubectl(&["exec", from, "--", "get", &ip, "80", "/"])?;
                ensure!(answer.contains(to), "{answer}");
                Ok(())
            })?;
        }
    }
    Ok(())
}

/// The API server cannot connect to the node, whose router translates addresses.
#[test]
fn an_agent_joins_from_behind_nat() -> Result<()> {
    sandbox!();
    let mut cluster = Cluster::start(binary(), &ClusterOptions::default())?;
    let host = cluster.lan.host_behind_nat()?;
    let kubelet = format!("{}:10250", host.address);
    let _agent = Agent::join(&cluster, host, "node-2", &image(&cluster)?)?;
    eventually("node-2 is Ready", MINUTE, || is_ready(&cluster, "node-2"))?;
    // Its log comes through the tunnel that the node opens.
    run_pod(&cluster, "p", "node-2")?;
    let mut direct = cluster.host.command("curl");
    let direct =
        isopod_testkit::run(direct.args(["-sk", "-m", "2", &format!("https://{kubelet}/healthz")]), None)?;
    ensure!(!direct.ok, "the kubelet is reached without a tunnel: {direct:?}");

    ensure!(cluster.kubectl(&["exec", "p", "--", "echo", "there"])?.trim() == "there");
    cluster.kubectl(&["exec", "p", "--", "sh", "-c", "echo page >/tmp/index.html; httpd -p 80 -h /tmp"])?;
    let mut forward = cluster.kubectl_command(&["port-forward", "pod/p", "8123:80"]).spawn()?;
    let page = eventually("the port is forwarded", MINUTE, || {
        let mut ask = cluster.host.command("curl");
        isopod_testkit::run(ask.args(["-s", "http://127.0.0.1:8123/"]), None)
            .is_ok_and(|answer| answer.out.trim() == "page")
    });
    let _ = forward.kill();
    let _ = forward.wait();
    page?;
    eventually("its use is measured", MINUTE, || {
        cluster.kubectl(&["top", "node", "node-2"]).is_ok_and(|top| top.contains("node-2"))
    })?;

    // A restarted server gets a new tunnel.
    cluster.terminate()?;
    cluster.launch()?;
    cluster.wait_ready()?;
    eventually("the kubelet is reached again", MINUTE, || {
        cluster.kubectl(&["exec", "p", "--", "true"]).is_ok()
    })
}

/// The agent cannot connect to the address that the server advertises.
#[test]
fn an_agent_keeps_a_forwarded_server_address_across_restarts() -> Result<()> {
    const FORWARDED: &str = "198.51.100.1";
    sandbox!();
    let mut cluster =
        Cluster::start(binary(), &ClusterOptions { flags: vec![format!("--tls-san={FORWARDED}")] })?;
    let advertised = cluster.host.address;
    run_ok(cluster.host.command("ip").args(["address", "add", FORWARDED, "dev", "lo"]))?;
    let host = cluster.lan.host()?;
    run_ok(host.command("ip").args(["route", "add", FORWARDED, "via", &advertised.to_string()]))?;
    let rules = format!(
        "add table ip test; add chain ip test out {{ type filter hook output priority 0; }}; \
         add rule ip test out ip daddr {advertised} tcp dport 6443 drop"
    );
    run_ok(host.command("nft").arg(rules))?;

    let token = cluster.isopod(&["token"], &["create", "--node"])?;
    let mut agent = Agent::new(&cluster, host, "node-2", &image(&cluster)?)?;
    let server = format!("https://{FORWARDED}:6443");
    agent.launch(&["--server", &server, "--token", token.trim(), "--node-name", "node-2"])?;
    eventually("node-2 is Ready", MINUTE, || is_ready(&cluster, "node-2"))?;
    run_pod(&cluster, "before", "node-2")?;
    agent.kill();
    agent.launch(&[])?;
    run_pod(&cluster, "after", "node-2")
}

/// CA rotation takes three steps, each with a server restart; an agent follows it, and
/// no container notices.
#[test]
fn ca_rotation_keeps_containers_running() -> Result<()> {
    sandbox!();
    let mut cluster = Cluster::start(binary(), &ClusterOptions::default())?;
    cluster.import(&busybox(BUSYBOX)?.write(cluster.directory.path())?)?;
    let mut agent = join(&mut cluster, "node-2")?;
    let agent_data = agent.directory.join("data");
    eventually("node-2 is Ready", MINUTE, || is_ready(&cluster, "node-2"))?;
    let pods = [("one", "node-1"), ("two", "node-2")];
    for (pod, node) in pods {
        run_pod(&cluster, pod, node)?;
    }
    let containers = |cluster: &Cluster| -> Result<Vec<String>> {
        pods.iter().map(|(pod, _)| cluster.kubectl(&["get", "pod", pod, "-o", CONTAINER])).collect()
    };
    let before = containers(&cluster)?;
    cluster.isopod(&["up"], &["--node-name", "node-1"])?;
    let first = cluster.directory.path().join("first.kubeconfig");
    std::fs::copy(cluster.kubeconfig(), &first)?;
    let rotate = |cluster: &Cluster, step: &str| cluster.isopod(&["certificate"], &["rotate-ca", step]);

    let early = rotate(&cluster, "switch").expect_err("there is nothing to switch to");
    ensure!(format!("{early:#}").contains("start with rotate-ca add"), "{early:#}");
    rotate(&cluster, "add")?;
    let early = rotate(&cluster, "switch").expect_err("the new CAs are not trusted yet");
    ensure!(format!("{early:#}").contains("restart every server first"), "{early:#}");
    let restart = |cluster: &mut Cluster| -> Result<()> {
        cluster.terminate()?;
        cluster.launch()?;
        cluster.wait_ready()
    };
    let trusted = |number: usize| {
        let text = std::fs::read_to_string(agent_data.join("agent.json")).unwrap_or_default();
        let known: serde_json::Value = serde_json::from_str(&text).unwrap_or_default();
        let bundle = known["settings"]["client-ca.crt"].as_str().unwrap_or_default().to_owned();
        bundle.matches("BEGIN CERTIFICATE").count() == number
    };
    restart(&mut cluster)?;
    eventually("the node trusts both", MINUTE, || trusted(2))?;
    eventually("the cluster has told its pods", MINUTE, || rotate(&cluster, "switch").is_ok())?;

    let own = agent.directory.join("data/kubelet/kubelet-client-current.pem");
    let old = std::fs::read(&own)?;
    agent.kill();
    restart(&mut cluster)?;
    let early = rotate(&cluster, "remove").expect_err("the agent has only certificates of the old CAs");
    ensure!(format!("{early:#}").contains("node-2 "), "{early:#}");
    agent.launch(&[])?;
    eventually("the node has a certificate of the new authority", MINUTE, || {
        std::fs::read(&own).is_ok_and(|new| new != old)
    })?;
    isopod_testkit::until("the old CAs are removed", MINUTE, || rotate(&cluster, "remove"))?;
    restart(&mut cluster)?;
    eventually("the node trusts the new one alone", MINUTE, || trusted(1))?;

    for (pod, _) in pods {
        eventually("its kubelet is reached, and trusted", MINUTE, || {
            cluster.kubectl(&["exec", pod, "--", "true"]).is_ok()
        })?;
    }
    ensure!(containers(&cluster)? == before, "no container was restarted");
    // The context in the user's kubeconfig is good as it was written.
    let mut command = cluster.kubectl_command(&["--context=isopod", "get", "--raw", "/readyz"]);
    run_ok(command.env("KUBECONFIG", cluster.directory.path().join(".kube/config")))?;
    // Who has a certificate of the old authority is nobody now.
    let mut command = cluster.kubectl_command(&["--insecure-skip-tls-verify", "get", "--raw", "/api"]);
    let refused = isopod_testkit::run(command.env("KUBECONFIG", &first), None)?;
    ensure!(!refused.ok && refused.err.contains("Unauthorized"), "{refused:?}");
    Ok(())
}
