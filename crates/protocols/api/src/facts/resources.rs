//! Parses the committed resources table, whose header describes its format.

use super::{Deprecation, Facts, GroupFacts, Name, ResourceFacts, SubresourceFacts};
use crate::release::{Release, Selection, lines};

/// Fills groups and resources of `facts`, whose kinds are there already.
///
/// # Panics
/// When the table is malformed, which its tests exclude.
pub(super) fn parse(text: &'static str, selection: &Selection, facts: &mut Facts) {
    // An alpha version of the emulated release may have no types in that of the binary.
    let mut is_skipped = false;
    for line in lines(text, selection.emulated) {
        let words: Vec<&'static str> = line.split(' ').collect();
        match words[..] {
            ["G", name, priority, ref versions @ ..] => facts.groups.push(GroupFacts {
                name: dash(name),
                priority: priority.parse().expect("a priority is a number"),
                versions: versions.to_vec(),
            }),
            ["R", ..] => {
                let resource = resource(&words, facts);
                is_skipped = resource.is_none();
                facts.resources.extend(resource);
            }
            ["S" | "D", ..] if is_skipped => {}
            ["X", ..] => {}
            ["D", since, removed, ref replacement @ ..] => {
                let owner = facts.resources.last_mut().expect("a deprecation follows its resource");
                let release = |minor: &str| minor.parse().ok().map(Release::from_minor);
                owner.deprecation = Some(Deprecation {
                    since: release(since).expect("a minor version"),
                    removed: release(removed),
                    replacement: replacement.first().copied().zip(replacement.last().copied()),
                });
            }
            ["S", name, group, version, kind, verbs] => {
                let owner = facts.resources.last_mut().expect("a subresource follows its resource");
                owner.subresources.push(SubresourceFacts {
                    name,
                    group: dash(group).into(),
                    version: version.into(),
                    kind: kind.into(),
                    verbs: list(verbs),
                });
            }
            _ => assert!(line.starts_with('#'), "malformed line in the resources table: {line:?}"),
        }
    }
    if selection.storage() != selection.emulated {
        store_as_in(text, selection.storage(), facts);
    }
    let rank = |group: &str| facts.groups.iter().position(|known| known.name == group);
    let mut resources = std::mem::take(&mut facts.resources);
    resources.sort_by_cached_key(|resource| rank(&resource.group));
    facts.resources = resources;
}

/// Gives the resources that an earlier release has too the storage version of that release.
fn store_as_in(text: &'static str, release: Release, facts: &mut Facts) {
    let rows = lines(text, release).filter(|line| line.starts_with('R'));
    let earlier: Vec<_> =
        rows.filter_map(|line| resource(&line.split(' ').collect::<Vec<_>>(), facts)).collect();
    for resource in &mut facts.resources {
        if let Some(same) = earlier.iter().find(|r| r.group == resource.group && r.plural == resource.plural)
        {
            resource.storage_version = same.storage_version.clone();
        }
    }
}

/// `None` if the types lack its kind, in its own version or in the stored one.
fn resource(words: &[&'static str], facts: &Facts) -> Option<ResourceFacts> {
    let [_, group, version, plural, kind, scope, served, verbs, stored, path, short, categories] = words[..]
    else {
        panic!("malformed resource line {words:?}")
    };
    let group = dash(group);
    let (storage_group, storage_version) = stored.split_once('/').expect("a storage version has a group");
    facts.kind(dash(storage_group), storage_version, kind)?;
    Some(ResourceFacts {
        group: group.into(),
        version: version.into(),
        plural: plural.into(),
        singular: kind.to_lowercase(),
        kind: kind.into(),
        namespaced: scope == "N",
        served: served == "1",
        short_names: names(short),
        categories: names(categories),
        verbs: list(verbs),
        subresources: Vec::new(),
        storage_path: path.into(),
        storage_group: dash(storage_group).into(),
        storage_version: storage_version.into(),
        schema: facts.kind(group, version, kind)?.schema.clone(),
        deprecation: None,
    })
}

pub(super) fn dash(text: &'static str) -> &'static str {
    if text == "-" { "" } else { text }
}

fn list(text: &'static str) -> Vec<&'static str> {
    dash(text).split(',').filter(|word| !word.is_empty()).collect()
}

fn names(text: &'static str) -> Vec<Name> {
    list(text).into_iter().map(Name::Borrowed).collect()
}
