//! Finds the images that a cluster's objects name.
//!
//! Every string of every object counts, so that custom workloads and the settings of operators need no rule of their own.
//! The host is not compared, since the registry may have several names: keeping too much is the cheaper mistake.
//!
//! Helm's values, Kustomize and operators split a reference into parts, under any keys and also within one string. So an
//! object that names a repository without a tag also names each of its tags that occurs anywhere in that object.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Result;
use isopod_api::Value;
use isopod_registry::{Entry, Target};

use crate::backup::helm;
use crate::objects::{self, Unavailable};

/// The registry's tags, by repository.
type Tags = BTreeMap<String, BTreeSet<String>>;

/// `entries` are those of the registry.
pub(super) fn of_cluster(
    api: &isopod_client::Client,
    unavailable: Unavailable,
    entries: Vec<Entry>,
) -> Result<BTreeSet<Target>> {
    let (mut found, mut tags) = (BTreeSet::new(), Tags::new());
    for entry in entries {
        tags.entry(entry.repository).or_default().extend(entry.tags);
    }
    for (api_version, resource) in objects::stored_resources(api, unavailable)? {
        // A Node lists the images that it has cached.
        if (api_version.as_str(), resource.name()) == ("v1", "nodes") {
            continue;
        }
        let path = format!("{}?", objects::collection(&api_version, None, resource.name()));
        let mut add = |object: Value| {
            of_object(&object, &tags, &mut found);
            Ok(())
        };
        match objects::list(api, &path, (&api_version, resource.kind()), &mut add) {
            Err(error) if unavailable.skips(api, &api_version, &error)? => {}
            listed => listed?,
        }
    }
    Ok(found)
}

fn of_object(object: &Value, tags: &Tags, found: &mut BTreeSet<Target>) {
    let mut words = BTreeSet::new();
    // `helm rollback` takes its manifests from there.
    if object.metadata().labels().get("owner") == Some("helm")
        && let Ok(release) = helm::release(object, objects::header(object).kind() == "Secret")
    {
        add_words(&release, &mut words);
    }
    add_words(object, &mut words);
    let has_address = words.iter().any(|word| !word.contains('/') && has_port(word));
    let mut add = |repository: &str, reference: &str| {
        found.insert(Target { repository: repository.to_owned(), reference: reference.to_owned() });
    };
    for word in &words {
        let path = path_of(word);
        // With a tag and a digest, the digest is what runs, and the tag is only a comment.
        if let Some(path) = path {
            let (name, digest) =
                path.split_once('@').map_or((path, None), |(name, digest)| (name, Some(digest)));
            let (repository, tag) = name.split_once(':').unwrap_or((name, "latest"));
            add(repository, digest.unwrap_or(tag));
        }
        let repository = path.or(has_address.then_some(word.as_str()));
        if let Some((repository, tags)) = repository.and_then(|name| tags.get_key_value(name)) {
            let is_reference = |word: &&String| tags.contains(*word) || word.starts_with("sha256:");
            words.iter().filter(is_reference).for_each(|reference| add(repository, reference));
        }
    }
}

/// Adds the runs of characters that image references consist of.
fn add_words(value: &Value, words: &mut BTreeSet<String>) {
    match value {
        Value::String(text) => {
            let all = text.split(|c: char| !c.is_ascii_alphanumeric() && !"._-/:@".contains(c));
            words.extend(all.map(|word| word.trim_matches(['.', '/', '@']).to_owned()));
        }
        // YAML reads a tag such as 7 as a number.
        Value::Number(number) => drop(words.insert(number.to_string())),
        Value::Array(items) => items.iter().for_each(|item| add_words(item, words)),
        // Nearly every object has the version `v1`, which is a common tag too.
        Value::Object(fields) => {
            let others = fields.iter().filter(|(key, _)| key.as_str() != "apiVersion");
            others.for_each(|(_, field)| add_words(field, words));
        }
        Value::Null | Value::Bool(_) => {}
    }
}

fn has_port(address: &str) -> bool {
    address.rsplit_once(':').is_some_and(|(_, port)| port.parse::<u16>().is_ok())
}

/// What follows `:PORT/`.
fn path_of(word: &str) -> Option<&str> {
    word.match_indices('/').find(|(at, _)| has_port(&word[..*at])).map(|(at, _)| &word[at + 1..])
}

#[cfg(test)]
mod tests {
    use base64::Engine;
    use base64::engine::general_purpose::STANDARD;
    use isopod_api::json;

    use super::*;

    fn named(object: &Value) -> Vec<String> {
        let mut found = BTreeSet::new();
        let tags = || BTreeSet::from(["1.2", "7", "v1"].map(str::to_owned));
        of_object(object, &Tags::from([("a".into(), tags()), ("team/b".into(), tags())]), &mut found);
        found.iter().map(|target| format!("{} {}", target.repository, target.reference)).collect()
    }

    #[test]
    fn images_are_found_in_any_string_of_an_object() {
        let object = json!({"spec": [
            {"image": "localhost:5000/team/app:1.2"},
            {"imageID": "[::1]:5000/team/app:1@sha256:ab"},
            {"args": ["--sidecar=registry.example:443/side.", "docker.io/library/busybox:1"]},
            {"values": "image: \"localhost:5000/quoted:2\"\nchart: oci://localhost:5000/charts/web:3\n"},
        ]});
        assert_eq!(
            named(&object),
            ["charts/web 3", "quoted 2", "side latest", "team/app 1.2", "team/app sha256:ab"]
        );
    }

    #[test]
    fn images_are_found_whose_parts_are_separate_fields() {
        let env = |name: &str, value: &str| json!({"name": name, "value": value});
        for (spec, expected) in [
            (json!({"repository": "localhost:5000/a", "tag": "1.2"}), &["a 1.2", "a latest"][..]),
            (json!({"newName": "localhost:5000/a", "newTag": "v1"}), &["a latest", "a v1"]),
            (json!([env("IMAGE", "localhost:5000/a"), env("VERSION", "7")]), &["a 7", "a latest"]),
            (json!("image:\n  repository: localhost:5000/a\n  tag: \"1.2\""), &["a 1.2", "a latest"]),
            (json!({"registry": "localhost:5000", "repository": "team/b", "tag": 7}), &["team/b 7"]),
            (json!("registry: localhost:5000/\nimage: {repository: team/b, tag: v1}"), &["team/b v1"]),
            (json!({"registry": "localhost:5000", "image": "a", "digest": "sha256:ab"}), &["a sha256:ab"]),
            (json!({"image": "localhost:5000/a:8", "name": "a", "replicas": 7}), &["a 8"]),
            (json!({"repository": "a", "tag": "7"}), &[]),
        ] {
            assert_eq!(named(&json!({"apiVersion": "v1", "spec": spec})), expected, "{spec}");
        }
    }

    #[test]
    fn images_are_found_in_helms_history() {
        let release = json!({"manifest": "image: localhost:5000/job:7\n"}).to_string();
        let data = json!({"release": STANDARD.encode(STANDARD.encode(release))});
        assert_eq!(
            named(&json!({"kind": "Secret", "metadata": {"labels": {"owner": "helm"}}, "data": data})),
            ["job 7"]
        );
    }
}
