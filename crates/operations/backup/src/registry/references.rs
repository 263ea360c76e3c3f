//! Finds the images that a cluster's objects name.
//!
//! Every string of every object counts, so that custom workloads and the settings of operators need no rule of their own.
//! The host is not compared, since the registry may have several names: keeping too much is the cheaper mistake.

use std::collections::BTreeSet;

use anyhow::Result;
use isopod_api::Value;
use isopod_registry::Target;

use crate::backup::helm;
use crate::objects::{self, Unavailable};

pub(super) fn of_cluster(api: &isopod_client::Client, unavailable: Unavailable) -> Result<BTreeSet<Target>> {
    let mut found = BTreeSet::new();
    for (api_version, resource) in objects::stored_resources(api, unavailable)? {
        // A Node lists the images that it has cached.
        if (api_version.as_str(), resource.name()) == ("v1", "nodes") {
            continue;
        }
        let path = format!("{}?", objects::collection(&api_version, None, resource.name()));
        let mut add = |object: Value| {
            of_object(&object, &mut found);
            Ok(())
        };
        match objects::list(api, &path, (&api_version, resource.kind()), &mut add) {
            Err(error) if unavailable.skips(api, &api_version, &error)? => {}
            listed => listed?,
        }
    }
    Ok(found)
}

fn of_object(object: &Value, found: &mut BTreeSet<Target>) {
    // `helm rollback` takes its manifests from there.
    if object.metadata().labels().get("owner") == Some("helm")
        && let Ok(release) = helm::release(object, objects::header(object).kind() == "Secret")
    {
        of_value(&release, found);
    }
    of_value(object, found);
}

fn of_value(value: &Value, found: &mut BTreeSet<Target>) {
    match value {
        Value::String(text) => found.extend(of_text(text)),
        Value::Array(items) => items.iter().for_each(|item| of_value(item, found)),
        Value::Object(fields) => {
            found.extend(joined(value).iter().flat_map(|reference| of_text(reference)));
            fields.values().for_each(|field| of_value(field, found));
        }
        Value::Null | Value::Bool(_) | Value::Number(_) => {}
    }
}

/// The references of an object that has their parts in separate fields, as Helm's values and many operators do.
fn joined(parts: &Value) -> Vec<String> {
    let text = |key: &str| parts[key].as_str().filter(|text| !text.is_empty());
    let Some(name) = ["repository", "image", "name"].into_iter().find_map(text) else { return Vec::new() };
    let registry = text("registry").map(|registry| format!("{registry}/")).unwrap_or_default();
    // YAML reads a tag such as 7 as a number.
    let number = parts["tag"].as_number().map(ToString::to_string);
    let tag = text("tag").or(number.as_deref()).map(|tag| format!("{registry}{name}:{tag}"));
    tag.into_iter().chain(text("digest").map(|digest| format!("{registry}{name}@{digest}"))).collect()
}

/// Each `:PORT/REPOSITORY[:TAG][@DIGEST]`. With both, the digest is what runs, and the tag is only a comment.
fn of_text(text: &str) -> impl Iterator<Item = Target> {
    text.split(|c: char| !c.is_ascii_alphanumeric() && !"._-/:@".contains(c)).filter_map(|word| {
        let word = word.trim_end_matches('.');
        let is_port =
            |at: &usize| word[..*at].rsplit_once(':').is_some_and(|(_, port)| port.parse::<u16>().is_ok());
        let path = &word[word.match_indices('/').map(|(at, _)| at).find(is_port)? + 1..];
        let (name, digest) = path.split_once('@').map_or((path, None), |(name, digest)| (name, Some(digest)));
        let (repository, tag) = name.split_once(':').unwrap_or((name, "latest"));
        Some(Target { repository: repository.to_owned(), reference: digest.unwrap_or(tag).to_owned() })
    })
}

#[cfg(test)]
mod tests {
    use base64::Engine;
    use base64::engine::general_purpose::STANDARD;
    use isopod_api::json;

    use super::*;

    fn named(object: &Value) -> Vec<String> {
        let mut found = BTreeSet::new();
        of_object(object, &mut found);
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
        let object = json!({"spec": [
            {"repository": "localhost:5000/a", "tag": "1.2"},
            {"registry": "localhost:5000", "repository": "team/b", "tag": 7},
            {"registry": "localhost:5000", "image": "c", "tag": "", "digest": "sha256:ab"},
            {"repository": "busybox", "tag": "1"},
        ]});
        assert_eq!(named(&object), ["a 1.2", "a latest", "c sha256:ab", "team/b 7"]);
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
