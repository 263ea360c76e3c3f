//! Merges the tables of several releases into one, in which a line that not all of them have ends in `r=RELEASES`.

use anyhow::{Context, Result, ensure};
use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::ops::RangeInclusive;

/// The start of the comment that names the releases in a table.
const RELEASES: &str = "# A line that ends in r=FIRST-LAST is only in those minor releases. All: ";

/// A line, with the releases that have it and the lines that belong to it.
struct Line {
    text: String,
    releases: BTreeSet<u8>,
    children: Vec<Line>,
}

/// Fields belong to types and those to packages; subresources and deprecations belong to resources.
fn level(line: &str) -> u8 {
    match line.split(' ').next() {
        Some("") => 2,
        Some("T" | "E" | "S" | "D") => 1,
        _ => 0,
    }
}

fn parse(text: &str, all: &RangeInclusive<u8>) -> Result<Vec<Line>> {
    let mut roots: Vec<Line> = Vec::new();
    for line in text.lines().filter(|line| !line.starts_with('#')) {
        let (text, spans) = line.rsplit_once(" r=").unwrap_or((line, "-"));
        let mut releases = BTreeSet::new();
        for span in spans.split(',') {
            releases.extend(parse_span(span, all).with_context(|| format!("releases of {line:?}"))?);
        }
        let mut siblings = &mut roots;
        for _ in 0..level(text) {
            siblings = &mut siblings.last_mut().with_context(|| format!("{line:?} has no parent"))?.children;
        }
        siblings.push(Line { text: text.to_owned(), releases, children: Vec::new() });
    }
    Ok(roots)
}

fn parse_span(span: &str, all: &RangeInclusive<u8>) -> Option<RangeInclusive<u8>> {
    let (first, last) = span.split_once('-').unwrap_or((span, span));
    let bound = |text: &str, open: u8| if text.is_empty() { Some(open) } else { text.parse().ok() };
    Some(bound(first, *all.start())?..=bound(last, *all.end())?)
}

fn forget(lines: &mut Vec<Line>, minor: u8) {
    lines.retain_mut(|line| {
        line.releases.remove(&minor);
        forget(&mut line.children, minor);
        !line.releases.is_empty()
    });
}

fn merge(lines: &mut Vec<Line>, new: Vec<Line>) {
    let mut next = 0;
    for line in new {
        match lines.iter().position(|known| known.text == line.text) {
            Some(at) => {
                lines[at].releases.extend(line.releases);
                merge(&mut lines[at].children, line.children);
                next = at + 1;
            }
            None => {
                // A line that has changed goes after its earlier forms.
                let name = |text: &str| text.split(' ').take(name_words(text)).collect::<Vec<_>>().join(" ");
                let earlier = lines.iter().rposition(|known| name(&known.text) == name(&line.text));
                next = earlier.map_or(next, |at| at + 1);
                lines.insert(next, line);
                next += 1;
            }
        }
    }
}

/// How many words at the start of a line identify its subject.
fn name_words(line: &str) -> usize {
    match line.split(' ').next() {
        Some("R") => 4,
        Some("" | "P" | "T" | "E" | "S" | "G") => 2,
        _ => 1,
    }
}

fn render(lines: &[Line], all: &RangeInclusive<u8>, out: &mut String) -> Result<()> {
    for line in lines {
        let has = |minor: u8| line.releases.contains(&minor);
        let span = |first: &u8| {
            let last = (*first..).take_while(|minor| has(*minor)).last().unwrap_or(*first);
            match (first == all.start(), last == *all.end()) {
                (true, true) => "-".to_owned(),
                (true, false) => format!("-{last}"),
                (false, true) => format!("{first}-"),
                (false, false) if *first == last => last.to_string(),
                (false, false) => format!("{first}-{last}"),
            }
        };
        let spans: Vec<String> = line.releases.iter().filter(|minor| !has(**minor - 1)).map(span).collect();
        match spans.join(",").as_str() {
            "-" => writeln!(out, "{}", line.text)?,
            spans => writeln!(out, "{} r={spans}", line.text)?,
        }
        render(&line.children, all, out)?;
    }
    Ok(())
}

/// The `committed` table, with `table` as what it says about the release `minor`.
pub(super) fn enter(committed: &str, minor: u8, table: &str) -> Result<String> {
    let only = minor..=minor;
    let known = committed.lines().find_map(|line| parse_span(line.strip_prefix(RELEASES)?, &only));
    let mut lines = known.as_ref().map_or(Ok(Vec::new()), |known| parse(committed, known))?;
    let (first, last) = known.unwrap_or(only.clone()).into_inner();
    ensure!((first - 1..=last + 1).contains(&minor), "the table has 1.{first} to 1.{last}: leave no gap");
    forget(&mut lines, minor);
    merge(&mut lines, parse(table, &only)?);
    let all = first.min(minor)..=last.max(minor);
    let header = table.lines().take_while(|line| line.starts_with('#'));
    let mut out: String = header.flat_map(|line| [line, "\n"]).collect();
    writeln!(out, "{RELEASES}{}-{}", all.start(), all.end())?;
    render(&lines, &all, &mut out)?;
    Ok(out)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_that_differ_between_releases_name_theirs() {
        let tables = [
            (34, "P a\nT X\n old 1 bool\n same 2 bool\n back 3 bool\n"),
            (35, "P a\nT X\n same 2 bool\nT Y\n same 2 bool\n"),
            (36, "P a\nT X\n same 2 bool ?\n back 3 bool\n"),
        ];
        let merged =
            tables.iter().fold(String::new(), |all, (minor, table)| enter(&all, *minor, table).unwrap());
        let want = "P a\nT X\n old 1 bool r=-34\n same 2 bool r=-35\n same 2 bool ? r=36-\n back 3 bool r=-34,36-\n\
                    T Y r=35\n same 2 bool r=35\n";
        assert_eq!(merged, format!("{RELEASES}34-36\n{want}"));
        assert_eq!(enter(&merged, 34, tables[0].1).unwrap(), merged);
        assert!(enter(&merged, 38, "").unwrap_err().to_string().contains("leave no gap"));
    }
}
