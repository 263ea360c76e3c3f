//! What pods report after `isopod down` and after a power failure, and what CNI plugins get to release.

use crate::{BUSYBOX, binary, sandbox};
use anyhow::{Context, Result, ensure};
use isopod_testkit::{Cluster, ClusterOptions, busybox, eventually, run, until};
use nix::mount::{MntFlags, umount2};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::Value;
use std::os::unix::fs::PermissionsExt;
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(120);

/// Kills the server, the shims and the containers, in that order so that no exit is seen, and empties the run directory.
fn cut_power(cluster: &mut Cluster) -> Result<()> {
    cluster.kill()?;
    for (kind, field) in [("sandboxes", "shim_pid"), ("containers", "pid")] {
        for entry in std::fs::read_dir(cluster.data_dir().join("runtime").join(kind))? {
            // The server may have been removing it.
            let Ok(record) = std::fs::read(entry?.path().join("record.json")) else { continue };
            let record: Value = serde_json::from_slice(&record)?;
            let pid = i32::try_from(record[field].as_i64().context("no PID")?)?;
            if pid > 1 && (record["ready"] == true || record["finished_at"] == 0) {
                // A container may end with its shim.
                let _ = kill(Pid::from_raw(pid), Signal::SIGKILL);
            }
        }
    }
    let run_dir = cluster.directory.path().join("run");
    for mount in isopod_host::mounts::read()?.iter().rev().filter(|mount| mount.point.starts_with(&run_dir)) {
        // It may have gone with a mount that it was propagated from.
        let _ = umount2(&mount.point, MntFlags::MNT_DETACH);
    }
    until("the run directory is removed", TIMEOUT, || Ok(std::fs::remove_dir_all(&run_dir)?))
}

fn start(cluster: &mut Cluster) -> Result<()> {
    cluster.launch()?;
    cluster.wait_ready()
}

/// Waits for a pod's phase, followed by the restart count, state and last state of each container.
fn expect(cluster: &Cluster, pod: &str, wanted: &str) -> Result<()> {
    let state = |state: &Value| match state["terminated"]["reason"].as_str() {
        Some(reason) => format!("{reason}:{}", state["terminated"]["exitCode"]),
        None => state.as_object().and_then(|state| state.keys().next().cloned()).unwrap_or("-".into()),
    };
    until(&format!("{pod} is {wanted}"), TIMEOUT, || {
        let pod: Value = serde_json::from_str(&cluster.kubectl(&["get", "pod", pod, "-o", "json"])?)?;
        let mut seen = pod["status"]["phase"].as_str().unwrap_or_default().to_owned();
        for list in ["initContainerStatuses", "containerStatuses"] {
            for c in pod["status"][list].as_array().into_iter().flatten() {
                seen += &format!(", {} {} {}", c["restartCount"], state(&c["state"]), state(&c["lastState"]));
            }
        }
        ensure!(seen == wanted, "{seen}");
        Ok(())
    })
}

#[test]
fn pod_status_matches_upstream_after_down_and_a_power_failure() -> Result<()> {
    sandbox!();
    let mut cluster = crate::cluster()?;
    let runs = cluster.directory.path().join("runs");
    std::fs::create_dir(&runs)?;
    let manifest = include_str!("manifests/reboot.yaml").replace("BUSYBOX", BUSYBOX);
    cluster.apply(&manifest.replace("RUNS", &runs.to_string_lossy()))?;
    expect(&cluster, "always", "Running, 0 Completed:0 -, 0 running -, 0 running -")?;
    expect(&cluster, "on-failure", "Running, 0 running -, 0 Completed:0 -")?;
    expect(&cluster, "completed", "Succeeded, 0 Completed:0 -")?;
    for count in [1, 2] {
        let never = format!("never-{count}");
        cluster.kubectl(&["run", &never, "--image", BUSYBOX, "--restart=Never", "--", "sleep", "1000"])?;
        expect(&cluster, &never, "Running, 0 running -")?;
        eventually("the container has logged", TIMEOUT, || {
            cluster.kubectl(&["logs", "always", "-c", "main"]).is_ok_and(|log| log.contains("started"))
        })?;
        if count == 1 {
            cluster.terminate()?;
            cluster.isopod(&["down"], &[])?;
        } else {
            cut_power(&mut cluster)?;
        }
        start(&mut cluster)?;
        let again = format!("{count} running Unknown:255");
        expect(&cluster, "always", &format!("Running, {count} Completed:0 Completed:0, {again}, {again}"))?;
        expect(&cluster, "on-failure", &format!("Running, {again}, 0 Completed:0 -"))?;
        expect(&cluster, &never, "Failed, 0 Unknown:255 -")?;
        expect(&cluster, "completed", "Succeeded, 0 Completed:0 -")?;
        let previous = cluster.kubectl(&["logs", "always", "-c", "main", "--previous"])?;
        ensure!(previous.contains("started"), "{previous}");
        for (container, wanted) in [("init", count + 1), ("done", 1), ("completed", 1)] {
            let seen = std::fs::read(runs.join(container))?.len();
            ensure!(seen == wanted, "{container} has run {seen} times");
        }
    }
    Ok(())
}

/// A plugin whose DEL works only while its agent listens, and the test lets it.
const PLUGIN: &str = r#"#!/bin/bash
cat >/dev/null; cd "${0%/*}"
case $CNI_COMMAND in
VERSION) echo '{"cniVersion":"0.3.1","supportedVersions":["0.3.1"]}' ;;
ADD) touch leases/$CNI_CONTAINERID; echo '{"cniVersion":"0.3.1","ips":[{"version":"4","address":"10.42.0.9/24"}]}' ;;
DEL) [ ! -e broken ] && (: </dev/tcp/127.0.0.1/9099) || { touch failed; exit 1; }; rm -f leases/$CNI_CONTAINERID ;;
esac
"#;

#[test]
fn cni_del_runs_before_the_addon_stops_and_is_retried() -> Result<()> {
    sandbox!();
    let mut cluster = Cluster::prepare(binary(), &ClusterOptions::default())?;
    let dir = cluster.directory.path().join("cni");
    std::fs::create_dir_all(dir.join("leases"))?;
    std::fs::write(
        dir.join("n.conflist"),
        r#"{"cniVersion":"0.3.1","name":"n","plugins":[{"type":"add-on"}]}"#,
    )?;
    std::fs::write(dir.join("add-on"), PLUGIN)?;
    std::fs::set_permissions(dir.join("add-on"), std::fs::Permissions::from_mode(0o755))?;
    for flag in ["--cni-conf-dir", &dir.to_string_lossy(), "--cni-bin-dir", &dir.to_string_lossy()] {
        cluster.add_flag(flag);
    }
    let leases = || -> Vec<_> {
        std::fs::read_dir(dir.join("leases")).into_iter().flatten().flatten().map(|e| e.file_name()).collect()
    };
    start(&mut cluster)?;
    cluster.import(&busybox(BUSYBOX)?.write(cluster.directory.path())?)?;
    let host_network = r#"--overrides={"spec":{"hostNetwork":true}}"#;
    let listen = "httpd -f -p 127.0.0.1:9099";
    cluster.kubectl(&["run", "agent", "--image", BUSYBOX, host_network, "--", "sh", "-c", listen])?;
    cluster.kubectl(&["run", "p", "--image", BUSYBOX, "--", "sleep", "1000"])?;
    expect(&cluster, "p", "Running, 0 running -")?;
    until("the agent listens", TIMEOUT, || {
        isopod_testkit::run_ok(cluster.host.command("bash").args(["-c", ": </dev/tcp/127.0.0.1/9099"]))
    })?;
    ensure!(leases().len() == 1);

    cluster.terminate()?;
    let down = run(&mut cluster.isopod_command(&["down"], &[]), None)?;
    ensure!(down.ok && leases().is_empty() && !dir.join("failed").exists(), "{down:?}");

    start(&mut cluster)?;
    expect(&cluster, "p", "Running, 1 running Unknown:255")?;
    let old = leases();
    std::fs::write(dir.join("broken"), "")?;
    cut_power(&mut cluster)?;
    start(&mut cluster)?;
    eventually("DEL has failed", TIMEOUT, || dir.join("failed").exists())?;
    expect(&cluster, "p", "Running, 1 Unknown:255 Unknown:255")?;
    std::fs::remove_file(dir.join("broken"))?;
    expect(&cluster, "p", "Running, 2 running Unknown:255")?;
    let new = leases();
    ensure!(new.len() == 1 && new != old, "{old:?}, then {new:?}");
    Ok(())
}
