//! Cluster DNS on every node, and the endpoints of a lost server.

mod upstreams;

use crate::servers::Server;
use crate::{BUSYBOX, binary, sandbox};
use anyhow::{Result, ensure};
use isopod_testkit::{Agent, Cluster, ClusterOptions, Host, busybox, run_ok, until};
use std::time::Duration;

/// A lost server's lease lasts 15 s, the controllers may have to elect a leader, and the machine may be busy.
const TIMEOUT: Duration = Duration::from_secs(120);
const NAME: &str = "kubernetes.default.svc.cluster.local";
const CLUSTER_DNS: &str = "10.43.0.10";

fn start(flags: &[&str]) -> Result<Cluster> {
    Cluster::start(binary(), &ClusterOptions { flags: flags.iter().map(ToString::to_string).collect() })
}

fn join(cluster: &Cluster, host: &Host, name: &str, flags: &[&str]) -> Result<Agent> {
    let image = busybox(BUSYBOX)?.write(cluster.directory.path())?;
    let mut agent = Agent::new(cluster, host.clone(), name, &image)?;
    let token = cluster.isopod(&["token"], &["create", "--node"])?;
    let server = format!("https://{}:6443", cluster.host.address);
    agent.launch(&[&["--server", &server, "--token", token.trim(), "--node-name", name], flags].concat())?;
    Ok(agent)
}

fn run_pod(cluster: &Cluster, node: &str) -> Result<()> {
    let pod = serde_json::json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "client"}, "spec": {
        "nodeName": node, "containers": [{"name": "c", "image": BUSYBOX, "command": ["sleep", "3600"]}]}});
    until("the node has registered", TIMEOUT, || cluster.kubectl(&["get", "node", node]))?;
    until("the pod is created", TIMEOUT, || cluster.apply(&pod.to_string()))?;
    until("the pod resolves names", TIMEOUT, || {
        cluster.kubectl(&["exec", "client", "--", "nslookup", NAME])
    })?;
    Ok(())
}

/// One query, without retries, as a `hostNetwork` pod on `host` would send it.
fn resolve(host: &Host, server: &str, transport: &str) -> Result<()> {
    let mut dig = host.command("dig");
    let answer =
        run_ok(dig.args(["+short", "+tries=1", "+time=10", transport, &format!("@{server}"), NAME]))?;
    ensure!(answer.trim() == "10.43.0.1", "{answer}");
    Ok(())
}

/// How many queries the DNS server on `host` has received.
fn queries(host: &Host) -> Result<u64> {
    let metrics = run_ok(host.command("curl").args(["-sf", "http://127.0.0.1:9153/metrics"]))?;
    let series = metrics.lines().filter(|line| line.starts_with("coredns_dns_requests_total{"));
    series.filter_map(|line| line.rsplit(' ').next()).map(|count| Ok(count.parse::<u64>()?)).sum()
}

fn wait_for_local_answers(host: &Host) -> Result<()> {
    until("the node answers its own queries", TIMEOUT, || {
        let before = queries(host)?;
        resolve(host, CLUSTER_DNS, "+notcp")?;
        resolve(host, CLUSTER_DNS, "+tcp")?;
        ensure!(queries(host)? >= before + 2, "another node answered");
        Ok(())
    })
}

/// Waits until exactly these servers are published.
fn published(cluster: &Cluster, servers: &[&str]) -> Result<()> {
    let get = |arguments: &[&str], path: &str| -> Result<Vec<String>> {
        let output =
            cluster.kubectl(&[&["get", "-o", &format!("jsonpath={{{path}}}")], arguments].concat())?;
        Ok(output.split_whitespace().map(ToOwned::to_owned).collect())
    };
    until(&format!("the endpoints are those of {servers:?}"), TIMEOUT, || {
        for service in ["kube-dns", "ingress-80"] {
            let label = format!("kubernetes.io/service-name={service}");
            let slices = ["endpointslices", "-n", "kube-system", "-l", &label];
            let nodes = get(&slices, ".items[*].endpoints[*].nodeName")?;
            ensure!(nodes == servers, "{service}: {nodes:?}");
        }
        let api_servers = get(&["endpointslice", "kubernetes"], ".endpoints[*].addresses[0]")?;
        ensure!(api_servers.len() == servers.len(), "kubernetes: {api_servers:?}");
        let ingress = get(&["ingress", "web"], ".status.loadBalancer.ingress[*].ip")?;
        ensure!(ingress == api_servers, "the Ingress has {ingress:?}, the servers are {api_servers:?}");
        Ok(())
    })
}

#[test]
fn losing_a_server_breaks_no_lookup_and_expires_its_endpoints() -> Result<()> {
    sandbox!();
    let mut cluster = start(&["--cluster-init"])?;
    let token = cluster.isopod(&["token"], &["create"])?;
    let _second = Server::join(&mut cluster, "node-2", token.trim())?;
    let mut third = Server::join(&mut cluster, "node-3", token.trim())?;
    let ingress = "{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {name: web},
        spec: {ingressClassName: isopod, defaultBackend: {service: {name: web, port: {number: 80}}}}}";
    until("the Ingress is created", TIMEOUT, || cluster.apply(ingress))?;
    let all = ["node-1", "node-2", "node-3"];
    published(&cluster, &all)?;
    let host = cluster.lan.host()?;
    let _agent = join(&cluster, &host, "node-4", &[])?;
    run_pod(&cluster, "node-4")?;
    wait_for_local_answers(&host)?;

    // Were the queries spread over the servers, all 30 would pass once in 190,000 runs.
    third.kill();
    for _ in 0..30 {
        resolve(&host, CLUSTER_DNS, "+notcp")?;
    }
    published(&cluster, &all[..2])?;
    let before = queries(&host)?;
    until("the pod resolves names", TIMEOUT, || {
        cluster.kubectl(&["exec", "client", "--", "nslookup", NAME])
    })?;
    ensure!(queries(&host)? > before, "the pod's query went to another node");

    third.launch(&[])?;
    published(&cluster, &all)
}

#[test]
fn an_agent_serves_dns_in_userspace_mode_without_a_server_node() -> Result<()> {
    sandbox!();
    let mut cluster = start(&["--disable-agent"])?;
    let host = cluster.lan.host()?;
    let _agent = join(&cluster, &host, "node-2", &["--proxy-mode", "userspace"])?;
    wait_for_local_answers(&host)?;
    run_pod(&cluster, "node-2")
}

/// DNS listens on the nodes' own addresses here, which are outside the private ranges. No plugin has to run for that.
#[test]
fn dns_with_cni_plugins_answers_nodes_but_not_external_clients() -> Result<()> {
    sandbox!();
    let mut cluster = Cluster::prepare(binary(), &ClusterOptions::default())?;
    let directory = cluster.directory.path().join("net.d");
    std::fs::create_dir(&directory)?;
    let (host, stranger) = (cluster.lan.host()?, cluster.lan.host()?);
    let (server, agent) = ("192.0.2.1", "192.0.2.2");
    for (host, address) in [(&cluster.host, server), (&host, agent), (&stranger, "192.0.2.9")] {
        run_ok(host.command("ip").args(["address", "add", &format!("{address}/24"), "dev", "eth0"]))?;
    }
    let (directory, private) = (directory.to_string_lossy(), cluster.host.address.to_string());
    for flag in ["--cni-conf-dir", &directory, "--node-ip", server, "--tls-san", &private] {
        cluster.add_flag(flag);
    }
    cluster.launch()?;
    until("the server has started", TIMEOUT, || cluster.kubectl(&["get", "node", "node-1"]))?;
    let _agent = join(&cluster, &host, "node-2", &["--cni-conf-dir", &directory, "--node-ip", agent])?;
    wait_for_local_answers(&host)?;
    until("the server answers the agent's address", TIMEOUT, || resolve(&host, server, "+notcp"))?;
    for node in [server, agent] {
        ensure!(resolve(&stranger, node, "+tcp").is_err(), "{node} is an open resolver");
    }
    Ok(())
}
