//! Renders rows as a Markdown table. Lines and columns keep the order in which they were first reported.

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

/// The budgets of a line. If it has several figures with one, those that miss it are named.
fn budgets(figures: &[&Figure]) -> String {
    let limits = distinct(figures.iter().filter_map(|figure| figure.budget_text())).join("; ");
    let missed: Vec<&str> =
        figures.iter().filter(|figure| figure.is_missed()).map(|figure| figure.column.as_str()).collect();
    if missed.is_empty() {
        limits
    } else if figures.iter().filter(|figure| figure.budget.is_some()).count() == 1 {
        format!("{limits}: **missed**")
    } else {
        format!("{limits}: **missed** ({})", missed.join("; "))
    }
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
    let all = || rows.iter().flat_map(|row| &row.figures);
    let columns = distinct(all().map(|figure| figure.column.as_str()));
    let has_budgets = all().any(|figure| figure.budget.is_some());
    let mut titles = vec!["Measurement"];
    titles.extend(&columns);
    titles.extend(has_budgets.then_some("Budget"));
    let mut text = format!("{}|{}\n", line(&titles), "---|".repeat(titles.len()));
    for label in distinct(rows.iter().map(|row| row.label.as_str())) {
        let figures: Vec<&Figure> =
            rows.iter().filter(|row| row.label == label).flat_map(|row| &row.figures).collect();
        let mut cells = vec![label.to_owned()];
        for column in &columns {
            let figure = figures.iter().find(|figure| figure.column == *column);
            cells.push(figure.map(|figure| figure.text()).unwrap_or_default());
        }
        cells.extend(has_budgets.then(|| budgets(&figures)));
        text += &line(&cells);
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use isopod_figures::{Table, Unit};

    #[test]
    fn rows_with_one_label_share_a_line_and_missed_budgets_are_marked() {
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
| Measurement | nftables | userspace | Budget |
|---|---|---|---|
| sync | 0.63 s | 0.15 s | 0.5 s: **missed** (nftables) |
| change | 2 s | | 1 s: **missed** |
| start | | 0.25 s | 1 s |
| stop | | 3 s | |
";
        assert_eq!(render(&rows), expected);
    }
}
