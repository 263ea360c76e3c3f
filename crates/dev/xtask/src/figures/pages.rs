//! Rewrites the marked regions of docs/performance.md and the README.
//!
//! A region is the text between `<!-- figures: NAME -->` and `<!-- end -->`. What the records lack keeps its values and
//! is marked as earlier, since the page's one line about commit, build and machine no longer describes it.

use super::origin::{Build, Origin};
use super::records::Records;
use super::table;
use anyhow::{Context, Result, bail, ensure};
use isopod_figures::{Headline, Table};

const BEGIN: &str = "<!-- figures: ";
const END: &str = "<!-- end -->";
/// The region with the commit, build and machine.
const ORIGIN: &str = "origin";
/// The README's region.
const HEADLINES: &str = "headlines";
/// Begins the caption of a table that is not of the page's commit.
const EARLIER_TABLE: &str = "*Earlier figures";
/// Ends such a cell of the README.
const EARLIER_CELL: &str = " (earlier commit)";
const NOT_MEASURED: &str = "not measured";

/// Replaces the text of each region by the result of `change` for its name and text.
fn rewrite(mut page: &str, mut change: impl FnMut(&str, &str) -> Result<String>) -> Result<String> {
    let mut new = String::new();
    while let Some((before, rest)) = page.split_once(BEGIN) {
        let (name, rest) = rest.split_once(" -->\n").context("a marker does not end its line")?;
        let region = rest.split_once(END).filter(|(text, _)| !text.contains(BEGIN));
        let (text, after) = region.with_context(|| format!("the region {name} has no end"))?;
        new += &format!("{before}{BEGIN}{name} -->\n\n{}\n\n{END}", change(name, text.trim())?.trim());
        page = after;
    }
    Ok(new + page)
}

pub(super) fn performance(page: &str, records: &Records) -> Result<String> {
    let (mut unwritten, mut earlier_origin) = (records.tables.clone(), None);
    let page = rewrite(page, |name, text| {
        if name == ORIGIN {
            earlier_origin = Some(text.to_owned());
            return Ok(records.origin.to_string());
        }
        let earlier_origin = earlier_origin.as_deref().context("no origin precedes the tables")?;
        let table: Table = serde_json::from_value(name.into())?;
        if let Some(rows) = unwritten.remove(&table) {
            return Ok(table::render(&rows));
        }
        if text.starts_with(EARLIER_TABLE) {
            return Ok(text.to_owned());
        }
        let build = Origin::build_in(earlier_origin).with_context(|| format!("{name} has no known build"))?;
        Ok(format!("{EARLIER_TABLE}; build: {build}.*\n\n{text}"))
    })?;
    ensure!(unwritten.is_empty(), "these tables have no region: {:?}", unwritten.keys());
    Ok(page)
}

/// Fills the second column, which is for the binary of the quick start. Another build changes nothing.
pub(super) fn readme(page: &str, records: &Records) -> Result<String> {
    if records.origin.build != Build::Make {
        return Ok(page.to_owned());
    }
    rewrite(page, |name, text| match name {
        ORIGIN => Ok(records.origin.to_string()),
        HEADLINES => {
            Headline::ALL.into_iter().try_fold(text.to_owned(), |text, row| headline(&text, row, records))
        }
        _ => bail!("unknown region {name}"),
    })
}

fn headline(table: &str, headline: Headline, records: &Records) -> Result<String> {
    let start = format!("| {} | ", headline.label());
    let (before, rest) = table.split_once(&start).with_context(|| format!("no line begins with {start}"))?;
    let (old, after) = rest.split_once(" |").with_context(|| format!("nothing follows {start}"))?;
    let mut figures = records.tables.values().flatten().flat_map(|row| &row.figures);
    let cell = match figures.find(|figure| figure.headline == Some(headline)) {
        Some(figure) => figure.text(),
        None if old == NOT_MEASURED || old.ends_with(EARLIER_CELL) => old.to_owned(),
        None => format!("{old}{EARLIER_CELL}"),
    };
    Ok(format!("{before}{start}{cell} |{after}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::figures::records::tests::{origin, run};
    use isopod_figures::{Row, Unit};

    const PAGE: &str = "\
# Performance
<!-- figures: origin -->

Commit: `aaaaaaaa`; build: PGO; machine: 8 cores.

<!-- end -->
<!-- figures: Node -->

*Earlier figures; build: other.*

| node |

<!-- end -->
Prose.
<!-- figures: Metrics -->

| metrics |

<!-- end -->
";

    fn records(build: Build, rows: Vec<Row>) -> Records {
        Records::parse(&run(&origin("0123456789abcdef", build), rows)).unwrap()
    }

    fn startup() -> Row {
        Table::Node.row("startup").result(123.0, Unit::Milliseconds).headline(Headline::Startup)
    }

    #[test]
    fn partial_run_marks_the_other_tables_as_earlier_once() {
        let expected = "\
# Performance
<!-- figures: origin -->

Commit: `01234567`; build: `make build`; machine: 2 cores.

<!-- end -->
<!-- figures: Node -->

| Measurement | Result |
|---|---|
| startup | 123 ms |

<!-- end -->
Prose.
<!-- figures: Metrics -->

*Earlier figures; build: PGO.*

| metrics |

<!-- end -->
";
        let records = records(Build::Make, vec![startup()]);
        assert_eq!(performance(PAGE, &records).unwrap(), expected);
        assert_eq!(performance(expected, &records).unwrap(), expected);
    }

    #[test]
    fn missing_unknown_and_unterminated_regions_are_refused() {
        let error = |page: &str, row| {
            format!("{:#}", performance(page, &records(Build::Make, vec![row])).unwrap_err())
        };
        assert!(error(PAGE, Table::Bind.row("a")).contains("have no region: [Bind]"));
        assert!(error(&PAGE.replace("Metrics", "Metric"), startup()).contains("unknown variant `Metric`"));
        assert!(error(&PAGE.replacen(END, "", 1), startup()).contains("origin has no end"));
    }

    #[test]
    fn committed_page_has_only_known_and_attributed_tables() {
        let page = include_str!("../../../../../docs/performance.md");
        let new = performance(page, &records(Build::Make, vec![startup()])).unwrap();
        assert_eq!(new.matches(EARLIER_TABLE).count(), page.matches(BEGIN).count() - 2);
    }

    #[test]
    fn readme_column_takes_only_figures_of_make_build() {
        let page = include_str!("../../../../../README.md");
        let other = records(Build::Other("PGO".to_owned()), vec![startup()]);
        assert_eq!(readme(page, &other).unwrap(), page);

        let cell = |text: &str| format!("| {} | {text} |", Headline::Startup.label());
        let measured = readme(page, &records(Build::Make, vec![startup()])).unwrap();
        assert!(measured.contains(&cell("123 ms")) && measured.contains("`01234567`"), "{measured}");
        let without = records(Build::Make, Vec::new());
        let later = readme(&measured, &without).unwrap();
        assert!(later.contains(&cell("123 ms (earlier commit)")), "{later}");
        assert_eq!(readme(&later, &without).unwrap(), later);
    }
}
