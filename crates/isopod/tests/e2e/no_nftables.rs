//! A cluster on a machine where nftables is unavailable, as on some container hosts.

use crate::other_runtimes::Node;
use crate::{BUSYBOX, binary, sandbox};
use anyhow::{Result, ensure};
use isopod_testkit::{Cluster, ClusterOptions, Host, busybox, run_ok, until};
use std::time::Duration;

const MINUTE: Duration = Duration::from_secs(60);

fn contains(text: &str, wanted: &str) -> Result<()> {
    ensure!(text.contains(wanted), "expected {wanted:?} in\n{text}");
    Ok(())
}

#[test]
fn pods_dns_services_and_host_ports_work_without_nftables() -> Result<()> {
    sandbox!();
    let mut cluster = Cluster::prepare(binary(), &ClusterOptions::default())?;
    cluster.refuse_netfilter();
    cluster.launch()?;
    cluster.wait_ready()?;
    cluster.import(&busybox(BUSYBOX)?.write(cluster.directory.path())?)?;
    cluster.apply(&include_str!("manifests/services.yaml").replace("BUSYBOX", BUSYBOX))?;
    cluster.kubectl(&["rollout", "status", "deployment/echo", "--timeout=60s"])?;
    cluster.kubectl(&["wait", "--for=condition=Ready", "pod/hosted", "--timeout=60s"])?;

    let name = "kubernetes.default.svc.cluster.local";
    until("names resolve in pods", MINUTE, || {
        let lookup = ["exec", "hosted", "--", "nslookup", name];
        contains(&cluster.kubectl(&lookup)?, "10.43.0.1")
    })?;
    let outside = cluster.lan.host()?;
    let ask = |from: &Host, at: &str, wanted: &str| {
        until(&format!("{at} answers"), MINUTE, || {
            let url = format!("http://{at}/");
            contains(&run_ok(from.command("curl").args(["-sf", "--max-time", "3", &url]))?, wanted)
        })
    };
    let of_service = |name: &str, field: &str| {
        cluster.kubectl(&["get", "service", name, "-o", &format!("jsonpath={{.spec.{field}}}")])
    };
    let service = of_service("echo", "clusterIP")?;
    let node_port = format!("{}:{}", cluster.host.address, of_service("ported", "ports[0].nodePort")?);
    let host_port = format!("{}:8081", cluster.host.address);
    ask(&cluster.host, &service, "echo-")?;
    contains(&cluster.kubectl(&["exec", "hosted", "--", "get", "echo", "80", "/"])?, "echo-")?;
    ask(&outside, &node_port, "echo-")?;
    ask(&outside, &host_port, "hosted")?;

    // What there is not is said.
    until("the problem is reported on the pod", MINUTE, || {
        contains(&cluster.kubectl(&["describe", "pod", "hosted"])?, "NotMasqueraded")
    })?;
    // The kubelet listens there.
    let taken = "{apiVersion: v1, kind: Pod, metadata: {name: taken}, spec: {containers: [
        {name: c, image: BUSYBOX, ports: [{containerPort: 80, hostPort: 10250}]}]}}";
    cluster.apply(&taken.replace("BUSYBOX", BUSYBOX))?;
    until("the pod reports why it does not start", MINUTE, || {
        let wanted = "host port TCP/10250: Address already in use";
        contains(&cluster.kubectl(&["describe", "pod", "taken"])?, wanted)
    })?;
    let status = until("it is healthy", MINUTE, || cluster.isopod(&["status"], &["--timeout-seconds=30"]))?;
    contains(&status, "kube-proxy  userspace")?;
    contains(&status, "without nftables")?;
    let check = until("the checks pass", MINUTE, || cluster.isopod(&["check"], &[]))?;
    contains(&check, "warning  nftables: cannot reach nftables")?;
    contains(&check, "warning  kube-proxy mode userspace: nftables cannot be used: cannot reach nftables")?;

    cluster.kill()?;
    cluster.launch()?;
    cluster.wait_ready()?;
    ask(&outside, &node_port, "echo-")?;
    ask(&outside, &host_port, "hosted")?;
    cluster.terminate()?;
    contains(&cluster.isopod(&["down", "--purge"], &[])?, "links and rules removed")
}

/// A pod that a policy selects waits with an event until the policy is deleted. A `hostNetwork` pod does not.
fn a_selected_pod_waits(cluster: &Cluster) -> Result<()> {
    let deny = "{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: deny}, spec: {podSelector: {}}}";
    cluster.apply(&format!("---\n{deny}"))?;
    for (name, host_network) in [("hosted", true), ("held", false)] {
        let spec = format!(r#"--overrides={{"spec": {{"hostNetwork": {host_network}}}}}"#);
        let pod = ["run", name, "--image", BUSYBOX, &spec, "--", "sleep", "1000"];
        until("the pod is created", MINUTE, || cluster.kubectl(&pod))?;
    }
    cluster.kubectl(&["wait", "--for=condition=Ready", "pod/hosted", "--timeout=60s"])?;
    until("the pod has an event", MINUTE, || {
        let events = cluster.kubectl(&["get", "events", "--field-selector=involvedObject.name=held"])?;
        contains(&events, "a NetworkPolicy selects the pod, but this node cannot use nftables")
    })?;
    contains(&cluster.kubectl(&["get", "pod", "held", "-o=jsonpath={.status.phase}"])?, "Pending")?;
    cluster.kubectl(&["delete", "networkpolicy", "deny"])?;
    cluster.kubectl(&["wait", "--for=condition=Ready", "pod/held", "--timeout=90s"]).map(drop)
}

#[test]
fn a_pod_waits_while_its_network_policy_cannot_be_enforced() -> Result<()> {
    sandbox!();
    let mut cluster = Cluster::prepare(binary(), &ClusterOptions::default())?;
    cluster.refuse_netfilter();
    cluster.launch()?;
    cluster.wait_ready()?;
    cluster.import(&busybox(BUSYBOX)?.write(cluster.directory.path())?)?;
    a_selected_pod_waits(&cluster)
}

#[test]
fn a_pod_on_containerd_waits_while_its_network_policy_cannot_be_enforced() -> Result<()> {
    sandbox!();
    let mut cluster = Cluster::prepare(binary(), &ClusterOptions::default())?;
    let mut node = Node::new(cluster.directory.path().join("containerd"))?;
    node.containerd(&cluster.host, "containerd-2.1")?;
    cluster.add_flag(&format!("--container-runtime-endpoint={}", node.endpoint()));
    cluster.refuse_netfilter();
    cluster.launch()?;
    cluster.wait_ready()?;
    a_selected_pod_waits(&cluster)
}
