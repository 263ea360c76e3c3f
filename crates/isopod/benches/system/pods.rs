//! Many pods on one node: a burst beside upstream's kubelet with containerd, and a node with a thousand.

use crate::node::{IMAGE, wait};
use crate::usage::{POD_PROGRAM, Usage};
use crate::{binary, load};
use anyhow::{Result, ensure};
use isopod_figures::{Headline, Table, Unit};
use isopod_testkit::{Agent, Cluster, ClusterOptions, Service, busybox, until, upstream_node};
use serde_json::json;
use std::time::{Duration, Instant};

const BURST: u32 = 200;
const DENSE: u32 = 1000;
/// The pods whose latency [`load`] measures.
const TIMED: u32 = 50;
const SETTLE_SECONDS: u64 = 10;
/// Three periods of a probe.
const IDLE_SECONDS: u64 = 30;
const TIMEOUT: &str = "--timeout=20m";

/// Sets the ReplicaSet's size, and returns the seconds until all its pods are Ready.
fn scale(cluster: &Cluster, replicas: u32, has_probe: bool) -> Result<f64> {
    let probe = has_probe.then(|| json!({"httpGet": {"path": "/hostname", "port": 80}}));
    let container = json!({"name": "c", "image": IMAGE, "command": [POD_PROGRAM, "-f", "-h", "/etc"],
        "livenessProbe": probe});
    let labels = json!({"app": "idle"});
    let set = json!({"apiVersion": "apps/v1", "kind": "ReplicaSet", "metadata": {"name": "idle"},
        "spec": {"replicas": replicas, "selector": {"matchLabels": labels}, "template": {
            "metadata": {"labels": labels}, "spec": {"terminationGracePeriodSeconds": 1, "containers": [container]}}}});
    let begin = Instant::now();
    cluster.apply(&set.to_string())?;
    cluster.kubectl(&[
        "wait",
        "rs/idle",
        &format!("--for=jsonpath={{.status.readyReplicas}}={replicas}"),
        TIMEOUT,
    ])?;
    Ok(begin.elapsed().as_secs_f64())
}

/// Returns the seconds until the node has confirmed the end of all pods.
fn delete(cluster: &Cluster) -> Result<f64> {
    let begin = Instant::now();
    cluster.kubectl(&["delete", "rs/idle", "--cascade=foreground", TIMEOUT])?;
    Ok(begin.elapsed().as_secs_f64())
}

fn settled(excluded: Option<u32>) -> Result<Usage> {
    wait(SETTLE_SECONDS);
    Usage::now(excluded)
}

/// Measures the cluster's one node, and reports it as a column.
fn burst(cluster: &Cluster, column: &str) -> Result<()> {
    until("the node is Ready", Duration::from_secs(60), || {
        cluster.kubectl(&["wait", "node/n", "--for=condition=Ready"])
    })?;
    let server = Some(cluster.pid()?);
    let empty = settled(server)?;
    for (has_probe, pods) in [(false, "pods"), (true, "pods with a probe")] {
        let report = |what: &str, value, unit| {
            Table::Burst.row(format!("{BURST} {pods}: {what}")).column(column, value, unit).report();
        };
        let before = Usage::now(server)?;
        report("until all are Ready", scale(cluster, BURST, has_probe)?, Unit::Seconds);
        report(
            "CPU time of that",
            Usage::now(server)?.machine_seconds - before.machine_seconds,
            Unit::Seconds,
        );
        let full = settled(server)?;
        wait(IDLE_SECONDS);
        let idle = Usage::now(server)?;
        let each = |kibibytes: f64| kibibytes / f64::from(BURST);
        report("memory for each", each(idle.kibibytes - empty.kibibytes), Unit::Kibibytes);
        report(
            "kernel memory for each",
            each(idle.kernel_kibibytes - empty.kernel_kibibytes),
            Unit::Kibibytes,
        );
        let cores = (idle.own_seconds - full.own_seconds) / IDLE_SECONDS as f64;
        report("idle CPU", cores * 100.0, Unit::PercentOfCore);
        report("until all are deleted", delete(cluster)?, Unit::Seconds);
        report(
            "CPU time of the deletion",
            settled(server)?.machine_seconds - idle.machine_seconds,
            Unit::Seconds,
        );
    }
    Ok(())
}

fn control_plane() -> Result<Cluster> {
    Cluster::start(binary(), &ClusterOptions { flags: vec!["--disable-agent".to_owned()] })
}

fn burst_of_agent() -> Result<()> {
    let mut cluster = control_plane()?;
    let (host, image) = (cluster.lan.host()?, busybox(IMAGE)?.write(cluster.directory.path())?);
    let mut agent = Agent::new(&cluster, host, "n", &image)?;
    let token = cluster.isopod(&["token"], &["create", "--node"])?;
    let server = format!("--server=https://{}:6443", cluster.host.address);
    agent.launch(&[&server, "--token", token.trim(), "--node-name=n", &format!("--max-pods={BURST}")])?;
    burst(&cluster, "isopod agent")
}

fn burst_of_upstream(version: &str) -> Result<()> {
    let kubelet = upstream_node::tools().join("kubernetes-server/bin/kubelet");
    ensure!(kubelet.exists(), "no kubelet to compare with: run scripts/install-peer");
    let cluster = control_plane()?;
    let (host, directory) = (&cluster.host, cluster.directory.path().join("node"));
    std::fs::create_dir(&directory)?;
    let mut containerd = upstream_node::containerd(host, &directory, version)?;
    let _containerd = Service::start(&mut containerd, &directory.join("containerd.log"))?;
    upstream_node::import_busybox(host, &directory, version, IMAGE)?;
    let endpoint = format!("unix://{}/containerd.sock", directory.display());
    let mut config = upstream_node::kubelet_config(&cluster, &directory, &endpoint)?;
    // isopod's client has no rate limit.
    (config["maxPods"], config["kubeAPIQPS"], config["kubeAPIBurst"]) =
        (json!(BURST), json!(1000), json!(2000));
    std::fs::write(directory.join("kubelet.json"), config.to_string())?;
    let mut command = host.command(&kubelet.to_string_lossy());
    command.current_dir(&directory).args(["--config=kubelet.json", "--kubeconfig=kubelet.kubeconfig"]);
    command.args(["--hostname-override=n", "--node-ip", &host.address.to_string()]);
    let _kubelet = Service::start(&mut command, &directory.join("kubelet.log"))?;
    burst(&cluster, &format!("kubelet with {}", version.replace('-', " ")))
}

/// An agent, and unless it is `alone`, upstream's node with each containerd.
pub(crate) fn compare(alone: bool) -> Result<()> {
    burst_of_agent()?;
    ["containerd-1.6", "containerd-2.1"].into_iter().filter(|_| !alone).try_for_each(burst_of_upstream)
}

/// A server whose own node is filled.
pub(crate) fn dense() -> Result<()> {
    let flags = vec![format!("--max-pods={DENSE}"), "--node-cidr-mask-size=22".to_owned()];
    let cluster = Cluster::start(binary(), &ClusterOptions { flags })?;
    cluster.import(&busybox(IMAGE)?.write(cluster.directory.path())?)?;
    let row = |what: &str, value, unit| Table::Dense.row(what).result(value, unit);
    let [first, _] = load::figures(&cluster, "pods")?;
    row("pod startup latency on an empty node, p50", first, Unit::Milliseconds).report();
    scale(&cluster, 100, false)?;
    let mebibytes = settled(None)?.kibibytes / 1024.0;
    row("memory with 100 pods", mebibytes, Unit::Mebibytes).headline(Headline::HundredPods).report();
    row("from 100 to 950 pods, until all are Ready", scale(&cluster, DENSE - TIMED, false)?, Unit::Seconds)
        .report();
    wait(SETTLE_SECONDS);
    let [last, _] = load::figures(&cluster, "pods")?;
    row("pod startup latency of pods 951 to 1,000, p50", last, Unit::Milliseconds)
        .at_most(first.round())
        .report();
    scale(&cluster, DENSE, false)?;
    row("memory with 1,000 pods", settled(None)?.kibibytes / 1024.0, Unit::Mebibytes).report();
    row("until 1,000 pods are deleted", delete(&cluster)?, Unit::Seconds).report();
    Ok(())
}
