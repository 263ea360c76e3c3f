//! Merges an extension API server's OpenAPI v2 document into the cluster's.
//!
//! Matches kube-openapi's aggregator: takes the paths of one group version and the models that they reference. A model
//! whose name conflicts with a different model is renamed.

use std::collections::BTreeSet;

use isopod_api::{Map, Value};

const REFERENCE: &str = "#/definitions/";
/// The name prefix of built-in models. Extension API servers have their own copies of some of them.
const BUILT_IN_PREFIX: &str = "io.k8s.";

/// Extracts the paths and models of a group version from a document. `None` if it has none.
pub fn part(document: &Value, group: &str, version: &str) -> Option<Value> {
    let prefix = format!("/apis/{group}/{version}/");
    let paths: Map = document["paths"]
        .as_object()?
        .iter()
        .filter(|(path, item)| path.starts_with(&prefix) && item.is_object())
        .map(|(path, item)| (path.clone(), item.clone()))
        .collect();
    if paths.is_empty() {
        return None;
    }
    let all = document["definitions"].as_object()?;
    let mut paths = Value::from(paths);
    let mut wanted = BTreeSet::new();
    references(&paths, &mut wanted);
    let (mut open, mut definitions) = (wanted.clone(), Map::new());
    while let Some(name) = open.pop_first() {
        let Some(definition) = all.get(&name).filter(|definition| definition.is_object()) else { continue };
        let mut more = BTreeSet::new();
        references(definition, &mut more);
        open.extend(more.into_iter().filter(|name| wanted.insert(name.clone())));
        definitions.insert(name, definition.clone());
    }
    let new_name = |name: &str| name.starts_with(BUILT_IN_PREFIX).then(|| format!("extension.{name}"));
    refer(&mut paths, &new_name);
    let renamed = definitions.into_iter().map(|(name, mut definition)| {
        refer(&mut definition, &new_name);
        (new_name(&name).unwrap_or(name.into()), definition)
    });
    let definitions: Map = renamed.collect();
    let mut part = Map::new();
    part.insert("paths", paths);
    part.insert("definitions", definitions.into());
    Some(part.into())
}

/// Merges an extracted part into a document.
pub fn add(document: &mut Value, part: Value) {
    let Value::Object(mut part) = part else { return };
    let mut take = |key: &str| match part.remove(key) {
        Some(Value::Object(map)) => map,
        _ => Map::new(),
    };
    let (mut paths, definitions) = (take("paths"), take("definitions"));
    let Some(known) = document.get_mut("definitions").and_then(Value::as_object_mut) else { return };
    let mut renamed = Vec::new();
    for (name, definition) in &definitions {
        if known.get(name).is_some_and(|other| other != definition) {
            let mut suffixed = (2..).map(|number| format!("{name}_v{number}"));
            let free = suffixed.find(|new| known.get(new).is_none_or(|other| other == definition));
            renamed.extend(free.map(|new| (name.clone(), new)));
        }
    }
    let new_name = |name: &str| renamed.iter().find(|(old, _)| old == name).map(|(_, new)| new.clone());
    for (name, mut definition) in definitions {
        refer(&mut definition, &new_name);
        known.insert(new_name(&name).unwrap_or(name.into()), definition);
    }
    paths.iter_mut().for_each(|(_, item)| refer(item, &new_name));
    if let Some(known) = document.get_mut("paths").and_then(Value::as_object_mut) {
        known.extend(paths);
    }
}

fn references(value: &Value, found: &mut BTreeSet<String>) {
    match value {
        Value::Array(list) => list.iter().for_each(|item| references(item, found)),
        Value::Object(map) => {
            for (key, item) in map {
                match item.as_str().and_then(|text| text.strip_prefix(REFERENCE)) {
                    Some(name) if key == "$ref" => {
                        found.insert(name.to_owned());
                    }
                    _ => references(item, found),
                }
            }
        }
        _ => {}
    }
}

fn refer(value: &mut Value, new_name: &impl Fn(&str) -> Option<String>) {
    match value {
        Value::Array(list) => list.iter_mut().for_each(|item| refer(item, new_name)),
        Value::Object(map) => {
            for (key, item) in map.iter_mut() {
                let name =
                    item.as_str().filter(|_| key == "$ref").and_then(|text| text.strip_prefix(REFERENCE));
                match name.and_then(new_name) {
                    Some(new) => *item = format!("{REFERENCE}{new}").into(),
                    None => refer(item, new_name),
                }
            }
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use isopod_api::json;

    #[test]
    fn merge_takes_one_group_version_and_renames_conflicting_models() {
        let refer = |name: &str| json!({"$ref": format!("#/definitions/{name}")});
        let document = json!({
            "paths": {"/apis/a.b/v1/parcels": {"get": {"schema": refer("Parcel")}}, "/apis/a.b/v2/x": {}, "/version": {}},
            "definitions": {"Parcel": {"properties": {"metadata": refer("Meta"), "self": refer("Parcel"), "same": refer("Same"),
                "time": refer("io.k8s.Time")}},
                "Meta": {"type": "object"}, "Same": {"type": "string"}, "io.k8s.Time": {}, "Other": {}}});
        let part = part(&document, "a.b", "v1").expect("a part");
        let names: Vec<_> = part["definitions"].as_object().expect("models").keys().collect();
        assert_eq!(names, ["Meta", "Parcel", "Same", "extension.io.k8s.Time"]);
        let own = json!({"paths": {"/api": {}}, "definitions": {"Meta": {"type": "string"}, "Same": {"type": "string"}}});
        let mut merged = own.clone();
        add(&mut merged, part);
        assert_eq!(merged["definitions"]["Meta"], own["definitions"]["Meta"]);
        assert_eq!(merged["definitions"]["Meta_v2"]["type"], "object");
        let properties = &merged["definitions"]["Parcel"]["properties"];
        assert_eq!((&properties["metadata"], &properties["same"]), (&refer("Meta_v2"), &refer("Same")));
        assert_eq!(properties["time"], refer("extension.io.k8s.Time"));
        assert_eq!(merged["paths"].as_object().map(Map::len), Some(2));
    }

    #[test]
    fn malformed_openapi_documents_are_ignored() {
        for document in
            [json!([]), json!({"paths": 1}), json!({"paths": {"/apis/a.b/v1/x": 1}}), json!({"paths": {}})]
        {
            assert_eq!(part(&document, "a.b", "v1"), None);
        }
    }
}
