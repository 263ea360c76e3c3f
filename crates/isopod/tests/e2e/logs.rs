//! Log volume: a normal start and a server restart produce few warnings, and an outage is still reported.

use crate::agents::join;
use crate::{binary, sandbox};
use anyhow::{Result, ensure};
use isopod_testkit::{Cluster, ClusterOptions, eventually, run_ok};
use std::path::Path;
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(120);
/// Leaves room for warnings about the machine and for timeouts under load. One warning per watch would be dozens.
const WARNINGS_MAX: usize = 10;

fn logged(log: &Path, text: &str) -> bool {
    std::fs::read_to_string(log).is_ok_and(|log| log.contains(text))
}

fn ensure_few_warnings(log: &Path) -> Result<()> {
    let text = std::fs::read_to_string(log)?;
    let is_warning = |line: &&str| matches!(line.split_whitespace().nth(1), Some("WARN" | "ERROR"));
    let warnings: Vec<&str> = text.lines().filter(is_warning).collect();
    ensure!(warnings.len() <= WARNINGS_MAX, "{}:\n{}", log.display(), warnings.join("\n"));
    Ok(())
}

#[test]
fn a_start_and_a_server_restart_log_few_warnings() -> Result<()> {
    sandbox!();
    let mut cluster = Cluster::prepare(binary(), &ClusterOptions::default())?;
    cluster.launch()?;
    // Probe the server while it starts, as `isopod up` and load balancers do.
    eventually("the server is ready", TIMEOUT, || {
        run_ok(cluster.host.command("curl").args(["-ksf", "https://127.0.0.1:6443/readyz"])).is_ok()
    })?;
    cluster.wait_ready()?;
    let agent = join(&mut cluster, "node-2")?;
    let agent_log = agent.directory.join("log");
    eventually("node-2 is Ready", TIMEOUT, || {
        cluster.kubectl(&["wait", "--for=condition=Ready", "node/node-2", "--timeout=5s"]).is_ok()
    })?;

    cluster.terminate()?;
    eventually("the agent reports the outage", TIMEOUT, || {
        logged(&agent_log, "failed to connect to the API server")
    })?;
    cluster.launch()?;
    cluster.wait_ready()?;
    eventually("the agent reports the recovery", TIMEOUT, || {
        logged(&agent_log, "connection to the API server restored")
    })?;

    ensure_few_warnings(&cluster.log())?;
    ensure_few_warnings(&agent_log)
}
