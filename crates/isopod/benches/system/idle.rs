//! The CPU time and disk writes of an idle server, over a window that has its periodic work in the right proportion.

use crate::node::{cpu_seconds, field, wait};
use anyhow::{Context, Result};
use isopod_figures::{Table, Unit};
use isopod_testkit::Cluster;
use serde_json::Value;

/// The longest period of a regular writer: the node's status and the store's compaction.
const PERIOD_SECONDS: u64 = 300;
/// The first compaction writes nothing.
const SETTLE_SECONDS: u64 = PERIOD_SECONDS + 30;
const WINDOW_SECONDS: u64 = 2 * PERIOD_SECONDS;

fn revision(cluster: &Cluster) -> Result<u64> {
    let list: Value = serde_json::from_str(&cluster.kubectl(&["get", "--raw", "/api/v1/nodes"])?)?;
    Ok(list["metadata"]["resourceVersion"].as_str().context("a resource version")?.parse()?)
}

pub(crate) fn measure(cluster: &Cluster) -> Result<()> {
    let pid = cluster.pid()?;
    let usage = || anyhow::Ok((cpu_seconds(pid)?, field(&format!("/proc/{pid}/io"), "write_bytes")?));
    wait(SETTLE_SECONDS);
    let first_revision = revision(cluster)?;
    // For the audit log's entry of that request.
    wait(1);
    let before = usage()?;
    wait(WINDOW_SECONDS);
    let after = usage()?;
    let hourly = |count: u64| count as f64 * 3600.0 / WINDOW_SECONDS as f64;
    let cpu = (after.0 - before.0) / WINDOW_SECONDS as f64 * 100.0;
    Table::Idle.row("CPU").result(cpu, Unit::PercentOfCore).at_most(0.05).report();
    let written = hourly(after.1 - before.1) / 1e6;
    Table::Idle.row("disk writes").result(written, Unit::MegabytesPerHour).at_most(1.0).report();
    let writes = hourly(revision(cluster)? - first_revision);
    Table::Idle.row("synced writes to the store in an hour").result(writes, Unit::Count).report();
    Ok(())
}
