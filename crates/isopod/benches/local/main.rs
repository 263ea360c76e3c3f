//! `make bench`: how fast local clusters start and how much memory they hold. Timings are only reported.
//!
//! Everything runs in a sandbox, through the command line. The arguments `create`, `copy` and `idle` select
//! measurements.

mod copy;

use anyhow::{Context, Result};
use isopod_figures::{Headline, Table, Unit};
use isopod_testkit::{Host, Lan, run_ok, sandbox};
use std::process::Command;
use std::time::{Duration, Instant};
use tempfile::TempDir;

/// Runs of a timed step, of which the median is reported.
const RUNS: usize = 5;
const IDLE_CLUSTERS: usize = 50;
/// Time for the first work of a fresh server to be over.
const SETTLE: Duration = Duration::from_secs(15);

/// A machine with its own network namespace and clusters.
struct Machine {
    host: Host,
    directory: TempDir,
    _lan: Lan,
}

impl Machine {
    fn new() -> Result<Self> {
        let mut lan = Lan::new()?;
        // On the disk of the build, since /tmp may be in memory.
        let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR"))?;
        Ok(Self { host: lan.host()?, directory, _lan: lan })
    }

    fn command(&self, program: &str) -> Command {
        let mut command = self.host.command(program);
        command.env("HOME", self.directory.path()).env_remove("KUBECONFIG");
        command.env("ISOPOD_CLUSTERS_DIR", self.directory.path().join("clusters"));
        command
    }

    /// Runs isopod with the words of `line`.
    fn isopod(&self, line: &str) -> Result<String> {
        let binary = isopod_testkit::product(env!("CARGO_BIN_EXE_isopod"));
        run_ok(self.command(&binary.to_string_lossy()).args(line.split(' ')))
    }

    fn kubectl(&self, cluster: &str, line: &str) -> Command {
        let mut command = self.command("kubectl");
        command.arg(format!("--context=isopod-{cluster}")).args(line.split(' '));
        command
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        if let Err(error) = self.isopod("cluster delete --all") {
            eprintln!("{error:#}");
        }
    }
}

/// The median time of a step, in milliseconds.
fn median(mut run: impl FnMut() -> Result<Duration>) -> Result<f64> {
    let mut times = (0..RUNS).map(|_| run()).collect::<Result<Vec<_>>>()?;
    times.sort();
    Ok(times[RUNS / 2].as_secs_f64() * 1e3)
}

/// `cluster create` returns when all nodes are Ready and DNS answers.
fn create(machine: &Machine) -> Result<()> {
    for (what, flags, budget_ms, headline) in [
        ("one node", "--agents=0", None, None),
        ("a server and two agents", "--agents=2", Some(1_000.0), Some(Headline::LocalCluster)),
        ("three servers", "--servers=3", Some(1_000.0), None),
    ] {
        let time = median(|| {
            let begin = Instant::now();
            machine.isopod(&format!("cluster create timed {flags}"))?;
            let time = begin.elapsed();
            machine.isopod("cluster delete timed")?;
            Ok(time)
        })?;
        Table::LocalStart
            .row(what)
            .result(time, Unit::Milliseconds)
            .at_most(budget_ms)
            .headline(headline)
            .report();
    }
    Ok(())
}

#[allow(clippy::disallowed_methods, reason = "measures what is held while nothing is done")]
fn idle(machine: &Machine) -> Result<()> {
    for index in 0..IDLE_CLUSTERS {
        machine.isopod(&format!("cluster create idle-{index}"))?;
    }
    std::thread::sleep(SETTLE);
    let row = Table::LocalIdle.row(format!("memory of {IDLE_CLUSTERS} idle one-node clusters (PSS)"));
    row.result(pss_kib()? as f64 / 1024.0, Unit::Mebibytes).at_most(1_536.0).report();
    Ok(())
}

/// The proportional set size of all processes in the sandbox but this one.
fn pss_kib() -> Result<u64> {
    let mut total = 0;
    for entry in std::fs::read_dir("/proc")? {
        let pid = entry?.file_name().to_str().and_then(|name| name.parse::<u32>().ok());
        let Some(pid) = pid.filter(|pid| *pid != std::process::id()) else { continue };
        // A process that has ended has none.
        let Ok(rollup) = std::fs::read_to_string(format!("/proc/{pid}/smaps_rollup")) else { continue };
        let size = rollup.lines().find_map(|line| line.strip_prefix("Pss:")?.strip_suffix("kB"));
        total += size.with_context(|| format!("process {pid} has no PSS"))?.trim().parse::<u64>()?;
    }
    Ok(total)
}

fn main() -> Result<()> {
    if !sandbox::enter()? {
        return sandbox::run_program();
    }
    let selected: Vec<String> = std::env::args().skip(1).filter(|word| !word.starts_with('-')).collect();
    println!("local clusters on {} cores", std::thread::available_parallelism()?);
    let all = [("create", create as fn(&Machine) -> Result<()>), ("copy", copy::measure), ("idle", idle)];
    for (name, measure) in all {
        if selected.is_empty() || selected.iter().any(|word| word == name) {
            measure(&Machine::new()?)?;
        }
    }
    Ok(())
}
