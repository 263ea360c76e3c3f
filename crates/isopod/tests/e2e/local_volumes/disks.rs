//! Volumes on a disk that is not mounted or has become read-only, and volumes whose files are deleted.

use super::backups::REPOSITORY;
use super::{AGENT, Fixture, TIMEOUT, directories};
use crate::{BUSYBOX, sandbox};
use anyhow::{Result, ensure};
use isopod_testkit::{Agent, busybox, run, run_ok, until};
use serde_json::json;
use std::path::Path;
use std::process::Command;

fn shell(directory: &Path, script: &str) -> Result<()> {
    run_ok(Command::new("sh").args(["-ec", script]).current_dir(directory)).map(drop)
}

#[test]
fn no_volume_is_created_or_counts_as_deleted_while_the_disk_is_not_mounted() -> Result<()> {
    sandbox!();
    let mut it = Fixture::new()?;
    let (data, mount) = (it.cluster.data_dir(), "mount --mkdir --bind ../disk kubelet/local-volumes");
    shell(&data, &format!("mkdir ../disk; {mount}"))?;
    let (files, _) = (it.fill("shop", "db", None)?, it.fill("shop", "old", None)?);
    it.kubectl("delete statefulset -n shop old --cascade=foreground")?;
    it.must(&format!("backup create {REPOSITORY}"))?;
    it.cluster.terminate()?;
    it.cluster.isopod(&["down"], &[])?;
    shell(&data, "umount kubelet/local-volumes")?;
    // A restore that had begun would keep the server from starting.
    it.refuses(&format!("backup restore latest --overwrite {REPOSITORY}"), "is not mounted at")?;

    it.cluster.launch()?;
    it.cluster.wait_ready()?;
    it.start("shop", "new", &it.server, |_| {})?;
    it.kubectl("delete pvc -n shop data-old-0")?;
    until("the new pod waits for the disk", TIMEOUT, || {
        let events = it.kubectl("get events -n shop --field-selector involvedObject.name=new-0")?;
        ensure!(events.contains("is not mounted at"), "{events}");
        Ok(())
    })?;
    let status = run(&mut it.cluster.isopod_command(&["status"], &["--timeout-seconds=20"]), None)?;
    let problem = format!("on node {}, the disk of", it.server);
    ensure!(!status.ok && status.out.contains(&problem) && !status.out.contains("has lost"), "{status:?}");
    it.refuses(&format!("backup restore latest --lost-volumes --dry-run {REPOSITORY}"), "is not mounted at")?;
    ensure!(!it.must("volume list")?.contains("Lost"));
    until("the hint is to mount the disk", TIMEOUT, || {
        it.refuses("why -n shop pod/new-0", "is not mounted at")?;
        it.refuses("why -n shop pod/new-0", "mount the disk")
    })?;
    ensure!(directories(&data).is_empty() && it.kubectl("get pv -o name")?.lines().count() == 3);

    shell(&data, mount)?;
    it.verify("shop/db-0", &files)?;
    it.exec("shop/new-0", "touch /data/file")?;
    until("the deleted volume is removed from the disk", TIMEOUT, || {
        ensure!(directories(&data).len() == 2 && it.kubectl("get pv -o name")?.lines().count() == 2);
        Ok(())
    })
}

/// Backs up and moves a volume of an agent, after an error has made the filesystem at `point` read-only.
fn rescue_from_read_only_disk(point: &str) -> Result<()> {
    let mut it = Fixture::new()?;
    let (host, image) = (it.cluster.lan.host()?, busybox(BUSYBOX)?.write(it.cluster.directory.path())?);
    let mut agent = Agent::new(&it.cluster, host, AGENT, &image)?;
    let script = format!(
        "truncate -s 1G disk; mkdir -p {point}; mkfs.ext4 -qF -d {point} disk; \
         mount -o loop,errors=remount-ro disk {point}; chmod 700 {point}"
    );
    shell(&agent.directory, &script)?;
    let token = it.cluster.isopod(&["token"], &["create", "--node"])?;
    let server = format!("https://{}:6443", it.cluster.host.address);
    agent.launch(&["--server", &server, "--token", token.trim(), "--node-name", AGENT])?;
    until("the agent is Ready", TIMEOUT, || it.kubectl(&format!("wait node {AGENT} --for=condition=Ready")))?;
    let files = it.fill("shop", "db", Some(AGENT))?;

    let device = format!("$(basename $(findmnt -no SOURCE {point} | head -n 1))");
    shell(&agent.directory, &format!("sync -f {point}; echo test > /sys/fs/ext4/{device}/trigger_fs_error"))?;
    ensure!(it.exec("shop/db-0", "touch /data/late").is_err(), "the disk takes writes");
    until("the node reports its disk", TIMEOUT, || {
        ensure!(it.kubectl(&format!("get node {AGENT} -o yaml"))?.contains("DiskFault"));
        Ok(())
    })?;
    it.must(&format!("backup create {REPOSITORY}"))?;
    let said = it.must(&format!("volume move --from {AGENT}"))?;
    ensure!(said.contains("whose disk rejects writes"), "{said}");
    until("the pod runs on the server", TIMEOUT, || {
        ensure!(it.node_of("shop/db-0")? == it.server);
        Ok(())
    })?;
    it.verify("shop/db-0", &files)?;
    let directory = agent.directory.clone();
    drop(agent);
    shell(&directory, &format!("! mountpoint -q {point} || umount --lazy --recursive {point}"))
}

#[test]
fn volumes_are_rescued_from_a_read_only_volume_disk() -> Result<()> {
    sandbox!();
    rescue_from_read_only_disk("data/kubelet/local-volumes")
}

#[test]
fn volumes_are_rescued_from_a_read_only_data_directory() -> Result<()> {
    sandbox!();
    rescue_from_read_only_disk("data")
}

#[test]
fn deleted_files_of_config_map_and_projected_volumes_return() -> Result<()> {
    sandbox!();
    let it = Fixture::new()?;
    it.start("shop", "db", &it.server, |spec| {
        let pod = &mut spec["template"]["spec"];
        pod["volumes"] = json!([{"name": "ca", "configMap": {"name": "kube-root-ca.crt"}}]);
        pod["containers"][0]["volumeMounts"] = json!([{"name": "ca", "mountPath": "/ca"}]);
    })?;
    let read =
        || it.exec("shop/db-0", "cat /ca/ca.crt /var/run/secrets/kubernetes.io/serviceaccount/namespace");
    let files = read()?;
    shell(
        &it.cluster.data_dir(),
        "cd kubelet/pods; rm */volumes/*configmap/ca/ca.crt */volumes/*projected/*/..data/namespace",
    )?;
    ensure!(until("the files are back", TIMEOUT, read)? == files);
    Ok(())
}
