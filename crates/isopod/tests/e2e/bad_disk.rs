//! A server whose store is on a disk that fails, or that is not mounted.

use crate::{binary, sandbox};
use anyhow::{Result, ensure};
use isopod_testkit::{Cluster, ClusterOptions, run, run_ok, until};
use std::process::Command;
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(120);

/// Runs a script in the data directory.
fn shell(cluster: &Cluster, script: &str) -> Result<()> {
    run_ok(Command::new("sh").args(["-ec", script]).current_dir(cluster.data_dir())).map(drop)
}

/// A control plane with the ConfigMap `before`, whose store has an ext4 filesystem of its own.
fn on_own_disk() -> Result<Cluster> {
    let mut cluster = Cluster::prepare(binary(), &ClusterOptions { flags: vec!["--disable-agent".into()] })?;
    std::fs::create_dir_all(cluster.data_dir().join("etcd"))?;
    shell(
        &cluster,
        "truncate -s 1G ../disk; mkfs.ext4 -qF ../disk; mount -o loop ../disk etcd; chmod 700 . etcd",
    )?;
    cluster.launch()?;
    cluster.wait_ready()?;
    until("the default namespace exists", TIMEOUT, || cluster.kubectl(&["get", "namespace", "default"]))?;
    cluster.kubectl(&["create", "configmap", "before"])?;
    Ok(cluster)
}

#[test]
fn a_store_that_cannot_write_is_unhealthy_and_recovers_with_its_disk() -> Result<()> {
    sandbox!();
    let mut cluster = on_own_disk()?;
    // ext4 refuses writes to an immutable file even through a descriptor that is open.
    shell(&cluster, "chattr +i etcd etcd/wal-*")?;
    ensure!(!cluster.kubectl_try(&["create", "configmap", "refused"])?.ok);
    ensure!(!cluster.kubectl_try(&["get", "--raw", "/readyz"])?.ok);
    let status = run(&mut cluster.isopod_command(&["status"], &["--timeout-seconds=60"]), None)?;
    let cause = "the store is unhealthy: etcdserver: the log cannot be written";
    ensure!(!status.ok && status.out.contains(cause), "{status:?}");
    cluster.kubectl(&["get", "configmap", "before"])?;

    shell(&cluster, "chattr -i etcd/wal-* etcd")?;
    until("the server is ready again", TIMEOUT, || cluster.kubectl(&["get", "--raw", "/readyz"]))?;
    cluster.kubectl(&["create", "configmap", "after"])?;
    cluster.kubectl(&["get", "configmap", "before", "after"])?;
    cluster.terminate()?;
    shell(&cluster, "umount etcd")
}

#[test]
fn a_store_whose_disk_is_not_mounted_is_not_replaced_by_an_empty_one() -> Result<()> {
    sandbox!();
    let mut cluster = on_own_disk()?;
    until("the start is recorded", TIMEOUT, || shell(&cluster, "test -e node.json"))?;
    cluster.terminate()?;
    shell(&cluster, "test -s etcd/wal.seal; umount etcd")?;
    for command in ["up", "server"] {
        let refused = run(&mut cluster.isopod_command(&[command], &["--disable-agent"]), None)?;
        ensure!(!refused.ok && refused.err.contains("has no data: mount its disk"), "{refused:?}");
    }
    shell(&cluster, "rmdir etcd; mount --mkdir -o loop ../disk etcd")?;
    cluster.launch()?;
    cluster.wait_ready()?;
    cluster.kubectl(&["get", "configmap", "before"])?;
    cluster.terminate()?;
    shell(&cluster, "umount etcd")
}

#[test]
fn a_replaced_store_and_an_emptied_key_are_reported_and_no_snapshot_stores_that_key() -> Result<()> {
    sandbox!();
    let mut cluster = on_own_disk()?;
    let isopod = |cluster: &Cluster, words: &[&str]| run(&mut cluster.isopod_command(words, &[]), None);
    let reports = |cluster: &Cluster, cause: &str| {
        let status = run(&mut cluster.isopod_command(&["status"], &["--timeout-seconds=60"]), None)?;
        ensure!(status.ok == cause.is_empty() && status.out.contains(cause), "{status:?}");
        Ok(())
    };
    shell(&cluster, "cp -a etcd ../copy; mount --bind ../copy etcd")?;
    reports(&cluster, "no longer has the WAL")?;
    shell(&cluster, "umount etcd")?;
    for key in ["sa.key", "encryption-config.yaml", "etcd/ca.key"] {
        shell(&cluster, &format!("cp pki/{key} ../key; : > pki/{key}"))?;
        reports(&cluster, &format!("{key} is corrupt"))?;
        let saved = isopod(&cluster, &["snapshot", "save"])?;
        ensure!(!saved.ok && saved.err.contains(key), "{saved:?}");
        shell(&cluster, &format!("cp ../key pki/{key}"))?;
    }
    reports(&cluster, "")?;
    cluster.terminate()?;
    shell(&cluster, "umount etcd")
}
