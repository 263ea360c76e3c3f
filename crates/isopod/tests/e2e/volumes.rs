//! Persistent volumes on a cluster with only the default storage.

use crate::{BUSYBOX, cluster, sandbox};
use anyhow::{Result, ensure};
use isopod_testkit::{Cluster, until};
use std::fs;
use std::time::Duration;

const MINUTE: Duration = Duration::from_secs(60);

/// Waits until a pod's ledger has that many rows. Each start of the pod adds one.
fn wait_for_rows(cluster: &Cluster, pod: &str, count: usize) -> Result<()> {
    until(&format!("{pod} has {count} rows"), MINUTE, || {
        let ledger = cluster.kubectl(&["exec", pod, "--", "cat", "/data/ledger"])?;
        ensure!(ledger.lines().count() == count, "{ledger:?}");
        Ok(())
    })
}

fn local_volume_count(cluster: &Cluster) -> usize {
    fs::read_dir(cluster.data_dir().join("kubelet/local-volumes")).map_or(0, Iterator::count)
}

#[test]
fn stateful_set_data_persists_until_its_pvc_is_deleted() -> Result<()> {
    sandbox!();
    let mut cluster = cluster()?;
    cluster.apply(&include_str!("manifests/ledger.yaml").replace("BUSYBOX", BUSYBOX))?;
    let ready = ["rollout", "status", "statefulset/ledger", "--timeout=60s"];
    cluster.kubectl(&ready)?;
    let classes = cluster.kubectl(&["get", "storageclass"])?;
    ensure!(classes.contains("local (default)") && classes.contains("WaitForFirstConsumer"), "{classes}");
    for (pod, claim) in [("ledger-0", "data-ledger-0"), ("ledger-1", "data-ledger-1")] {
        wait_for_rows(&cluster, pod, 1)?;
        let claim = cluster.kubectl(&["get", "pvc", claim])?;
        ensure!(claim.contains("Bound") && claim.contains("1Gi"), "{claim}");
    }

    cluster.kubectl(&["delete", "pod", "ledger-0"])?;
    wait_for_rows(&cluster, "ledger-0", 2)?;
    cluster.kill()?;
    cluster.launch()?;
    cluster.wait_ready()?;
    cluster.kubectl(&["scale", "statefulset/ledger", "--replicas=0"])?;
    cluster.kubectl(&["wait", "--for=delete", "pod/ledger-0", "pod/ledger-1", "--timeout=60s"])?;
    cluster.kubectl(&["scale", "statefulset/ledger", "--replicas=2"])?;
    cluster.kubectl(&ready)?;
    wait_for_rows(&cluster, "ledger-0", 3)?;
    wait_for_rows(&cluster, "ledger-1", 2)?;

    cluster.kubectl(&["wait", "pod/scratch", "--for=jsonpath={.status.phase}=Succeeded", "--timeout=60s"])?;
    ensure!(local_volume_count(&cluster) == 3, "one directory a claim");
    cluster.kubectl(&["delete", "statefulset/ledger", "pod/scratch"])?;
    cluster.kubectl(&["delete", "pvc", "data-ledger-0", "--timeout=60s"])?;
    until("what nobody claims is removed, and nothing else", MINUTE, || {
        let volumes = cluster.kubectl(&["get", "persistentvolumes", "-o", "name"])?;
        ensure!(
            volumes.lines().count() == 1 && local_volume_count(&cluster) == 1,
            "{volumes}{} directories",
            local_volume_count(&cluster)
        );
        Ok(())
    })
}
