//! Seeded fault test of a whole cluster: three servers and two agents, under traffic.
//!
//! Each [step](plan) injects one fault and heals it. The cluster must then recover within a minute, with every
//! acknowledged write, and without ever having run two pods of one StatefulSet ordinal. At the end it must hold no more
//! [mounts, cgroups, links and open files](usage) than at the start.
//!
//! `cargo test --workspace --test faults -- [--seed N] [--steps N | --duration 1h]`. A seed repeats the faults, but not
//! the timing of the processes.

#![allow(clippy::disallowed_methods, reason = "paces real processes, outside any runtime")]

mod api;
mod cluster;
mod node;
mod plan;
mod traffic;
mod usage;
mod workload;

use anyhow::{Context, Result, ensure};
use clap::Parser;
use cluster::TestCluster;
use isopod_api::duration;
use isopod_testkit::{sandbox, until};
use plan::{Fault, Plan, Step};
use std::path::Path;
use std::thread::sleep;
use std::time::{Duration, Instant};
use traffic::Traffic;
use usage::Usage;

/// How long after a fault is healed everything must work again.
const RECOVERY_MAX: Duration = Duration::from_secs(60);
/// How long everything must work for that to count.
const STABLE: Duration = Duration::from_secs(3);
const POLL: Duration = Duration::from_millis(500);
/// Limit for what is not a recovery: generous, since the machine may be busy.
const PATIENCE: Duration = Duration::from_secs(180);

#[derive(Parser)]
struct Options {
    /// Seed of the faults
    #[arg(long, default_value_t = 0)]
    seed: u64,
    /// Number of faults; the first six are one of each kind
    #[arg(long, default_value_t = 6)]
    steps: usize,
    /// Inject faults for this long instead, such as 1h
    #[arg(long, value_parser = duration::parse, conflicts_with = "steps")]
    duration: Option<Duration>,
}

/// Waits until the objects are as they should be and all requests succeed. Returns how long that took, and what was the
/// last to recover.
fn recover(cluster: &mut TestCluster, traffic: &Traffic, limit: Duration) -> Result<(Duration, String)> {
    let healed = Instant::now();
    let (mut since, mut mark, mut last) = (healed, traffic.mark()?, "nothing".to_owned());
    loop {
        cluster.check_processes()?;
        let stable = since.elapsed() >= STABLE;
        match workload::converged(cluster).and_then(|()| traffic.succeeds_since(&mark, stable)) {
            Ok(()) if stable => return Ok((since - healed, last)),
            Ok(()) => {}
            Err(error) if healed.elapsed() > limit => {
                return Err(error.context(format!("no recovery within {limit:?}")));
            }
            Err(error) => (since, mark, last) = (Instant::now(), traffic.mark()?, format!("{error:#}")),
        }
        sleep(POLL);
    }
}

/// Injects the step's fault and heals it.
fn inject(cluster: &mut TestCluster, step: &Step) -> Result<()> {
    // Pods are replaced during the fault, so that controllers and kubelets have work to get wrong.
    let churn = |cluster: &TestCluster| {
        let end = Instant::now() + step.length;
        workload::delete_pods(cluster, step.churn);
        sleep(end.saturating_duration_since(Instant::now()));
    };
    match &step.fault {
        Fault::Kill(nodes) => {
            nodes.iter().for_each(|node| cluster.nodes[*node].kill());
            churn(cluster);
            nodes.iter().try_for_each(|node| cluster.nodes[*node].launch(&[]))?;
        }
        Fault::KillShims(node) => {
            cluster.nodes[*node].kill_shims()?;
            churn(cluster);
        }
        Fault::Cut(nodes) => {
            nodes.iter().try_for_each(|node| cluster.connect(*node, false))?;
            churn(cluster);
            nodes.iter().try_for_each(|node| cluster.connect(*node, true))?;
        }
        Fault::ChangeAddress(node) => {
            workload::delete_pods(cluster, step.churn);
            cluster.change_address(*node)?;
        }
        Fault::FillDisk(node) => {
            cluster.nodes[*node].fill_disk()?;
            churn(cluster);
            cluster.nodes[*node].free_disk()?;
        }
        Fault::Upgrade(server) => {
            let before = workload::containers(cluster)?;
            cluster.upgrade(*server)?;
            let after = until("the pods are listed", PATIENCE, || workload::containers(cluster))?;
            ensure!(before == after, "the upgrade restarted containers: {before:?} became {after:?}");
        }
    }
    Ok(())
}

fn run(options: &Options, logs: &Path) -> Result<()> {
    let mut cluster = TestCluster::start(isopod_testkit::product(env!("CARGO_BIN_EXE_isopod")), logs)?;
    workload::create(&cluster)?;
    let traffic = Traffic::start(&cluster);
    recover(&mut cluster, &traffic, PATIENCE).context("start the workload")?;
    let start = Usage::measure(&cluster)?;
    println!("seed {}, at the start: {start}", options.seed);

    let (begun, mut recoveries) = (Instant::now(), Vec::new());
    for (number, step) in (1..).zip(Plan::new(options.seed)) {
        if options.duration.map_or(number > options.steps, |duration| begun.elapsed() >= duration) {
            break;
        }
        println!("{number}. {:.0} {step}", jiff::Timestamp::now());
        let mark = traffic.mark()?;
        inject(&mut cluster, &step)?;
        let (time, last) = recover(&mut cluster, &traffic, RECOVERY_MAX)?;
        println!("   recovered in {time:.1?}, last: {}", last.lines().next().unwrap_or_default());
        println!("   failed requests: {}", traffic.failures_since(&mark)?);
        traffic.check_writes(&cluster)?;
        workload::check_ordinals(&cluster.shared())?;
        recoveries.push(time);
    }

    let end = until("nothing has leaked", PATIENCE, || {
        let now = Usage::measure(&cluster)?;
        now.check_against(&start).map(|()| now)
    })?;
    println!("at the end: {end}");
    recoveries.sort();
    if let Some(longest) = recoveries.last() {
        let (steps, median, writes) = (recoveries.len(), recoveries[recoveries.len() / 2], traffic.writes());
        println!(
            "{steps} faults, {writes} writes kept; recovery: median {median:.1?}, longest {longest:.1?}"
        );
    }
    Ok(())
}

fn main() -> Result<()> {
    let options = Options::parse();
    if !sandbox::enter()? {
        return sandbox::run_program();
    }
    let logs = tempfile::Builder::new().prefix("isopod-faults-").tempdir()?;
    let result = run(&options, logs.path());
    result.with_context(|| format!("seed {} failed; the logs are in {}", options.seed, logs.keep().display()))
}
