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
        let dead: Vec<&str> = links(text).filter(|target| !leads_somewhere(page, target)).collect();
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
