//! Defaulting: what a schema declares as default is filled in where a request or a stored object leaves it out.
//!
//! Matches upstream's `pkg/apiserver/schema/defaulting`.

use isopod_api::Value;

use crate::structural::{Additional, Structural};

/// Applies the defaults of a schema, including those nested in defaulted values.
pub fn default(value: &mut Value, schema: &Structural) {
    match value {
        Value::Object(map) => {
            for (name, property) in schema.properties.iter() {
                let Some(default) = &property.default else { continue };
                let absent = map.get(name).is_none_or(|now| now.is_null() && !property.nullable);
                if absent {
                    map.insert(name, (**default).clone());
                }
            }
            for (name, inner) in map.iter_mut() {
                match (schema.properties.get(name.as_str()), &schema.additional) {
                    (Some(property), _) => default(inner, property),
                    (None, Some(Additional::Schema(property))) => {
                        replace_null(inner, property);
                        default(inner, property);
                    }
                    _ => {}
                }
            }
        }
        Value::Array(items) => {
            let Some(schema) = schema.items.as_deref() else { return };
            for item in items {
                replace_null(item, schema);
                default(item, schema);
            }
        }
        _ => {}
    }
}

fn replace_null(value: &mut Value, schema: &Structural) {
    if let (true, false, Some(default)) = (value.is_null(), schema.nullable, &schema.default) {
        value.clone_from(default);
    }
}

/// Whether a schema declares any default.
pub fn has_defaults(schema: &Structural) -> bool {
    let additional = match &schema.additional {
        Some(Additional::Schema(schema)) => Some(&**schema),
        _ => None,
    };
    schema.default.is_some()
        || schema.properties.values().chain(additional).chain(schema.items.as_deref()).any(has_defaults)
}

/// Whether a default may have unknown fields, because CRD validation does not look for them where it is.
pub(crate) fn may_need_pruning(schema: &Structural) -> bool {
    let in_map = matches!(&schema.additional, Some(Additional::Schema(values)) if has_defaults(values));
    in_map
        || schema.embedded && has_defaults(schema)
        || schema.properties.values().chain(schema.items.as_deref()).any(may_need_pruning)
}

#[cfg(test)]
mod tests {
    use super::*;
    use isopod_api::json;

    #[test]
    fn schema_defaults_are_applied_top_down() {
        let schema = Structural::new(&json!({"type": "object", "properties": {
            "a": {"type": "object", "default": {"x": 1}, "properties":
                {"x": {"type": "integer"}, "y": {"type": "string", "default": "z"}}},
            "b": {"type": "array", "items": {"type": "object", "properties": {"p": {"type": "string", "default": "TCP"}}}},
            "c": {"type": "object", "additionalProperties": {"type": "string", "default": "m"}},
            "n": {"type": "string", "nullable": true, "default": "d"}}}));
        for (value, want) in [
            (json!({}), json!({"a": {"x": 1, "y": "z"}, "n": "d"})),
            (
                json!({"a": {"y": "w"}, "b": [{}, {"p": "UDP"}], "c": {"k": null, "l": "v"}, "n": null}),
                json!({"a": {"y": "w"}, "b": [{"p": "TCP"}, {"p": "UDP"}], "c": {"k": "m", "l": "v"}, "n": null}),
            ),
        ] {
            let mut value = value;
            default(&mut value, &schema);
            assert_eq!(value, want);
        }
        assert!(has_defaults(&schema) && !has_defaults(&Structural::new(&json!({"type": "object"}))));
    }
}
