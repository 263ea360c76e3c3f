//! Runs many seeds, and reports and shortens those that fail.
//!
//! Besides the rules of a [run](crate::run), a seed breaks `hang` or `crash` if its [process](child) does, and
//! `nondeterminism` if a second run of it has other writes.

pub mod child;
pub mod failure;
mod shorten;
mod summary;

use std::fs;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use isopod_api::duration;
use parking_lot::Mutex;

use self::failure::{Budget, Failure, NONDETERMINISM};
use self::summary::Summary;
use crate::checks::require;
use crate::generate;
use crate::run::options::Options;
use crate::run::outcome::Outcome;
use crate::run::trace::print;
use crate::script::Script;

/// The exit code of the program when it could not do its work, as opposed to finding a violation.
pub const EXIT_ERROR: u8 = 2;

/// One seed in so many is run twice.
const AUDIT_INTERVAL: u64 = 100;

/// A search through consecutive seeds.
#[derive(Clone, Debug, clap::Args)]
pub struct Search {
    /// The first seed.
    #[arg(long, value_name = "N", default_value_t = 0)]
    from: u64,
    /// How many seeds to run [default: 100, or no limit with --for].
    #[arg(long, value_name = "N")]
    seeds: Option<u64>,
    /// Start no seed after this time, such as `10m`.
    #[arg(long = "for", value_name = "DURATION", value_parser = duration::parse)]
    time: Option<Duration>,
    /// How many runs at once [default: the number of CPUs].
    #[arg(long, value_name = "N")]
    jobs: Option<usize>,
    /// Go on after a failure. At the end, one script per rule is shortened.
    #[arg(long)]
    keep_going: bool,
    /// Leave failing scripts as they are.
    #[arg(long)]
    no_shorten: bool,
    /// Write the shortest scripts of each broken rule into this directory.
    #[arg(long, value_name = "DIR")]
    out: Option<PathBuf>,
    /// Overlook the rules whose names start with this.
    #[arg(long, value_name = "RULE")]
    ignore: Vec<String>,
    /// List the actions, their refusals, and the components' forbidden and invalid requests.
    #[arg(long)]
    verbose: bool,
    #[command(flatten)]
    budget: Budget,
}

impl Search {
    /// Searches and prints. Returns whether all seeds passed.
    ///
    /// # Errors
    /// If a run cannot be started or a script cannot be written.
    pub fn run(&self) -> Result<bool> {
        if let Some(out) = &self.out {
            fs::create_dir_all(out).with_context(|| format!("failed to create {}", out.display()))?;
        }
        let options = Options { ignore: self.ignore.clone(), ..Options::default() };
        let (began, summary) = (Instant::now(), Mutex::new(Summary::default()));
        let count = self.seeds.unwrap_or(if self.time.is_some() { u64::MAX } else { 100 });
        let seeds = (0..count).map_while(|offset| self.from.checked_add(offset)).take_while(|_| {
            self.time.is_none_or(|time| began.elapsed() < time)
                && (self.keep_going || summary.lock().by_rule.is_empty())
        });
        let searched = self.in_parallel(seeds, |seed| try_seed(seed, &options, &summary));
        let summary = summary.into_inner();
        summary.print(self.verbose);
        let kept = summary.by_rule.values().map(|failures| &failures.shortest);
        kept.clone().flatten().try_for_each(|failure| self.save(failure, ""))?;
        searched?;
        let shortest = kept.filter_map(|shortest| shortest.first());
        shortest.clone().for_each(|failure| print(self.replay(failure)));
        if !self.no_shorten {
            self.in_parallel(shortest, |failure| {
                let short = failure.shortened(&options, self.budget)?;
                print(format!("\n{short}").trim_end());
                self.save(&short, "-short")
            })?;
        }
        Ok(summary.by_rule.is_empty())
    }

    /// Works through items on `jobs` threads, until an interrupt or an error.
    fn in_parallel<T>(
        &self,
        items: impl Iterator<Item = T> + Send,
        work: impl Fn(T) -> Result<()> + Sync,
    ) -> Result<()> {
        let (items, error) = (Mutex::new(items), Mutex::new(None));
        let next = || items.lock().next().filter(|_| !child::is_interrupted() && error.lock().is_none());
        let jobs = self.jobs.unwrap_or_else(|| std::thread::available_parallelism().map_or(1, usize::from));
        std::thread::scope(|scope| {
            for _ in 0..jobs.max(1) {
                scope.spawn(|| {
                    if let Err(failed) = std::iter::from_fn(&next).try_for_each(&work) {
                        *error.lock() = Some(failed);
                    }
                });
            }
        });
        error.into_inner().map_or(Ok(()), Err)
    }

    fn replay(&self, Failure { script, violation, .. }: &Failure) -> String {
        let program = std::env::args().next().unwrap_or_default();
        let ignored: String = self.ignore.iter().map(|rule| format!(" --ignore {rule}")).collect();
        format!("Replay {}: {program} run {} --trace{ignored}", violation.rule, script.seed)
    }

    fn save(&self, failure: &Failure, suffix: &str) -> Result<()> {
        let Some(out) = &self.out else { return Ok(()) };
        let rule = failure.violation.rule.replace(|c: char| !c.is_ascii_alphanumeric(), "-");
        let path = out.join(format!("{rule}-{}{suffix}.yaml", failure.script.seed));
        fs::write(&path, failure.to_string()).with_context(|| format!("failed to write {}", path.display()))
    }
}

fn try_seed(seed: u64, options: &Options, summary: &Mutex<Summary>) -> Result<()> {
    let script = generate::script(seed);
    let Some(mut outcome) = audited(&script, options).with_context(|| format!("seed {seed}"))? else {
        return Ok(());
    };
    // A run cannot overlook its own hang or crash.
    outcome.violation.take_if(|violation| options.ignores(violation));
    let mut summary = summary.lock();
    if let Some(failure) = Failure::of(&script, &outcome) {
        print(format_args!("seed {seed}: {}", failure.headline()));
        summary.add_failure(failure);
    }
    summary.seeds += 1;
    summary.statistics.add(outcome.statistics);
    Ok(())
}

/// Runs a script, and now and then checks that a second run is the same.
fn audited(script: &Script, options: &Options) -> Result<Option<Outcome>> {
    let Some(mut first) = child::run(script, options)? else { return Ok(None) };
    if script.seed.is_multiple_of(AUDIT_INTERVAL)
        && first.steps.is_some()
        && let Some(second) = child::run(script, options)?
    {
        let detail = || format!("two runs have the digests {:016x} and {:016x}", first.digest, second.digest);
        let differs = require(first.digest == second.digest, NONDETERMINISM, detail).err();
        first.violation = differs.filter(|violation| !options.ignores(violation)).or(first.violation);
    }
    Ok(Some(first))
}
