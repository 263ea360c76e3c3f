//! Validates the keywords of a CRD schema. Its structure is checked in [`super::structure`].

use isopod_api::Value;
use isopod_api::field::{Error, ErrorList, Path};

use super::{defaults, list, part, rules, structure, text};
use crate::embedded::MetaRule;
use crate::structural::Structural;

const TYPES: [&str; 6] = ["array", "boolean", "integer", "number", "object", "string"];
/// The keywords allowed at the root if the status subresource is enabled, since status is then validated separately.
const AT_ROOT: [&str; 22] = [
    "description",
    "type",
    "format",
    "title",
    "maximum",
    "exclusiveMaximum",
    "minimum",
    "exclusiveMinimum",
    "maxLength",
    "minLength",
    "pattern",
    "maxItems",
    "minItems",
    "uniqueItems",
    "multipleOf",
    "required",
    "items",
    "properties",
    "externalDocs",
    "example",
    "x-kubernetes-preserve-unknown-fields",
    "x-kubernetes-validations",
];
/// The same keywords, as in upstream's message.
const AT_ROOT_SHOWN: &str = "[Description Type Format Title Maximum ExclusiveMaximum Minimum ExclusiveMinimum MaxLength MinLength Pattern MaxItems MinItems UniqueItems MultipleOf Required Items Properties ExternalDocs Example XPreserveUnknownFields XValidations]";
const META: [&str; 3] = ["metadata", "kind", "apiVersion"];

/// Validates `versions[].schema`.
pub(super) fn validate(validation: &Value, has_status: bool, at: &Path, meta: MetaRule) -> ErrorList {
    let mut errors = ErrorList::new();
    let Some(schema) = part(validation, "openAPIV3Schema") else { return errors };
    let at = at.child("openAPIV3Schema");
    if has_status {
        let ty = text(schema, "type");
        let others =
            schema.as_object().into_iter().flatten().any(|(key, _)| !AT_ROOT.contains(&key.as_str()));
        if !ty.is_empty() && ty != "object" {
            let detail = "only \"object\" is allowed as the type at the root of the schema if the status subresource is enabled";
            errors.push(Error::invalid(&at.child("type"), ty, detail));
        } else if others {
            let detail = format!(
                "only {AT_ROOT_SHOWN} fields are allowed at the root of the schema if the status subresource is enabled"
            );
            errors.push(Error::invalid(&at, schema.clone(), detail));
        }
    }
    if schema.get("nullable") == Some(&Value::Bool(true)) {
        errors.push(Error::forbidden(&at.child("nullable"), "nullable cannot be true at the root"));
    }
    let mut structural = structure::validate(schema, &at);
    let compiled = structural.is_empty().then(|| Structural::new(schema));
    if let Some(compiled) = &compiled {
        structural = defaults::validate(schema, compiled, &at, meta);
    }
    let is_structural = structural.is_empty();
    errors.append(&mut structural);
    let before = errors.len();
    let rules = Rules { no_defaults: None, inside_meta: false, is_root: true };
    rules.visit(schema, &at, &mut errors);
    if let Some(compiled) = compiled.filter(|_| is_structural) {
        let expressions = rules::validate(schema, &compiled, &at, &errors[before..]);
        errors.extend(expressions);
    }
    errors
}

/// The restrictions that apply at a schema's position.
#[derive(Clone, Default)]
struct Rules {
    /// The reason why defaults are forbidden.
    no_defaults: Option<String>,
    inside_meta: bool,
    is_root: bool,
}

impl Rules {
    fn visit(&self, schema: &Value, at: &Path, errors: &mut ErrorList) {
        if !schema.is_object() {
            return;
        }
        self.keywords(schema, at, errors);
        list_and_map(schema, at, errors);
        rules::validate_uncompiled(schema, at, errors);
        let inner = Rules { is_root: false, ..self.clone() };
        let properties = schema.get("properties").and_then(Value::as_object);
        if let Some(additional) = part(schema, "additionalProperties") {
            if properties.is_some_and(|properties| !properties.is_empty()) && *additional != Value::Bool(true)
            {
                let detail = "additionalProperties and properties are mutual exclusive";
                errors.push(Error::forbidden(&at.child("additionalProperties"), detail));
            }
            let mut below = inner.clone();
            if self.inside_meta {
                below.no_defaults =
                    Some("inside additionalProperties applying to object metadata".to_owned());
            }
            below.visit(additional, &at.child("additionalProperties"), errors);
        }
        let embedded = schema.get("x-kubernetes-embedded-resource") == Some(&Value::Bool(true));
        for (name, property) in properties.into_iter().flatten() {
            let mut below = inner.clone();
            if (self.is_root || embedded) && META.contains(&name.as_str()) {
                below.inside_meta = true;
                if self.is_root {
                    below.no_defaults = Some(format!("in top-level {name}"));
                }
            }
            below.visit(property, &at.child("properties").key(name), errors);
        }
        for key in ["items", "not"] {
            if let Some(schema) = schema.get(key) {
                inner.visit(schema, &at.child(key), errors);
            }
        }
        for key in ["allOf", "oneOf", "anyOf"] {
            for (number, schema) in list(schema, key).iter().enumerate() {
                inner.visit(schema, &at.child(key).index(number), errors);
            }
        }
    }

    fn keywords(&self, schema: &Value, at: &Path, errors: &mut ErrorList) {
        let ty = text(schema, "type");
        if !ty.is_empty() && !TYPES.contains(&ty) {
            errors.push(Error::not_supported(&at.child("type"), ty, &TYPES));
        }
        if let (Some(_), Some(why)) = (part(schema, "default"), &self.no_defaults) {
            errors.push(Error::forbidden(&at.child("default"), format!("must not be set {why}")));
        }
        for key in ["id", "additionalItems", "patternProperties", "definitions", "dependencies", "$ref"] {
            if part(schema, key).is_some() {
                errors.push(Error::forbidden(&at.child(key), format!("{key} is not supported")));
            }
        }
        if ty == "null" {
            let detail = "type cannot be set to null, use nullable as an alternative";
            errors.push(Error::forbidden(&at.child("type"), detail));
        }
        if schema.get("items").is_some_and(Value::is_array) {
            let detail = "items must be a schema object and not an array";
            errors.push(Error::forbidden(&at.child("items"), detail));
        }
        if self.inside_meta && schema.get("x-kubernetes-embedded-resource") == Some(&Value::Bool(true)) {
            let at = at.child("x-kubernetes-embedded-resource");
            errors.push(Error::forbidden(&at, "must not be used inside of resource meta"));
        }
        if schema.get("uniqueItems") == Some(&Value::Bool(true)) {
            let detail = "uniqueItems cannot be set to true since the runtime complexity becomes quadratic";
            errors.push(Error::forbidden(&at.child("uniqueItems"), detail));
        }
        if schema.get("x-kubernetes-preserve-unknown-fields") == Some(&Value::Bool(false)) {
            let at = at.child("x-kubernetes-preserve-unknown-fields");
            errors.push(Error::invalid(&at, false, "must be true or undefined"));
        }
    }
}

fn list_and_map(schema: &Value, at: &Path, errors: &mut ErrorList) {
    let ty = text(schema, "type");
    for (key, wanted, known) in [
        ("x-kubernetes-map-type", "object", &["atomic", "granular"][..]),
        ("x-kubernetes-list-type", "array", &["atomic", "set", "map"]),
    ] {
        let Some(said) = part(schema, key) else { continue };
        let detail = format!("must be {wanted} if {key} is specified");
        match ty {
            "" => errors.push(Error::required(&at.child("type"), detail)),
            other if other != wanted => errors.push(Error::invalid(&at.child("type"), other, detail)),
            _ => {}
        }
        if !known.iter().any(|known| said == known) {
            errors.push(Error::not_supported(&at.child(key), said.clone(), known));
        }
    }
    let (list_type, keys) =
        (text(schema, "x-kubernetes-list-type"), list(schema, "x-kubernetes-list-map-keys"));
    let items = schema.get("items").filter(|items| items.is_object());
    if !keys.is_empty() && list_type != "map" {
        let at = at.child("x-kubernetes-list-type");
        let detail = "must be map if x-kubernetes-list-map-keys is non-empty";
        errors.push(match list_type {
            "" => Error::required(&at, detail),
            other => Error::invalid(&at, other, detail),
        });
    }
    let at_items = at.child("items");
    match (list_type, items) {
        ("set", Some(items)) => set_items(items, &at_items, errors),
        ("map", items) => map_items(items, keys, at, errors),
        _ => {}
    }
    if let ("set" | "map", Some(items)) = (list_type, items)
        && items.get("nullable") == Some(&Value::Bool(true))
    {
        let detail = format!("cannot be nullable when x-kubernetes-list-type is {list_type}");
        errors.push(Error::forbidden(&at_items.child("nullable"), detail));
    }
}

fn set_items(items: &Value, at: &Path, errors: &mut ErrorList) {
    let (key, wrong) = match text(items, "type") {
        "array" => {
            ("x-kubernetes-list-type", !matches!(text(items, "x-kubernetes-list-type"), "" | "atomic"))
        }
        "object" => ("x-kubernetes-map-type", text(items, "x-kubernetes-map-type") != "atomic"),
        _ => return,
    };
    if wrong {
        let detail = "must be atomic as item of a list with x-kubernetes-list-type=set";
        errors.push(Error::invalid(&at.child(key), items.get(key).cloned().unwrap_or_default(), detail));
    }
}

fn map_items(items: Option<&Value>, keys: &[Value], at: &Path, errors: &mut ErrorList) {
    let at_keys = at.child("x-kubernetes-list-map-keys");
    if keys.is_empty() {
        errors.push(Error::required(&at_keys, "must not be empty if x-kubernetes-list-type is map"));
    }
    let at_items = at.child("items");
    let Some(items) = items else {
        errors.push(Error::required(&at_items, "must have a schema if x-kubernetes-list-type is map"));
        return;
    };
    let ty = text(items, "type");
    if ty != "object" {
        let detail = "must be object if parent array's x-kubernetes-list-type is map";
        errors.push(Error::invalid(&at_items.child("type"), ty, detail));
        return;
    }
    let is_set = |value: &Value, key: &str| value.get(key) == Some(&Value::Bool(true));
    for (number, key) in keys.iter().enumerate() {
        let name = key.as_str().unwrap_or_default();
        if keys[..number].contains(key) {
            errors.push(Error::invalid(&at_keys, Value::from(keys), "must not contain duplicate entries"));
        }
        let Some(property) = items.get("properties").and_then(|properties| properties.get(name)) else {
            errors.push(Error::invalid(
                &at_keys,
                Value::from(keys),
                "entries must all be names of item properties",
            ));
            continue;
        };
        let at = at_items.child("properties").key(name);
        if matches!(text(property, "type"), "array" | "object") {
            let detail = "must be a scalar type if parent array's x-kubernetes-list-type is map";
            errors.push(Error::invalid(&at.child("type"), ty, detail));
        }
        if !list(items, "required").contains(key) && part(property, "default").is_none() {
            let detail = "this property is in x-kubernetes-list-map-keys, so it must have a default or be a required property";
            errors.push(Error::required(&at.child("default"), detail));
        }
        if is_set(property, "nullable") {
            let detail = "this property is in x-kubernetes-list-map-keys, so it cannot be nullable";
            errors.push(Error::forbidden(&at.child("nullable"), detail));
        }
    }
}
