//! Checks that each rule and dashboard query has data, or a documented reason to have none.

use super::manual::{Exceptions, SUFFIXES, covers};
use super::server::{Prometheus, Selector};
use super::stock::{Kind, Query};
use super::upstream;
use anyhow::Result;
use std::collections::{BTreeMap, BTreeSet};

/// What the queries returned.
#[derive(Default)]
pub(super) struct Coverage {
    pub(super) problems: BTreeSet<String>,
    /// The number of queries with each outcome.
    pub(super) outcomes: BTreeMap<Outcome, usize>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Outcome {
    Data,
    Documented,
    OtherProgram,
    Missing,
}

/// Evaluates every query. One that Prometheus rejects, as for a join with duplicate series, is an error.
pub(super) fn check(prometheus: &Prometheus, queries: &[Query], exceptions: &Exceptions) -> Result<Coverage> {
    let recorded: BTreeSet<&str> =
        queries.iter().filter(|query| query.kind == Kind::Record).map(|query| query.name.as_str()).collect();
    let mut coverage = Coverage::default();
    let mut selected: BTreeSet<Selector> = upstream::selectors()?.into_iter().collect();
    for query in queries {
        let has_result = !prometheus.values(&query.expression)?.is_empty();
        let mut selectors = prometheus.selectors(&query.expression)?;
        selectors.retain(|selector| !is_third_party_series(&selector.name));
        let (mut empty, mut unexplained) = (0, Vec::new());
        for selector in selectors.iter().filter(|_| query.about_kubernetes) {
            if !prometheus.has(&selector.to_string())? {
                empty += 1;
                // The rule that should record it is checked in its turn.
                let derived = recorded.contains(selector.name.as_str()) && !prometheus.has(&selector.name)?;
                if !derived && !exceptions.cover(selector) {
                    unexplained.push(format!("no series matches {selector}"));
                }
            }
        }
        // An alert has no result while all is well, so only its selectors must have data.
        let has_data = if query.kind == Kind::Alert { empty == 0 } else { has_result };
        let outcome = if !query.about_kubernetes || selectors.is_empty() {
            Outcome::OtherProgram
        } else if has_data {
            Outcome::Data
        } else if empty == 0 && !selectors.iter().any(|selector| exceptions.cover(selector)) {
            let expression: Vec<&str> = query.expression.split_whitespace().collect();
            coverage.problems.insert(format!("{}: no data for {}", query.name, expression.join(" ")));
            Outcome::Missing
        } else if unexplained.is_empty() {
            Outcome::Documented
        } else {
            coverage.problems.extend(unexplained);
            Outcome::Missing
        };
        *coverage.outcomes.entry(outcome).or_default() += 1;
        selected.extend(selectors);
    }
    coverage.problems.extend(outdated(prometheus, exceptions, &selected)?);
    Ok(coverage)
}

/// Whether a series is from kube-state-metrics, the node exporter or Prometheus. Recorded series have a colon.
fn is_third_party_series(name: &str) -> bool {
    !name.contains(':') && ["kube_", "node_", "ALERTS"].iter().any(|prefix| name.starts_with(prefix))
}

/// The entries of the manual's lists that are untrue or excuse nothing.
fn outdated(
    prometheus: &Prometheus,
    exceptions: &Exceptions,
    selected: &BTreeSet<Selector>,
) -> Result<Vec<String>> {
    let unused =
        exceptions.entries().filter(|entry| !selected.iter().any(|selector| covers(entry, selector)));
    let mut problems: Vec<String> =
        unused.map(|entry| format!("{entry} is listed, but nothing selects it")).collect();
    for entry in &exceptions.absent {
        for suffix in SUFFIXES {
            let mut series = Selector { name: format!("{}{suffix}", entry.name), ..entry.clone() };
            series.matchers.insert(r#"job!="node-exporter""#.to_owned());
            if prometheus.has(&series.to_string())? {
                problems.push(format!("{entry} is listed as absent, but has data"));
            }
        }
    }
    Ok(problems)
}
