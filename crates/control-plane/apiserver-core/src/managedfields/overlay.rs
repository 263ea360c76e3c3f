//! Merges an apply configuration into an object without tracking ownership.

use isopod_api::Value;
use isopod_api::schema::{Field, ListType, Node, Schema, Ty};

use super::declared::undeclared;
use super::merge::merged;
use super::walk::shape_of_node;

/// Why an apply configuration cannot be merged, with upstream's messages.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum OverlayError {
    /// The configuration has these schema errors.
    #[error("failed to convert patch object to typed object: {}", listed(.0))]
    Schema(Vec<String>),
    /// The configuration sets the atomic fields at these paths.
    #[error("invalid ApplyConfiguration: may not mutate atomic arrays, maps or structs: {}", .0.join(", "))]
    Atomic(Vec<String>),
}

fn listed(errors: &[String]) -> String {
    if errors.len() == 1 { errors.concat() } else { format!("errors:\n  {}", errors.join("\n  ")) }
}

/// Merges an apply configuration into an object. Atomic fields are rejected, because setting one part of them would
/// unintentionally remove the others.
///
/// # Errors
/// Upstream's message.
pub fn overlay(object: &Value, config: &Value, schema: &Schema) -> Result<Value, OverlayError> {
    let root = schema.root();
    let faults = undeclared(config, root);
    if !faults.is_empty() {
        return Err(OverlayError::Schema(faults));
    }
    let mut atomic = Vec::new();
    find_atomic(config, root, None, "", &mut atomic);
    if !atomic.is_empty() {
        return Err(OverlayError::Atomic(atomic));
    }
    Ok(merged(object, config, shape_of_node(root)))
}

/// Collects the paths of atomic lists, maps and structs. `field` holds the value; `None` for a list item or map entry.
fn find_atomic(value: &Value, node: Node<'_>, field: Option<Field<'_>>, path: &str, found: &mut Vec<String>) {
    match value {
        Value::Object(map) => {
            let is_typed = matches!(node.ty(), Ty::Struct(_) | Ty::Map(_));
            if !is_typed || field.map_or(node.is_atomic_struct(), Field::is_atomic) {
                found.push(path.to_owned());
            }
            for (key, value) in map {
                if let Some(field) = node.field(key) {
                    find_atomic(value, field.node(), Some(field), &format!("{path}.{key}"), found);
                }
            }
        }
        Value::Array(list) => {
            if field.is_none_or(|field| field.is_atomic() || field.list_type() == ListType::Atomic) {
                found.push(path.to_owned());
            }
            let Some(element) = node.element() else { return };
            for (index, item) in list.iter().enumerate() {
                find_atomic(item, element, None, &format!("{path}[{index}]"), found);
            }
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use isopod_api::json;

    #[test]
    fn overlay_merges_by_key_and_refuses_atomic_or_unknown_fields() {
        let schema = &isopod_api::facts::builtin().kind("apps", "v1", "Deployment").unwrap().schema;
        let pod = |spec: Value| json!({"spec": {"template": {"spec": spec}}});
        let env = |names: &[(&str, &str)]| {
            let env: Vec<Value> =
                names.iter().map(|(name, value)| json!({"name": name, "value": value})).collect();
            pod(json!({"containers": [{"name": "c", "env": env}]}))
        };
        for (object, config, want) in [
            (
                json!({"spec": {"replicas": 1}}),
                json!({"spec": {"replicas": 2}}),
                Ok(json!({"spec": {"replicas": 2}})),
            ),
            (
                pod(json!({"volumes": [{"name": "x"}]})),
                pod(json!({"volumes": [{"name": "y"}]})),
                Ok(pod(json!({"volumes": [{"name": "x"}, {"name": "y"}]}))),
            ),
            (env(&[("a", "1"), ("b", "1")]), env(&[("a", "2")]), Ok(env(&[("a", "2"), ("b", "1")]))),
            (
                json!({}),
                json!({"spec": {"replicasx": 1}}),
                Err(
                    "failed to convert patch object to typed object: .spec.replicasx: field not declared in schema",
                ),
            ),
            (
                json!({}),
                json!({"spec": {"selector": {"matchLabels": {"l": "v"}}}}),
                Err(
                    "invalid ApplyConfiguration: may not mutate atomic arrays, maps or structs: .spec.selector",
                ),
            ),
            (
                json!({}),
                pod(json!({"containers": [{"name": "c", "args": ["a"]}]})),
                Err(
                    "invalid ApplyConfiguration: may not mutate atomic arrays, maps or structs: .spec.template.spec.containers[0].args",
                ),
            ),
        ] {
            let got = overlay(&object, &config, schema).map_err(|error| error.to_string());
            assert_eq!(got, want.map_err(str::to_owned), "{config}");
        }
    }

    #[test]
    fn overlay_merges_a_granular_field_of_an_atomic_type() {
        let schema = &isopod_api::facts::builtin().kind("", "v1", "PersistentVolume").unwrap().schema;
        let volume = |claim: Value| json!({"spec": {"claimRef": claim}});
        let got = overlay(&volume(json!({"name": "c"})), &volume(json!({"uid": "u"})), schema);
        assert_eq!(got.unwrap(), volume(json!({"name": "c", "uid": "u"})));
    }
}
