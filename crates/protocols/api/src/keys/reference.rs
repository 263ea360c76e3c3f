//! Generates the reference page of the keys, and checks that the committed one is current.

use super::{RenamedKey, declarations};

const INTRODUCTION: &str = "\
# Labels and annotations

These are isopod's own labels, annotations, condition types and names.
isopod uses upstream's keys as upstream does.

Some keys have a legacy spelling under `isopod.dev`.
isopod always reads both spellings, and writes both unless the table says otherwise.
If an object has both with different values, the legacy one counts.

This page is generated from [the declarations of the keys](../crates/protocols/api/src/keys/mod.rs).
";

/// Each kind's section, in the order of the page.
const SECTIONS: [(Kind, &str); 5] = [
    (Kind::Label, "Labels"),
    (Kind::Annotation, "Annotations"),
    (Kind::Condition, "Condition types"),
    (Kind::Name, "Names of controllers, provisioners and types"),
    (Kind::Manager, "Values of managed-by labels"),
];

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Label,
    Annotation,
    Condition,
    Name,
    Manager,
}

pub(super) struct Spellings {
    name: &'static str,
    legacy: Option<&'static str>,
}

impl From<&'static str> for Spellings {
    fn from(name: &'static str) -> Self {
        Self { name, legacy: None }
    }
}

impl From<RenamedKey> for Spellings {
    fn from(key: RenamedKey) -> Self {
        Self { name: key.name, legacy: Some(key.legacy) }
    }
}

/// One row of the page.
pub(super) struct Declaration {
    pub(super) spellings: Spellings,
    pub(super) kind: Kind,
    pub(super) objects: &'static str,
    pub(super) setter: &'static str,
    /// The lines of the doc comment, each after a space.
    pub(super) meaning: &'static str,
}

impl Declaration {
    fn row(&self) -> String {
        let Self { spellings: Spellings { name, legacy }, objects, setter, meaning, .. } = self;
        let legacy = legacy.map(|legacy| format!(" (legacy: `{legacy}`)")).unwrap_or_default();
        format!("| `{name}`{legacy} | {objects} | {setter} |{meaning} |\n")
    }
}

fn page() -> String {
    let mut page = INTRODUCTION.to_owned();
    for (kind, heading) in SECTIONS {
        page.push_str(&format!("\n## {heading}\n\n| Name | On | Set by | Meaning |\n|---|---|---|---|\n"));
        page.extend(declarations().iter().filter(|key| key.kind == kind).map(Declaration::row));
    }
    page
}

#[test]
fn reference_page_matches_the_declared_keys() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../docs/labels-and-annotations.md");
    expect_test::expect_file![path].assert_eq(&page());
}

#[test]
fn legacy_spellings_differ_only_in_the_domain() {
    for Spellings { name, legacy } in declarations().into_iter().map(|key| key.spellings) {
        if let Some(legacy) = legacy {
            assert_ne!(name, legacy);
            assert_eq!(name.replace("isopod.io/", "isopod.dev/"), legacy);
        }
    }
}
