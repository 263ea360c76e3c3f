//! Soak test of one server: the same cycle of workloads at a fixed pace, each time with new names.
//!
//! It fails if anything that the server [holds](usage) grows with the number of cycles. It also prints how much of its memory the
//! server returns once it is idle.
//!
//! `cargo test --workspace --test soak -- [--duration 2h] [--pace 10s] [--idle 15m]`, with the release binary in `ISOPOD`.

#![allow(clippy::disallowed_methods, reason = "paces real processes, outside any runtime")]

mod usage;

use anyhow::{Result, ensure};
use clap::Parser;
use isopod_api::duration;
use isopod_testkit::{Cluster, ClusterOptions, busybox, run, run_ok, sandbox, until};
use std::thread::sleep;
use std::time::{Duration, Instant};
use usage::Usage;

const IMAGE: &str = "test.local/busybox:1";
const TIMEOUT: Duration = Duration::from_secs(180);
/// The budget for how much more anonymous memory than at its start an idle server has.
const IDLE_GROWTH_KIB_MAX: u64 = 10 << 10;
/// The server returns its startup memory after five seconds.
const SETTLE: Duration = Duration::from_secs(15);
/// By default, events and kept logs accumulate for longer than the test runs, which would look like a leak.
const FLAGS: [&str; 2] = ["--kube-apiserver-arg=event-ttl=2m", "--deleted-pod-log-retention=2m"];

#[derive(Parser)]
struct Options {
    /// How long cycles run. Caches and the store's history fill in the first quarter, which needs 15 minutes
    #[arg(long, value_parser = duration::parse, default_value = "1h")]
    duration: Duration,
    /// Time from the start of one cycle to that of the next
    #[arg(long, value_parser = duration::parse, default_value = "15s")]
    pace: Duration,
    /// How long the server is idle afterwards
    #[arg(long, value_parser = duration::parse, default_value = "15m")]
    idle: Duration,
}

/// Creates the workload, uses it, and deletes it.
fn cycle(cluster: &Cluster, name: &str) -> Result<()> {
    let in_namespace = |line: &str| {
        cluster.kubectl(&["--namespace", name].into_iter().chain(line.split(' ')).collect::<Vec<_>>())
    };
    cluster.apply(&include_str!("workload.yaml").replace("NAME", name).replace("IMAGE", IMAGE))?;
    let widget = format!(
        "{{apiVersion: {name}.example.org/v1, kind: Widget, metadata: {{name: {name}, namespace: {name}}}}}"
    );
    until("the custom resource is created", TIMEOUT, || cluster.apply(&format!("---\n{widget}")))?;
    in_namespace("wait --for=condition=Available --timeout=180s deployment/web")?;
    in_namespace("wait --for=condition=Complete --timeout=180s job/write")?;
    until("the Service has a name", TIMEOUT, || {
        in_namespace(&format!("exec deployment/web -- nslookup -type=a {name}.{name}.svc.cluster.local."))
    })?;
    in_namespace("logs job/write")?;
    let (host, url) = (format!("Host: {name}.example.org"), format!("http://{}/page", cluster.host.address));
    until("the Ingress answers", TIMEOUT, || {
        run_ok(cluster.host.command("curl").args(["-sfm5", "-H", &host, &url]))
    })?;
    cluster.kubectl(&["get", "--raw", "/api/v1/nodes/node-1/proxy/stats/summary"])?;
    let crd = format!("crd/widgets.{name}.example.org");
    cluster.kubectl(&["delete", "--timeout=180s", &format!("namespace/{name}"), &crd])?;
    until("the volume is deleted", TIMEOUT, || {
        let left = cluster.kubectl(&["get", "persistentvolumes", "-oname"])?;
        ensure!(left.is_empty(), "{left}");
        Ok(())
    })
}

fn soak(cluster: &Cluster, options: &Options) -> Result<()> {
    sleep(SETTLE);
    let start = Usage::measure(cluster)?;
    println!("at the start: {start}");
    let (begun, mut samples) = (Instant::now(), Vec::new());
    while begun.elapsed() < options.duration {
        let due = Instant::now() + options.pace;
        cycle(cluster, &format!("soak-{}", samples.len()))?;
        sleep(due.saturating_duration_since(Instant::now()));
        let usage = Usage::measure(cluster)?;
        println!("{}. {:.0?}: {usage}", samples.len() + 1, begun.elapsed());
        samples.push(usage);
    }
    let growth = usage::check_growth(&samples);
    sleep(options.idle);
    let (before, after) = (start.memory_kib(), usage::memory_kib(cluster)?);
    println!("after {:?} idle: {}", options.idle, Usage::measure(cluster)?);
    println!(
        "{} cycles; anonymous memory: {before} KiB at the start, {after} KiB when idle again",
        samples.len()
    );
    growth?;
    let verdict = if after <= before + IDLE_GROWTH_KIB_MAX { "met" } else { "missed" };
    println!("the budget of {IDLE_GROWTH_KIB_MAX} KiB more is {verdict}");
    let status = run(&mut cluster.isopod_command(&["status"], &[]), None)?;
    ensure!(status.ok, "{status:?}");
    Ok(())
}

fn main() -> Result<()> {
    let options = Options::parse();
    if !sandbox::enter()? {
        return sandbox::run_program();
    }
    let binary = isopod_testkit::product(env!("CARGO_BIN_EXE_isopod"));
    let cluster = Cluster::start(binary, &ClusterOptions { flags: FLAGS.map(String::from).into() })?;
    cluster.import(&busybox(IMAGE)?.write(cluster.directory.path())?)?;
    soak(&cluster, &options)
        .inspect_err(|_| eprintln!("--- the server's log ends with\n{}", cluster.log_tail()))
}
