//! Discovery data of an extension API server, in `apidiscovery.k8s.io/v2` form.
//!
//! Data is copied field by field, so that one server's malformed response cannot break the aggregated document.

use isopod_api::{Map, Value, json};

/// A discovery response of another kind than `APIResourceList`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("discovery response is not an APIResourceList")]
pub struct NotResourceList;

/// Converts a server's `APIResourceList` to the aggregated discovery entry of its version.
pub fn entry(list: &Value, group: &str, version: &str) -> Result<Value, NotResourceList> {
    if list["kind"] != "APIResourceList" {
        return Err(NotResourceList);
    }
    let mut resources: Vec<Value> = Vec::new();
    let kind = |listed: &Value| {
        let or = |key: &str, own: &str| match listed[key].as_str() {
            None | Some("") => own.to_owned(),
            Some(other) => other.to_owned(),
        };
        json!({"group": or("group", group), "version": or("version", version), "kind": or("kind", "")})
    };
    for listed in items(&list["resources"]) {
        let name = text(&listed["name"]);
        if name.is_empty() || name.contains('/') {
            continue;
        }
        let mut item = json!({"resource": name, "responseKind": kind(listed), "scope": scope(listed),
            "singularResource": text(&listed["singularName"]), "verbs": texts(&listed["verbs"])});
        for key in ["shortNames", "categories"] {
            let list = texts(&listed[key]);
            if !list.is_empty() {
                item[key] = json!(list);
            }
        }
        resources.push(item);
    }
    for listed in items(&list["resources"]) {
        let Some((name, sub)) = text(&listed["name"]).split_once('/') else { continue };
        let at = resources.iter().position(|known| known["resource"] == name).unwrap_or_else(|| {
            // Metrics adapters have subresources of resources that others serve.
            resources
                .push(json!({"resource": name, "responseKind": {"group": "", "version": "", "kind": ""},
                "scope": scope(listed), "singularResource": "", "verbs": []}));
            resources.len() - 1
        });
        let item =
            json!({"subresource": sub, "responseKind": kind(listed), "verbs": texts(&listed["verbs"])});
        match resources[at].get_mut("subresources").and_then(Value::as_array_mut) {
            Some(list) => list.push(item),
            None => resources[at]["subresources"] = json!([item]),
        }
    }
    let mut entry = Map::new();
    entry.insert("version", version.into());
    if !resources.is_empty() {
        entry.insert("resources", resources.into());
    }
    Ok(entry.into())
}

fn items(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

fn texts(value: &Value) -> Vec<&str> {
    items(value).filter_map(Value::as_str).collect()
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

fn scope(listed: &Value) -> &'static str {
    if listed["namespaced"] == true { "Namespaced" } else { "Cluster" }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(resources: Value) -> Value {
        entry(&json!({"kind": "APIResourceList", "resources": resources}), "a.b", "v1").expect("a list")
    }

    #[test]
    fn subresources_are_nested_under_their_resource() {
        let kind = json!({"group": "a.b", "version": "v1", "kind": "Parcel"});
        let found = of(json!([
            {"name": "parcels/status", "namespaced": true, "kind": "Parcel", "verbs": ["get"]},
            {"name": "parcels", "singularName": "parcel", "namespaced": true, "kind": "Parcel", "verbs": ["get"],
                "shortNames": ["p"]}]));
        let want = json!({"resource": "parcels", "responseKind": kind, "scope": "Namespaced",
            "singularResource": "parcel", "verbs": ["get"], "shortNames": ["p"],
            "subresources": [{"subresource": "status", "responseKind": kind, "verbs": ["get"]}]});
        assert_eq!(found, json!({"version": "v1", "resources": [want]}));
    }

    #[test]
    fn malformed_discovery_data_is_refused_or_dropped() {
        assert!(entry(&json!({"kind": "Status"}), "a.b", "v1").is_err());
        assert!(entry(&json!("x"), "a.b", "v1").is_err());
        assert_eq!(of(json!({"a": 1})), json!({"version": "v1"}));
        let found = of(
            json!([7, "x", {"name": 1}, {"name": "a", "verbs": "get", "shortNames": [1, "s"], "more": {}}]),
        );
        let want = json!({"resource": "a", "scope": "Cluster", "singularResource": "", "verbs": [],
            "responseKind": {"group": "a.b", "version": "v1", "kind": ""}, "shortNames": ["s"]});
        assert_eq!(found["resources"], json!([want]));
    }

    #[test]
    fn subresource_without_a_parent_gets_a_parent_entry() {
        let found = of(json!([{"name": "pods/requests", "namespaced": true, "kind": "M", "verbs": ["get"]}]));
        let resource = &found["resources"][0];
        assert_eq!((&resource["resource"], &resource["scope"]), (&json!("pods"), &json!("Namespaced")));
        assert_eq!(resource["subresources"][0]["subresource"], "requests");
    }
}
