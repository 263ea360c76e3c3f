//! The results of benchmarks, as rows of the tables in docs/performance.md.
//!
//! [`Row::report`] prints a row. If the benchmark has the argument `--record=FILE`, it also appends the row to that file
//! as a line of JSON, from which `cargo xtask figures` writes the page.
//!
//! ```
//! use isopod_figures::{Table, Unit};
//!
//! let row = Table::Node.row("startup").result(175.2, Unit::Milliseconds).at_most(150.0);
//! assert_eq!(row.to_string(), "startup: 175 ms (budget 150 ms, missed)");
//! ```
#![warn(missing_docs)]

mod table;
mod unit;

pub use table::{Headline, Table};
pub use unit::{Unit, number};

use serde::{Deserialize, Serialize};
use std::fmt;
use std::io::Write;

/// The argument that names the file of records. Benchmarks ignore arguments that begin with a dash.
const RECORD: &str = "--record=";
/// The column of a row that has one figure.
const RESULT: &str = "Result";

/// Whether the rows are only compared with those of an earlier release, and no page is written.
pub fn is_beside_release() -> bool {
    std::env::args().any(|word| word == "--beside-release")
}

/// A design target, in the unit of its figure.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub enum Budget {
    /// An upper limit, as for a latency.
    AtMost(f64),
    /// A lower limit, as for a rate.
    AtLeast(f64),
}

/// A measured value: one cell of a table.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Figure {
    /// The title of its column.
    pub column: String,
    /// The value, in `unit`.
    pub value: f64,
    /// The unit of the value and of the budget.
    pub unit: Unit,
    /// Its design target.
    pub budget: Option<Budget>,
    /// The row of the README that repeats it.
    pub headline: Option<Headline>,
}

impl Figure {
    /// The value with its unit.
    pub fn text(&self) -> String {
        self.unit.format(self.value)
    }

    /// The budget with its unit.
    pub fn budget_text(&self) -> Option<String> {
        self.budget.map(|(Budget::AtMost(limit) | Budget::AtLeast(limit))| self.unit.format(limit))
    }

    /// Whether the value is on the wrong side of its budget.
    pub fn is_missed(&self) -> bool {
        match self.budget {
            Some(Budget::AtMost(limit)) => self.value > limit,
            Some(Budget::AtLeast(limit)) => self.value < limit,
            None => false,
        }
    }
}

/// Figures of one measurement. Rows with the same table and label share a line of the table.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[must_use = "call `report` to print and record the row"]
pub struct Row {
    /// The table that has it.
    pub table: Table,
    /// What was measured: the first cell.
    pub label: String,
    /// The other cells.
    pub figures: Vec<Figure>,
}

impl Row {
    /// Adds a figure in the column with this title.
    pub fn column(mut self, column: &str, value: f64, unit: Unit) -> Self {
        self.figures.push(Figure { column: column.to_owned(), value, unit, budget: None, headline: None });
        self
    }

    /// Adds a figure in the column "Result".
    pub fn result(self, value: f64, unit: Unit) -> Self {
        self.column(RESULT, value, unit)
    }

    /// Sets an upper limit for the figure that was added last.
    pub fn at_most(self, limit: impl Into<Option<f64>>) -> Self {
        self.with_last(|figure| figure.budget = limit.into().map(Budget::AtMost))
    }

    /// Sets a lower limit for the figure that was added last.
    pub fn at_least(self, limit: impl Into<Option<f64>>) -> Self {
        self.with_last(|figure| figure.budget = limit.into().map(Budget::AtLeast))
    }

    /// Repeats the figure that was added last in the README.
    pub fn headline(self, headline: impl Into<Option<Headline>>) -> Self {
        self.with_last(|figure| figure.headline = headline.into())
    }

    fn with_last(mut self, change: impl FnOnce(&mut Figure)) -> Self {
        change(self.figures.last_mut().expect("a figure is added before its properties"));
        self
    }

    /// Prints the row, and [records](Self::record) it.
    pub fn report(self) {
        println!("{self}");
        self.record();
    }

    /// Appends the row to the file of `--record=FILE`, if the program has that argument.
    ///
    /// # Panics
    /// If the file cannot be written, since the rest of the run would be lost too.
    pub fn record(self) {
        let Some(path) = std::env::args().find_map(|word| word.strip_prefix(RECORD).map(str::to_owned))
        else {
            return;
        };
        let file = std::fs::File::options().create(true).append(true).open(&path);
        if let Err(error) = file.and_then(|mut file| file.write_all(self.into_line().as_bytes())) {
            panic!("failed to write {path}: {error}");
        }
    }

    /// A line of the file of records. JSON has no number for a ratio to zero, so such a cell stays empty.
    pub fn into_line(mut self) -> String {
        self.figures.retain(|figure| figure.value.is_finite());
        serde_json::to_string(&self).expect("a row has no map with other keys than strings") + "\n"
    }
}

impl fmt::Display for Row {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:", self.label)?;
        for (index, figure) in self.figures.iter().enumerate() {
            f.write_str(if index == 0 { " " } else { "; " })?;
            if figure.column != RESULT {
                write!(f, "{} ", figure.column)?;
            }
            f.write_str(&figure.text())?;
            if let Some(budget) = figure.budget_text() {
                write!(f, " (budget {budget}{})", if figure.is_missed() { ", missed" } else { "" })?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn budget_is_missed_only_beyond_its_limit() {
        let row = || Table::Node.row("a").result(3.0, Unit::Times);
        let is_missed = |row: Row| row.figures[0].is_missed();
        assert_eq!([2.9, 3.0, 3.1].map(|limit| is_missed(row().at_most(limit))), [true, false, false]);
        assert_eq!([2.9, 3.0, 3.1].map(|limit| is_missed(row().at_least(limit))), [false, false, true]);
        assert!(!is_missed(row().at_most(None)));
    }

    #[test]
    fn printed_row_names_its_columns() {
        let row = Table::Store.row("puts").column("isopod", 33_322.4, Unit::PerSecond);
        let row = row.column("Ratio", 2.2, Unit::Times).at_least(2.0);
        assert_eq!(row.to_string(), "puts: isopod 33,322/s; Ratio 2.2× (budget 2×)");
    }

    #[test]
    fn recorded_row_is_read_back_without_infinite_figures() {
        let row = Table::Node.row("a").result(1.5, Unit::Seconds).at_most(1.0).headline(Headline::Startup);
        let line = row.clone().column("Ratio", f64::INFINITY, Unit::Times).into_line();
        assert_eq!(serde_json::from_str::<Row>(&line).unwrap(), row);
    }
}
