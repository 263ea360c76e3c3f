//! Whether a schema is structural: every field is declared outside `allOf`, `anyOf`, `oneOf` and `not`, and these add
//! no structure.

use isopod_api::field::{Error, ErrorList, Path};
use isopod_api::view::View;
use isopod_api::view::apiextensions::JSONSchemaProps as Props;
use isopod_api::view::meta::ObjectMeta;
use isopod_api::{Value, json};

use super::{property_of, subschema};

#[derive(Clone, Copy, PartialEq, Eq)]
enum Level {
    Root,
    Item,
    Field,
}

/// Validates a schema's structure; errors come in alphabetical order.
pub(super) fn validate(schema: &Props, at: &Path) -> ErrorList {
    let mut errors = ErrorList::new();
    invariants(schema, Level::Root, at, &mut errors);
    complete(schema, Some(schema), at, at, &mut errors);
    errors.sort_by_cached_key(|error| format!("{}: {}", error.path, error.body()));
    errors
}

fn invariants(schema: &Props, level: Level, at: &Path, errors: &mut ErrorList) {
    let ty = schema.type_();
    if ty == "array" && schema.items().is_null() {
        errors.push(Error::required(&at.child("items"), "must be specified"));
    }
    if let Some(items) = subschema(schema.items()) {
        invariants(items, Level::Item, &at.child("items"), errors);
    }
    for (name, property) in schema.properties().iter() {
        invariants(property, Level::Field, &at.child("properties").key(name), errors);
    }
    let additional = schema.additional_properties();
    if !additional.is_null() {
        let at = at.child("additionalProperties");
        if level == Level::Root {
            errors.push(Error::forbidden(&at, "must not be used at the root"));
        }
        if let Some(additional) = subschema(additional) {
            invariants(additional, Level::Field, &at, errors);
        }
    }
    let int_or_string = schema.x_kubernetes_int_or_string();
    let preserves = schema.x_kubernetes_preserve_unknown_fields() == Some(true);
    let embedded = schema.x_kubernetes_embedded_resource();
    for (key, set) in [
        (Props::X_KUBERNETES_PRESERVE_UNKNOWN_FIELDS, preserves),
        (Props::X_KUBERNETES_EMBEDDED_RESOURCE, embedded),
    ] {
        if int_or_string && set {
            let detail = "must be false if x-kubernetes-int-or-string is true";
            errors.push(Error::invalid(&at.child(key.name()), true, detail));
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
    if embedded && !additional.is_null() {
        let detail = "must not be used if x-kubernetes-embedded-resource is set";
        errors.push(Error::forbidden(&at.child("additionalProperties"), detail));
    }
    if level == Level::Root && !ty.is_empty() && ty != "object" {
        errors.push(Error::invalid(&at_type, ty, "must be object at the root"));
    }
    if embedded && !preserves && schema.properties().is_empty() {
        let detail = "must not be empty if x-kubernetes-embedded-resource is true without x-kubernetes-preserve-unknown-fields";
        errors.push(Error::required(&at.child("properties"), detail));
    }
    if level == Level::Root || embedded {
        meta(schema, level, at, errors);
    }
}

/// Validates the schemas of an object's standard fields, in which only names may be restricted.
fn meta(schema: &Props, level: Level, at: &Path, errors: &mut ErrorList) {
    let property = |name: &str| property_of(schema, name);
    for (name, wanted) in [("kind", "string"), ("apiVersion", "string"), ("metadata", "object")] {
        let Some(property) = property(name).filter(|property| property.type_() != wanted) else {
            continue;
        };
        let at = at.child("properties").key(name).child("type");
        errors.push(Error::invalid(&at, property.type_(), format!("must be {wanted}")));
    }
    let Some(metadata) = property("metadata").filter(|_| level == Level::Root) else { return };
    let only_names = metadata
        .properties()
        .keys()
        .all(|name| name == ObjectMeta::NAME.name() || name == ObjectMeta::GENERATE_NAME.name());
    let allowed = [Props::TYPE.name(), Props::DEFAULT.name(), Props::PROPERTIES.name()];
    let nothing_else = metadata.field_names().all(|key| allowed.contains(&key));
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

fn int_or_string_branches(schema: &Props) -> Exempt {
    let both = json!([{"type": "integer"}, {"type": "string"}]);
    if *schema.any_of().json() == both {
        Exempt::AnyOf
    } else if schema.all_of().first().is_some_and(|first| *first.any_of().json() == both) {
        Exempt::AnyOfInFirstAllOf
    } else {
        Exempt::Nothing
    }
}

/// Validates the `allOf`, `anyOf`, `oneOf` and `not` branches, and the pattern.
fn branches(schema: &Props, exempt: Exempt, at: &Path, errors: &mut ErrorList) {
    for key in [Props::ANY_OF, Props::ALL_OF, Props::ONE_OF] {
        for (number, branch) in schema.field(key).iter().enumerate() {
            if key == Props::ANY_OF && exempt == Exempt::AnyOf {
                continue;
            }
            let first = key == Props::ALL_OF && number == 0 && exempt == Exempt::AnyOfInFirstAllOf;
            let exempt = if first { Exempt::AnyOf } else { Exempt::Nothing };
            nested(branch, exempt, &at.child(key.name()).index(number), errors);
        }
    }
    if let Some(branch) = schema.not().if_set() {
        nested(branch, Exempt::Nothing, &at.child("not"), errors);
    }
    let pattern = schema.pattern();
    if !pattern.is_empty()
        && let Err(error) = isopod_cel::go_regex::Regex::new(pattern)
    {
        let detail = format!("must be a valid regular expression, but isn't: error parsing regexp: {error}");
        errors.push(Error::invalid(&at.child("pattern"), pattern, detail));
    }
}

fn nested(schema: &Props, exempt: Exempt, at: &Path, errors: &mut ErrorList) {
    branches(schema, exempt, at, errors);
    if let Some(items) = Props::of(schema.items()).if_set() {
        nested(items, Exempt::Nothing, &at.child("items"), errors);
    }
    for (name, property) in schema.properties().iter() {
        let at = at.child("properties").key(name);
        if name == "metadata" {
            errors.push(Error::forbidden(&at, "must not be specified in a nested context"));
        }
        nested(property, Exempt::Nothing, &at, errors);
    }
    for (key, must_be) in [
        (Props::TYPE.any(), "empty"),
        (Props::ADDITIONAL_PROPERTIES.any(), "undefined"),
        (Props::DEFAULT.any(), "undefined"),
        (Props::TITLE.any(), "empty"),
        (Props::DESCRIPTION.any(), "empty"),
        (Props::NULLABLE.any(), "false"),
        (Props::X_KUBERNETES_PRESERVE_UNKNOWN_FIELDS.any(), "false"),
        (Props::X_KUBERNETES_EMBEDDED_RESOURCE.any(), "false"),
        (Props::X_KUBERNETES_INT_OR_STRING.any(), "false"),
        (Props::X_KUBERNETES_LIST_MAP_KEYS.any(), "empty"),
        (Props::X_KUBERNETES_LIST_TYPE.any(), "undefined"),
        (Props::X_KUBERNETES_MAP_TYPE.any(), "undefined"),
        (Props::X_KUBERNETES_VALIDATIONS.any(), "empty"),
    ] {
        let value = schema.field(key).json();
        if !value.is_null() && *value != Value::Bool(false) && *value != "" {
            errors
                .push(Error::forbidden(&at.child(key.name()), format!("must be {must_be} to be structural")));
        }
    }
}

/// Everything that is validated below a branch must be declared in the structure too.
fn complete(branch: &Props, structure: Option<&Props>, at: &Path, branch_at: &Path, errors: &mut ErrorList) {
    if let Some(inner) = subschema(branch.not().json()) {
        declared(inner, structure, at, &branch_at.child("not"), errors);
    }
    for key in [Props::ALL_OF, Props::ANY_OF, Props::ONE_OF] {
        for (number, inner) in branch.field(key).iter().enumerate() {
            declared(inner, structure, at, &branch_at.child(key.name()).index(number), errors);
        }
    }
}

fn declared(branch: &Props, structure: Option<&Props>, at: &Path, branch_at: &Path, errors: &mut ErrorList) {
    let Some(structure) = structure else {
        errors.push(Error::required(at, format!("because it is defined in {branch_at}")));
        return;
    };
    complete(branch, Some(structure), at, branch_at, errors);
    if let Some(items) = Props::of(branch.items()).if_set() {
        let at = at.child("items");
        declared(items, Props::of(structure.items()).if_set(), &at, &branch_at.child("items"), errors);
    }
    for (name, property) in branch.properties().iter() {
        let known = property_of(structure, name);
        let (at, branch_at) = (at.child("properties").key(name), branch_at.child("properties").key(name));
        declared(property, known, &at, &branch_at, errors);
    }
}
