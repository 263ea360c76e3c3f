//! With the release of upstream's kube-apiserver selected, isopod has its discovery, OpenAPI schemas, roles and gates,
//! and keeps, drops and refuses the same fields. What is left out differs in every release, and on purpose; the
//! headers of the API server's `discovery::aggregated` and `openapi`, and of `rbac::bootstrap`, give the reasons.

use std::collections::BTreeSet;

use isopod_api::release::{Gate, Release, Selection};
use isopod_api::{Map, Value, json};
use isopod_testkit::netns;

use super::upstream::{Cluster, minor_version};
use crate::support::{Caller, guarded_server_with, samples};

const OWN_GROUP: &str = "metrics.k8s.io";
/// The roles of isopod's own controllers; its other roles begin with `isopod:`.
const OWN_ROLES: [&str; 3] = [
    "system:controller:kubelet-serving-approver",
    "system:controller:local-volume-provisioner",
    "system:controller:network-policy-peers",
];
const AGGREGATED: &str = "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList";

fn items<'v>(value: &'v Value, key: &str) -> &'v [Value] {
    value[key].as_array().map_or(&[], Vec::as_slice)
}

fn text<'v>(value: &'v Value, key: &str) -> &'v str {
    value[key].as_str().unwrap_or_default()
}

/// A list as a map, so that a difference names its item.
fn by(list: &[Value], key: &str) -> Value {
    list.iter().map(|item| (text(item, key).to_owned(), item.clone())).collect::<Map>().into()
}

/// isopod gives the group and version of each `responseKind`, which upstream leaves empty if they are the list's own.
fn complete_kinds(value: &mut Value, group: &str, version: &str) {
    if let Some(kind) = value.get_mut("responseKind").filter(|kind| kind["version"] == "") {
        (kind["group"], kind["version"]) = (group.into(), version.into());
    }
    match value {
        Value::Array(items) => items.iter_mut().for_each(|item| complete_kinds(item, group, version)),
        Value::Object(map) => map.values_mut().for_each(|item| complete_kinds(item, group, version)),
        _ => {}
    }
}

async fn discovery(caller: &Caller) -> Value {
    let mut found = json!({"/api/v1": by(items(&caller.get("/api/v1").await.body, "resources"), "name")});
    let groups = caller.get("/apis").await.body;
    let groups = items(&groups, "groups").iter().filter(|group| group["name"] != OWN_GROUP);
    found["/apis"] = groups.clone().cloned().collect();
    for version in groups.flat_map(|group| items(group, "versions")) {
        let path = format!("/apis/{}", text(version, "groupVersion"));
        found[path.as_str()] = by(items(&caller.get(&path).await.body, "resources"), "name");
    }
    // isopod stores CRDs as v1.
    found["/apis/apiextensions.k8s.io/v1"]["customresourcedefinitions"]["storageVersionHash"] = Value::Null;
    for path in ["/api", "/apis"] {
        let list = caller.send("GET", path, &[("accept", AGGREGATED)], Vec::new()).await.body;
        for group in items(&list, "items").iter().filter(|group| group["metadata"]["name"] != OWN_GROUP) {
            for version in items(group, "versions") {
                let key =
                    format!("aggregated {}/{}", text(&group["metadata"], "name"), text(version, "version"));
                let mut resources = by(items(version, "resources"), "resource");
                complete_kinds(&mut resources, text(&group["metadata"], "name"), text(version, "version"));
                found[key.as_str()] = resources;
            }
        }
    }
    found
}

/// Removes the texts and unions of a schema, and orders its sets.
fn without_descriptions(schema: &mut Value) {
    let Some(map) = schema.as_object_mut() else { return };
    map.retain(|key, value| (key != "description" || !value.is_string()) && key != "x-kubernetes-unions");
    // A reference is wrapped only for the sake of a text.
    if map.len() == 1 && map.get("allOf").is_some_and(Value::is_array) {
        *schema = schema["allOf"][0].clone();
        return;
    }
    for (key, value) in map.iter_mut() {
        match value.as_array_mut() {
            Some(set) if ["required", "enum", "x-kubernetes-group-version-kind"].contains(&key.as_str()) => {
                set.retain(|item| item["group"] != OWN_GROUP);
                set.sort_by_key(Value::to_string);
            }
            _ => without_descriptions(value),
        }
    }
}

/// `has_meta` compares the types that all groups share too. isopod has all of those in each document of version 3.
fn schemas(document: &Value, definitions: &Value, has_meta: bool) -> Value {
    let is_common = |name: &str| !name.contains(OWN_GROUP) && !name.starts_with("io.k8s.metrics.");
    let mut definitions = definitions.clone();
    let map = definitions.as_object_mut().unwrap();
    map.retain(|name, _| {
        let is_connect_options = name.starts_with("io.k8s.api.core.v1.") && is_connect_kind(name);
        let is_meta = name.starts_with("io.k8s.apimachinery.");
        is_common(name) && !is_connect_options && !name.ends_with(".version.Info") && (has_meta || !is_meta)
    });
    // Upstream lists every version that it has types for, isopod those that it serves.
    for (_, shared) in
        map.iter_mut().filter(|(name, _)| name.ends_with(".DeleteOptions") || name.ends_with(".WatchEvent"))
    {
        shared["x-kubernetes-group-version-kind"] = Value::Null;
    }
    without_descriptions(&mut definitions);
    let mut operations = Map::new();
    let is_resource = |path: &str| is_common(path) && !path.ends_with('/') && !path.contains("/watch/");
    for (path, item) in document["paths"].as_object().unwrap().iter().filter(|(path, _)| is_resource(path)) {
        for method in ["delete", "get", "patch", "post", "put"] {
            let facts = ["operationId", "x-kubernetes-action", "x-kubernetes-group-version-kind"];
            operations.insert(
                format!("{method} {path}"),
                facts.iter().map(|key| item[method][*key].clone()).collect(),
            );
        }
    }
    json!({"definitions": definitions, "operations": operations})
}

fn is_connect_kind(name: &str) -> bool {
    ["Proxy", "Attach", "Exec", "PortForward"].iter().any(|what| name.ends_with(&format!("{what}Options")))
}

async fn openapi(caller: &Caller) -> Value {
    let v2 = caller.get("/openapi/v2").await.body;
    let mut found = json!({"v2": schemas(&v2, &v2["definitions"], true)});
    let index = caller.get("/openapi/v3").await.body;
    let is_group_version =
        |path: &str| path == "api/v1" || path.matches('/').count() == 2 && path.starts_with("apis/");
    for path in index["paths"].as_object().unwrap().keys() {
        if is_group_version(path) && !path.contains(OWN_GROUP) {
            let v3 = caller.get(&format!("/openapi/v3/{path}")).await.body;
            found[path.as_str()] = schemas(&v3, &v3["components"]["schemas"], false);
        }
    }
    found
}

/// Each permission of a role, however its rules group them.
fn permissions(role: &Value) -> Value {
    let mut all = BTreeSet::new();
    for rule in items(role, "rules") {
        let list =
            |key| if items(rule, key).is_empty() { vec![Value::from("")] } else { items(rule, key).to_vec() };
        let keys = ["verbs", "apiGroups", "resources", "resourceNames", "nonResourceURLs"];
        all.extend(keys.map(list).iter().fold(vec![String::new()], |heads, words| {
            let extend =
                |head: &String| words.iter().map(|word| format!("{head}{word} ")).collect::<Vec<_>>();
            heads.iter().flat_map(extend).collect()
        }));
    }
    all.into_iter().map(|permission| (permission, Value::from(true))).collect::<Map>().into()
}

async fn roles(caller: &Caller) -> Value {
    let mut found = json!({});
    for plural in ["clusterroles", "roles", "clusterrolebindings", "rolebindings"] {
        let list = caller.get(&format!("/apis/rbac.authorization.k8s.io/v1/{plural}")).await.body;
        for object in items(&list, "items") {
            let (metadata, name) = (&object["metadata"], text(&object["metadata"], "name"));
            if !name.starts_with("isopod:") && !OWN_ROLES.contains(&name) {
                // A controller fills in the rules of upstream's aggregated roles.
                let rules =
                    if object["aggregationRule"].is_null() { permissions(object) } else { Value::Null };
                found[format!("{plural} {}/{name}", text(metadata, "namespace")).as_str()] = json!({
                    "labels": metadata["labels"], "annotations": metadata["annotations"], "rules": rules,
                    "aggregates": object["aggregationRule"], "roleRef": object["roleRef"], "subjects": object["subjects"],
                });
            }
        }
    }
    found
}

/// The outcome of a dry run of each object in `release.txt`.
async fn verdicts(caller: &Caller) -> Value {
    let mut found = json!({});
    for line in include_str!("release.txt").lines().filter(|line| !line.is_empty() && !line.starts_with('#'))
    {
        let (path, body) = line.split_once(' ').unwrap();
        let (uri, yaml) =
            (format!("{path}?dryRun=All&fieldValidation=Strict"), [("content-type", "application/yaml")]);
        let response = caller.send("POST", &uri, &yaml, body.into()).await;
        let warnings = response.headers.get_all("warning").iter().map(|text| text.to_str().unwrap());
        let outcome = if response.code == 201 { &response.body["spec"] } else { &response.body["message"] };
        found[line] = json!([response.code, outcome, warnings.collect::<Vec<_>>()]);
    }
    found
}

async fn surface(caller: &Caller) -> Value {
    let version = caller.get("/version").await.body;
    let minors =
        ["minor", "emulationMinor", "minCompatibilityMinor"].map(|key| text(&version, key).to_owned());
    json!({"version": minors.to_vec(), "discovery": discovery(caller).await, "openapi": openapi(caller).await,
        "roles": roles(caller).await, "verdicts": verdicts(caller).await})
}

async fn compare() {
    let cluster = Cluster::start();
    let (_process, upstream) = cluster.start_with_defaults(&[]).await;
    let server = guarded_server_with(|config| {
        config.admission.disabled = ["ServiceAccount", "DenyServiceExternalIPs"].map(str::to_owned).into();
    })
    .await;
    let (theirs, mut differences) = (surface(&upstream).await, Vec::new());
    samples::differences("", &theirs, &surface(&Caller::new(&server)).await, &mut differences);
    let size = |value: &Value| value.as_object().unwrap().len();
    assert!(size(&theirs["roles"]) > 130 && size(&theirs["openapi"]["v2"]["definitions"]) > 500);
    let metrics = String::from_utf8(upstream.get("/metrics").await.bytes).unwrap();
    for (name, gate) in Gate::ALL {
        let series = format!("kubernetes_feature_enabled{{name=\"{name}\",");
        if metrics.lines().any(|line| line.starts_with(&series) && line.ends_with(" 1")) != gate.is_on() {
            differences.push(format!("gate {name}: {} != {}", !gate.is_on(), gate.is_on()));
        }
    }
    server.stop();
    assert!(differences.is_empty(), "upstream != isopod\n{}", differences.join("\n"));
}

#[test]
fn upstreams_release_has_its_discovery_schemas_roles_gates_and_verdicts() {
    isopod_testkit::own_process!();
    Selection::of(Release::from_minor(minor_version().try_into().unwrap()).check_served().unwrap()).apply();
    netns::isolated(|| {
        tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(compare());
    });
}
