//! Validates the keywords of a CRD schema. Its structure is checked in [`super::structure`].

use isopod_api::Value;
use isopod_api::field::{Error, ErrorList, Path};
use isopod_api::view::apiextensions::{CustomResourceValidation, JSONSchemaProps as Props};
use isopod_api::view::{Any, Field, List, Str, View};

use super::{defaults, property_of, rules, structure, subschema};
use crate::embedded::MetaRule;
use crate::structural::Structural;

const TYPES: [&str; 6] = ["array", "boolean", "integer", "number", "object", "string"];
/// The keywords allowed at the root if the status subresource is enabled, since status is then validated separately.
const AT_ROOT: [Field<Props, Any>; 22] = [
    Props::DESCRIPTION.any(),
    Props::TYPE.any(),
    Props::FORMAT.any(),
    Props::TITLE.any(),
    Props::MAXIMUM.any(),
    Props::EXCLUSIVE_MAXIMUM.any(),
    Props::MINIMUM.any(),
    Props::EXCLUSIVE_MINIMUM.any(),
    Props::MAX_LENGTH.any(),
    Props::MIN_LENGTH.any(),
    Props::PATTERN.any(),
    Props::MAX_ITEMS.any(),
    Props::MIN_ITEMS.any(),
    Props::UNIQUE_ITEMS.any(),
    Props::MULTIPLE_OF.any(),
    Props::REQUIRED.any(),
    Props::ITEMS.any(),
    Props::PROPERTIES.any(),
    Props::EXTERNAL_DOCS.any(),
    Props::EXAMPLE.any(),
    Props::X_KUBERNETES_PRESERVE_UNKNOWN_FIELDS.any(),
    Props::X_KUBERNETES_VALIDATIONS.any(),
];
/// The same keywords, as in upstream's message.
const AT_ROOT_SHOWN: &str = "[Description Type Format Title Maximum ExclusiveMaximum Minimum ExclusiveMinimum MaxLength MinLength Pattern MaxItems MinItems UniqueItems MultipleOf Required Items Properties ExternalDocs Example XPreserveUnknownFields XValidations]";
const META: [&str; 3] = ["metadata", "kind", "apiVersion"];

/// Validates `versions[].schema`.
pub(super) fn validate(
    validation: &CustomResourceValidation,
    has_status: bool,
    at: &Path,
    meta: MetaRule,
) -> ErrorList {
    let mut errors = ErrorList::new();
    let Some(schema) = validation.open_api_v3_schema().if_set() else { return errors };
    let at = at.child("openAPIV3Schema");
    if has_status {
        let ty = schema.type_();
        let mut keywords = schema.field_names();
        let others = keywords.any(|key| !AT_ROOT.iter().any(|allowed| allowed.name() == key));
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
    if schema.nullable() {
        errors.push(Error::forbidden(&at.child("nullable"), "nullable cannot be true at the root"));
    }
    let mut structural = structure::validate(schema, &at);
    let compiled = structural.is_empty().then(|| Structural::new(schema.json()));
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
    fn visit(&self, schema: &Props, at: &Path, errors: &mut ErrorList) {
        if !schema.json().is_object() {
            return;
        }
        self.keywords(schema, at, errors);
        list_and_map(schema, at, errors);
        rules::validate_uncompiled(schema, at, errors);
        let inner = Rules { is_root: false, ..self.clone() };
        let additional = schema.additional_properties();
        if !additional.is_null() {
            if !schema.properties().is_empty() && *additional != Value::Bool(true) {
                let detail = "additionalProperties and properties are mutual exclusive";
                errors.push(Error::forbidden(&at.child("additionalProperties"), detail));
            }
            let mut below = inner.clone();
            if self.inside_meta {
                below.no_defaults =
                    Some("inside additionalProperties applying to object metadata".to_owned());
            }
            below.visit(additional.view(), &at.child("additionalProperties"), errors);
        }
        let embedded = schema.x_kubernetes_embedded_resource();
        for (name, property) in schema.properties().iter() {
            let mut below = inner.clone();
            if (self.is_root || embedded) && META.contains(&name) {
                below.inside_meta = true;
                if self.is_root {
                    below.no_defaults = Some(format!("in top-level {name}"));
                }
            }
            below.visit(property, &at.child("properties").key(name), errors);
        }
        inner.visit(schema.items().view(), &at.child("items"), errors);
        inner.visit(schema.not(), &at.child("not"), errors);
        for key in [Props::ALL_OF, Props::ONE_OF, Props::ANY_OF] {
            for (number, schema) in schema.field(key).iter().enumerate() {
                inner.visit(schema, &at.child(key.name()).index(number), errors);
            }
        }
    }

    fn keywords(&self, schema: &Props, at: &Path, errors: &mut ErrorList) {
        let ty = schema.type_();
        if !ty.is_empty() && !TYPES.contains(&ty) {
            errors.push(Error::not_supported(&at.child("type"), ty, &TYPES));
        }
        if let Some(why) = &self.no_defaults
            && schema.has(Props::DEFAULT)
        {
            errors.push(Error::forbidden(&at.child("default"), format!("must not be set {why}")));
        }
        for key in [
            Props::ID.any(),
            Props::ADDITIONAL_ITEMS.any(),
            Props::PATTERN_PROPERTIES.any(),
            Props::DEFINITIONS.any(),
            Props::DEPENDENCIES.any(),
            Props::REF.any(),
        ] {
            if schema.has(key) {
                errors.push(Error::forbidden(&at.child(key.name()), format!("{key} is not supported")));
            }
        }
        if ty == "null" {
            let detail = "type cannot be set to null, use nullable as an alternative";
            errors.push(Error::forbidden(&at.child("type"), detail));
        }
        if schema.items().is_array() {
            let detail = "items must be a schema object and not an array";
            errors.push(Error::forbidden(&at.child("items"), detail));
        }
        if self.inside_meta && schema.x_kubernetes_embedded_resource() {
            let at = at.child("x-kubernetes-embedded-resource");
            errors.push(Error::forbidden(&at, "must not be used inside of resource meta"));
        }
        if schema.unique_items() {
            let detail = "uniqueItems cannot be set to true since the runtime complexity becomes quadratic";
            errors.push(Error::forbidden(&at.child("uniqueItems"), detail));
        }
        if schema.x_kubernetes_preserve_unknown_fields() == Some(false) {
            let at = at.child("x-kubernetes-preserve-unknown-fields");
            errors.push(Error::invalid(&at, false, "must be true or undefined"));
        }
    }
}

fn list_and_map(schema: &Props, at: &Path, errors: &mut ErrorList) {
    let ty = schema.type_();
    for (key, wanted, known) in [
        (Props::X_KUBERNETES_MAP_TYPE, "object", &["atomic", "granular"][..]),
        (Props::X_KUBERNETES_LIST_TYPE, "array", &["atomic", "set", "map"]),
    ] {
        let Some(value) = schema.field(key).if_set() else { continue };
        let detail = format!("must be {wanted} if {key} is specified");
        match ty {
            "" => errors.push(Error::required(&at.child("type"), detail)),
            other if other != wanted => errors.push(Error::invalid(&at.child("type"), other, detail)),
            _ => {}
        }
        if !known.contains(&value.text()) {
            errors.push(Error::not_supported(&at.child(key.name()), value.clone(), known));
        }
    }
    let (list_type, keys) =
        (schema.x_kubernetes_list_type().unwrap_or_default(), schema.x_kubernetes_list_map_keys());
    let items = subschema(schema.items());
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
        && items.nullable()
    {
        let detail = format!("cannot be nullable when x-kubernetes-list-type is {list_type}");
        errors.push(Error::forbidden(&at_items.child("nullable"), detail));
    }
}

fn set_items(items: &Props, at: &Path, errors: &mut ErrorList) {
    let (key, wrong) = match items.type_() {
        "array" => (
            Props::X_KUBERNETES_LIST_TYPE,
            !matches!(items.x_kubernetes_list_type().unwrap_or_default(), "" | "atomic"),
        ),
        "object" => {
            (Props::X_KUBERNETES_MAP_TYPE, items.x_kubernetes_map_type().unwrap_or_default() != "atomic")
        }
        _ => return,
    };
    if wrong {
        let detail = "must be atomic as item of a list with x-kubernetes-list-type=set";
        errors.push(Error::invalid(&at.child(key.name()), items.field(key).clone(), detail));
    }
}

fn map_items(items: Option<&Props>, keys: &List<Str>, at: &Path, errors: &mut ErrorList) {
    let at_keys = at.child("x-kubernetes-list-map-keys");
    if keys.is_empty() {
        errors.push(Error::required(&at_keys, "must not be empty if x-kubernetes-list-type is map"));
    }
    let at_items = at.child("items");
    let Some(items) = items else {
        errors.push(Error::required(&at_items, "must have a schema if x-kubernetes-list-type is map"));
        return;
    };
    let ty = items.type_();
    if ty != "object" {
        let detail = "must be object if parent array's x-kubernetes-list-type is map";
        errors.push(Error::invalid(&at_items.child("type"), ty, detail));
        return;
    }
    for (number, name) in keys.iter().enumerate() {
        if keys.iter().take(number).any(|earlier| earlier == name) {
            errors.push(Error::invalid(&at_keys, keys.values(), "must not contain duplicate entries"));
        }
        let Some(property) = property_of(items, name) else {
            errors.push(Error::invalid(
                &at_keys,
                keys.values(),
                "entries must all be names of item properties",
            ));
            continue;
        };
        let at = at_items.child("properties").key(name);
        if matches!(property.type_(), "array" | "object") {
            let detail = "must be a scalar type if parent array's x-kubernetes-list-type is map";
            errors.push(Error::invalid(&at.child("type"), ty, detail));
        }
        if !items.required().contains(name) && !property.has(Props::DEFAULT) {
            let detail = "this property is in x-kubernetes-list-map-keys, so it must have a default or be a required property";
            errors.push(Error::required(&at.child("default"), detail));
        }
        if property.nullable() {
            let detail = "this property is in x-kubernetes-list-map-keys, so it cannot be nullable";
            errors.push(Error::forbidden(&at.child("nullable"), detail));
        }
    }
}
