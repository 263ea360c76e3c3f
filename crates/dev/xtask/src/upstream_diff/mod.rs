//! `cargo xtask upstream-diff OLD NEW`: what has changed between two source trees of Kubernetes, and which of that this
//! checkout lacks.
//!
//! Each area is a set of named facts, which [`upstream`] reads from a tree and [`own`] from isopod's tables and sources.

mod own;
mod upstream;

pub(crate) use upstream::gates;

use anyhow::{Context, Result, bail};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;
use std::path::{Path, PathBuf};

/// What an area has, with the properties whose changes matter.
type Facts = BTreeMap<String, String>;

/// Whether isopod has a fact with these properties. `None` if only a test can tell.
type Support = Box<dyn Fn(&str, &str) -> Option<bool>>;

struct Area {
    title: &'static str,
    facts: fn(&Path) -> Result<Facts>,
    support: fn(&Path) -> Result<Support>,
}

const AREAS: [Area; 6] = [
    Area { title: "Types", facts: upstream::types, support: own::types },
    Area { title: "Feature gates", facts: upstream::gates, support: own::gates },
    Area { title: "Flags", facts: upstream::flags, support: own::flags },
    Area { title: "Roles", facts: upstream::roles, support: own::roles },
    Area { title: "Metrics", facts: upstream::metrics, support: own::metrics },
    Area { title: "Conformance tests", facts: upstream::conformance, support: |_| Ok(Box::new(|_, _| None)) },
];

pub(crate) fn run(args: impl Iterator<Item = String>) -> Result<()> {
    let [old, new] = &args.map(PathBuf::from).collect::<Vec<_>>()[..] else {
        bail!("usage: cargo xtask upstream-diff OLD NEW, two checkouts of Kubernetes");
    };
    let checkout = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../..");
    for Area { title, facts, support } in AREAS {
        let read = |tree: &PathBuf| match facts(tree)? {
            // Otherwise a new layout of upstream's files would look like the removal of everything.
            found if found.is_empty() => {
                bail!("{title}: {} has none, or has them in another form", tree.display())
            }
            found => Ok(found),
        };
        println!("{}", report(title, &read(old)?, &read(new)?, &support(&checkout)?));
    }
    Ok(())
}

fn report(title: &str, old: &Facts, new: &Facts, has: &Support) -> String {
    let (mut lines, mut counts, mut to_do) = (String::new(), [0; 3], 0);
    let with =
        |properties: &str| if properties.is_empty() { String::new() } else { format!(": {properties}") };
    for name in old.keys().chain(new.keys()).collect::<BTreeSet<_>>() {
        let lacks = |now: &str| (has(name, now) == Some(false)).then_some("isopod lacks it");
        let (kind, text, note) = match (old.get(name), new.get(name)) {
            (None, Some(now)) => (0, with(now), lacks(now)),
            (Some(was), Some(now)) if was != now => (1, format!(": {was} -> {now}"), lacks(now)),
            (Some(was), None) => {
                (2, with(was), (has(name, was) == Some(true)).then_some("isopod still has it"))
            }
            _ => continue,
        };
        counts[kind] += 1;
        to_do += usize::from(note.is_some());
        let note = note.map(|note| format!("  [{note}]")).unwrap_or_default();
        let _ = writeln!(lines, "{} {name}{text}{note}", ['+', '~', '-'][kind]);
    }
    let [added, changed, removed] = counts;
    format!("## {title}: {added} added, {changed} changed, {removed} removed; {to_do} marked\n\n{lines}")
}

fn read(root: &Path, file: &str) -> Result<String> {
    let path = root.join(file);
    std::fs::read_to_string(&path).with_context(|| format!("failed to read {}", path.display()))
}

/// The texts of the files at any depth whose names `is_wanted`, or that of one file. A missing directory has none.
fn sources(directory: &Path, is_wanted: &dyn Fn(&str) -> bool) -> Result<Vec<String>> {
    if directory.is_file() {
        return Ok(vec![std::fs::read_to_string(directory)?]);
    }
    let mut texts = Vec::new();
    for entry in std::fs::read_dir(directory).into_iter().flatten() {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        if entry.file_type()?.is_dir() && !["tests", "testing", "target"].contains(&name.as_str()) {
            texts.extend(sources(&entry.path(), is_wanted)?);
        } else if is_wanted(&name) {
            texts.push(read(directory, &name)?);
        }
    }
    Ok(texts)
}

/// One permission of a role. `subject` is `GROUP/RESOURCE` or a path.
fn permission(role: &str, verb: &str, subject: &str, name: Option<&str>) -> String {
    format!("{role} may {verb} {subject}{}", name.map(|name| format!(" named {name}")).unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_report_marks_what_isopod_lacks_and_what_it_should_drop() {
        let facts =
            |pairs: &[(&str, &str)]| pairs.iter().map(|(a, b)| ((*a).to_owned(), (*b).to_owned())).collect();
        let old = facts(&[("Gone", "GA"), ("Promoted", "Alpha"), ("Same", "GA")]);
        let new = facts(&[("New", ""), ("Promoted", "Beta"), ("Same", "GA")]);
        let has: Support = Box::new(|name, _| Some(name != "Promoted"));
        assert_eq!(
            report("Gates", &old, &new, &has),
            "## Gates: 1 added, 1 changed, 1 removed; 2 marked\n\n- Gone: GA  [isopod still has it]\n+ New\n\
             ~ Promoted: Alpha -> Beta  [isopod lacks it]\n"
        );
    }
}
