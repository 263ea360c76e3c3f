//! What a search has done and found.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use super::child;
use super::failure::Failure;
use crate::run::outcome::{Counts, Statistics};
use crate::run::trace::print;

/// How many failures of a rule are kept.
const KEPT: usize = 3;

/// How many lines a table of counts has.
const LINES_MAX: usize = 40;

/// The sum of some runs.
#[derive(Default)]
pub(super) struct Summary {
    pub(super) seeds: u64,
    pub(super) statistics: Statistics,
    pub(super) by_rule: BTreeMap<String, Failures>,
}

/// The failures of one rule.
#[derive(Default)]
pub(super) struct Failures {
    count: u64,
    /// Those with the fewest steps before the violation, in that order.
    pub(super) shortest: Vec<Failure>,
}

impl Summary {
    pub(super) fn add_failure(&mut self, failure: Failure) {
        let Failures { count, shortest } = self.by_rule.entry(failure.violation.rule.clone()).or_default();
        *count += 1;
        shortest.push(failure);
        shortest.sort_by_key(|failure| (failure.begun, failure.script.seed));
        shortest.truncate(KEPT);
    }

    pub(super) fn print(&self, is_verbose: bool) {
        let Statistics { simulated, writes, pods, accepted, refused, refusals, rejected_requests } =
            &self.statistics;
        let all_refused: u64 = refused.values().sum();
        let actions = accepted.values().sum::<u64>() + all_refused;
        let failed: u64 = self.by_rule.values().map(|failures| failures.count).sum();
        print(format_args!(
            "{} seeds, {failed} failed; {:.1} h simulated in {:.1} s of CPU time; {writes} writes, {pods} pods; \
             {actions} actions, {:.1}% refused; {} requests of components forbidden or invalid",
            self.seeds,
            simulated.as_secs_f64() / 3600.0,
            child::cpu_time().as_secs_f64(),
            100.0 * all_refused as f64 / actions.max(1) as f64,
            rejected_requests.values().sum::<u64>(),
        ));
        if is_verbose {
            print_counts("Accepted actions", accepted);
            print_counts("Refused actions", refused);
            print_counts("Refusals", refusals);
            print_counts("Forbidden or invalid requests of components", rejected_requests);
        }
        let rules = self.by_rule.iter().map(|(rule, Failures { count, shortest })| {
            let seeds: Vec<_> = shortest.iter().map(|failure| failure.script.seed).collect();
            (format!("{rule}, such as seeds {seeds:?}"), *count)
        });
        print_counts("Broken rules", &rules.collect());
    }
}

fn print_counts(title: &str, counts: &Counts) {
    let mut lines: Vec<_> = counts.iter().collect();
    lines.sort_by_key(|(_, count)| Reverse(**count));
    if !lines.is_empty() {
        print(format_args!("{title}:"));
    }
    lines.iter().take(LINES_MAX).for_each(|(text, count)| print(format_args!("{count:8} {text}")));
    if lines.len() > LINES_MAX {
        print(format_args!("and {} more", lines.len() - LINES_MAX));
    }
}
