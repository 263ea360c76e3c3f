//! Merging an applied configuration into an object, and removing fields from an object.

use isopod_api::{Map, Text, Value};

use super::set::{FieldSet, field_element};
use super::walk::{Shape, item_element, shape_of_key, shape_of_node, shape_of_values, value_element};

/// The result of applying `config` to `live`.
///
/// A null list or map in `config` (`annotations:` without a value) claims no entries, so they are kept.
pub(super) fn merged(live: &Value, config: &Value, shape: Shape<'_>) -> Value {
    match (shape, live, config) {
        (Shape::Leaf, ..) => config.clone(),
        (_, Value::Object(_) | Value::Array(_), Value::Null) => live.clone(),
        (Shape::Struct(node), Value::Object(live), Value::Object(config)) => {
            let mut out = live.clone();
            for (key, value) in config {
                let shape = shape_of_key(node, key).unwrap_or(Shape::Leaf);
                put(&mut out, key, value, shape);
            }
            Value::Object(out)
        }
        (Shape::Map(node), Value::Object(live), Value::Object(config)) => {
            let mut out = live.clone();
            for (key, value) in config {
                put(&mut out, key, value, shape_of_values(node));
            }
            Value::Object(out)
        }
        (Shape::Set, Value::Array(live), Value::Array(config)) => {
            merged_items(live, config, value_element, Shape::Leaf)
        }
        (Shape::Items(field, element), Value::Array(live), Value::Array(config)) => {
            let key = |item: &Value| item_element(field, element, item);
            merged_items(live, config, key, shape_of_node(element))
        }
        _ => config.clone(),
    }
}

fn put(out: &mut Map, key: &str, value: &Value, shape: Shape<'_>) {
    let new = match out.get(key) {
        Some(old) => merged(old, value, shape),
        None => value.clone(),
    };
    out.insert(key, new);
}

/// Merges two lists in structured-merge-diff's order: applied items as in the configuration, and other items before the
/// next applied one.
fn merged_items(live: &[Value], config: &[Value], key: impl Fn(&Value) -> Text, shape: Shape<'_>) -> Value {
    let live_keys: Vec<Text> = live.iter().map(&key).collect();
    let config_keys: Vec<Text> = config.iter().map(&key).collect();
    let mut shared = config_keys.iter().filter(|k| live_keys.contains(k)).peekable();
    // An applied item replaces several live ones with its key, since it cannot be merged with all.
    let applied = |at: usize| {
        let mut matching = live.iter().zip(&live_keys).filter(|(_, key)| **key == config_keys[at]);
        match (matching.next(), matching.next()) {
            (Some((only, _)), None) => merged(only, &config[at], shape),
            _ => config[at].clone(),
        }
    };
    let mut out = Vec::with_capacity(live.len() + config.len());
    let (mut at_live, mut at_config) = (0, 0);
    while at_live < live.len() || at_config < config.len() {
        if let Some(this) = live_keys.get(at_live) {
            if config_keys.get(at_config) == Some(this) {
                out.push(applied(at_config));
                shared.next_if_eq(&this);
                at_live += 1;
                at_config += 1;
                continue;
            }
            if !config_keys.contains(this) {
                out.push(live[at_live].clone());
                at_live += 1;
                continue;
            }
            // In both lists, but the configuration orders another item first, or already listed this one.
            if shared.peek().is_none_or(|next| *next != this) {
                at_live += 1;
                continue;
            }
        }
        let Some(this) = config_keys.get(at_config) else { break };
        out.push(applied(at_config));
        shared.next_if_eq(&this);
        at_config += 1;
    }
    out.into()
}

/// Removes from a value the paths in `gone`, as structured-merge-diff's `prune` does.
///
/// A list item or map entry stays only if `kept` has the item itself. A struct field counts as part of a set that has
/// anything below it (`EnsureNamedFieldsAreMembers`), so it is removed with its defaults once `kept` has nothing in it.
pub(super) fn removed(value: &mut Value, shape: Shape<'_>, gone: &FieldSet, kept: &FieldSet) {
    match (shape, value) {
        (Shape::Struct(_) | Shape::Map(_), Value::Object(map)) => {
            let is_struct = matches!(shape, Shape::Struct(_));
            let keys: Vec<_> = map.keys().cloned().collect();
            for key in keys {
                let shape = match shape {
                    Shape::Struct(node) => shape_of_key(node, &key).unwrap_or(Shape::Leaf),
                    Shape::Map(node) => shape_of_values(node),
                    _ => Shape::Leaf,
                };
                let element = field_element(&key);
                let Some(below) = gone.below(&element) else { continue };
                let keeps = kept.below(&element).unwrap_or_default();
                let is_gone = if is_struct { keeps.is_empty() } else { gone.has(&element) };
                if is_gone && !kept.has(&element) {
                    map.remove(&key);
                    continue;
                }
                let Some(child) = map.get_mut(&key) else { continue };
                removed(child, shape, &below, &keeps);
                let empty = match &*child {
                    Value::Object(map) => map.is_empty(),
                    Value::Array(list) => list.is_empty(),
                    _ => false,
                };
                // A struct that is applied as `{}` is owned, and may be required.
                let is_owned = matches!(shape, Shape::Struct(_)) && kept.has(&element);
                if empty && !below.is_empty() && !is_owned {
                    map.remove(&key);
                }
            }
        }
        (Shape::Set, Value::Array(list)) => {
            list.retain(|v| !gone.has(&value_element(v)) || kept.has(&value_element(v)));
        }
        (Shape::Items(field, element), Value::Array(list)) => {
            list.retain_mut(|item| {
                let name = item_element(field, element, item);
                let Some(below) = gone.below(&name) else { return true };
                let keeps = kept.below(&name).unwrap_or_default();
                if gone.has(&name) && !kept.has(&name) {
                    return false;
                }
                removed(item, shape_of_node(element), &below, &keeps);
                true
            });
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use isopod_api::json;

    #[test]
    fn merged_list_order_follows_the_applied_configuration() {
        let schema = &isopod_api::facts::builtin().kind("", "v1", "Pod").unwrap().schema;
        let list = |names: &str| -> Value {
            let items: Vec<Value> = names.chars().map(|c| json!({"name": c.to_string()})).collect();
            json!({"spec": {"containers": items}})
        };
        for (live, config, want) in [
            ("ab", "c", "abc"),
            ("ab", "ac", "abc"),
            ("ab", "ca", "cab"),
            ("abc", "cb", "acb"),
            ("", "a", "a"),
            ("abc", "ba", "bca"),
        ] {
            let got = merged(&list(live), &list(config), shape_of_node(schema.root()));
            assert_eq!(got, list(want), "{live} + {config}");
            let set = |names: &str| -> Value {
                json!({"metadata": {"finalizers": names.chars().map(String::from).collect::<Vec<_>>()}})
            };
            let got = merged(&set(live), &set(config), shape_of_node(schema.root()));
            assert_eq!(got, set(want), "{live} + {config} in a set");
        }
    }

    #[test]
    fn an_applied_item_replaces_duplicates() {
        let schema = &isopod_api::facts::builtin().kind("", "v1", "Pod").unwrap().schema;
        let live =
            json!({"spec": {"containers": [{"name": "a", "image": "x"}, {"name": "a"}, {"name": "b"}]}});
        let config = json!({"spec": {"containers": [{"name": "a", "tty": true}]}});
        let got = merged(&live, &config, shape_of_node(schema.root()));
        assert_eq!(got["spec"]["containers"], json!([{"name": "a", "tty": true}, {"name": "b"}]));
    }
}
