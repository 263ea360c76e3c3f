//! The table of headline figures, which the README repeats.

use super::records::Records;
use isopod_figures::Headline;

const HEAD: &str = "| Measurement (less is better) | Result |\n|---|---|";
/// Ends a cell that is not of the page's commit, build and machine.
const EARLIER: &str = " (earlier figure)";
const NOT_MEASURED: &str = "not measured";

/// Fills in what the records have. `is_current` says whether the table is of their commit, build and machine.
pub(super) fn update(table: &str, records: &Records, is_current: bool) -> String {
    let line = |headline: Headline| {
        let start = format!("| {} | ", headline.label());
        let old = table.lines().find_map(|line| line.strip_prefix(&start)?.strip_suffix(" |"));
        let figures = records.tables.values().flatten().flat_map(|row| &row.figures);
        let figures = figures.filter(|figure| figure.headline == Some(headline));
        let cell = match (figures.max_by(|a, b| a.value.total_cmp(&b.value)), old.unwrap_or(NOT_MEASURED)) {
            (Some(figure), _) => figure.text() + headline.comparison(),
            (None, old) if is_current || old == NOT_MEASURED || old.ends_with(EARLIER) => old.to_owned(),
            (None, old) => format!("{old}{EARLIER}"),
        };
        format!("\n{start}{cell} |")
    };
    HEAD.to_owned() + &Headline::ALL.map(line).concat()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::figures::origin::Build;
    use crate::figures::records::tests::{origin, run};
    use isopod_figures::{Table, Unit};

    fn records(headline: Headline, values: &[f64], unit: Unit) -> Records {
        let rows = values.iter().map(|value| Table::Node.row("any").result(*value, unit).headline(headline));
        Records::parse(&run(&origin("abc", Build::Make), rows.collect())).unwrap()
    }

    fn cell(table: &str, headline: Headline) -> &str {
        table.lines().find_map(|line| line.split_once(headline.label())).unwrap().1
    }

    #[test]
    fn a_ratio_says_which_side_is_better_and_the_longest_of_several_times_counts() {
        let table = update("", &records(Headline::CpuRatio, &[12.0], Unit::Times), false);
        let table = update(&table, &records(Headline::PowerLoss, &[2.0, 4.0, 3.0], Unit::Seconds), true);
        assert_eq!(
            [Headline::CpuRatio, Headline::PowerLoss, Headline::Startup].map(|row| cell(&table, row)),
            [" | 12× less CPU than upstream |", " | 4 s |", " | not measured |"]
        );
    }

    #[test]
    fn new_commit_marks_the_other_rows_as_earlier_once() {
        let mut table = update("", &records(Headline::Startup, &[150.0], Unit::Milliseconds), false);
        for _ in 0..2 {
            table = update(&table, &records(Headline::PodStartup, &[40.0], Unit::Milliseconds), false);
            assert_eq!(cell(&table, Headline::Startup), " | 150 ms (earlier figure) |");
        }
    }
}
