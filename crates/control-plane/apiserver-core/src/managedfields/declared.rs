//! Checks an apply configuration against its schema. Unknown fields are always rejected, regardless of
//! `fieldValidation`, because no manager could own them.

use std::collections::BTreeSet;

use isopod_api::Value;
use isopod_api::schema::{Field, ListType, Node, Ty};

use super::set::shown;
use super::walk::{item_element, key_default, value_element};

/// The schema errors of a configuration, worded as by structured-merge-diff.
pub fn undeclared(config: &Value, root: Node<'_>) -> Vec<String> {
    let mut faults = Vec::new();
    walk(config, root, None, "", &mut faults);
    faults
}

/// The expected type of a value that does not match its own; null matches all. A scalar in place of a number is left to
/// decoding, which accepts quoted numbers and rejects other values.
fn type_mismatch(value: &Value, ty: Ty) -> Option<String> {
    let may_be_quoted = matches!(ty, Ty::Bool | Ty::Int32 | Ty::Int64 | Ty::Double);
    if may_be_quoted && !value.is_object() && !value.is_array() {
        return None;
    }
    let wanted = match (ty, value) {
        (_, Value::Null) => return None,
        (Ty::Struct(_) | Ty::Map(_), value) => (!value.is_object()).then_some("map"),
        (Ty::List(_) | Ty::Wrapped, value) => (!value.is_array()).then_some("list"),
        (Ty::Bool, _) => Some("boolean"),
        (Ty::Int32 | Ty::Int64 | Ty::Double, _) => Some("numeric (int or float)"),
        (Ty::String | Ty::Bytes, value) => {
            let shown = printed(value, true);
            let wrong = format!("expected string, got &value.valueUnstructured{{Value:{shown}}}");
            return (!value.is_string()).then_some(wrong);
        }
        (Ty::Quantity | Ty::IntOrString | Ty::Time | Ty::MicroTime, value) => {
            (value.is_object() || value.is_array()).then_some("any scalar")
        }
        _ => return None,
    };
    wanted.map(|wanted| format!("expected {wanted}, got &{{{}}}", printed(value, false)))
}

/// A value as Go prints it, with its type or without.
fn printed(value: &Value, typed: bool) -> String {
    let each = |item: &Value| match item {
        Value::String(text) if typed => format!("{text:?}"),
        item => printed(item, typed),
    };
    match value {
        Value::Null => "<nil>".to_owned(),
        Value::String(text) => text.to_string(),
        Value::Array(list) if typed => {
            format!("[]interface {{}}{{{}}}", list.iter().map(each).collect::<Vec<_>>().join(", "))
        }
        Value::Array(list) => format!("[{}]", list.iter().map(each).collect::<Vec<_>>().join(" ")),
        Value::Object(map) if typed => {
            let entries: Vec<String> =
                map.iter().map(|(key, value)| format!("{key:?}:{}", each(value))).collect();
            format!("map[string]interface {{}}{{{}}}", entries.join(", "))
        }
        Value::Object(map) => {
            let entries: Vec<String> =
                map.iter().map(|(key, value)| format!("{key}:{}", each(value))).collect();
            format!("map[{}]", entries.join(" "))
        }
        scalar => scalar.to_string(),
    }
}

/// `field` is the field that holds the value; `None` for a list item or map entry.
fn walk(value: &Value, node: Node<'_>, field: Option<Field<'_>>, path: &str, faults: &mut Vec<String>) {
    // A map whose elements have its own type is schemaless, and may hold anything.
    if node.element().is_some_and(|element| element.ty() == node.ty()) {
        return;
    }
    if let Some(wrong) = type_mismatch(value, node.ty()) {
        faults.push(format!("{path}: {wrong}"));
        return;
    }
    match (node.ty(), value) {
        (Ty::Struct(_), Value::Object(map)) => {
            for (key, value) in map {
                let path = format!("{path}.{key}");
                match node.field(key) {
                    Some(field) => walk(value, field.node(), Some(field), &path, faults),
                    None if node.is_kind() && matches!(key.as_str(), "apiVersion" | "kind") => {}
                    None if node.preserves_unknown() => {}
                    None => faults.push(format!("{path}: field not declared in schema")),
                }
            }
        }
        (Ty::Map(_), Value::Object(map)) => {
            let Some(element) = node.element() else { return };
            for (key, value) in map {
                walk(value, element, node.element_field(), &format!("{path}.{key}"), faults);
            }
        }
        (Ty::List(_) | Ty::Wrapped, Value::Array(list)) => {
            let Some(element) = node.element() else { return };
            let mut seen = BTreeSet::new();
            for (index, item) in list.iter().enumerate() {
                let name = match field
                    .filter(|field| !field.is_atomic())
                    .map(|field| (field, field.list_type()))
                {
                    Some((_, ListType::Set)) if item.is_null() => {
                        faults.push(format!("{path}: element {index}: associative list without keys has an element that's an explicit null"));
                        continue;
                    }
                    Some((_, ListType::Set)) => Some(value_element(item)),
                    Some((_, ListType::Map)) if !item.is_object() => {
                        let what =
                            if item.is_null() { "have a null element" } else { "have non-map elements" };
                        faults.push(format!(
                            "{path}: element {index}: associative list with keys may not {what}"
                        ));
                        continue;
                    }
                    Some((field, ListType::Map)) => match missing_keys(field, element, item) {
                        Some(keys) => {
                            faults.push(format!("{path}: element {index}: associative list with keys has an element that omits all key fields [{keys}] (and doesn't have default values for any key fields)"));
                            continue;
                        }
                        None => Some(item_element(field, element, item)),
                    },
                    _ => None,
                };
                let name = name.map(|name| shown(&name));
                if let Some(name) = &name
                    && !seen.insert(name.clone())
                {
                    faults.push(format!("{path}: duplicate entries for key {name}"));
                }
                let name = name.unwrap_or_else(|| format!("[{index}]"));
                walk(item, element, None, &format!("{path}{name}"), faults);
            }
        }
        _ => {}
    }
}

/// The quoted key fields of the list, if the item lacks all of them.
fn missing_keys<'t>(field: Field<'t>, element: Node<'t>, item: &Value) -> Option<String> {
    let lacks_all = field
        .list_keys()
        .all(|key| item.get(key).is_none() && element.field(key).and_then(key_default).is_none());
    let keys = || field.list_keys().map(|key| format!("{key:?}")).collect::<Vec<_>>().join(" ");
    lacks_all.then(keys).filter(|keys| !keys.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;
    use isopod_api::json;

    #[test]
    fn undeclared_fields_wrong_shapes_and_duplicate_keys_are_reported() {
        let facts = isopod_api::facts::builtin().kind("apps", "v1", "Deployment").unwrap();
        let faults = |config: Value| undeclared(&config, facts.schema.root());
        let good = json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"labels": {"a.b/c": "d"}},
            "spec": {"template": {"spec": {"nodeSelector": {"x": "y"}, "containers": [{"name": "a",
                "ports": [{"containerPort": 80}], "resources": {"limits": {"cpu": "1"}}}]}}}});
        assert_eq!(faults(good), Vec::<String>::new());
        assert_eq!(faults(json!({"spec": {"replicas": "3", "paused": "yes"}})), [""; 0]);
        let one_key_of_two = json!({"topologySpreadConstraints": [{"topologyKey": "zone"}]});
        assert_eq!(faults(json!({"spec": {"template": {"spec": one_key_of_two}}})), [""; 0]);
        let container = json!({"name": "a", "mage": "i"});
        for (wrong, want) in [
            (json!({"replicas": ["3"]}), "replicas: expected numeric (int or float), got &{[3]}"),
            (json!({"paused": {}}), "paused: expected boolean, got &{map[]}"),
            (
                json!({"template": {"spec": {"hostname": 7}}}),
                "template.spec.hostname: expected string, got &value.valueUnstructured{Value:7}",
            ),
            (json!({"strategy": ["a", 1]}), "strategy: expected map, got &{[a 1]}"),
            (
                json!({"template": {"spec": {"containers": {}}}}),
                "template.spec.containers: expected list, got &{map[]}",
            ),
            (
                json!({"strategy": {"type": {"a": "b"}}}),
                "strategy.type: expected string, got &value.valueUnstructured{Value:map[string]interface {}{\"a\":\"b\"}}",
            ),
            (
                json!({"strategy": {"rollingUpdate": {"maxSurge": []}}}),
                "strategy.rollingUpdate.maxSurge: expected any scalar, got &{[]}",
            ),
            (
                json!({"template": {"spec": {"containers": [null]}}}),
                "template.spec.containers: element 0: associative list with keys may not have a null element",
            ),
        ] {
            assert_eq!(faults(json!({"spec": wrong})), [format!(".spec.{want}")]);
        }
        let bad = json!({"spac": {}, "metadata": {"finalizers": ["a/b", "a/b"]}, "spec": {"template": {"spec": {
            "containers": [container, {"image": "i"}, {"name": "a"}], "tolerations": [{"kay": "x"}]}}}});
        let expected = [
            ".metadata.finalizers: duplicate entries for key [=\"a/b\"]",
            ".spac: field not declared in schema",
            ".spec.template.spec.containers[name=\"a\"].mage: field not declared in schema",
            ".spec.template.spec.containers: duplicate entries for key [name=\"a\"]",
            ".spec.template.spec.tolerations[0].kay: field not declared in schema",
        ];
        let mut found = faults(bad);
        found.sort();
        let mut expected = expected.map(str::to_owned);
        expected.sort();
        assert_eq!(found, expected);
    }
}
