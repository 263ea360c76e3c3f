//! `make bench`: whole-system measurements next to their budgets. Timings are only reported.
//!
//! The server is the release binary in its own network namespace. This program re-executes itself in that namespace to
//! generate the load. With the argument `metrics`, only the cost of metrics is measured; with `crds`, only the memory of
//! a server with pods and CRDs; with `node`, only startup, the idle server and pod startup; with `releases`, only
//! startup and idle memory in each Kubernetes release; with `push`, only the time from a push to its pod; with
//! `burst`, only 200 pods beside upstream's node, or without it with `agent`; with `dense`, only 1,000 pods; with
//! `sleep`, only workloads at zero replicas, or just the time to wake them with `wake`; with `why`, only the time of
//! `isopod why`; with `training`, the traffic for a PGO profile.
//!
//! `pulls` and `streams` compare the built-in runtime with containerd; [`transfer`] lists their arguments.
//! With `small`, only the smallest memory limit for a server with pods is measured.
//! With `dns`, only cluster DNS is measured; with `idle`, only the CPU time and disk writes of an idle server.

mod crds;
mod dns;
mod idle;
mod load;
mod node;
mod pods;
mod push;
mod sleep;
mod small;
mod training;
mod transfer;
mod usage;
mod why;

use anyhow::{Context, Result};
use isopod_api::release::Release;
use isopod_figures::{Headline, Table, Unit};
use isopod_testkit::{Cluster, ClusterOptions, busybox, sandbox};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

pub(crate) fn binary() -> &'static Path {
    isopod_testkit::product(env!("CARGO_BIN_EXE_isopod"))
}

fn start_times() -> Result<()> {
    let mut cold = Vec::new();
    let mut warm = Vec::new();
    for _ in 0..5 {
        let mut cluster = Cluster::prepare(binary(), &ClusterOptions::default())?;
        for times in [&mut cold, &mut warm] {
            let begin = Instant::now();
            cluster.launch()?;
            wait_ready_by_watch(&mut cluster)?;
            times.push(begin.elapsed());
            cluster.terminate()?;
        }
    }
    let row = Table::Node.row("startup to node Ready, empty data directory (median of 5)");
    row.result(millis(median(&mut cold)), Unit::Milliseconds)
        .at_most(150.0)
        .headline(Headline::Startup)
        .report();
    let row = Table::Node.row("startup to node Ready, warm (median of 5)");
    row.result(millis(median(&mut warm)), Unit::Milliseconds).at_most(500.0).report();
    Ok(())
}

/// Startup and idle memory by `--kubernetes-version`. The releases take turns, so that a slow minute hits all.
fn releases() -> Result<()> {
    let mut times = vec![Vec::new(); Release::served().count()];
    let mut last = Vec::new();
    for _ in 0..9 {
        last.clear();
        for (release, times) in Release::served().zip(&mut times) {
            let options = ClusterOptions { flags: vec![format!("--kubernetes-version={release}")] };
            let mut cluster = Cluster::prepare(binary(), &options)?;
            let begin = Instant::now();
            cluster.launch()?;
            wait_ready_by_watch(&mut cluster)?;
            times.push(begin.elapsed());
            last.push(cluster);
        }
    }
    node::wait(node::IDLE_SECONDS);
    for ((release, times), cluster) in Release::served().zip(&mut times).zip(&last) {
        let row = Table::Releases.row(format!("v{release}: startup to node Ready (median of 9)"));
        row.result(millis(median(times)), Unit::Milliseconds).report();
        let row = Table::Releases.row(format!("v{release}: idle anonymous memory"));
        row.result(node::anonymous_mebibytes(cluster)?, Unit::Mebibytes).report();
    }
    Ok(())
}

/// kubectl's own start takes longer than the server's, so readiness is read by this program's client.
fn wait_ready_by_watch(cluster: &mut Cluster) -> Result<()> {
    let kubeconfig = cluster.kubeconfig();
    isopod_testkit::run_ok(load::command(cluster, "ready").arg(kubeconfig)).map(drop)
}

fn median(times: &mut [Duration]) -> Duration {
    times.sort();
    times[times.len() / 2]
}

pub(crate) fn millis(time: Duration) -> f64 {
    time.as_secs_f64() * 1000.0
}

fn size() -> Result<()> {
    // What cargo builds for tests and benchmarks keeps its symbols; what `make build` makes does not.
    let stripped = tempfile::NamedTempFile::new()?;
    isopod_testkit::run_ok(std::process::Command::new("strip").arg("-o").arg(stripped.path()).arg(binary()))?;
    let bytes = std::fs::metadata(stripped.path()).context("the binary")?.len();
    Table::Node
        .row("size of the static binary")
        .result(bytes as f64 / 1e6, Unit::Megabytes)
        .at_most(65.0)
        .report();
    Ok(())
}

fn with_images() -> Result<Cluster> {
    let cluster = Cluster::start(binary(), &ClusterOptions::default())?;
    cluster.import(&busybox(node::IMAGE)?.write(cluster.directory.path())?)?;
    Ok(cluster)
}

fn main() -> Result<()> {
    let arguments: Vec<String> = std::env::args().collect();
    if arguments.get(1).is_some_and(|a| a == "inside") {
        let kubeconfig = PathBuf::from(arguments.get(3).context("a kubeconfig")?);
        return load::inside(&arguments[2], &kubeconfig);
    }
    if arguments.iter().any(|argument| transfer::PARTS.contains(&argument.as_str())) {
        return if sandbox::enter()? { transfer::measure(&arguments[1..]) } else { sandbox::run_program() };
    }
    if let Some(part) =
        arguments.iter().find(|argument| ["burst", "agent", "dense"].contains(&argument.as_str()))
    {
        if !sandbox::enter()? {
            return sandbox::run_program();
        }
        return if part == "dense" { pods::dense() } else { pods::compare(part == "agent") };
    }
    if arguments.iter().any(|argument| argument == "small") {
        return if sandbox::enter()? { small::measure(&arguments) } else { sandbox::run_program() };
    }
    println!("isopod on {} cores; server and client share them", std::thread::available_parallelism()?);
    if arguments.iter().any(|argument| argument == "metrics") {
        return node::metrics(&with_images()?);
    }
    if arguments.iter().any(|argument| argument == "crds") {
        return crds::memory_with_crds(with_images()?);
    }
    if arguments.iter().any(|argument| argument == "dns") {
        return dns::measure();
    }
    if arguments.iter().any(|argument| argument == "idle") {
        return idle::measure(&with_images()?);
    }
    if arguments.iter().any(|argument| argument == "releases") {
        return releases();
    }
    if arguments.iter().any(|argument| argument == "push") {
        return push::push_to_pod();
    }
    if let Some(part) = arguments.iter().find(|argument| ["sleep", "wake"].contains(&argument.as_str())) {
        return sleep::measure(part == "wake");
    }
    if arguments.iter().any(|argument| argument == "why") {
        return why::measure();
    }
    if arguments.iter().any(|argument| argument == "training") {
        return training::traffic();
    }
    size()?;
    start_times()?;
    let cluster = with_images()?;
    node::idle(&cluster)?;
    node::pod_start(&cluster)?;
    if arguments.iter().any(|argument| argument == "node") {
        return Ok(());
    }
    load::rates(&cluster)?;
    node::metrics(&cluster)?;
    Ok(())
}
