//! The file of records: lines of JSON, in which each run of a benchmark is its [`Origin`] followed by its rows.

use super::origin::Origin;
use anyhow::{Context, Result, ensure};
use isopod_figures::{Row, Table};
use serde::Deserialize;
use std::collections::{BTreeMap, BTreeSet};

#[derive(Deserialize)]
#[serde(untagged)]
enum Line {
    Origin(Origin),
    Row(Row),
}

/// Figures of one commit, build and machine.
#[derive(Debug)]
pub(super) struct Records {
    pub(super) origin: Origin,
    /// Each column of a table as the last run that measured it has recorded it.
    pub(super) tables: BTreeMap<Table, Vec<Row>>,
}

impl Records {
    pub(super) fn parse(text: &str) -> Result<Self> {
        let mut records: Option<Self> = None;
        let mut of_this_run = BTreeSet::new();
        for line in text.lines() {
            match serde_json::from_str(line).with_context(|| format!("invalid record {line}"))? {
                Line::Origin(origin) => {
                    let first = records
                        .get_or_insert_with(|| Self { origin: origin.clone(), tables: BTreeMap::new() });
                    ensure!(first.origin == origin, "two runs differ:\n{:?}\n{origin:?}", first.origin);
                    of_this_run.clear();
                }
                Line::Row(row) => {
                    let records = records.as_mut().context("a row has no commit, build and machine")?;
                    let rows = records.tables.entry(row.table).or_default();
                    for new in &row.figures {
                        if of_this_run.insert((row.table, new.column.clone())) {
                            rows.retain(|old| old.figures.iter().all(|figure| figure.column != new.column));
                        }
                    }
                    rows.push(row);
                }
            }
        }
        records.context("no benchmark has finished")
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use crate::figures::origin::Build;
    use isopod_figures::Unit;

    pub(in crate::figures) fn origin(commit: &str, build: Build) -> Origin {
        Origin { commit: commit.to_owned(), build, machine: "2 cores".to_owned() }
    }

    /// The lines of one run.
    pub(in crate::figures) fn run(origin: &Origin, rows: Vec<Row>) -> String {
        let rows: String = rows.into_iter().map(Row::into_line).collect();
        format!("{}\n{rows}", serde_json::to_string(origin).unwrap())
    }

    fn row(table: Table, label: &str) -> Row {
        table.row(label).result(1.0, Unit::Seconds)
    }

    #[test]
    fn later_run_replaces_only_the_tables_that_it_measures() {
        let origin = origin("abc", Build::Make);
        let first = run(&origin, vec![row(Table::Node, "old"), row(Table::Metrics, "kept")]);
        let second = run(&origin, vec![row(Table::Node, "new"), row(Table::Node, "next")]);
        let tables = Records::parse(&[first, second].concat()).unwrap().tables;
        assert_eq!(tables[&Table::Node], [row(Table::Node, "new"), row(Table::Node, "next")]);
        assert_eq!(tables[&Table::Metrics], [row(Table::Metrics, "kept")]);
    }

    #[test]
    fn runs_that_measure_different_columns_of_a_table_add_up() {
        let origin = origin("abc", Build::Make);
        let cell = |column, value| Table::ExternalEtcd.row("time").column(column, value, Unit::Seconds);
        let runs = [cell("a", 1.0), cell("b", 2.0), cell("a", 3.0)].map(|row| run(&origin, vec![row]));
        let tables = Records::parse(&runs.concat()).unwrap().tables;
        assert_eq!(tables[&Table::ExternalEtcd], [cell("b", 2.0), cell("a", 3.0)]);
    }

    #[test]
    fn runs_of_different_commits_builds_or_machines_are_refused() {
        let first = origin("abc", Build::Make);
        for other in [
            origin("abd", Build::Make),
            origin("abc", Build::Published),
            Origin { machine: "4 cores".to_owned(), ..first.clone() },
        ] {
            let text = [run(&first, Vec::new()), run(&other, Vec::new())].concat();
            let error = Records::parse(&text).unwrap_err();
            assert!(error.to_string().starts_with("two runs differ"), "{error}");
        }
    }

    #[test]
    fn records_without_an_origin_are_refused() {
        for text in [String::new(), row(Table::Node, "a").into_line(), "{\"commit\":".to_owned()] {
            assert!(Records::parse(&text).is_err(), "{text}");
        }
    }
}
