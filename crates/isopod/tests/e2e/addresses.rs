//! Node IPs that change, are missing or conflict with the cluster's CIDRs, and external IPs.

use crate::servers::Server;
use crate::{BUSYBOX, binary, sandbox};
use anyhow::{Result, ensure};
use isopod_testkit::{Agent, Cluster, ClusterOptions, Host, busybox, run, run_ok, until};
use serde_json::json;
use std::process::Command;
use std::time::{Duration, Instant};

const TIMEOUT: Duration = Duration::from_secs(90);
const CONTAINERS: &str = "jsonpath={.items[*].status.containerStatuses[*].containerID}";

fn ip(host: &Host, line: &str) -> Result<String> {
    run_ok(host.command("ip").args(line.split(' ')))
}

/// Replaces the host's IPv4 address as a DHCP client does.
fn lease(host: &Host, address: &str) -> Result<()> {
    ip(host, "-4 address flush dev eth0")?;
    ip(host, &format!("address add {address}/24 dev eth0"))?;
    ip(host, "route add default via 192.168.77.1").map(drop)
}

/// Waits until a field of an object, given as `KIND/NAME`, has a value.
fn becomes(cluster: &Cluster, object: &str, path: &str, want: &str) -> Result<()> {
    until(&format!("{path} of {object} is {want}"), TIMEOUT, || {
        let found =
            cluster.kubectl(&["get", object, "--request-timeout=5s", &format!("-ojsonpath={path}")])?;
        ensure!(found == want, "it is {found}\n{}", cluster.log_tail());
        Ok(())
    })
}

fn has_addresses(cluster: &Cluster, node: &str, want: &str) -> Result<()> {
    becomes(cluster, &format!("node/{node}"), "{.status.addresses[?(@.type!=\"Hostname\")].address}", want)
}

fn has_api_servers(cluster: &Cluster, want: &str) -> Result<()> {
    becomes(cluster, "endpointslice/kubernetes", "{.endpoints[*].addresses[0]}", want)
}

/// Starts a web server with the name of its node, behind a Service of that name.
fn serve_on(cluster: &Cluster, node: &str) -> Result<()> {
    let script = "echo hello > /tmp/index.html; exec httpd -f -p 8080 -h /tmp";
    let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": node, "labels": {"on": node}},
        "spec": {"nodeName": node, "terminationGracePeriodSeconds": 0,
            "containers": [{"name": "c", "image": BUSYBOX, "command": ["sh", "-c", script]}]}});
    let service = json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": node},
        "spec": {"selector": {"on": node}, "ports": [{"port": 80, "targetPort": 8080}]}});
    let list = json!({"apiVersion": "v1", "kind": "List", "items": [pod, service]});
    until("the pod is created", TIMEOUT, || cluster.apply(&list.to_string()))?;
    becomes(cluster, &format!("pod/{node}"), "{.status.phase}", "Running")
}

/// Waits until the pod of one node reaches the API server and, by name, the pod of another. `kubectl exec` needs the
/// kubelet's address and certificate.
fn reaches(cluster: &Cluster, from: &str, to: &str) -> Result<()> {
    let script = format!(
        "echo | timeout 2 nc 10.43.0.1 443 && timeout 2 wget -qO- http://{to}.default.svc.cluster.local/"
    );
    until(&format!("{from} reaches the API server and {to}"), TIMEOUT, || {
        cluster.kubectl(&["exec", from, "--request-timeout=10s", "--", "sh", "-c", &script]).map(drop)
    })
}

/// Runs a server or agent that must refuse to start.
fn is_refused(command: &mut Command, message: &str) -> Result<()> {
    let finished = run(command, None)?;
    ensure!(!finished.ok && finished.err.contains(message), "{message}: {finished:?}");
    Ok(())
}

#[test]
fn a_server_works_without_a_network_and_follows_one_that_appears() -> Result<()> {
    sandbox!();
    let mut cluster = Cluster::prepare(binary(), &ClusterOptions::default())?;
    let (host, outside) = (cluster.host.clone(), cluster.lan.host()?);
    let server = |flag: &str| cluster.isopod_command(&["server"], &["--node-name=node-1", flag]);
    for (flag, message) in [
        ("--node-ip=192.168.77.99", "--node-ip 192.168.77.99 is not an address of this machine"),
        ("--cluster-cidr=192.168.0.0/16", "overlaps this machine's network 192.168.77.0/24 on eth0"),
        ("--service-cluster-ip-range=192.168.77.128/25", "192.168.77.128/25 overlaps this machine's"),
        ("--node-external-ip=127.0.0.1", "--node-external-ip 127.0.0.1 must be a unicast address"),
    ] {
        is_refused(&mut server(flag), message)?;
    }

    ip(&host, "address flush dev eth0")?;
    cluster.add_flag("--node-external-ip=203.0.113.7");
    cluster.launch()?;
    cluster.wait_ready()?;
    cluster.import(&busybox(BUSYBOX)?.write(cluster.directory.path())?)?;
    serve_on(&cluster, "node-1")?;
    has_addresses(&cluster, "node-1", "192.0.0.8 203.0.113.7")?;
    reaches(&cluster, "node-1", "node-1")?;
    let containers = cluster.kubectl(&["get", "pods", "-o", CONTAINERS])?;
    let service = json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": "lb"}, "spec": {
        "type": "LoadBalancer", "externalTrafficPolicy": "Local", "healthCheckNodePort": 31000,
        "selector": {"on": "node-1"}, "ports": [{"port": 81, "targetPort": 8080, "nodePort": 30080}]}});
    cluster.apply(&service.to_string())?;

    // An existing cluster starts in a network that overlaps its CIDRs.
    ip(&host, "route add 10.42.200.0/24 dev lo")?;
    let begin = Instant::now();
    lease(&host, "192.168.77.50")?;
    has_addresses(&cluster, "node-1", "192.168.77.50 203.0.113.7")?;
    println!("the Node had its new address after {:?}", begin.elapsed());
    has_api_servers(&cluster, "192.168.77.50")?;
    becomes(&cluster, "service/lb", "{.status.loadBalancer.ingress[*].ip}", "203.0.113.7 192.168.77.50")?;
    becomes(&cluster, "pod/node-1", "{.status.hostIP}", "192.168.77.50")?;
    reaches(&cluster, "node-1", "node-1")?;
    ensure!(!ip(&host, "address show dev lo")?.contains("192.0.0.8"));
    let log = std::fs::read_to_string(cluster.log())?;
    ensure!(log.contains("overlaps this machine's route to 10.42.200.0/24 on lo"), "{log}");

    let curl = |arguments: &[&str]| run_ok(outside.command("curl").args(["-sSf", "-m3"]).args(arguments));
    let ca = cluster.data_dir().join("pki/serving-ca.crt").to_string_lossy().into_owned();
    for name in ["192.168.77.50", "203.0.113.7"] {
        curl(&["--cacert", &ca, "--connect-to", "::192.168.77.50:", &format!("https://{name}:6443/readyz")])?;
    }
    // An address that returns within 5 s causes no restart, unless the test's machine is too slow for that.
    let begin = Instant::now();
    ip(&host, "address flush dev eth0")?;
    until("the loss is noticed", TIMEOUT, || {
        ensure!(std::fs::read_to_string(cluster.log())?.contains("has lost a node IP"));
        Ok(())
    })?;
    lease(&host, "192.168.77.50")?;
    let was_slow = begin.elapsed() > Duration::from_secs(4);
    // A further address is neither the node IP nor one of --nodeport-addresses.
    ip(&host, "address add 192.168.77.51/32 dev eth0")?;
    for port in [30080, 31000] {
        until("the node IP has the port", TIMEOUT, || curl(&[&format!("http://192.168.77.50:{port}/")]))?;
        ensure!(curl(&[&format!("http://192.168.77.51:{port}/")]).is_err(), "port {port}");
    }

    ip(&host, "address flush dev eth0")?;
    has_api_servers(&cluster, "192.0.0.8")?;
    let log = std::fs::read_to_string(cluster.log())?;
    ensure!(was_slow || log.matches("the node IP changed, restarting").count() == 2, "{log}");
    reaches(&cluster, "node-1", "node-1")?;
    ensure!(cluster.kubectl(&["get", "pods", "-o", CONTAINERS])? == containers, "a container restarted");
    Ok(())
}

#[test]
fn an_ipv6_cluster_works_on_a_machine_with_ipv4_only() -> Result<()> {
    sandbox!();
    let flags = ["--cluster-cidr=fd42::/48,10.42.0.0/16", "--service-cluster-ip-range=fd43::/112"];
    let mut cluster = Cluster::prepare(binary(), &ClusterOptions { flags: flags.map(String::from).into() })?;
    ip(&cluster.host, "-6 address flush dev eth0")?;
    cluster.launch()?;
    cluster.wait_ready()?;
    has_api_servers(&cluster, "100:0:0:1::1")?;
    until("the kubernetes Service answers", TIMEOUT, || {
        run_ok(cluster.host.command("curl").args(["-sSfk", "-m3", "https://[fd43::1]/readyz"])).map(drop)
    })
}

#[test]
fn agents_and_their_only_server_change_addresses() -> Result<()> {
    sandbox!();
    let mut cluster = Cluster::start(binary(), &ClusterOptions::default())?;
    let image = busybox(BUSYBOX)?.write(cluster.directory.path())?;
    cluster.import(&image)?;
    let token = cluster.isopod(&["token"], &["create", "--node"])?;
    let url = format!("https://{}:6443", cluster.host.address);
    let join = ["--server", &url, "--token", token.trim(), "--node-name"];
    let (host, cloud_host) = (cluster.lan.host()?, cluster.lan.host()?);

    let mut agent = Agent::new(&cluster, host.clone(), "node-2", &image)?;
    is_refused(agent.isopod("agent").arg("--node-ip=192.168.77.99"), "is not an address of this machine")?;
    ip(&host, "address add 10.43.7.1/24 dev eth0")?;
    is_refused(
        agent.isopod("agent").args(join).arg("node-2"),
        "overlaps this machine's network 10.43.7.0/24",
    )?;
    ip(&host, "address del 10.43.7.1/24 dev eth0")?;
    agent.launch(&[&join[..], &["node-2", "--node-external-ip=203.0.113.8"]].concat())?;
    let mut in_cloud = Agent::new(&cluster, cloud_host.clone(), "node-3", &image)?;
    in_cloud.launch(&[&join[..], &["node-3", "--cloud-provider=external"]].concat())?;
    has_addresses(&cluster, "node-2", &format!("{} 203.0.113.8", host.address))?;
    has_addresses(&cluster, "node-3", &cloud_host.address.to_string())?;
    serve_on(&cluster, "node-1")?;
    serve_on(&cluster, "node-2")?;
    let containers = cluster.kubectl(&["get", "pods", "-o", CONTAINERS])?;
    let patch = json!({"status": {"addresses": [{"type": "ExternalIP", "address": "203.0.113.9"}]}});
    cluster.kubectl(&[
        "patch",
        "node/node-3",
        "--subresource=status",
        "--type=merge",
        "-p",
        &patch.to_string(),
    ])?;

    lease(&host, "192.168.77.60")?;
    lease(&cloud_host, "192.168.77.61")?;
    has_addresses(&cluster, "node-2", "192.168.77.60 203.0.113.8")?;
    let provided = "{.metadata.annotations.alpha\\.kubernetes\\.io/provided-node-ip}";
    becomes(&cluster, "node/node-3", provided, "192.168.77.61")?;
    reaches(&cluster, "node-2", "node-1")?;
    reaches(&cluster, "node-1", "node-2")?;

    let begin = Instant::now();
    lease(&cluster.host, "192.168.77.50")?;
    has_api_servers(&cluster, "192.168.77.50")?;
    reaches(&cluster, "node-2", "node-1")?;
    println!("the agent had found its server after {:?}", begin.elapsed());
    until("the agent has saved the server's address", TIMEOUT, || {
        let saved = std::fs::read_to_string(agent.directory.join("data/agent.json"))?;
        ensure!(saved.contains("https://192.168.77.50:6443") && !saved.contains(&url), "{saved}");
        Ok(())
    })?;
    has_addresses(&cluster, "node-3", "203.0.113.9")?;
    ensure!(cluster.kubectl(&["get", "pods", "-o", CONTAINERS])? == containers, "a container restarted");
    Ok(())
}

/// With two servers, the other has no quorum until it reaches the one that moved.
#[test]
fn a_member_of_an_ha_cluster_changes_its_address() -> Result<()> {
    sandbox!();
    let mut cluster = Cluster::start(binary(), &ClusterOptions { flags: vec!["--cluster-init".into()] })?;
    cluster.import(&busybox(BUSYBOX)?.write(cluster.directory.path())?)?;
    let token = cluster.isopod(&["token"], &["create"])?;
    let second = Server::join(&mut cluster, "node-2", token.trim())?;
    has_addresses(&cluster, "node-2", "192.168.77.3")?;
    serve_on(&cluster, "node-1")?;
    serve_on(&cluster, "node-2")?;
    let containers = cluster.kubectl(&["get", "pods", "-o", CONTAINERS])?;

    let begin = Instant::now();
    lease(&cluster.host, "192.168.77.50")?;
    has_addresses(&cluster, "node-1", "192.168.77.50")?;
    println!("the member had its new address after {:?}", begin.elapsed());
    has_api_servers(&cluster, "192.168.77.3 192.168.77.50")?;
    let members = run_ok(second.isopod("member").arg("list"))?;
    ensure!(members.contains("192.168.77.50") && !members.contains("192.168.77.2"), "{members}");
    second.kubectl(&["create", "configmap", "after"])?;
    reaches(&cluster, "node-2", "node-1")?;
    ensure!(cluster.kubectl(&["get", "pods", "-o", CONTAINERS])? == containers, "a container restarted");
    Ok(())
}
