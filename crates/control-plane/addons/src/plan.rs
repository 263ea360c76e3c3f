//! Decides what to apply and what to prune. Pure.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use isopod_api::view::AnyObject;
use isopod_api::view::View;
use isopod_api::view::apiextensions::CustomResourceDefinition;

use crate::directory::File;
use crate::inventory::Inventory;
use crate::manifest::ObjectId;

/// The errors of each faulty file, by its name.
pub(crate) type Faults = BTreeMap<String, Vec<String>>;

/// An object as a file defines it.
pub(crate) struct Definition<'a> {
    pub(crate) file: &'a str,
    pub(crate) id: ObjectId,
    pub(crate) object: &'a AnyObject,
}

/// The objects to apply, in order, and the faults that show without the API server. Several files may define an object,
/// such as their namespace, if they agree; otherwise the first one counts.
pub(crate) fn definitions(files: &[File]) -> (Vec<Definition<'_>>, Faults) {
    let (mut definitions, mut faults) = (Vec::new(), Faults::new());
    let mut first = BTreeMap::new();
    for file in files {
        let mut fail = |error: String| faults.entry(file.name.clone()).or_default().push(error);
        if let Err(unreadable) = &file.objects {
            fail(unreadable.error.clone());
        }
        for object in file.objects.iter().flatten() {
            let id = ObjectId::of(object);
            let (other_file, other) = *first.entry(id.clone()).or_insert((&file.name, object));
            if other.json() == object.json() {
                definitions.push(Definition { file: &file.name, id, object });
            } else {
                fail(format!("{id} has another definition in {other_file}"));
            }
        }
    }
    definitions.sort_by_key(|definition| definition.id.stage());
    (definitions, faults)
}

/// Adds the files and their objects to the inventory. An object that has moved leaves the record of its old file.
pub(crate) fn record(inventory: &mut Inventory, files: &[File], definitions: &[Definition<'_>]) {
    let defined: BTreeSet<&ObjectId> = definitions.iter().map(|definition| &definition.id).collect();
    for (name, record) in &mut inventory.files {
        if !is_unreadable(files, name) {
            record.objects.retain(|id| !defined.contains(id));
        }
    }
    for file in files {
        let record = inventory.files.entry(file.name.clone()).or_default();
        record.objects.extend(file.objects.iter().flatten().map(ObjectId::of));
    }
}

/// Whether the file, or a directory that it was in, could not be read.
pub(crate) fn is_unreadable(files: &[File], name: &str) -> bool {
    let contains = |file: &File| {
        name.strip_prefix(&file.name).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
    };
    files.iter().any(|file| file.objects.is_err() && contains(file))
}

/// The objects to prune, in order, each with a file that defined it.
///
/// A faulty or skipped file keeps all that it ever had. An object whose name occurs in an unreadable file may have moved there,
/// and stays too.
pub(crate) fn stale(inventory: &Inventory, files: &[File], faults: &Faults) -> Vec<(ObjectId, String)> {
    let mut stale: BTreeMap<&ObjectId, &String> = BTreeMap::new();
    let mut kept = BTreeSet::new();
    for (name, record) in &inventory.files {
        let is_skipped = files.iter().any(|file| file.name == *name && file.is_skipped);
        if faults.contains_key(name) || is_unreadable(files, name) || is_skipped {
            kept.extend(record.objects.iter().cloned());
        }
        stale.extend(record.objects.iter().map(|id| (id, name)));
    }
    kept.extend(files.iter().flat_map(|file| file.objects.iter().flatten()).map(ObjectId::of));
    let unreadable: Vec<&str> =
        files.iter().filter_map(|file| Some(file.objects.as_ref().err()?.text.as_str())).collect();
    stale.retain(|id, _| !kept.contains(*id) && !unreadable.iter().any(|text| has_word(text, &id.name)));
    let mut stale: Vec<_> = stale.into_iter().map(|(id, file)| (id.clone(), file.clone())).collect();
    stale.sort_by_key(|(id, _)| Reverse(id.stage()));
    stale
}

fn has_word(text: &str, word: &str) -> bool {
    let in_name = |c: char| c.is_alphanumeric() || c == '-';
    text.match_indices(word)
        .any(|(at, _)| !text[..at].ends_with(in_name) && !text[at + word.len()..].starts_with(in_name))
}

/// Whether deleting this namespace or CRD would also delete another add-on's object.
pub(crate) fn contains_others(inventory: &Inventory, id: &ObjectId, live: &AnyObject) -> bool {
    let spec = live.json().view::<CustomResourceDefinition>().spec();
    let (group, kind) = (spec.group(), spec.names().kind());
    let mut others = inventory.objects().filter(|other| *other != id);
    if id.is_namespace() {
        others.any(|other| other.namespace == id.name)
    } else {
        id.is_crd() && others.any(|other| other.group == group && other.kind == kind)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::directory::FileVersion;

    /// A file of ConfigMaps with these names; `!` is a syntax error.
    fn file((name, maps): &(&str, &str)) -> File {
        let document = |map| match map {
            "!" => "[".to_owned(),
            _ => format!("{{apiVersion: v1, kind: ConfigMap, metadata: {{name: {map}}}}}"),
        };
        let text = maps.split(' ').map(document).collect::<Vec<_>>().join("\n---\n");
        File::new(name, FileVersion::default(), text.as_bytes())
    }

    /// What is pruned when the directory changes.
    fn pruned(before: &[(&str, &str)], after: &[(&str, &str)]) -> String {
        let mut inventory = Inventory::default();
        let [_, found] = [before, after].map(|files| {
            let files: Vec<File> = files.iter().map(file).collect();
            let (definitions, faults) = definitions(&files);
            record(&mut inventory, &files, &definitions);
            stale(&inventory, &files, &faults)
        });
        found.into_iter().map(|(id, _)| id.name).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn objects_that_no_file_defines_are_pruned() {
        let before = [("a", "one two"), ("d/b", "three two")];
        assert_eq!(pruned(&before, &before), "");
        assert_eq!(pruned(&before, &[]), "one three two");
        assert_eq!(pruned(&before, &[("a", "one two")]), "three");
        assert_eq!(pruned(&before, &[("a", "two"), ("d/b", "three")]), "one");
        assert_eq!(pruned(&before, &[("renamed", "one two three")]), "");
    }

    #[test]
    fn invalid_file_protects_only_its_own_objects_from_pruning() {
        let before = [("a", "one two"), ("d/b", "three")];
        assert_eq!(pruned(&before, &[("a", "!")]), "three");
        assert_eq!(pruned(&before, &[("d", "!")]), "one two", "a directory that cannot be read");
        assert_eq!(pruned(&before, &[("renamed", "one ! two-b")]), "three two");
    }

    #[test]
    fn conflicting_manifests_for_one_object_are_reported() {
        let files = [("a", "one"), ("b", "one"), ("c", "one,labels two")].each_ref().map(file);
        let (definitions, faults) = definitions(&files);
        assert_eq!(definitions.iter().map(|definition| definition.file).collect::<Vec<_>>(), ["a", "b", "c"]);
        assert_eq!(
            faults,
            [("c".to_owned(), vec!["ConfigMap one has another definition in a".to_owned()])].into()
        );
    }
}
