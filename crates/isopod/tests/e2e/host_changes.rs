//! A node on whose host other programs delete links, addresses and routes.

use crate::{BUSYBOX, cluster, sandbox};
use anyhow::{Result, ensure};
use isopod_testkit::{Cluster, run_ok, until};
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(120);

fn shell(cluster: &Cluster, script: &str) -> Result<String> {
    run_ok(cluster.host.command("sh").args(["-ec", script]))
}

fn start_pod(cluster: &Cluster, name: &str) -> Result<()> {
    let image = format!("--image={BUSYBOX}");
    until("the pod is admitted", TIMEOUT, || cluster.kubectl(&["run", name, &image, "--", "sleep", "1000"]))?;
    cluster.kubectl(&["wait", "--for=condition=Ready", "--timeout=120s", "pod", name]).map(drop)
}

/// Waits until the pod reaches cluster DNS through its Service, after this many restarts.
fn resolves(cluster: &Cluster, pod: &str, restarts: &str) -> Result<()> {
    until("the pod resolves a name", TIMEOUT, || {
        cluster.kubectl(&[
            "exec",
            pod,
            "--",
            "nslookup",
            "-type=a",
            "kubernetes.default.svc.cluster.local.",
        ])?;
        let found = cluster.kubectl(&[
            "get",
            "pod",
            pod,
            "-ojsonpath={.status.containerStatuses[0].restartCount}",
        ])?;
        ensure!(found == restarts, "{found} restarts");
        Ok(())
    })
}

#[test]
fn pods_keep_their_network_when_the_bridge_is_deleted_and_restart_when_their_link_is() -> Result<()> {
    sandbox!();
    let mut cluster = cluster()?;
    start_pod(&cluster, "old")?;
    let link = shell(&cluster, "ip -brief link show master isopod0 | cut -d@ -f1")?;
    shell(&cluster, "ip link delete isopod0")?;
    resolves(&cluster, "old", "0")?;
    start_pod(&cluster, "new")?;
    resolves(&cluster, "new", "0")?;

    cluster.kill()?;
    shell(&cluster, "ip link delete isopod0")?;
    cluster.launch()?;
    resolves(&cluster, "old", "0")?;

    shell(&cluster, &format!("ip link delete {link}"))?;
    resolves(&cluster, "old", "1")?;
    resolves(&cluster, "new", "0")
}
