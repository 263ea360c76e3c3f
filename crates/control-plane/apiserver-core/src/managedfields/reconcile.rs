//! Reconciles managed fields with a schema in which a list or map has changed between granular and atomic.
//!
//! A field that became atomic is owned by every manager that owned part of it, as in structured-merge-diff's
//! `ReconcileFieldSetWithSchema`. For a field that became granular, upstream leaves the entries unchanged, so items
//! that the applier drops stay in the object. Here they are removed, since no other manager owns them.

use isopod_api::Value;

use super::set::{Entry, FieldSet};
use super::walk::{Shape, children, fields, shape_of_key, shape_of_node, shape_of_values};

/// The shape of the child at a path element, if the schema declares it.
fn below<'t>(shape: Shape<'t>, element: &str) -> Option<Shape<'t>> {
    match (shape, element.split_at_checked(2)?) {
        (Shape::Struct(node), ("f:", key)) => shape_of_key(node, key),
        (Shape::Map(node), ("f:", _)) => Some(shape_of_values(node)),
        (Shape::Items(_, element), ("k:", _)) => Some(shape_of_node(element)),
        _ => None,
    }
}

/// Collapses the paths below atomic values into one; returns whether there were any.
pub(super) fn join(set: &mut FieldSet, shape: Shape<'_>) -> bool {
    set.revise(|element, entry| {
        if entry.below.is_empty() {
            return false;
        }
        match below(shape, element) {
            Some(Shape::Leaf) => {
                *entry = Entry { member: true, below: FieldSet::default() };
                true
            }
            Some(shape) => join(&mut entry.below, shape),
            None => false,
        }
    })
}

/// Expands granular lists that the set records as atomic into their items; returns whether there were any.
pub(super) fn itemise(set: &mut FieldSet, value: &Value, shape: Shape<'_>) -> bool {
    let children = children(value, shape);
    set.revise(|element, entry| match children.get(element) {
        Some((value, shape)) if !entry.below.is_empty() => itemise(&mut entry.below, value, *shape),
        Some((value, shape @ (Shape::Set | Shape::Items(..)))) => {
            entry.below = fields(value, *shape);
            true
        }
        _ => false,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use isopod_api::json;

    fn check(change: impl Fn(&mut FieldSet, Shape<'_>) -> bool, before: Value, want: Value) {
        let schema = &isopod_api::facts::builtin().kind("apps", "v1", "Deployment").unwrap().schema;
        let mut set = FieldSet::from_fields_v1(&before).unwrap();
        change(&mut set, shape_of_node(schema.root()));
        assert_eq!(set.to_fields_v1(), want, "{before}");
    }

    #[test]
    fn ownership_collapses_when_a_field_becomes_atomic() {
        let selector = |below: Value| json!({"f:spec": {"f:selector": below, "f:replicas": {}}});
        check(join, selector(json!({"f:matchLabels": {"f:a": {}}})), selector(json!({})));
        check(join, selector(json!({})), selector(json!({})));
        let pod = |below: Value| json!({"f:spec": {"f:template": {"f:spec": below}}});
        let container = |below: Value| pod(json!({"f:containers": {"k:{\"name\":\"c\"}": below}}));
        let items = json!({".": {}, "f:args": {"v:\"a\"": {}}, "f:image": {}});
        check(join, container(items), container(json!({".": {}, "f:args": {}, "f:image": {}})));
        let unknown = pod(json!({"f:gone": {"f:x": {}}, "f:containers": {"f:x": {"f:y": {}}}}));
        check(join, unknown.clone(), unknown);
    }

    #[test]
    fn ownership_expands_when_a_list_becomes_granular() {
        let live = json!({"metadata": {"finalizers": ["a/b", "c/d"], "labels": {"x": "y"}}, "spec": {"template": {"spec":
            {"containers": [{"name": "c", "args": ["a"], "ports": [{"containerPort": 1}]}]}}}});
        let itemise = |set: &mut FieldSet, shape: Shape<'_>| itemise(set, &live, shape);
        let meta = |finalizers: Value| json!({"f:metadata": {"f:finalizers": finalizers, "f:labels": {}}});
        check(itemise, meta(json!({})), meta(json!({".": {}, "v:\"a/b\"": {}, "v:\"c/d\"": {}})));
        check(itemise, meta(json!({"v:\"a/b\"": {}})), meta(json!({"v:\"a/b\"": {}})));
        let container = |ports: Value| {
            let fields = json!({".": {}, "f:args": {}, "f:ports": ports});
            json!({"f:spec": {"f:template": {"f:spec": {"f:containers": {"k:{\"name\":\"c\"}": fields}}}}})
        };
        let port = json!({".": {}, "f:containerPort": {}});
        let ports = json!({".": {}, "k:{\"containerPort\":1,\"protocol\":\"TCP\"}": port});
        check(itemise, container(json!({})), container(ports));
    }
}
