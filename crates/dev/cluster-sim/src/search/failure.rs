//! A script that breaks a rule, and its shortening within a budget.

use std::fmt;
use std::time::{Duration, Instant};

use anyhow::Result;
use isopod_api::duration;

use super::child;
use super::shorten::{Scope, Trial, shorten};
use crate::checks::Violation;
use crate::run::options::Options;
use crate::run::outcome::Outcome;
use crate::script::Script;

/// The rule that two runs of a script have the same writes.
pub(super) const NONDETERMINISM: &str = "nondeterminism";

/// What the shortening of one script may cost.
#[derive(Clone, Copy, Debug, clap::Args)]
pub struct Budget {
    /// The most runs that shorten one script.
    #[arg(long, value_name = "N", default_value_t = 400)]
    pub shorten_runs: u32,
    /// The longest time to shorten one script.
    #[arg(long, value_name = "DURATION", default_value = "3m", value_parser = duration::parse)]
    pub shorten_for: Duration,
}

/// A script with its violation. It is displayed as a script file, with the violation as a comment.
#[derive(Clone, Debug)]
pub struct Failure {
    /// What was run.
    pub script: Script,
    /// What it broke.
    pub violation: Violation,
    /// How many steps had begun by then.
    pub begun: usize,
}

impl Failure {
    /// The failure in an outcome of a script, if any.
    pub fn of(script: &Script, outcome: &Outcome) -> Option<Self> {
        let begun = outcome.steps.unwrap_or(script.steps.len());
        outcome.violation.clone().map(|violation| Self { script: script.clone(), violation, begun })
    }

    /// The shortest failure of the same rule that is found within the budget, or until an interrupt.
    ///
    /// # Errors
    /// If a run cannot be started.
    pub fn shortened(&self, options: &Options, budget: Budget) -> Result<Self> {
        let (began, mut runs, mut best) = (Instant::now(), 0, Ok(self.clone()));
        shorten(self.script.clone(), self.begun, Scope::of(&self.violation.rule), |script| {
            runs += 1;
            let is_spent = runs > budget.shorten_runs || began.elapsed() > budget.shorten_for;
            if is_spent || self.violation.rule == NONDETERMINISM {
                return Trial::Stop;
            }
            match child::run(script, options).map(|outcome| outcome.map(|outcome| Self::of(script, &outcome)))
            {
                Ok(Some(Some(failure))) if failure.violation.rule == self.violation.rule => {
                    let begun = failure.begun;
                    best = Ok(failure);
                    Trial::Fails(begun)
                }
                Ok(Some(_)) => Trial::Differs,
                Ok(None) => Trial::Stop,
                Err(error) => {
                    best = Err(error);
                    Trial::Stop
                }
            }
        });
        best
    }

    /// The rule and the detail on one line.
    pub fn headline(&self) -> String {
        format!("{}: {}", self.violation.rule, self.violation.detail.replace('\n', " "))
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "# {}\n{}", self.headline(), self.script)
    }
}
