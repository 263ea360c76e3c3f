//! Rewrites the marked regions of docs/performance.md and the README.
//!
//! A region is the text between `<!-- figures: NAME -->` and `<!-- end -->`. A table without a region is not published.
//! When the page's line about commit and machine changes, what the records lack keeps its values and is marked as earlier.

use super::records::Records;
use super::{headlines, table};
use anyhow::{Context, Result, bail};
use isopod_figures::Table;

const BEGIN: &str = "<!-- figures: ";
const END: &str = "<!-- end -->";
/// The region with the commit and the machine.
const ORIGIN: &str = "origin";
/// The README's region with the machine.
const MACHINE: &str = "machine";
/// The region that both pages have.
const HEADLINES: &str = "headlines";
/// The caption of a table that is not of the page's commit and machine.
const EARLIER_TABLE: &str = "*Earlier figures, of another commit or machine.*";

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

fn region<'a>(page: &'a str, name: &str) -> Result<&'a str> {
    let text = page.split_once(&format!("{BEGIN}{name} -->\n")).and_then(|(_, rest)| rest.split_once(END));
    Ok(text.with_context(|| format!("the region {name} is missing"))?.0.trim())
}

pub(super) fn performance(page: &str, records: &Records) -> Result<String> {
    let origin = records.origin.to_string();
    let is_current = region(page, ORIGIN)? == origin;
    rewrite(page, |name, text| match name {
        ORIGIN => Ok(origin.clone()),
        HEADLINES => Ok(headlines::update(text, records, is_current)),
        _ => {
            let table: Table = serde_json::from_value(name.into())?;
            Ok(match records.tables.get(&table) {
                Some(rows) => table::render(rows),
                None if is_current || text.starts_with(EARLIER_TABLE) => text.to_owned(),
                None => format!("{EARLIER_TABLE}\n\n{text}"),
            })
        }
    })
}

/// Repeats the headlines of the page that [`performance`] has written.
pub(super) fn readme(page: &str, performance: &str, records: &Records) -> Result<String> {
    rewrite(page, |name, _| match name {
        MACHINE => Ok(format!("Measured with {} on {}.", records.origin.build, records.origin.machine)),
        HEADLINES => Ok(region(performance, HEADLINES)?.to_owned()),
        _ => bail!("unknown region {name}"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::figures::origin::Build;
    use crate::figures::records::tests::{origin, run};
    use isopod_figures::{Headline, Row, Unit};

    const PAGE: &str = "\
# Performance
<!-- figures: origin -->

Commit: `aaaaaaaa`; machine: 8 cores.

<!-- end -->
<!-- figures: Node -->

*Earlier figures, of another commit or machine.*

| node |

<!-- end -->
Prose.
<!-- figures: Metrics -->

| metrics |

<!-- end -->
";
    const COMMITTED_PAGE: &str = include_str!("../../../../../docs/performance.md");
    const COMMITTED_README: &str = include_str!("../../../../../README.md");

    fn records(build: Build, rows: Vec<Row>) -> Records {
        Records::parse(&run(&origin("0123456789abcdef", build), rows)).unwrap()
    }

    fn startup(milliseconds: f64) -> Row {
        Table::Node.row("startup").result(milliseconds, Unit::Milliseconds).headline(Headline::Startup)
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

*Earlier figures, of another commit or machine.*

| metrics |

<!-- end -->
";
        let records = records(Build::Make, vec![startup(123.0), Table::Bind.row("not published")]);
        assert_eq!(performance(PAGE, &records).unwrap(), expected);
        assert_eq!(performance(expected, &records).unwrap(), expected);
    }

    #[test]
    fn unknown_and_unterminated_regions_are_refused() {
        let records = records(Build::Make, vec![startup(123.0)]);
        let error = |page: &str| format!("{:#}", performance(page, &records).unwrap_err());
        assert!(error(&PAGE.replace("Metrics", "Metric")).contains("unknown variant `Metric`"));
        assert!(error(&PAGE.replacen(END, "", 1)).contains("origin has no end"));
    }

    #[test]
    fn readme_gets_the_headlines_the_build_and_the_machine() {
        let published = records(Build::Published, vec![startup(45.0)]);
        let page = performance(COMMITTED_PAGE, &published).unwrap();
        let readme = readme(COMMITTED_README, &page, &published).unwrap();
        assert!(readme.contains("| 45 ms |") && readme.contains("with PGO on 2 cores."), "{readme}");
        assert!(!readme.contains("01234567"), "{readme}");
    }

    #[test]
    fn committed_readme_repeats_the_headlines() {
        assert_eq!(region(COMMITTED_README, HEADLINES).unwrap(), region(COMMITTED_PAGE, HEADLINES).unwrap());
    }
}
