//! `isopod-cluster-sim`: searches seeds for violations, and replays and shortens scripts.

use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::{Context, Result};
use clap::Parser;
use isopod_cluster_sim::generate;
use isopod_cluster_sim::run::options::Options;
use isopod_cluster_sim::run::outcome::Statistics;
use isopod_cluster_sim::run::trace::print;
use isopod_cluster_sim::script::Script;
use isopod_cluster_sim::search::failure::{Budget, Failure};
use isopod_cluster_sim::search::{EXIT_ERROR, Search, child};

/// The allocator of the product.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Simulates a whole cluster per seed, and checks its guarantees. Exits with 1 if a rule is broken.
#[derive(Parser)]
#[command(name = "isopod-cluster-sim")]
enum Command {
    /// Run many seeds, and shorten those that fail.
    Search(Search),
    /// Run one seed or script.
    Run {
        #[arg(value_name = "SEED|FILE")]
        source: String,
        #[command(flatten)]
        options: Options,
    },
    /// Print the script of a seed.
    Script { seed: u64 },
    /// Print a shorter script that breaks the same rule.
    Shorten {
        #[arg(value_name = "SEED|FILE")]
        source: String,
        /// Overlook the rules whose names start with this.
        #[arg(long, value_name = "RULE")]
        ignore: Vec<String>,
        #[command(flatten)]
        budget: Budget,
    },
    /// The process of one run.
    #[command(hide = true)]
    Child { directory: PathBuf },
}

fn main() -> ExitCode {
    match execute(Command::parse()) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("{error:#}");
            ExitCode::from(EXIT_ERROR)
        }
    }
}

/// Returns whether no rule was broken.
fn execute(command: Command) -> Result<bool> {
    if !matches!(command, Command::Child { .. } | Command::Script { .. }) {
        child::catch_interrupts()?;
    }
    match command {
        Command::Search(search) => search.run(),
        Command::Run { source, options } => run(&source, &options),
        Command::Script { seed } => {
            print(generate::script(seed).to_string().trim_end());
            Ok(true)
        }
        Command::Shorten { source, ignore, budget } => {
            let (script, options) = (load(&source)?, Options { ignore, ..Options::default() });
            let outcome = child::run(&script, &options)?.context("interrupted")?;
            let failure = Failure::of(&script, &outcome).context("the script breaks no rule")?;
            print(failure.shortened(&options, budget)?.to_string().trim_end());
            Ok(false)
        }
        Command::Child { directory } => child::serve(&directory).map(|()| true),
    }
}

fn load(source: &str) -> Result<Script> {
    if let Ok(seed) = source.parse() {
        return Ok(generate::script(seed));
    }
    let bytes = std::fs::read(source).with_context(|| format!("failed to read {source}"))?;
    Script::read(&bytes).with_context(|| format!("{source} is not a script"))
}

fn run(source: &str, options: &Options) -> Result<bool> {
    let script = &load(source)?;
    let outcome = child::run(script, options)?.context("interrupted")?;
    let Statistics { simulated, writes, pods, accepted, refused, .. } = &outcome.statistics;
    print(format_args!(
        "{:.3} s simulated in {:.2} s of CPU time; {writes} writes, {pods} pods; {} actions accepted, {} refused",
        simulated.as_secs_f64(),
        child::cpu_time().as_secs_f64(),
        accepted.values().sum::<u64>(),
        refused.values().sum::<u64>(),
    ));
    print(format_args!("digest {:016x}", outcome.digest));
    let failure = Failure::of(script, &outcome);
    print(failure.as_ref().map_or("passed".to_owned(), |failure| format!("FAILED {}", failure.headline())));
    // A seed acts blindly, so its refusals are routine.
    if source.parse::<u64>().is_err() {
        let reported = failure.as_ref().map(|failure| &failure.violation.detail);
        for refusal in outcome.refused_steps.iter().filter(|refusal| Some(*refusal) != reported) {
            print(format_args!("refused: {refusal}"));
        }
    }
    Ok(failure.is_none())
}
