//! crates/ADVISORIES.md: each guarded class names a test, each other class gives a reason, and each named test exists.

use std::path::Path;

use super::root;

const HEADER: &str = "| Class | Advisories | Status | Tests or reason |";

/// Macros that turn a list of functions into tests.
const TEST_LISTS: [(&str, char); 2] = [("tests![", ']'), ("for_every_backend! {", '}')];

/// The text and the target of each link to a Rust file.
fn test_links(text: &str) -> impl Iterator<Item = (&str, &str)> {
    text.match_indices("](").filter_map(move |(at, _)| {
        let (name, target) = (text[..at].rsplit_once('[')?.1, text[at + 2..].split_once(')')?.0);
        target.ends_with(".rs").then_some((name, target))
    })
}

/// Whether `source` defines the function, and an attribute or a list in `parent` makes it a test.
fn defines_test(source: &str, parent: &str, name: &str) -> bool {
    let Some((before, _)) = source.split_once(&format!("fn {name}(")) else { return false };
    let above = before.rsplit_once('\n').map_or("", |(above, _)| above);
    let mut attributes = above.lines().rev().map(str::trim).take_while(|line| line.starts_with("#["));
    let mut lists =
        TEST_LISTS.iter().filter_map(|(start, end)| parent.split_once(*start)?.1.split(*end).next());
    attributes.any(|line| line == "#[test]" || line.starts_with("#[tokio::test"))
        || lists.any(|list| list.split(',').any(|listed| listed.trim() == name))
}

fn is_test_in(file: &Path, name: &str) -> bool {
    let read = |path: &Path| std::fs::read_to_string(path).unwrap_or_default();
    let parent = read(&file.with_file_name("main.rs")) + &read(&file.with_file_name("mod.rs"));
    defines_test(&read(file), &parent, name)
}

/// What is wrong with a row of a table of classes.
fn fault(row: &str, is_test: impl Fn(&str, &str) -> bool) -> Option<String> {
    let cells: Vec<&str> = row.trim_matches('|').split('|').map(str::trim).collect();
    let [class, _, status, evidence] = cells[..] else { return Some(format!("{row}: not four cells")) };
    if let Some((name, file)) = test_links(evidence).find(|(name, file)| !is_test(name, file)) {
        return Some(format!("{class}: {file} has no test {name}"));
    }
    match status {
        "Guarded" => test_links(evidence).next().is_none().then(|| format!("{class}: names no test")),
        "Not applicable" | "Open" => evidence.is_empty().then(|| format!("{class}: gives no reason")),
        _ => Some(format!("{class}: unknown status {status:?}")),
    }
}

#[test]
fn every_class_of_vulnerability_names_an_existing_test_or_a_reason() {
    let crates = root().join("crates");
    let page = std::fs::read_to_string(crates.join("ADVISORIES.md")).expect("crates/ADVISORIES.md");
    let (_, tables) = page.split_once(HEADER).expect("a table of classes");
    let is_row = |line: &&str| line.starts_with("| ") && *line != HEADER;
    let rows: Vec<&str> = tables.lines().filter(is_row).collect();
    assert!(!rows.is_empty());
    let faults: Vec<String> =
        rows.iter().filter_map(|row| fault(row, |name, file| is_test_in(&crates.join(file), name))).collect();
    assert!(faults.is_empty(), "\n{}", faults.join("\n"));
}

#[test]
fn a_class_without_a_test_or_a_reason_is_reported() {
    let source = "fn helper() {}\n\n#[test]\nfn plain() {}\nfn next() {}\n\n\
                  #[tokio::test(start_paused = true)]\nasync fn paused() {}\n\nasync fn listed() {}\n";
    let is_test = |name: &str, _: &str| defines_test(source, "tests![other, listed,];", name);
    for (status, evidence, want) in [
        ("Guarded", "[plain](a.rs), [paused](a.rs), [listed](a.rs)", None),
        ("Guarded", "[plain](a.rs), [absent](a.rs)", Some("c: a.rs has no test absent")),
        ("Guarded", "[helper](a.rs)", Some("c: a.rs has no test helper")),
        ("Guarded", "[next](a.rs)", Some("c: a.rs has no test next")),
        ("Guarded", "See [security](security.md).", Some("c: names no test")),
        ("Open", "As upstream.", None),
        ("Not applicable", "", Some("c: gives no reason")),
        ("Fixed", "[plain](a.rs)", Some("c: unknown status \"Fixed\"")),
    ] {
        assert_eq!(
            fault(&format!("| c | | {status} | {evidence} |"), is_test).as_deref(),
            want,
            "{evidence}"
        );
    }
}
