//! Differential test of isopod's control plane against upstream's.
//!
//! Both get the same seeded scenarios, with a scripted kubelet. After each step the test waits until both have settled
//! and compares their objects, conditions and event reasons. [`snapshot`] masks generated values and what depends on
//! timing; any other difference fails the test.
//!
//! `cargo test --workspace --test differential -- [--seed N] [--scenarios N] [--parallel N]` runs the scenarios with
//! seeds from N on. A scenario depends on its seed alone, so `--seed N --scenarios 1` repeats a failure.

mod control_plane;
mod heartbeats;
mod kubelet;
mod run;
mod scenario;
#[allow(dead_code, reason = "the benchmarks use the rest")]
#[path = "../../benches/peer/server.rs"]
mod server;
mod snapshot;
#[allow(dead_code, reason = "the benchmarks use the rest")]
#[path = "../../benches/wire/mod.rs"]
mod wire;
mod workload;

use anyhow::{Result, ensure};
use clap::Parser;
use control_plane::ControlPlane;
use futures::{StreamExt, stream};
use run::Pair;
use scenario::Scenario;

#[derive(Parser)]
struct Options {
    /// Seed of the first scenario
    #[arg(long, default_value_t = 0)]
    seed: u64,
    /// Number of scenarios
    #[arg(long, default_value_t = 24)]
    scenarios: u64,
    /// Scenarios that run at once; they mostly wait
    #[arg(long, default_value_t = 12)]
    parallel: usize,
    /// Compare upstream with itself, to find scenarios whose outcome depends on timing
    #[arg(long)]
    control: bool,
}

async fn compare(options: &Options) -> Result<()> {
    let [ours, theirs] = server::programs()?;
    let subject = if options.control {
        ControlPlane::upstream(&theirs).await?
    } else {
        ControlPlane::isopod(&ours, &theirs).await?
    };
    println!("{} against {}", subject.name, theirs.version()?);
    let pair = Pair::new(subject, ControlPlane::upstream(&theirs).await?);
    let scenarios = (options.seed..options.seed + options.scenarios).map(Scenario::new);
    let run = async |scenario: Scenario| {
        let result = pair.run(&scenario).await;
        match &result {
            Ok(()) => println!("ok: {scenario}"),
            Err(error) => println!("FAILED: {scenario}\n{error:#}"),
        }
        result.map(|()| scenario.steps.len())
    };
    let results: Vec<_> = stream::iter(scenarios).map(run).buffer_unordered(options.parallel).collect().await;
    let failed = results.iter().filter(|result| result.is_err()).count();
    let steps: usize = results.iter().flatten().sum();
    println!("{} scenarios with {steps} steps are equal, {failed} failed", results.len() - failed);
    println!("{}", pair.heartbeat_gaps());
    ensure!(failed == 0, "the control planes differ");
    Ok(())
}

fn main() -> Result<()> {
    let options = Options::parse();
    isopod_testkit::netns::isolated(|| {
        tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(compare(&options))
    })
}
