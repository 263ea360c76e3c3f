//! Workloads that an HPA scales to zero on the built-in metrics of their Service, and that a connection wakes.
//!
//! No request here is repeated: the first one must be answered.

use crate::{BUSYBOX, cluster_with, sandbox};
use anyhow::{Result, ensure};
use isopod_testkit::{Agent, Cluster, Host, run_ok, sleeper, until};
use serde_json::json;
use std::io::{Read, Write};
use std::net::{TcpStream, UdpSocket};
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(120);
pub(crate) const CONNECTIONS: &str = "active_connections";

pub(crate) fn deploy(cluster: &Cluster, name: &str, metric: &str, service_type: &str) -> Result<()> {
    let [mut deployment, mut service, autoscaler] = sleeper::objects(name, BUSYBOX, metric);
    let pod = &mut deployment["spec"]["template"]["spec"];
    pod["containers"][0]["readinessProbe"] = json!({"tcpSocket": {"port": 8080}, "periodSeconds": 1});
    service["spec"]["type"] = service_type.into();
    if service_type == "LoadBalancer" {
        service["spec"]["ports"][0]["port"] = 81.into();
    }
    cluster.apply(&sleeper::manifest([deployment, service, autoscaler])).map(drop)
}

fn field(cluster: &Cluster, object: &str, path: &str) -> Result<String> {
    cluster.kubectl(&["get", object, &format!("-o=jsonpath={{{path}}}")])
}

fn cluster_ip(cluster: &Cluster, name: &str) -> Result<String> {
    field(cluster, &format!("service/{name}"), ".spec.clusterIP")
}

fn has_replicas(cluster: &Cluster, name: &str, wanted: &str) -> Result<()> {
    until(&format!("{name} has {wanted} replicas"), TIMEOUT, || {
        let replicas = field(cluster, &format!("deployment/{name}"), ".spec.replicas")?;
        ensure!(replicas == wanted, "{replicas} replicas; {}", cluster.kubectl(&["describe", "hpa", name])?);
        Ok(())
    })
}

pub(crate) fn sleeps(cluster: &Cluster, name: &str) -> Result<()> {
    has_replicas(cluster, name, "0")?;
    until("its pods are gone", TIMEOUT, || {
        let pods = cluster.kubectl(&["get", "pods", &format!("-l=app={name}"), "-o=name"])?;
        ensure!(pods.is_empty(), "{pods}");
        Ok(())
    })
}

/// Sends one request, which a pod of the workload must answer.
pub(crate) fn wakes(from: &Host, name: &str, address: &str) -> Result<()> {
    let (host, url) = (format!("Host: {name}.test"), format!("http://{address}/hostname"));
    let answer = run_ok(from.command("curl").args(["-sS", "--max-time", "50", "-H", &host, &url]))?;
    ensure!(answer.starts_with(&format!("{name}-")), "{answer}");
    Ok(())
}

#[test]
fn first_request_wakes_a_workload_by_cluster_ip_node_port_load_balancer_and_ingress() -> Result<()> {
    sandbox!();
    let mut cluster = cluster_with(&sleeper::FLAGS)?;
    let outside = cluster.lan.host()?;
    deploy(&cluster, "inner", CONNECTIONS, "ClusterIP")?;
    deploy(&cluster, "ported", CONNECTIONS, "NodePort")?;
    deploy(&cluster, "balanced", CONNECTIONS, "LoadBalancer")?;
    deploy(&cluster, "site", "requests_per_second", "ClusterIP")?;
    cluster.kubectl(&["create", "ingress", "site", "--rule=site.test/*=site:80"])?;
    cluster.kubectl(&[
        "wait",
        "ingress/site",
        "--for=jsonpath={.status.loadBalancer.ingress}",
        "--timeout=60s",
    ])?;
    let node = cluster.host.address.to_string();
    let node_port = field(&cluster, "service/ported", ".spec.ports[0].nodePort")?;
    let ways = [
        (&cluster.host, "inner", cluster_ip(&cluster, "inner")?),
        (&outside, "ported", format!("{node}:{node_port}")),
        (&outside, "balanced", format!("{node}:81")),
        (&outside, "site", node),
    ];
    // The second round shows that the traffic of the first has ended.
    for _ in 0..2 {
        for (from, name, address) in &ways {
            sleeps(&cluster, name)?;
            wakes(from, name, address)?;
        }
    }

    // A workload that is stopped in its sleep stays at zero.
    sleeps(&cluster, "ported")?;
    cluster.kubectl(&["scale", "deployment/ported", "--replicas=0"])?;
    let reason = ".status.conditions[?(@.type=='ScaledToZero')].reason";
    assert_eq!(field(&cluster, "hpa/ported", reason)?, "StoppedByUser");
    is_refused(&cluster, &cluster_ip(&cluster, "ported")?)?;
    has_replicas(&cluster, "ported", "0")?;

    // Without its HPA, the Service has no marker and refuses connections.
    sleeps(&cluster, "inner")?;
    cluster.kubectl(&["delete", "hpa", "inner"])?;
    is_refused(&cluster, &ways[0].2)?;

    // A new HPA takes the sleeping workload over.
    let [.., autoscaler] = sleeper::objects("inner", BUSYBOX, CONNECTIONS);
    cluster.apply(&autoscaler.to_string())?;
    cluster.kubectl(&["wait", "hpa/inner", "--for=condition=ScaledToZero", "--timeout=60s"])?;
    until("a request wakes the workload", TIMEOUT, || wakes(&cluster.host, "inner", &ways[0].2))
}

#[test]
fn ipv6_and_udp_wake_a_workload_and_a_connection_is_not_held_for_ever() -> Result<()> {
    sandbox!();
    let ranges =
        ["--cluster-cidr=10.42.0.0/16,fd42::/48", "--service-cluster-ip-range=10.43.0.0/16,fd43::/108"];
    let cluster = cluster_with(&[&sleeper::FLAGS[..], &ranges].concat())?;
    let [mut six, mut udp, broken] =
        ["six", "udp", "broken"].map(|name| sleeper::objects(name, BUSYBOX, CONNECTIONS));
    six[0]["spec"]["template"]["spec"]["containers"][0]["readinessProbe"] =
        json!({"tcpSocket": {"port": 8080}, "periodSeconds": 1});
    six[1]["spec"]["ipFamilies"] = json!(["IPv6"]);
    udp[1]["spec"]["ports"][0]["protocol"] = "UDP".into();
    cluster.apply(&sleeper::manifest([six, udp, broken].into_iter().flatten()))?;

    sleeps(&cluster, "broken")?;
    cluster.kubectl(&[
        "patch",
        "deployment/broken",
        r#"-p={"spec":{"template":{"spec":{"nodeName":"absent"}}}}"#,
    ])?;
    let mut curl = cluster.host.command("curl");
    curl.args(["-s", "--max-time", "120", &cluster_ip(&cluster, "broken")?]);
    std::thread::scope(|scope| {
        let held = scope.spawn(|| curl.status());
        has_replicas(&cluster, "broken", "1")?;
        ensure!(!held.is_finished(), "the connection was not held");

        sleeps(&cluster, "six")?;
        wakes(&cluster.host, "six", &format!("[{}]", cluster_ip(&cluster, "six")?))?;

        sleeps(&cluster, "udp")?;
        let address = (cluster_ip(&cluster, "udp")?, 80);
        cluster.host.enter(|| Ok(UdpSocket::bind("0.0.0.0:0")?.send_to(b"once", &address)?))?;
        until("the pod has received the datagram, for which it has no socket", TIMEOUT, || {
            let script = "awk '/^Udp: [0-9]/ {print $3}' /proc/net/snmp";
            let count = cluster.kubectl(&["exec", "deployment/udp", "--", "sh", "-c", script])?;
            ensure!(count.trim() == "1", "{count} datagrams");
            Ok(())
        })?;

        let status = held.join().expect("waiting for a process does not panic")?;
        ensure!(status.code() == Some(7), "curl was not refused: {status}");
        Ok(())
    })
}

fn is_refused(cluster: &Cluster, address: &str) -> Result<()> {
    until("connections are refused", TIMEOUT, || {
        let curl = cluster.host.command("curl").args(["-s", "--max-time", "2", address]).output()?;
        ensure!(curl.status.code() == Some(7), "{}", curl.status);
        Ok(())
    })
}

#[test]
fn held_connection_from_a_pod_on_another_node_obeys_network_policies() -> Result<()> {
    sandbox!();
    let mut cluster = cluster_with(&sleeper::FLAGS)?;
    let image = isopod_testkit::busybox(BUSYBOX)?.write(cluster.directory.path())?;
    let host = cluster.lan.host()?;
    let _agent = Agent::join(&cluster, host, "agent", &image)?;
    let policy = json!({"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "metadata": {"name": "web"},
        "spec": {"podSelector": {"matchLabels": {"app": "web"}},
        "ingress": [{"from": [{"podSelector": {"matchLabels": {"run": "friend"}}}]}]}});
    cluster.apply(&policy.to_string())?;
    for name in ["friend", "stranger"] {
        let (image, node) = (format!("--image={BUSYBOX}"), r#"--overrides={"spec":{"nodeName":"agent"}}"#);
        cluster.kubectl(&["run", name, &image, node, "--", "sleep", "3600"])?;
    }
    cluster.kubectl(&["wait", "pod/friend", "pod/stranger", "--for=condition=Ready", "--timeout=120s"])?;
    cluster.kubectl(&["cordon", "agent"])?;
    deploy(&cluster, "web", CONNECTIONS, "ClusterIP")?;
    let get = format!(
        "printf 'GET /hostname HTTP/1.0\\r\\n\\r\\n' | timeout 20 nc {} 80",
        cluster_ip(&cluster, "web")?
    );
    let ask = |pod: &str| cluster.kubectl(&["exec", pod, "--", "sh", "-c", &get]);
    sleeps(&cluster, "web")?;
    let refusal = format!("{:#}", ask("stranger").expect_err("the policy admits only the friend"));
    ensure!(refusal.contains("exit code 143"), "{refusal}");
    sleeps(&cluster, "web")?;
    let answer = ask("friend")?;
    ensure!(answer.contains("web-"), "{answer}");
    Ok(())
}

/// Open connections scale a workload up and keep its pods, and a user's zero stays.
fn follows_connections(flags: &[&str]) -> Result<()> {
    let cluster = cluster_with(&[&sleeper::FLAGS, flags].concat())?;
    deploy(&cluster, "web", CONNECTIONS, "ClusterIP")?;
    let address = format!("{}:80", cluster_ip(&cluster, "web")?);
    sleeps(&cluster, "web")?;
    let connect = || cluster.host.enter(|| Ok(TcpStream::connect(&address)?));
    let open = (0..8).map(|_| connect()).collect::<Result<Vec<_>>>()?;
    has_replicas(&cluster, "web", "2")?;
    for mut connection in open {
        let mut answer = String::new();
        connection.set_read_timeout(Some(TIMEOUT))?;
        connection.write_all(b"GET /hostname HTTP/1.0\r\n\r\n")?;
        connection.read_to_string(&mut answer)?;
        ensure!(answer.contains("web-"), "{answer}");
    }

    // Requests while the Service is marked asleep and its pod still runs, and just after its replicas are set to zero.
    let asleep = "--for=jsonpath={.metadata.annotations.isopod\\.io/activation}=Asleep";
    let marker = "-l=endpointslice.kubernetes.io/managed-by=isopod-autoscaler";
    cluster.kubectl(&["wait", "endpointslices", marker, asleep, "--timeout=120s"])?;
    wakes(&cluster.host, "web", &address)?;
    cluster.kubectl(&["wait", "deployment/web", "--for=jsonpath={.spec.replicas}=0", "--timeout=120s"])?;
    wakes(&cluster.host, "web", &address)?;

    let _open = connect()?;
    cluster.kubectl(&["wait", "hpa/web", "--for=condition=ScaledToZero=false", "--timeout=60s"])?;
    cluster.kubectl(&["scale", "deployment/web", "--replicas=0"])?;
    cluster.kubectl(&["wait", "hpa/web", "--for=condition=ScalingActive=false", "--timeout=60s"])?;
    is_refused(&cluster, &address)?;
    ensure!(field(&cluster, "deployment/web", ".spec.replicas")? == "0");
    Ok(())
}

#[test]
fn replicas_follow_connections_and_no_request_is_lost_with_nftables() -> Result<()> {
    sandbox!();
    follows_connections(&[])
}

#[test]
fn replicas_follow_connections_and_no_request_is_lost_in_userspace_mode() -> Result<()> {
    sandbox!();
    follows_connections(&["--proxy-mode=userspace"])
}
