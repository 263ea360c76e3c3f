//! The table of headline figures, which has one column for `make build` and one for the published build.

use super::origin::Build;
use super::records::Records;
use isopod_figures::Headline;

const HEAD: &str = "| Measurement | `make build` | Published build |\n|---|---|---|";
/// The builds of the columns.
const BUILDS: [Build; 2] = [Build::Make, Build::Published];
/// Ends a cell that is not of the page's commit and machine.
const EARLIER: &str = " (earlier figure)";
const NOT_MEASURED: &str = "not measured";

/// Fills the column of the records' build. `is_current` says whether the table is of their commit and machine.
pub(super) fn update(table: &str, records: &Records, is_current: bool) -> String {
    let line = |headline: Headline| {
        let start = format!("| {} | ", headline.label());
        let old = table.lines().find_map(|line| line.strip_prefix(&start)?.strip_suffix(" |"));
        let mut old = old.into_iter().flat_map(|cells| cells.split(" | "));
        let mut figures = records.tables.values().flatten().flat_map(|row| &row.figures);
        let measured = figures.find(|figure| figure.headline == Some(headline));
        let cells = BUILDS.map(|build| {
            let old = old.next().unwrap_or(NOT_MEASURED);
            match measured.filter(|_| build == records.origin.build) {
                Some(figure) => figure.text(),
                None if is_current || old == NOT_MEASURED || old.ends_with(EARLIER) => old.to_owned(),
                None => format!("{old}{EARLIER}"),
            }
        });
        format!("\n{start}{} |", cells.join(" | "))
    };
    HEAD.to_owned() + &Headline::ALL.map(line).concat()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::figures::records::tests::{origin, run};
    use isopod_figures::{Table, Unit};

    fn startup(build: Build, milliseconds: f64) -> Records {
        let row = Table::Node.row("startup").result(milliseconds, Unit::Milliseconds);
        Records::parse(&run(&origin("abc", build), vec![row.headline(Headline::Startup)])).unwrap()
    }

    fn cells(table: &str) -> &str {
        table.lines().find_map(|line| line.split_once(Headline::Startup.label())).unwrap().1
    }

    #[test]
    fn each_build_fills_its_own_column() {
        let table = update("", &startup(Build::Make, 200.0), false);
        assert_eq!(cells(&table), " | 200 ms | not measured |");
        let table = update(&table, &startup(Build::Published, 150.0), true);
        assert_eq!(cells(&table), " | 200 ms | 150 ms |");
        assert_eq!(table.lines().count(), 2 + Headline::ALL.len());
    }

    #[test]
    fn new_commit_marks_the_other_column_as_earlier_once() {
        let mut table = update("", &startup(Build::Published, 150.0), false);
        for _ in 0..2 {
            table = update(&table, &startup(Build::Make, 190.0), false);
            assert_eq!(cells(&table), " | 190 ms | 150 ms (earlier figure) |");
        }
    }
}
