//! Renders rows as a Markdown table. Lines and columns keep the order in which they were first reported.
//!
//! Budgets are left out: a benchmark prints them.

use isopod_figures::{Figure, Row};

/// The distinct items, in the order of their first occurrence.
fn distinct<T: PartialEq>(items: impl Iterator<Item = T>) -> Vec<T> {
    let mut found = Vec::new();
    for item in items {
        if !found.contains(&item) {
            found.push(item);
        }
    }
    found
}

fn line(cells: &[impl AsRef<str>]) -> String {
    let mut line = "|".to_owned();
    for cell in cells {
        line += format!(" {}", cell.as_ref()).trim_end();
        line += " |";
    }
    line + "\n"
}

pub(super) fn render(rows: &[Row]) -> String {
    let columns = distinct(rows.iter().flat_map(|row| &row.figures).map(|figure| figure.column.as_str()));
    let mut titles = vec!["Measurement"];
    titles.extend(&columns);
    let mut text = format!("{}|{}\n", line(&titles), "---|".repeat(titles.len()));
    for label in distinct(rows.iter().map(|row| row.label.as_str())) {
        let figures: Vec<&Figure> =
            rows.iter().filter(|row| row.label == label).flat_map(|row| &row.figures).collect();
        let mut cells = vec![label.to_owned()];
        for column in &columns {
            let figure = figures.iter().find(|figure| figure.column == *column);
            cells.push(figure.map(|figure| figure.text()).unwrap_or_default());
        }
        text += &line(&cells);
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use isopod_figures::{Table, Unit};

    #[test]
    fn rows_with_one_label_share_a_line_and_budgets_are_left_out() {
        let row = |label: &str, column: &str, value: f64| {
            Table::Services.row(label).column(column, value, Unit::Seconds)
        };
        let rows = [
            row("sync", "nftables", 0.63).at_most(0.5),
            row("change", "nftables", 2.0).at_most(1.0),
            row("sync", "userspace", 0.15).at_most(0.5),
            row("start", "userspace", 0.25).at_most(1.0),
            row("stop", "userspace", 3.0),
        ];
        let expected = "\
| Measurement | nftables | userspace |
|---|---|---|
| sync | 0.63 s | 0.15 s |
| change | 2 s | |
| start | | 0.25 s |
| stop | | 3 s |
";
        assert_eq!(render(&rows), expected);
    }
}
