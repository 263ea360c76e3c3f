//! The manual: its links lead to a file, and to a heading that is there; its summary lists every page; and code that
//! sends its reader to a page names one that exists.

use std::collections::BTreeSet;
use std::path::Path;

use super::{check, files, root};

/// Lines outside of code blocks.
fn prose(text: &str) -> impl Iterator<Item = &str> {
    let mut code = false;
    text.lines().filter(move |line| {
        let fence = line.trim_start().starts_with("```");
        code ^= fence;
        !code && !fence
    })
}

/// The anchors of a page's headings, as GitHub and others make them.
fn anchors(text: &str) -> BTreeSet<String> {
    let anchor = |heading: &str| {
        let words = heading.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
        words.chars().filter(|c| c.is_alphanumeric() || matches!(c, '-' | '_')).collect()
    };
    prose(text).filter(|line| line.starts_with('#')).map(anchor).collect()
}

/// The targets of a page's links, but for those on the web.
fn links(text: &str) -> impl Iterator<Item = &str> {
    let of_line = |line| str::split(line, "](").skip(1).filter_map(|rest| rest.split_once(')'));
    prose(text).flat_map(of_line).map(|(target, _)| target).filter(|target| !target.contains("://"))
}

fn leads_somewhere(page: &Path, target: &str) -> bool {
    let (file, anchor) = target.split_once('#').unwrap_or((target, ""));
    let path = if file.is_empty() { page.to_owned() } else { page.with_file_name(file) };
    if anchor.is_empty() {
        return path.exists();
    }
    std::fs::read_to_string(path).is_ok_and(|text| anchors(&text).contains(anchor))
}

#[test]
fn markdown_links_resolve() {
    check("md", |page, text| {
        let dead: Vec<&str> =
            links(text).filter(|target| !leads_somewhere(&root().join(page), target)).collect();
        (!dead.is_empty()).then(|| format!("nothing is at {}", dead.join(", ")))
    });
}

#[test]
fn summary_lists_every_page() {
    let summary = root().join("docs/SUMMARY.md");
    let text = std::fs::read_to_string(&summary).expect("docs/SUMMARY.md");
    let listed: BTreeSet<_> = links(&text).map(|target| summary.with_file_name(target)).collect();
    let mut pages = Vec::new();
    files(&root().join("docs"), "md", &mut pages);
    pages.retain(|page| *page != summary && !listed.contains(page));
    assert!(pages.is_empty(), "docs/SUMMARY.md does not list {pages:?}");
}

#[test]
fn doc_pages_referenced_in_code_exist() {
    check("rs", |_, text| {
        let names = text.match_indices("docs/").filter_map(|(at, _)| Some(text[at..].split_once(".md")?.0));
        let mut names =
            names.filter(|name| name.chars().all(|c| c.is_ascii_alphanumeric() || "/-_".contains(c)));
        let missing = names.find(|name| !root().join(format!("{name}.md")).exists());
        missing.map(|name| format!("names {name}.md, which does not exist"))
    });
}

/// A task page is one with the heading "Steps". Words are counted as by `wc -w`.
fn task_page_problem(text: &str) -> Option<String> {
    let (_, steps) = text.split_once("\n## Steps\n")?;
    let words = text.split_whitespace().count();
    if words > 1_200 {
        return Some(format!("a task page has at most 1,200 words, and this one has {words}"));
    }
    let mut lines = prose(steps).take_while(|line| !line.starts_with("## "));
    (!lines.any(|line| line.starts_with("1. "))).then(|| "the steps are not numbered".to_owned())
}

#[test]
fn task_pages_are_short_and_have_numbered_steps() {
    assert_eq!(task_page_problem("# Task\n## Steps\n\n1. Run it.\n"), None);
    assert!(task_page_problem("# Task\n## Steps\n\nRun it.\n## Next steps\n1. Read.\n").is_some());
    assert!(task_page_problem(&format!("# Task\n## Steps\n1. {}", "word ".repeat(1_200))).is_some());
    check("md", |_, text| task_page_problem(text));
}

#[test]
fn readme_has_at_most_700_words() {
    let words =
        std::fs::read_to_string(root().join("README.md")).expect("README.md").split_whitespace().count();
    assert!(words <= 700, "the README has {words} words");
}
