//! `make bench`: the time that envtest needs to start and stop a control plane, with isopod and with upstream's
//! kube-apiserver on etcd 3.5. They alternate within one run, with the same flags.
//!
//! Run `cargo bench -p isopod --bench envtest`; add `alone` to skip upstream. `scripts/install-peer` and
//! `scripts/install-deps test` install upstream's programs. Timings are only reported.

#[allow(dead_code, reason = "the end-to-end tests use the rest")]
mod plane;

use anyhow::{Result, ensure};
use isopod_figures::{Table, Unit};
use isopod_testkit::{product, run_ok};
use plane::ControlPlane;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

/// Rounds per measurement and program.
const ROUNDS: usize = 5;

/// Upstream takes its address from the default route, and the benchmark's network namespace has none.
const ADVERTISE: &str = "--advertise-address=192.0.2.1";

/// One way to start the control plane.
struct Start {
    what: &'static str,
    /// The value of `ISOPOD_ENVTEST`; upstream is measured only without one.
    components: &'static str,
    pause: fn(Duration) -> Duration,
    /// The most milliseconds, and the least ratio to upstream's time.
    budget: Option<(f64, f64)>,
}

const STARTS: [Start; 3] = [
    Start { what: "start to healthy", components: "", pause: brief, budget: Some((100.0, 30.0)) },
    Start { what: "with controllers, scheduler and a node", components: "all", pause: brief, budget: None },
    Start { what: "with envtest's health checks", components: "", pause: as_envtest, budget: None },
];

/// Short enough to measure within 2 %, and long enough to leave the CPU to a slow server.
fn brief(waited: Duration) -> Duration {
    (waited / 50).max(Duration::from_millis(1))
}

fn as_envtest(_waited: Duration) -> Duration {
    Duration::from_millis(100)
}

/// Links upstream's programs into `assets`.
fn link_upstream(assets: &Path) -> Result<()> {
    let tools = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../target/tools");
    std::fs::create_dir(assets)?;
    for (directory, name) in [("kubernetes-server/bin", "kube-apiserver"), ("etcd-3.5/usr/bin", "etcd")] {
        let program = tools.join(directory).join(name);
        ensure!(
            program.exists(),
            "no {name} to compare with: run scripts/install-peer and scripts/install-deps test"
        );
        std::os::unix::fs::symlink(program, assets.join(name))?;
    }
    Ok(())
}

/// The milliseconds until both programs are healthy, and those that they take to stop.
fn measure(assets: &Path, start: &Start) -> Result<[f64; 2]> {
    let mut plane = ControlPlane::prepare()?;
    let begin = Instant::now();
    plane.start(assets, |api| api.arg(ADVERTISE).env("ISOPOD_ENVTEST", start.components), start.pause)?;
    let (started, begin) = (begin.elapsed(), Instant::now());
    plane.stop()?;
    Ok([started, begin.elapsed()].map(|time| time.as_secs_f64() * 1e3))
}

/// Reports the median of each program's rounds, and their ratio.
fn report(what: &str, rounds: &[Vec<[f64; 2]>], column: usize, budget: Option<(f64, f64)>) {
    let median = |rounds: &Vec<[f64; 2]>| {
        let mut times: Vec<f64> = rounds.iter().map(|round| round[column]).collect();
        times.sort_by(f64::total_cmp);
        times[times.len() / 2]
    };
    let times: Vec<f64> = rounds.iter().map(median).collect();
    let (budget_ms, budget_ratio) = budget.unzip();
    let mut row = Table::Envtest.row(what).column("isopod", times[0], Unit::Milliseconds).at_most(budget_ms);
    if let [ours, theirs] = times[..] {
        row = row.column("Upstream", theirs, Unit::Milliseconds);
        row = row.column("Ratio", theirs / ours, Unit::Times).at_least(budget_ratio);
    }
    row.report();
}

fn compare(is_alone: bool) -> Result<()> {
    let directory = tempfile::tempdir()?;
    let mut programs = vec![directory.path().join("isopod")];
    run_ok(Command::new(product(env!("CARGO_BIN_EXE_isopod"))).arg("envtest").arg(&programs[0]))?;
    if !is_alone {
        programs.push(directory.path().join("upstream"));
        link_upstream(&programs[1])?;
        print!("upstream: {}", run_ok(Command::new(programs[1].join("kube-apiserver")).arg("--version"))?);
    }
    println!("envtest, on {} cores", std::thread::available_parallelism()?);
    for (number, start) in STARTS.iter().enumerate() {
        let programs = if start.components.is_empty() { &programs[..] } else { &programs[..1] };
        let mut rounds = vec![Vec::new(); programs.len()];
        for _ in 0..ROUNDS {
            for (assets, rounds) in programs.iter().zip(&mut rounds) {
                rounds.push(measure(assets, start)?);
            }
        }
        report(start.what, &rounds, 0, start.budget);
        if number + 1 == STARTS.len() {
            report("stop", &rounds, 1, None);
        }
    }
    Ok(())
}

fn main() -> Result<()> {
    let is_alone = std::env::args().any(|word| word == "alone");
    isopod_testkit::netns::isolated(|| compare(is_alone))
}
