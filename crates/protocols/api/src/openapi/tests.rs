//! Tests of `openapi`.

use super::*;

fn definitions<'r>(resources: impl Iterator<Item = &'r ResourceFacts>, flavor: Flavor) -> Map {
    let mut all = Map::new();
    define(resources, &[("autoscaling", "v1", "Scale")], flavor, &mut |name, definition| {
        assert!(all.insert(name, definition).is_none(), "{name} is defined twice");
    });
    all
}

/// Checks that every `$ref` in a document resolves.
fn check_references(value: &Value, prefix: &str, definitions: &Map) {
    match value {
        Value::Object(map) => {
            if let Some(name) = map.get("$ref").and_then(Value::as_str) {
                let name = name.strip_prefix(prefix).unwrap();
                assert!(definitions.contains_key(name), "{name} is not defined");
            }
            map.values().for_each(|value| check_references(value, prefix, definitions));
        }
        Value::Array(items) => items.iter().for_each(|value| check_references(value, prefix, definitions)),
        _ => {}
    }
}

#[test]
fn v2_definitions_have_valid_references_and_descriptions() {
    let resources = facts::builtin().resources().iter();
    let all = definitions(resources.filter(|resource| resource.served), Flavor::V2);
    check_references(&Value::Object(all.clone()), "#/definitions/", &all);
    let pod = &all["io.k8s.api.core.v1.Pod"];
    assert_eq!(
        pod["x-kubernetes-group-version-kind"],
        json!([{"group": "", "version": "v1", "kind": "Pod"}])
    );
    assert!(pod["description"].as_str().unwrap().starts_with("Pod is a collection of containers"));
    let containers = &all["io.k8s.api.core.v1.PodSpec"]["properties"]["containers"];
    assert_eq!(containers["x-kubernetes-patch-merge-key"], "name");
    assert_eq!(containers["items"]["$ref"], "#/definitions/io.k8s.api.core.v1.Container");
    assert_eq!(all["io.k8s.api.core.v1.PodSpec"]["required"], json!(["containers"]));
    assert_eq!(all["io.k8s.api.apps.v1.Deployment"]["properties"]["kind"]["type"], "string");
    let without = all.iter().filter(|(_, definition)| definition.get("description").is_none());
    let without: Vec<_> = without.map(|(name, _)| name).collect();
    assert!(without.len() < 40, "{} without documentation: {without:?}", without.len());
}

#[test]
fn v3_group_definitions_omit_unrelated_kinds() {
    let resources = facts::builtin().resources().iter();
    let apps = definitions(resources.filter(|resource| resource.group == "apps"), Flavor::V3);
    check_references(&Value::Object(apps.clone()), "#/components/schemas/", &apps);
    assert!(
        apps.contains_key("io.k8s.api.autoscaling.v1.Scale") && !apps.contains_key("io.k8s.api.batch.v1.Job")
    );
    let replicas = &apps["io.k8s.api.apps.v1.DeploymentSpec"]["properties"]["template"];
    assert_eq!(replicas["allOf"][0]["$ref"], "#/components/schemas/io.k8s.api.core.v1.PodTemplateSpec");
    assert_eq!(model_name("apps", "v1", "Deployment").unwrap(), "io.k8s.api.apps.v1.Deployment");
}

/// Types without a stable version have descriptions too.
#[test]
fn alpha_and_beta_types_have_descriptions() {
    let others = facts::builtin().resources().iter().filter(|resource| !resource.served);
    let all = definitions(others, Flavor::V3);
    check_references(&Value::Object(all.clone()), "#/components/schemas/", &all);
    let text = |name: &str| all[name]["description"].as_str().unwrap_or_default().to_owned();
    assert!(text("io.k8s.api.resource.v1beta1.ResourceClaim").starts_with("ResourceClaim describes"));
    assert!(text("io.k8s.api.scheduling.v1alpha2.Workload").starts_with("How the pods"));
    let metadata = ["apiVersion", "kind", "metadata", "items"];
    for (name, definition) in all.iter().filter(|(name, _)| name.contains("alpha") || name.contains("beta")) {
        assert!(definition.get("description").is_some(), "{name}");
        let fields = definition["properties"].as_object().into_iter().flatten();
        for (field, property) in fields.filter(|(field, _)| !metadata.contains(&field.as_str())) {
            assert!(
                property.get("description").is_some(),
                "{name} has a field {field} without documentation"
            );
        }
    }
}

#[test]
fn definitions_have_upstreams_map_types_defaults_and_required_fields() {
    let core = |flavor| {
        let resources = facts::builtin().resources().iter();
        let all = definitions(resources.filter(|resource| resource.group.is_empty()), flavor);
        move |name: &str| all[format!("io.k8s.api.core.v1.{name}").as_str()].clone()
    };
    let (v2, v3) = (core(Flavor::V2), core(Flavor::V3));
    assert_eq!(v2("ObjectReference")["x-kubernetes-map-type"], "atomic");
    assert_eq!(v2("PersistentVolumeSpec")["properties"]["claimRef"]["x-kubernetes-map-type"], "granular");
    assert_eq!(v2("ServiceSpec")["properties"]["selector"]["x-kubernetes-map-type"], "atomic");
    assert_eq!(v2("PortStatus")["required"], json!(["port", "protocol"]));
    assert!(v2("ServicePort")["properties"]["protocol"].get("default").is_none());
    assert_eq!(v3("ServicePort")["properties"]["protocol"]["default"], "TCP");
    assert_eq!(v3("Event")["properties"]["reportingInstance"]["default"], "");
    let items = json!({"type": "array", "description": "List of services.",
        "items": {"$ref": "#/components/schemas/io.k8s.api.core.v1.Service"}});
    assert_eq!(v3("ServiceList")["properties"]["items"], items);
}
