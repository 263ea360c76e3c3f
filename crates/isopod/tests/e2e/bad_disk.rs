//! A server whose store or data directory is on a disk that fails, or that is not mounted.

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
        ensure!(!refused.ok && refused.err.contains("is not mounted at"), "{refused:?}");
    }
    // As after a start by a release that kept no such record.
    shell(&cluster, "rm etcd.disk")?;
    let refused = run(&mut cluster.isopod_command(&["server"], &["--disable-agent"]), None)?;
    ensure!(!refused.ok && refused.err.contains("has no data: mount its disk"), "{refused:?}");
    shell(&cluster, "rmdir etcd; mount --mkdir -o loop ../disk etcd")?;
    cluster.launch()?;
    cluster.wait_ready()?;
    cluster.kubectl(&["get", "configmap", "before"])?;
    cluster.terminate()?;
    shell(&cluster, "umount etcd")
}

#[test]
fn a_data_directory_whose_disk_is_not_mounted_gets_no_new_cluster_until_a_purge() -> Result<()> {
    sandbox!();
    let mut cluster = Cluster::prepare(binary(), &ClusterOptions { flags: vec!["--disable-agent".into()] })?;
    let (data, disk) = (cluster.data_dir(), cluster.directory.path().join("disk"));
    let mount = || run_ok(Command::new("mount").args(["--mkdir", "--bind"]).arg(&disk).arg(&data));
    let unmount = || run_ok(Command::new("umount").arg(&data));
    std::fs::create_dir(&disk)?;
    mount()?;
    cluster.launch()?;
    cluster.wait_ready()?;
    cluster.kubectl(&["create", "namespace", "before"])?;
    cluster.terminate()?;
    unmount()?;
    for words in [&["up", "--disable-agent"][..], &["server", "--disable-agent"], &["status"]] {
        let refused = run(&mut cluster.isopod_command(&words[..1], &words[1..]), None)?;
        ensure!(!refused.ok && refused.err.contains("is not mounted at"), "{refused:?}");
    }
    ensure!(data.read_dir()?.count() == 0, "files were written below the mount point");

    mount()?;
    cluster.launch()?;
    cluster.wait_ready()?;
    cluster.kubectl(&["get", "namespace", "before"])?;
    cluster.terminate()?;
    cluster.isopod(&["down"], &["--purge"])?;
    unmount()?;
    cluster.launch()?;
    cluster.wait_ready()?;
    ensure!(!cluster.kubectl_try(&["get", "namespace", "before"])?.ok);
    Ok(())
}

#[test]
fn a_new_disk_below_a_symlinked_data_directory_is_accepted() -> Result<()> {
    sandbox!();
    let mut cluster = Cluster::prepare(binary(), &ClusterOptions { flags: vec!["--disable-agent".into()] })?;
    let parent = cluster.directory.path().to_owned();
    let change = |script: &str| run_ok(Command::new("sh").args(["-ec", script]).current_dir(&parent));
    change("mount --mkdir -t tmpfs -o mode=755 old srv; mkdir srv/isopod; ln -s srv/isopod data")?;
    for replacement in ["umount srv; mount -t tmpfs -o mode=755 new srv", "umount srv"] {
        cluster.launch()?;
        cluster.wait_ready()?;
        cluster.terminate()?;
        change(replacement)?;
    }
    let refused = run(&mut cluster.isopod_command(&["up"], &["--disable-agent"]), None)?;
    ensure!(!refused.ok && refused.err.contains("is not mounted at"), "{refused:?}");
    change("rm data").map(drop)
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
