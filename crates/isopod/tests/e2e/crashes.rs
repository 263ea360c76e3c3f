//! What the log and `isopod status` say after the server has died of a signal.

use crate::{control_plane, sandbox};
use anyhow::{Context, Result, ensure};
use isopod_testkit::{Cluster, eventually, run, run_ok};
use std::process::Command;
use std::time::Duration;

fn crash(cluster: &mut Cluster, signal: &str) -> Result<()> {
    let pid = cluster.pid()?.to_string();
    run_ok(Command::new("prlimit").args(["--core=0", "--pid", &pid]))?;
    run_ok(Command::new("kill").args(["-s", signal, &pid]))?;
    // The threads of a zombie may still hold the data directory's lock.
    eventually("the server has died", Duration::from_secs(60), || {
        std::fs::read_to_string(format!("/proc/{pid}/status")).is_ok_and(|status| status.contains("zombie"))
    })?;
    cluster.kill()
}

#[test]
fn a_crash_is_logged_and_reported_and_a_crash_loop_is_unhealthy() -> Result<()> {
    sandbox!();
    let mut cluster = control_plane()?;
    let version = run_ok(Command::new(crate::binary()).arg("version"))?;
    let commit = version.lines().find(|line| line.starts_with("commit ")).context("no commit")?;
    let status = |cluster: &Cluster, is_healthy: bool, wanted: &str| {
        let status = run(&mut cluster.isopod_command(&["status"], &["--timeout-seconds=60"]), None)?;
        ensure!(status.ok == is_healthy && status.out.contains(wanted), "expected {wanted:?} in {status:?}");
        Ok(())
    };
    let restart = |cluster: &mut Cluster| cluster.launch().and_then(|()| cluster.wait_ready());

    crash(&mut cluster, "FPE")?;
    let log = cluster.log_tail();
    ensure!(log.ends_with(&format!("isopod: crashed with fatal signal SIGFPE, {commit}")), "{log}");
    status(&cluster, false, "the server crashed with SIGFPE")?;
    restart(&mut cluster)?;
    status(&cluster, true, "warning     the server crashed with SIGFPE")?;

    cluster.terminate()?;
    restart(&mut cluster)?;
    crash(&mut cluster, "KILL")?;
    restart(&mut cluster)?;
    status(&cluster, true, "warning     the server was killed by SIGKILL")?;

    crash(&mut cluster, "SEGV")?;
    restart(&mut cluster)?;
    status(&cluster, false, "is in a crash loop, with 3 crashes in 15 minutes; it last crashed with SIGSEGV")
}
