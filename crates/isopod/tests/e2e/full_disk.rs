//! A server whose disk is full.

use crate::{BUSYBOX, binary, sandbox};
use anyhow::{Result, ensure};
use isopod_testkit::{Cluster, ClusterOptions, busybox, run_ok, until};
use serde_json::json;
use std::process::Command;
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(120);

#[test]
fn a_pod_that_fills_the_disk_is_evicted_and_writes_succeed_meanwhile() -> Result<()> {
    sandbox!();
    let mut cluster = Cluster::prepare(binary(), &ClusterOptions::default())?;
    let disk = cluster.data_dir();
    run_ok(
        Command::new("mount").args(["--mkdir", "-t", "tmpfs", "-o", "size=192m,mode=700", "disk"]).arg(&disk),
    )?;
    // The logs are on that disk too.
    std::os::unix::fs::symlink(disk.join("server.log"), cluster.log())?;
    let policy = cluster.directory.path().join("audit.yaml");
    std::fs::write(&policy, "{apiVersion: audit.k8s.io/v1, kind: Policy, rules: [{level: Metadata}]}")?;
    cluster.add_flag(&format!("--audit-policy-file={}", policy.display()));
    cluster.add_flag(&format!("--audit-log-path={}", disk.join("audit.log").display()));
    cluster.import(&busybox(BUSYBOX)?.write(cluster.directory.path())?)?;
    cluster.launch()?;
    cluster.wait_ready()?;
    // It takes whatever becomes free.
    let script = "while true; do cat /dev/zero >> /scratch/file 2> /dev/null; sleep 0.05; done";
    let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "filler"}, "spec": {
        "volumes": [{"name": "scratch", "emptyDir": {}}],
        "containers": [{"name": "c", "image": BUSYBOX, "command": ["sh", "-c", script],
                        "volumeMounts": [{"name": "scratch", "mountPath": "/scratch"}]}]}});
    cluster.apply(&pod.to_string())?;
    let free_bytes = || {
        let space = nix::sys::statvfs::statvfs(&disk)?;
        anyhow::Ok(space.blocks_available() * space.fragment_size())
    };
    let is_evicted =
        || anyhow::Ok(cluster.kubectl(&["get", "pod/filler", "-ojsonpath={.status.reason}"])? == "Evicted");
    until("the disk is full", TIMEOUT, || {
        ensure!(free_bytes()? < 1 << 20 || is_evicted()?);
        Ok(())
    })?;

    // More than one allocation of the log, and less than the part of the reserve that any write may use.
    let file = cluster.directory.path().join("megabyte");
    std::fs::write(&file, "x".repeat(1_000_000))?;
    for n in 0..5 {
        cluster.kubectl(&[
            "create",
            "configmap",
            &format!("large-{n}"),
            &format!("--from-file={}", file.display()),
        ])?;
    }
    let mut writes = Vec::new();
    until("the pod is evicted, and its volume removed", TIMEOUT, || {
        writes.push(cluster.kubectl(&["create", "configmap", &format!("small-{}", writes.len())]));
        ensure!(is_evicted()? && free_bytes()? > 100 << 20);
        Ok(())
    })?;
    for write in writes {
        write?;
    }
    cluster.kill()?;
    cluster.launch()?;
    until("the writes are there after a crash", TIMEOUT, || {
        cluster.kubectl(&["get", "configmap", "large-4", "small-0"])
    })?;
    cluster.terminate()?;
    cluster.isopod(&["down"], &[])?;
    run_ok(Command::new("umount").args(["--lazy", "--recursive"]).arg(&disk)).map(drop)
}

#[test]
fn a_server_starts_and_an_image_is_removed_without_free_bytes_or_inodes() -> Result<()> {
    sandbox!();
    let mut cluster = Cluster::prepare(binary(), &ClusterOptions::default())?;
    let disk = cluster.data_dir();
    let options = "size=192m,nr_inodes=2000,mode=700";
    run_ok(Command::new("mount").args(["--mkdir", "-t", "tmpfs", "-o", options, "disk"]).arg(&disk))?;
    cluster.import(&busybox(BUSYBOX)?.write(cluster.directory.path())?)?;
    ensure!(disk.join("runtime/l/1").exists());
    cluster.launch()?;
    cluster.wait_ready()?;
    cluster.settled_pki()?;
    until("the default namespace exists", TIMEOUT, || cluster.kubectl(&["create", "configmap", "unneeded"]))?;
    let fill = || {
        until("the disk is full", TIMEOUT, || {
            let script = "mkdir -p filler; cd filler; cat /dev/zero >> large; seq 2000 | xargs touch; true";
            run_ok(Command::new("sh").args(["-c", script]).current_dir(&disk))?;
            let space = nix::sys::statvfs::statvfs(&disk)?;
            ensure!(space.blocks_available() + space.files_available() == 0, "{space:?}");
            Ok(())
        })
    };
    // The Ready condition outlives the server.
    let has_kubelet = |cluster: &Cluster| {
        until("the kubelet runs", TIMEOUT, || {
            cluster.kubectl(&["get", "--raw", "/api/v1/nodes/node-1/proxy/healthz"])
        })
    };

    cluster.kill()?;
    // That of `isopod up`.
    std::fs::write(disk.join("server.log"), "")?;
    fill()?;
    cluster.isopod(&["up"], &["--node-name=node-1", "--timeout-seconds=120"])?;
    has_kubelet(&cluster)?;
    cluster.kubectl(&["delete", "configmap", "unneeded"])?;
    cluster.isopod(&["down"], &[])?;

    fill()?;
    cluster.launch()?;
    has_kubelet(&cluster)?;
    fill()?;
    cluster.isopod(&["image", "rm"], &[BUSYBOX])?;
    ensure!(!disk.join("runtime/l/1").exists());
    cluster.terminate()?;
    cluster.isopod(&["down"], &[])?;
    run_ok(Command::new("umount").args(["--lazy", "--recursive"]).arg(&disk)).map(drop)
}

#[test]
fn an_import_that_would_cause_evictions_is_refused() -> Result<()> {
    sandbox!();
    let mut cluster = Cluster::prepare(binary(), &ClusterOptions::default())?;
    let (disk, scratch) = (cluster.data_dir(), cluster.directory.path().to_owned());
    let config = json!({"apiVersion": "kubelet.config.k8s.io/v1beta1", "kind": "KubeletConfiguration",
        "evictionHard": {"nodefs.available": "100Mi"}});
    std::fs::write(scratch.join("kubelet.json"), config.to_string())?;
    cluster.add_flag(&format!("--kubelet-config={}", scratch.join("kubelet.json").display()));
    run_ok(
        Command::new("mount").args(["--mkdir", "-t", "tmpfs", "-o", "size=256m,mode=700", "disk"]).arg(&disk),
    )?;
    cluster.launch()?;
    cluster.wait_ready()?;
    until("the kubelet has measured its disk", TIMEOUT, || {
        Ok(disk.join("runtime/eviction-thresholds").metadata()?)
    })?;
    let script = r#"head -c 180M /dev/zero > file; tar cf layer file
        echo '{"rootfs": {"type": "layers", "diff_ids": ["sha256:'$(sha256sum < layer | cut -c -64)'"]}}' > config
        echo '[{"Config": "config", "RepoTags": ["large:1"], "Layers": ["layer"]}]' > manifest.json
        tar cf large.tar layer config manifest.json; zstd -q large.tar"#;
    run_ok(Command::new("sh").args(["-ec", script]).current_dir(&scratch))?;
    for archive in ["large.tar", "large.tar.zst"] {
        let refusal = cluster.import(&scratch.join(archive)).err().map(|error| format!("{error:#}"));
        ensure!(refusal.as_ref().is_some_and(|text| text.contains("less than 100 MiB free")), "{refusal:?}");
    }
    cluster.import(&busybox(BUSYBOX)?.write(&scratch)?)?;
    let events = cluster.kubectl(&["get", "events"])?;
    ensure!(!events.contains("EvictionThresholdMet"), "{events}");
    cluster.terminate()?;
    cluster.isopod(&["down"], &[])?;
    run_ok(Command::new("umount").args(["--lazy", "--recursive"]).arg(&disk)).map(drop)
}
