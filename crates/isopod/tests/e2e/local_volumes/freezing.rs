//! What a backup does to a running pod: its hooks, and a freeze that always ends.

use super::backups::REPOSITORY;
use super::{Fixture, TIMEOUT};
use crate::sandbox;
use anyhow::{Context, Result, ensure};
use isopod_testkit::until;
use serde_json::json;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::{Duration, Instant};

#[test]
fn velero_hooks_run_around_the_capture_and_a_failed_one_makes_the_backup_partial() -> Result<()> {
    sandbox!();
    let it = Fixture::new()?;
    it.start("shop", "db", &it.server, |spec| {
        spec["template"]["metadata"]["annotations"] = json!({
            "pre.hook.backup.velero.io/command": r#"["sh", "-c", "echo pre >> /data/log; ! cat /data/refusal"]"#,
            "post.hook.backup.velero.io/command": r#"["sh", "-c", "echo post >> /data/log"]"#,
        });
    })?;
    it.exec("shop/db-0", "true")?;
    let create = format!("backup create -n shop {REPOSITORY}");
    it.must(&create)?;
    it.must(&format!("backup restore latest -n shop --as copy {REPOSITORY}"))?;
    ensure!(it.exec("copy/db-0", "cat /data/log")?.trim() == "pre");

    it.exec("shop/db-0", "echo not now > /data/refusal")?;
    it.refuses(&create, "MISSING: node")?;
    it.refuses(&create, "the pre hook of pod shop/db-0 failed: exit code 1: not now")?;
    it.kubectl("annotate pod -n shop db-0 pre.hook.backup.velero.io/on-error=Continue")?;
    ensure!(it.exec("shop/db-0", "cat /data/log")?.split_whitespace().eq(["pre", "post"].repeat(3)));
    until("the failure is only a warning", TIMEOUT, || {
        ensure!(it.must(&create)?.contains("warning: the pre hook"));
        Ok(())
    })?;
    it.kubectl("annotate pod -n shop db-0 pre.hook.backup.velero.io/container=\x1b[31mred")?;
    until("the container's name is printed without its escape", TIMEOUT, || {
        ensure!(it.must(&create)?.contains("container  [31mred is not running"));
        Ok(())
    })
}

fn is_frozen(control: &Path) -> bool {
    fs::read_to_string(control).is_ok_and(|state| ["FROZEN", "1"].contains(&state.trim()))
}

/// Returns the control file of the frozen cgroup, or else leaves isopod running.
fn kill_while_frozen(it: &mut Fixture, note: &Path) -> Result<Option<PathBuf>> {
    let mut backup =
        it.command(&format!("backup create -n shop {REPOSITORY}")).stdout(Stdio::null()).spawn()?;
    let begun = Instant::now();
    while backup.try_wait()?.is_none() {
        let noted = fs::read_to_string(note).unwrap_or_default();
        if let Some(control) = noted.lines().map(PathBuf::from).find(|control| is_frozen(control)) {
            it.cluster.kill()?;
            let has_failed = !backup.wait()?.success();
            if note.exists() {
                ensure!(has_failed, "the backup succeeded without its server");
                return Ok(Some(control));
            }
            it.cluster.launch()?;
            it.cluster.wait_ready()?;
        }
        ensure!(begun.elapsed() < TIMEOUT, "the backup does not end");
        isopod_installation::process::pause(Duration::from_millis(1));
    }
    Ok(None)
}

#[test]
fn a_pod_is_thawed_when_isopod_is_killed_during_a_backup() -> Result<()> {
    sandbox!();
    let mut it = Fixture::new()?;
    // The hook leaves much to copy during the freeze.
    it.start("shop", "db", &it.server, |spec| {
        spec["template"]["metadata"]["annotations"] = json!({
            "pre.hook.backup.velero.io/command": r#"["sh", "-c", "i=0; while [ $((i += 1)) -lt 10000 ]; do echo > /data/$i; done"]"#,
            "pre.hook.backup.velero.io/timeout": "2m",
        });
    })?;
    it.exec("shop/db-0", "true")?;
    let note = it.cluster.data_dir().join("kubelet/local-volumes/.staging/frozen");
    // On a busy machine, the test can miss the freeze.
    let attempt = (0..5).find_map(|_| kill_while_frozen(&mut it, &note).transpose());
    let control = attempt.context("isopod was never killed during the freeze")??;
    until("the pod is thawed", TIMEOUT, || (!is_frozen(&control)).then_some(()).context("it is frozen"))?;

    it.cluster.launch()?;
    it.cluster.wait_ready()?;
    it.exec("shop/db-0", "rm /data/[0-9]*")?;
    until("the copies are removed", TIMEOUT, || {
        ensure!(fs::read_dir(note.parent().context("no parent")?)?.next().is_none());
        Ok(())
    })
}
