//! OpenAPI definitions of the built-in types, from the facts table and the descriptions in the `k8s-openapi` crate.
//!
//! Definitions are computed on demand and not cached here, since the documents are large and rarely read. They are
//! yielded one at a time, because as values they take twenty times the memory of their text.

mod descriptions;

use crate::facts::{self, KindFacts, ResourceFacts};
use crate::release::changes::requests as changes;
use crate::schema::{Field, ListType, Node, Ty, TypeId, Types};
use crate::{Map, Value, json};
use descriptions::Texts;
use std::collections::{BTreeSet, HashMap};

/// The OpenAPI version of a document.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Flavor {
    /// OpenAPI 2.0 (`/openapi/v2`).
    V2,
    /// OpenAPI 3.0 (`/openapi/v3`).
    V3,
}

impl Flavor {
    fn reference(self, name: &str) -> Value {
        match self {
            Flavor::V2 => json!({"$ref": format!("#/definitions/{name}")}),
            Flavor::V3 => json!({"$ref": format!("#/components/schemas/{name}")}),
        }
    }
}

/// Name of a kind's model, as `io.k8s.api.core.v1.Pod`.
pub fn model_name(group: &str, version: &str, kind: &str) -> Option<String> {
    facts::builtin().kind(group, version, kind)?.schema.root().model_name()
}

/// Kinds of `meta/v1` that every document has.
const META_KINDS: [&str; 10] = [
    "ListMeta",
    "ObjectMeta",
    "APIGroup",
    "APIGroupList",
    "APIResourceList",
    "APIVersions",
    "DeleteOptions",
    "Patch",
    "Status",
    "WatchEvent",
];

/// A kind by its group, version and name.
pub type Kind<'k> = (&'k str, &'k str, &'k str);

/// Calls `take` once with each definition that a document for these built-in resources and kinds needs.
pub fn define<'r>(
    resources: impl Iterator<Item = &'r ResourceFacts>,
    kinds: &[Kind<'r>],
    flavor: Flavor,
    take: &mut dyn FnMut(&str, Value),
) {
    let facts = facts::builtin();
    let types = facts.types();
    let mut roots: Vec<TypeId> = Vec::new();
    let mut groups = BTreeSet::new();
    let mut add = |(group, version, kind): Kind<'r>| {
        groups.insert((group, version));
        roots.extend(facts.kind(group, version, kind).and_then(|kind| struct_id(kind.schema.root())));
    };
    for resource in resources {
        let own = (&*resource.group, &*resource.version, &*resource.kind);
        add(own);
        let list = format!("{}List", resource.kind);
        let list = facts.kind(own.0, own.1, &list).map(|list| (own.0, own.1, list.kind));
        list.into_iter().for_each(&mut add);
        resource.subresources.iter().for_each(|sub| add((&*sub.group, &*sub.version, &*sub.kind)));
    }
    kinds.iter().copied().for_each(add);
    roots.extend(META_KINDS.iter().filter_map(|name| types.find("meta/v1", name)));
    let text = descriptions::read();
    let (texts, kinds) = (Texts::new(&text), kinds_by_model());
    let finish = &mut |name: &str, mut definition: Value| {
        name_kinds(&mut definition, kinds.get(name).map_or(&[], Vec::as_slice), &groups);
        texts.describe(name, &mut definition);
        take(name, definition);
    };
    Builder { types, flavor, pending: roots, seen: BTreeSet::new(), special: Vec::new(), take: finish }.run();
}

fn struct_id(node: Node<'_>) -> Option<TypeId> {
    match node.ty() {
        Ty::Struct(id) => Some(id),
        _ => None,
    }
}

/// The built-in kinds that have each model.
fn kinds_by_model() -> HashMap<String, Vec<&'static KindFacts>> {
    let mut named: HashMap<String, Vec<&KindFacts>> = HashMap::new();
    for kind in facts::builtin().kinds() {
        if let Some(name) = kind.schema.root().model_name() {
            named.entry(name).or_default().push(kind);
        }
    }
    named
}

/// Sets `x-kubernetes-group-version-kind` on a definition.
fn name_kinds(definition: &mut Value, kinds: &[&KindFacts], groups: &BTreeSet<(&str, &str)>) {
    let mut names = Vec::new();
    for kind in kinds {
        if kind.group == "meta.k8s.io" {
            // Options and events are registered everywhere; the other kinds of the package in the core group.
            let everywhere = matches!(kind.kind, "DeleteOptions" | "WatchEvent");
            let spread = groups.iter().filter(|group| everywhere || **group == ("", "v1"));
            names.extend(spread.map(|(g, v)| json!({"group": g, "version": v, "kind": kind.kind})));
        } else {
            names.push(json!({"group": kind.group, "version": kind.version, "kind": kind.kind}));
        }
    }
    if !names.is_empty() {
        definition["x-kubernetes-group-version-kind"] = names.into();
    }
}

struct Builder<'t> {
    types: &'t Types,
    flavor: Flavor,
    pending: Vec<TypeId>,
    seen: BTreeSet<u32>,
    /// The types with a custom serialization that have been defined so far.
    special: Vec<String>,
    take: &'t mut dyn FnMut(&str, Value),
}

impl Builder<'_> {
    fn run(&mut self) {
        while let Some(id) = self.pending.pop() {
            if self.seen.insert(id.0) {
                let node = Node { types: self.types, ty: Ty::Struct(id) };
                let definition = self.definition(node);
                (self.take)(&node.model_name().expect("a struct has a name"), definition);
            }
        }
    }

    fn definition(&mut self, node: Node<'_>) -> Value {
        let mut properties = Map::new();
        if node.is_kind() {
            properties.insert("apiVersion", json!({"type": "string"}));
            properties.insert("kind", json!({"type": "string"}));
        }
        let mut required = Vec::new();
        for field in node.fields() {
            if field.is_required() {
                required.push(Value::from(field.json()));
            }
            properties.insert(field.json(), self.property(field));
        }
        let mut definition = Map::from_iter([("type".to_owned(), Value::from("object"))]);
        if !properties.is_empty() {
            definition.insert("properties", Value::Object(properties));
        }
        if !required.is_empty() {
            definition.insert("required", Value::Array(required));
        }
        if node.is_atomic_struct() {
            definition.insert("x-kubernetes-map-type", "atomic".into());
        }
        Value::Object(definition)
    }

    fn property(&mut self, field: Field<'_>) -> Value {
        let mut property = self.ty(field.node());
        let Some(map) = property.as_object_mut() else { return property };
        if let Some(values) = field.enum_values() {
            let target = match field.node().ty() {
                Ty::List(_) => map.get_mut("items").and_then(Value::as_object_mut),
                Ty::Map(_) => map.get_mut("additionalProperties").and_then(Value::as_object_mut),
                _ => Some(&mut *map),
            };
            if let Some(target) = target.filter(|target| target.get("type") == Some(&json!("string"))) {
                target.insert("enum", values.collect());
            }
        }
        // Upstream publishes defaults only in version 3.
        let declared = || field.default().and_then(|text| serde_json::from_str(text).ok());
        if self.flavor == Flavor::V3
            && let Some(default) = declared().or_else(|| zero(field))
        {
            map.insert("default", default);
        }
        if field.declares_list_type() {
            let name = match field.list_type() {
                ListType::Atomic => "atomic",
                ListType::Set => "set",
                ListType::Map => "map",
            };
            map.insert("x-kubernetes-list-type", name.into());
        }
        let keys: Vec<&str> = field.list_keys().collect();
        if !keys.is_empty() {
            map.insert("x-kubernetes-list-map-keys", keys.into());
        }
        if let Some(name) = field.map_type() {
            map.insert("x-kubernetes-map-type", name.into());
        }
        let strategies = [(field.patch_merges(), "merge"), (field.patch_replaces(), "replace")];
        let retain = (field.patch_retains_keys(), "retainKeys");
        let strategy: Vec<&str> =
            strategies.into_iter().chain([retain]).filter(|(on, _)| *on).map(|(_, name)| name).collect();
        if !strategy.is_empty() {
            map.insert("x-kubernetes-patch-strategy", strategy.join(",").into());
        }
        if let Some(key) = field.patch_merge_key() {
            map.insert("x-kubernetes-patch-merge-key", key.into());
        }
        // OpenAPI 3.0 ignores the siblings of a `$ref`.
        if self.flavor == Flavor::V3
            && let Some(reference) = map.remove("$ref")
        {
            map.insert("allOf", json!([{ "$ref": reference }]));
        }
        property
    }

    /// The items of a list, or the values of a map.
    fn element(&mut self, node: Node<'_>) -> Value {
        let mut element = self.ty(node);
        if self.flavor == Flavor::V3
            && !changes::OPENAPI_ELEMENTS_HAVE_NO_DEFAULT.is_on()
            && let Some(default) = zero_of(node.ty())
        {
            element = if element.get("$ref").is_some() { json!({"allOf": [element]}) } else { element };
            element["default"] = default;
        }
        element
    }

    fn ty(&mut self, node: Node<'_>) -> Value {
        match node.ty() {
            Ty::Bool => json!({"type": "boolean"}),
            Ty::Int32 => json!({"type": "integer", "format": "int32"}),
            Ty::Int64 => json!({"type": "integer", "format": "int64"}),
            Ty::Double => json!({"type": "number", "format": "double"}),
            Ty::String => json!({"type": "string"}),
            Ty::Bytes => json!({"type": "string", "format": "byte"}),
            Ty::Any => json!({"type": "object"}),
            Ty::Struct(id) => {
                self.pending.push(id);
                let name = node.model_name().expect("a struct has a name");
                self.flavor.reference(&name)
            }
            Ty::List(_) | Ty::Wrapped => {
                let items = node.element().map(|element| self.element(element));
                json!({"type": "array", "items": items})
            }
            Ty::Map(_) => {
                let values = node.element().map(|element| self.element(element));
                json!({"type": "object", "additionalProperties": values})
            }
            special => self.special(special),
        }
    }

    /// References a type with a custom serialization, defining it on first use.
    fn special(&mut self, ty: Ty) -> Value {
        const META: &str = "io.k8s.apimachinery.pkg.apis.meta.v1";
        const EXTENSIONS: &str = "io.k8s.apiextensions-apiserver.pkg.apis.apiextensions.v1";
        let v3 = self.flavor == Flavor::V3;
        let (name, definition) = match ty {
            Ty::Time => (format!("{META}.Time"), json!({"type": "string", "format": "date-time"})),
            Ty::MicroTime => (format!("{META}.MicroTime"), json!({"type": "string", "format": "date-time"})),
            Ty::FieldsV1 => (format!("{META}.FieldsV1"), json!({"type": "object"})),
            Ty::Quantity => (
                "io.k8s.apimachinery.pkg.api.resource.Quantity".to_owned(),
                if v3 {
                    json!({"oneOf": [{"type": "string"}, {"type": "number"}]})
                } else {
                    json!({"type": "string"})
                },
            ),
            Ty::IntOrString => (
                "io.k8s.apimachinery.pkg.util.intstr.IntOrString".to_owned(),
                if v3 {
                    json!({"oneOf": [{"type": "integer"}, {"type": "string"}], "format": "int-or-string"})
                } else {
                    json!({"type": "string", "format": "int-or-string"})
                },
            ),
            Ty::Json => (format!("{EXTENSIONS}.JSON"), json!({})),
            Ty::SchemaOrArray => (format!("{EXTENSIONS}.JSONSchemaPropsOrArray"), json!({})),
            Ty::SchemaOrBool => (format!("{EXTENSIONS}.JSONSchemaPropsOrBool"), json!({})),
            Ty::SchemaOrStrings => (format!("{EXTENSIONS}.JSONSchemaPropsOrStringArray"), json!({})),
            _ => ("io.k8s.apimachinery.pkg.runtime.RawExtension".to_owned(), json!({"type": "object"})),
        };
        let reference = self.flavor.reference(&name);
        if !self.special.contains(&name) {
            (self.take)(&name, definition);
            self.special.push(name);
        }
        reference
    }
}

/// The default that version 3 documents give for a field that is always written.
fn zero(field: Field<'_>) -> Option<Value> {
    match field.node().ty() {
        _ if field.is_pointer() => None,
        Ty::Struct(_) => Some(json!({})),
        _ if field.omits_empty() => None,
        ty => zero_of(ty),
    }
}

fn zero_of(ty: Ty) -> Option<Value> {
    match ty {
        Ty::Struct(_) => Some(json!({})),
        Ty::String => Some("".into()),
        Ty::Int32 | Ty::Int64 => Some(0.into()),
        Ty::Bool => Some(false.into()),
        _ => None,
    }
}

#[cfg(test)]
mod tests;
