//! Pruning: drops fields that the schema does not declare, wherever the object comes from.
//!
//! Matches upstream's `pkg/apiserver/schema/pruning` and `defaulting/prunenulls`.
//!
//! Unlike in Go, a whole float above 2^53 and a very small float in a custom resource are written as `serde_json`
//! spells them. Their values are the same.

use isopod_api::Value;

use crate::structural::{Additional, Structural};
use crate::validate::EXACT_INTEGER_MAX;

/// The fields of every object, which its own schema does not describe.
const META: [&str; 3] = ["apiVersion", "kind", "metadata"];

/// Drops fields that the schema does not declare, and returns their paths in order. `at_root` is true if the value is a
/// top-level object.
pub fn prune(value: &mut Value, schema: &Structural, at_root: bool) -> Vec<String> {
    let mut pruner = Pruner { way: String::new(), dropped: Vec::new() };
    pruner.prune(value, Some(schema), at_root, false);
    pruner.dropped.sort();
    pruner.dropped
}

/// Turns numbers such as `3.0` into integers. Go writes them so, and clients that decode into an integer need that.
pub(crate) fn make_whole(value: &mut Value) {
    // Looks first, so that shared parts are not copied.
    match value {
        _ if !has_whole_float(value) => {}
        Value::Object(map) => map.retain(|_, field| {
            make_whole(field);
            true
        }),
        Value::Array(items) => items.iter_mut().for_each(make_whole),
        number => *number = (number.as_f64().unwrap_or_default() as i64).into(),
    }
}

fn has_whole_float(value: &Value) -> bool {
    match value {
        Value::Object(map) => map.values().any(has_whole_float),
        Value::Array(items) => items.iter().any(has_whole_float),
        Value::Number(number) if number.is_f64() => {
            number.as_f64().is_some_and(|number| number.fract() == 0.0 && number.abs() <= EXACT_INTEGER_MAX)
        }
        _ => false,
    }
}

struct Pruner {
    way: String,
    dropped: Vec<String>,
}

impl Pruner {
    /// Descends into a field or item.
    fn below(&mut self, step: Step<'_>, go: impl FnOnce(&mut Pruner)) {
        let before = self.way.len();
        match step {
            Step::Index(at) => self.way.push_str(&format!("[{at}]")),
            Step::Field(name) if before == 0 => self.way.push_str(name),
            Step::Field(name) => self.way.extend([".", name]),
        }
        go(self);
        self.way.truncate(before);
    }

    /// `kept` is true if the value is an item of a list that preserves unknown fields.
    fn prune(&mut self, value: &mut Value, schema: Option<&Structural>, at_root: bool, kept: bool) {
        let keeps = kept || schema.is_some_and(|schema| schema.preserve_unknown);
        if kept && schema.is_none() {
            return;
        }
        match value {
            Value::Object(map) => map.retain(|name, inner| {
                let is_meta = META.contains(&name.as_str());
                if is_meta && schema.is_some_and(|schema| schema.is_root(at_root)) {
                    return true;
                }
                let (known, below) = match schema {
                    None => (false, None),
                    Some(schema) => match (schema.properties.get(name.as_str()), &schema.additional) {
                        (Some(property), _) => (true, Some(property)),
                        (None, Some(Additional::Schema(schema))) => (true, Some(&**schema)),
                        (None, Some(Additional::Allowed(_))) => (true, None),
                        (None, None) => (false, None),
                    },
                };
                if known {
                    self.below(Step::Field(name), |pruner| pruner.prune(inner, below, false, false));
                } else if !keeps {
                    self.below(Step::Field(name), |pruner| pruner.dropped.push(pruner.way.clone()));
                }
                known || keeps
            }),
            Value::Array(items) => {
                let below = schema.and_then(|schema| schema.items.as_deref());
                for (at, item) in items.iter_mut().enumerate() {
                    self.below(Step::Index(at), |pruner| pruner.prune(item, below, false, keeps));
                }
            }
            _ => {}
        }
    }
}

enum Step<'n> {
    Field(&'n str),
    Index(usize),
}

/// Drops null values of non-nullable fields, unless a default will replace them.
pub fn prune_nulls(value: &mut Value, schema: Option<&Structural>) {
    match value {
        Value::Object(map) => map.retain(|name, inner| {
            let below = schema.and_then(|schema| schema.field(name));
            if inner.is_null() && below.is_some_and(|below| !below.nullable && below.default.is_none()) {
                return false;
            }
            prune_nulls(inner, below);
            true
        }),
        Value::Array(items) => {
            let below = schema.and_then(|schema| schema.items.as_deref());
            items.iter_mut().for_each(|item| prune_nulls(item, below));
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use isopod_api::json;

    #[test]
    fn unknown_fields_are_pruned() {
        for (schema, value, left, dropped) in [
            (
                json!({"type": "object", "properties": {"a": {"type": "string"}}}),
                json!({"apiVersion": "v", "kind": "k", "metadata": {"x": 1}, "a": "b", "c": {"d": 1}}),
                json!({"apiVersion": "v", "kind": "k", "metadata": {"x": 1}, "a": "b"}),
                vec!["c"],
            ),
            (
                json!({"type": "object", "properties": {"a": {"type": "object", "additionalProperties":
                    {"type": "array", "items": {"type": "object", "properties": {"b": {"type": "integer"}}}}}}}),
                json!({"a": {"x": [{"b": 1}, {"b": 2, "c": 3}]}}),
                json!({"a": {"x": [{"b": 1}, {"b": 2}]}}),
                vec!["a.x[1].c"],
            ),
            (
                json!({"type": "object", "x-kubernetes-preserve-unknown-fields": true,
                    "properties": {"a": {"type": "object", "properties": {"b": {"type": "integer"}}}}}),
                json!({"a": {"b": 1, "c": 2}, "d": {"e": [{"f": 1}]}}),
                json!({"a": {"b": 1}, "d": {"e": [{"f": 1}]}}),
                vec!["a.c"],
            ),
            (
                json!({"type": "object", "properties": {"a": {"type": "object", "x-kubernetes-embedded-resource": true,
                    "properties": {"spec": {"type": "object"}}}}}),
                json!({"a": {"kind": "K", "metadata": {"name": "n"}, "spec": {"x": 1}, "status": {}}}),
                json!({"a": {"kind": "K", "metadata": {"name": "n"}, "spec": {}}}),
                vec!["a.spec.x", "a.status"],
            ),
            (
                json!({"type": "object", "properties": {"a": {"type": "object", "additionalProperties": true}}}),
                json!({"a": {"b": 1, "c": {"d": 1}}}),
                json!({"a": {"b": 1, "c": {}}}),
                vec!["a.c.d"],
            ),
        ] {
            let mut value = value;
            assert_eq!(prune(&mut value, &Structural::new(&schema), true), dropped);
            assert_eq!(value, left);
        }
    }

    #[test]
    fn nulls_are_pruned_unless_nullable_or_defaulted() {
        let schema = Structural::new(&json!({"type": "object", "properties": {"a": {"type": "string"},
            "b": {"type": "string", "nullable": true}, "c": {"type": "string", "default": "d"},
            "d": {"type": "array", "items": {"type": "object", "properties": {"e": {"type": "integer"}}}}}}));
        let mut value = json!({"a": null, "b": null, "c": null, "d": [{"e": null}, null], "x": null});
        prune_nulls(&mut value, Some(&schema));
        assert_eq!(value, json!({"b": null, "c": null, "d": [{}, null], "x": null}));
    }
}
