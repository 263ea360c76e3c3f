//! Whether a schema is structural: every field is declared outside `allOf`, `anyOf`, `oneOf` and `not`, and these add
//! no structure.

use isopod_api::field::{Error, ErrorList, Path};
use isopod_api::{Value, json};

use super::{list, part, text};

#[derive(Clone, Copy, PartialEq, Eq)]
enum Level {
    Root,
    Item,
    Field,
}

fn is_set(schema: &Value, key: &str) -> bool {
    schema.get(key) == Some(&Value::Bool(true))
}

/// Validates a schema's structure; errors come in alphabetical order.
pub(super) fn validate(schema: &Value, at: &Path) -> ErrorList {
    let mut errors = ErrorList::new();
    invariants(schema, Level::Root, at, &mut errors);
    complete(schema, Some(schema), at, at, &mut errors);
    errors.sort_by_cached_key(|error| format!("{}: {}", error.path, error.body()));
    errors
}

fn invariants(schema: &Value, level: Level, at: &Path, errors: &mut ErrorList) {
    let ty = text(schema, "type");
    if ty == "array" && part(schema, "items").is_none() {
        errors.push(Error::required(&at.child("items"), "must be specified"));
    }
    if let Some(items) = part(schema, "items").filter(|items| items.is_object()) {
        invariants(items, Level::Item, &at.child("items"), errors);
    }
    let properties = schema.get("properties").and_then(Value::as_object);
    for (name, property) in properties.into_iter().flatten() {
        invariants(property, Level::Field, &at.child("properties").key(name), errors);
    }
    let additional = part(schema, "additionalProperties");
    if let Some(additional) = additional {
        let at = at.child("additionalProperties");
        if level == Level::Root {
            errors.push(Error::forbidden(&at, "must not be used at the root"));
        }
        if additional.is_object() {
            invariants(additional, Level::Field, &at, errors);
        }
    }
    let [int_or_string, preserves, embedded] = [
        "x-kubernetes-int-or-string",
        "x-kubernetes-preserve-unknown-fields",
        "x-kubernetes-embedded-resource",
    ]
    .map(|key| is_set(schema, key));
    for (key, set) in
        [("x-kubernetes-preserve-unknown-fields", preserves), ("x-kubernetes-embedded-resource", embedded)]
    {
        if int_or_string && set {
            let detail = "must be false if x-kubernetes-int-or-string is true";
            errors.push(Error::invalid(&at.child(key), true, detail));
        }
    }
    branches(schema, int_or_string_branches(schema), at, errors);
    let at_type = at.child("type");
    if embedded && ty != "object" {
        let detail = "must be object if x-kubernetes-embedded-resource is true";
        errors.push(match ty {
            "" => Error::required(&at_type, detail),
            other => Error::invalid(&at_type, other, detail),
        });
    } else if ty.is_empty() && !int_or_string && !preserves {
        let detail = match level {
            Level::Root => "must not be empty at the root",
            Level::Item => "must not be empty for specified array items",
            Level::Field => "must not be empty for specified object fields",
        };
        errors.push(Error::required(&at_type, detail));
    }
    if embedded && additional.is_some() {
        let detail = "must not be used if x-kubernetes-embedded-resource is set";
        errors.push(Error::forbidden(&at.child("additionalProperties"), detail));
    }
    if level == Level::Root && !ty.is_empty() && ty != "object" {
        errors.push(Error::invalid(&at_type, ty, "must be object at the root"));
    }
    if embedded && !preserves && properties.is_none_or(|properties| properties.is_empty()) {
        let detail = "must not be empty if x-kubernetes-embedded-resource is true without x-kubernetes-preserve-unknown-fields";
        errors.push(Error::required(&at.child("properties"), detail));
    }
    if level == Level::Root || embedded {
        meta(schema, level, at, errors);
    }
}

/// Validates the schemas of an object's standard fields, in which only names may be restricted.
fn meta(schema: &Value, level: Level, at: &Path, errors: &mut ErrorList) {
    let property = |name: &str| schema.get("properties").and_then(|properties| properties.get(name));
    for (name, wanted) in [("kind", "string"), ("apiVersion", "string"), ("metadata", "object")] {
        let Some(property) = property(name).filter(|property| text(property, "type") != wanted) else {
            continue;
        };
        let at = at.child("properties").key(name).child("type");
        errors.push(Error::invalid(&at, text(property, "type"), format!("must be {wanted}")));
    }
    let Some(metadata) = property("metadata").filter(|_| level == Level::Root) else { return };
    let fields = metadata.get("properties").and_then(Value::as_object);
    let only_names =
        fields.into_iter().flatten().all(|(name, _)| matches!(name.as_str(), "name" | "generateName"));
    let others = metadata.as_object().into_iter().flatten();
    let nothing_else =
        others.into_iter().all(|(key, _)| matches!(key.as_str(), "type" | "default" | "properties"));
    if !only_names || !nothing_else {
        let detail = "must not specify anything other than name and generateName, but metadata is implicitly specified";
        errors.push(Error::forbidden(&at.child("properties").key("metadata"), detail));
    }
}

/// Which branches may specify a type, because they express int-or-string.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Exempt {
    Nothing,
    AnyOf,
    AnyOfInFirstAllOf,
}

fn int_or_string_branches(schema: &Value) -> Exempt {
    let both = json!([{"type": "integer"}, {"type": "string"}]);
    if schema.get("anyOf") == Some(&both) {
        Exempt::AnyOf
    } else if list(schema, "allOf").first().is_some_and(|first| first.get("anyOf") == Some(&both)) {
        Exempt::AnyOfInFirstAllOf
    } else {
        Exempt::Nothing
    }
}

/// Validates the `allOf`, `anyOf`, `oneOf` and `not` branches, and the pattern.
fn branches(schema: &Value, exempt: Exempt, at: &Path, errors: &mut ErrorList) {
    for key in ["anyOf", "allOf", "oneOf"] {
        for (number, branch) in list(schema, key).iter().enumerate() {
            if key == "anyOf" && exempt == Exempt::AnyOf {
                continue;
            }
            let first = key == "allOf" && number == 0 && exempt == Exempt::AnyOfInFirstAllOf;
            let exempt = if first { Exempt::AnyOf } else { Exempt::Nothing };
            nested(branch, exempt, &at.child(key).index(number), errors);
        }
    }
    if let Some(branch) = part(schema, "not") {
        nested(branch, Exempt::Nothing, &at.child("not"), errors);
    }
    let pattern = text(schema, "pattern");
    if !pattern.is_empty()
        && let Err(error) = isopod_cel::go_regex::Regex::new(pattern)
    {
        let detail = format!("must be a valid regular expression, but isn't: error parsing regexp: {error}");
        errors.push(Error::invalid(&at.child("pattern"), pattern, detail));
    }
}

fn nested(schema: &Value, exempt: Exempt, at: &Path, errors: &mut ErrorList) {
    branches(schema, exempt, at, errors);
    if let Some(items) = part(schema, "items") {
        nested(items, Exempt::Nothing, &at.child("items"), errors);
    }
    for (name, property) in schema.get("properties").and_then(Value::as_object).into_iter().flatten() {
        let at = at.child("properties").key(name);
        if name == "metadata" {
            errors.push(Error::forbidden(&at, "must not be specified in a nested context"));
        }
        nested(property, Exempt::Nothing, &at, errors);
    }
    for (key, must_be) in [
        ("type", "empty"),
        ("additionalProperties", "undefined"),
        ("default", "undefined"),
        ("title", "empty"),
        ("description", "empty"),
        ("nullable", "false"),
        ("x-kubernetes-preserve-unknown-fields", "false"),
        ("x-kubernetes-embedded-resource", "false"),
        ("x-kubernetes-int-or-string", "false"),
        ("x-kubernetes-list-map-keys", "empty"),
        ("x-kubernetes-list-type", "undefined"),
        ("x-kubernetes-map-type", "undefined"),
        ("x-kubernetes-validations", "empty"),
    ] {
        let said = part(schema, key).filter(|said| **said != Value::Bool(false) && **said != "");
        if said.is_some() {
            errors.push(Error::forbidden(&at.child(key), format!("must be {must_be} to be structural")));
        }
    }
}

/// Everything that is validated below a branch must be declared in the structure too.
fn complete(branch: &Value, structure: Option<&Value>, at: &Path, said_at: &Path, errors: &mut ErrorList) {
    for key in ["not", "allOf", "anyOf", "oneOf"] {
        let one = part(branch, key).filter(|branch| branch.is_object());
        if let Some(inner) = one {
            declared(inner, structure, at, &said_at.child(key), errors);
        }
        for (number, inner) in list(branch, key).iter().enumerate() {
            declared(inner, structure, at, &said_at.child(key).index(number), errors);
        }
    }
}

fn declared(branch: &Value, structure: Option<&Value>, at: &Path, said_at: &Path, errors: &mut ErrorList) {
    let Some(structure) = structure else {
        errors.push(Error::required(at, format!("because it is defined in {said_at}")));
        return;
    };
    complete(branch, Some(structure), at, said_at, errors);
    if let Some(items) = part(branch, "items") {
        let at = at.child("items");
        declared(items, part(structure, "items"), &at, &said_at.child("items"), errors);
    }
    for (name, property) in branch.get("properties").and_then(Value::as_object).into_iter().flatten() {
        let known = structure.get("properties").and_then(|properties| properties.get(name));
        let (at, said_at) = (at.child("properties").key(name), said_at.child("properties").key(name));
        declared(property, known, &at, &said_at, errors);
    }
}
