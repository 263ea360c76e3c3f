//! The checks that send packets. The running node performs them; see `isopod_network::check::traffic`.

use crate::process::Process;
use anyhow::{Context, Result, bail};
use isopod_network::check::socket;
use isopod_network::check::traffic::{Report, Route};
use std::path::Path;
use std::time::{Duration, Instant};

/// How long a node may take for a test, which needs about a second at most.
const ANSWER_TIME_MAX: Duration = Duration::from_secs(15);
/// How long after it is Ready a node may take to update the host's firewalls.
const FIREWALL_PATIENCE: Duration = Duration::from_secs(5);
/// The same for Services, whose endpoints may be out of date after a restart.
const SERVICE_PATIENCE: Duration = Duration::from_secs(20);
const RETRY: Duration = Duration::from_millis(20);

async fn request(data_dir: &Path) -> Result<Option<Report>> {
    let answer = tokio::time::timeout(ANSWER_TIME_MAX, socket::request(data_dir)).await;
    Ok(answer.context("the node does not answer a request to test pod traffic: see `isopod status`")??)
}

/// Prints a line for each route that works and each cause of failures, and returns the numbers of both.
pub(super) async fn print(data_dir: &Path) -> Result<(usize, usize)> {
    let skip = |why: &str| {
        println!("skipped  pod traffic: {why}");
        Ok((0, 0))
    };
    if Process::of(data_dir).is_none() {
        return skip("no node is running; `isopod up` tests it");
    }
    let report = match request(data_dir).await? {
        None => return skip("the node is still starting, or uses CNI plugins or an external runtime"),
        Some(report) if report == Report::default() => return skip("the pod CIDR has no free addresses"),
        Some(report) => report,
    };
    let mut passed = 0;
    for outcome in report.outcomes.iter().filter(|outcome| outcome.failure.is_none()) {
        println!("ok       {} ({})", outcome.route.name(), outcome.destination);
        passed += 1;
    }
    for diagnosis in &report.diagnoses {
        println!("failed   {}", diagnosis.message);
    }
    Ok((passed, report.diagnoses.len()))
}

/// Waits until the traffic of a Ready node flows, and returns whether it could be tested. With `expected`, also waits
/// for the node to offer the test: after a restart, its Ready condition may be the previous process's.
///
/// Other nodes may be down, so a failure to reach them is only a warning.
pub(crate) async fn after_start(data_dir: &Path, expected: bool) -> Result<bool> {
    let begin = Instant::now();
    loop {
        match request(data_dir).await? {
            None if expected && begin.elapsed() < FIREWALL_PATIENCE => {}
            None => return Ok(false),
            Some(report) => {
                let (remote, local): (Vec<_>, Vec<_>) =
                    report.diagnoses.iter().partition(|found| found.routes == [Route::PodToOtherNode]);
                if local.is_empty() {
                    remote.iter().for_each(|found| println!("warning: {}", found.message));
                    return Ok(!report.outcomes.is_empty());
                }
                let is_basic =
                    |route: &Route| matches!(route, Route::PodToNode | Route::NodeToPod | Route::PodToPod);
                let is_filtered = local.iter().any(|found| found.routes.iter().any(is_basic));
                if begin.elapsed() > if is_filtered { FIREWALL_PATIENCE } else { SERVICE_PATIENCE } {
                    let lines: String = local.iter().map(|found| format!("\n- {}", found.message)).collect();
                    bail!("the node is running, but its pod network does not work:{lines}");
                }
            }
        }
        tokio::time::sleep(RETRY).await;
    }
}
