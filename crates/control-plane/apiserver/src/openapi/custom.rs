//! OpenAPI schemas of custom resources: the CRD's schema plus the standard object fields.
//!
//! Matches upstream's `pkg/controller/openapi`: v2 omits constructs that old clients cannot handle.

use std::sync::Arc;

use isopod_api::openapi::Flavor;
use isopod_api::{Map, Value, json};
use sha2::Digest as _;

use crate::registry::{Resource, Served};

const META: &str = "io.k8s.apimachinery.pkg.apis.meta.v1.";

/// Name of a kind's model: `com.example.v1.Widget`.
pub(super) fn model_name(resource: &Resource, kind: &str) -> String {
    let group: Vec<&str> = resource.form.group.rsplit('.').collect();
    format!("{}.{}.{kind}", group.join("."), resource.form.version)
}

/// The custom resources of a group version, or all.
pub(super) fn chosen<'s>(
    served: &'s Served,
    only: Option<(&'s str, &'s str)>,
) -> impl Iterator<Item = &'s Arc<Resource>> {
    let fits = move |r: &&Arc<Resource>| only.is_none_or(|o| o == (&*r.facts.group, &*r.facts.version));
    served.resources().iter().filter(|r| r.form.definition().is_some()).filter(fits)
}

/// A hash that changes with any CRD in the document; empty if it has none.
pub(super) fn fingerprint(served: &Served, only: Option<(&str, &str)>) -> String {
    let mut hash = sha2::Sha256::new();
    let mut any = false;
    for resource in chosen(served, only) {
        any = true;
        hash.update(format!("{} {} ", resource.facts.plural, resource.form.basis()));
    }
    if any { hash.finalize().iter().map(|byte| format!("{byte:02x}")).collect() } else { String::new() }
}

/// The models of a custom resource: its objects, and lists of them.
pub(super) fn models(resource: &Resource, flavor: Flavor) -> Map {
    let mut models = Map::new();
    let Some(version) = resource.form.definition() else { return models };
    let list_kind = &resource.form.list_kind;
    let model = model_name(resource, &resource.form.kind);
    let items = json!({"type": "array", "description": format!("List of {}.", resource.facts.plural),
        "items": reference(&model, flavor)});
    let list = json!({"type": "object", "required": ["items"], "description": format!("{list_kind} is a list of {}", resource.form.kind),
        "properties": {"apiVersion": {"type": "string"}, "kind": {"type": "string"}, "items": items,
            "metadata": reference(&format!("{META}ListMeta"), flavor)},
        "x-kubernetes-group-version-kind": [kind_of(resource, list_kind)]});
    models.insert(model_name(resource, list_kind), list);
    let mut source = version.source();
    let mut schema = source.pointer_mut("/schema/openAPIV3Schema").map(Value::take).unwrap_or_default();
    if !version.prunes() {
        schema = json!({"type": "object", "x-kubernetes-preserve-unknown-fields": true});
    }
    models.insert(model, shown(resource, schema, flavor));
    models
}

fn reference(model: &str, flavor: Flavor) -> Value {
    match flavor {
        Flavor::V2 => json!({"$ref": format!("#/definitions/{model}")}),
        // In v3, a `$ref` with a description must be wrapped in `allOf`.
        Flavor::V3 => json!({"allOf": [{"$ref": format!("#/components/schemas/{model}")}], "default": {}}),
    }
}

fn kind_of(resource: &Resource, kind: &str) -> Value {
    json!({"group": resource.form.group, "version": resource.form.version, "kind": kind})
}

fn shown(resource: &Resource, mut schema: Value, flavor: Flavor) -> Value {
    let keeps = schema["x-kubernetes-preserve-unknown-fields"] == true;
    let mut schema = match flavor {
        // Listing properties would make kubectl reject all other fields.
        Flavor::V2 if keeps => json!({"type": "object"}),
        _ => {
            if flavor == Flavor::V2 {
                simplify(&mut schema);
            }
            embedded(&mut schema, flavor);
            own_fields(&mut schema, flavor);
            schema
        }
    };
    schema["x-kubernetes-group-version-kind"] = json!([kind_of(resource, &resource.form.kind)]);
    schema
}

/// Adds the fields that every object has.
fn own_fields(schema: &mut Value, flavor: Flavor) {
    if !schema["properties"].is_object() {
        schema["properties"] = json!({});
    }
    for (name, description) in [
        ("apiVersion", "APIVersion defines the version of the schema that this object is written in."),
        ("kind", "Kind is the name of the schema that this object is written in."),
    ] {
        schema["properties"][name] = json!({"type": "string", "description": description});
    }
    let mut metadata = reference(&format!("{META}ObjectMeta"), flavor);
    metadata["description"] = "Standard object's metadata.".into();
    schema["properties"]["metadata"] = metadata;
}

fn each(schema: &mut Value, go: &mut dyn FnMut(&mut Value)) {
    let Some(map) = schema.as_object_mut() else { return };
    for (key, inner) in map.iter_mut() {
        match key.as_str() {
            "properties" => inner.as_object_mut().into_iter().flatten().for_each(|(_, inner)| go(inner)),
            "items" | "additionalProperties" => go(inner),
            _ => {}
        }
    }
}

fn embedded(schema: &mut Value, flavor: Flavor) {
    each(schema, &mut |inner| {
        embedded(inner, flavor);
        let open = flavor == Flavor::V2 && inner["x-kubernetes-preserve-unknown-fields"] == true;
        if inner.get("x-kubernetes-embedded-resource") == Some(&Value::Bool(true)) && !open {
            own_fields(inner, flavor);
        }
    });
}

/// Removes what OpenAPI v2 cannot express.
fn simplify(schema: &mut Value) {
    if let Some(map) = schema.as_object_mut() {
        for key in ["allOf", "oneOf", "anyOf", "not"] {
            map.remove(key);
        }
        let is = |map: &Map, key: &str| map.get(key) == Some(&Value::Bool(true));
        let (nullable, keeps) = (is(map, "nullable"), is(map, "x-kubernetes-preserve-unknown-fields"));
        if nullable || keeps {
            map.remove("items");
            map.remove("properties");
        }
        let is_open_list = map.get("type").is_some_and(|ty| ty == "array") && !map.contains_key("items");
        if nullable || keeps || is_open_list {
            map.remove("type");
        }
        map.remove("nullable");
    }
    each(schema, &mut simplify);
}
