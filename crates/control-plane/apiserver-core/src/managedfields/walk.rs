//! Walks over values by schema: which fields a value has, and how two values differ.
//!
//! Lists such as `env` may have several items with one key. As in upstream, these are owned together, as one value.

use std::collections::BTreeMap;

use isopod_api::schema::{Field, ListType, Node, Ty};
use isopod_api::{Text, Value};

use super::set::{FieldSet, field_element};

/// How a value takes part in merging.
#[derive(Clone, Copy)]
pub(super) enum Shape<'t> {
    /// An atomic value.
    Leaf,
    /// Declared fields.
    Struct(Node<'t>),
    /// A map with arbitrary keys and values of one type. Holds the map's type.
    Map(Node<'t>),
    /// A set of scalars.
    Set,
    /// A list whose items are identified by key fields.
    Items(Field<'t>, Node<'t>),
}

/// The shape of a field's value.
pub(super) fn shape_of(field: Field<'_>) -> Shape<'_> {
    if field.is_atomic() {
        return Shape::Leaf;
    }
    let node = field.node();
    match (node.ty(), node.element()) {
        (Ty::List(_) | Ty::Wrapped, Some(element)) => match field.list_type() {
            ListType::Atomic => Shape::Leaf,
            ListType::Set => Shape::Set,
            ListType::Map => Shape::Items(field, element),
        },
        (Ty::Struct(_), _) => Shape::Struct(node),
        _ => shape_of_node(node),
    }
}

/// The shape of a value whose field has no merge directives.
pub(super) fn shape_of_node(node: Node<'_>) -> Shape<'_> {
    match node.ty() {
        Ty::Struct(_) if !node.is_atomic_struct() => Shape::Struct(node),
        Ty::Map(_) => Shape::Map(node),
        _ => Shape::Leaf,
    }
}

/// The shape of the values of a map.
pub(super) fn shape_of_values(map: Node<'_>) -> Shape<'_> {
    match map.element_field() {
        Some(field) => shape_of(field),
        None => map.element().map_or(Shape::Leaf, shape_of_node),
    }
}

/// The shape of an object's field; `None` if the schema does not know it and it is dropped.
pub(super) fn shape_of_key<'t>(node: Node<'t>, key: &str) -> Option<Shape<'t>> {
    let unknown = || node.unknown().filter(|_| !matches!(key, "apiVersion" | "kind")).map(Shape::Map);
    node.field(key).map(shape_of).or_else(unknown)
}

/// Whether a value has no children. Undeclared parts of custom resources may hold anything.
fn is_leaf(shape: Shape<'_>, value: &Value) -> bool {
    !matches!(
        (shape, value),
        (Shape::Struct(_) | Shape::Map(_), Value::Object(_))
            | (Shape::Set | Shape::Items(..), Value::Array(_))
    )
}

/// The path element of a list item.
pub(super) fn item_element(field: Field<'_>, element: Node<'_>, item: &Value) -> Text {
    let key = |key| Some((key, item.get(key).cloned().or_else(|| key_default(element.field(key)?))?));
    element_of("k:", &field.list_keys().filter_map(key).collect())
}

/// The value of a key field that an item omits. Upstream's schemas default required scalars to zero.
pub(super) fn key_default(key: Field<'_>) -> Option<Value> {
    match (key.default(), key.node().ty()) {
        (Some(default), _) => default.parse().ok(),
        _ if key.is_pointer() || key.is_optional() => None,
        (None, Ty::String) => Some("".into()),
        (None, Ty::Int32 | Ty::Int64) => Some(0.into()),
        _ => None,
    }
}

/// The path element of a scalar in a set.
pub(super) fn value_element(value: &Value) -> Text {
    element_of("v:", value)
}

fn element_of(kind: &str, value: &Value) -> Text {
    let mut element = Vec::with_capacity(64);
    element.extend_from_slice(kind.as_bytes());
    value.write(&mut element);
    String::from_utf8_lossy(&element).into()
}

fn is_empty_map(value: &Value) -> bool {
    value.as_object().is_some_and(|m| m.is_empty())
}

fn is_blank(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::Array(list) => list.is_empty(),
        _ => is_empty_map(value),
    }
}

/// The fields that a value of the schema's root type sets.
pub fn fields_of(value: &Value, root: Node<'_>) -> FieldSet {
    fields(value, shape_of_node(root))
}

/// The paths below a value.
pub(super) fn fields(value: &Value, shape: Shape<'_>) -> FieldSet {
    // Unlike map entries and list items, a struct field is not owned as a whole.
    let own = !matches!(shape, Shape::Struct(_));
    let is_list = value.is_array();
    let mut out = FieldSet::default();
    each_child(value, shape, |element, value, shape| {
        let member = own || is_leaf(shape, value) || is_empty_map(value);
        let below = if is_list && out.has(&element) { FieldSet::default() } else { fields(value, shape) };
        out.insert(element, member, below);
    });
    out
}

/// How one value differs from another.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Comparison {
    /// In the new value only.
    pub added: FieldSet,
    /// In both, with different values.
    pub modified: FieldSet,
    /// In the old value only.
    pub removed: FieldSet,
}

impl Comparison {
    /// Whether the values are the same.
    pub fn is_same(&self) -> bool {
        self.added.is_empty() && self.modified.is_empty() && self.removed.is_empty()
    }

    fn put(&mut self, element: &Text, below: Comparison) {
        self.added.insert(element.clone(), false, below.added);
        self.modified.insert(element.clone(), false, below.modified);
        self.removed.insert(element.clone(), false, below.removed);
    }
}

/// Compares two values of the schema's root type.
pub fn compare(old: &Value, new: &Value, root: Node<'_>) -> Comparison {
    let mut out = Comparison::default();
    compare_shape(old, new, shape_of_node(root), &mut out);
    out
}

/// One child on either side.
pub(super) type Child<'v, 't> = (&'v Value, Shape<'t>);

/// The children of a non-leaf value, by path element.
pub(super) fn children<'v, 't>(value: &'v Value, shape: Shape<'t>) -> BTreeMap<Text, Child<'v, 't>> {
    let mut out = BTreeMap::new();
    each_child(value, shape, |element, value, shape| {
        out.insert(element, (value, shape));
    });
    out
}

fn each_child<'v, 't>(value: &'v Value, shape: Shape<'t>, mut take: impl FnMut(Text, &'v Value, Shape<'t>)) {
    match (shape, value) {
        (Shape::Struct(node), Value::Object(map)) => {
            for (key, value) in map {
                if let Some(shape) = shape_of_key(node, key) {
                    take(field_element(key), value, shape);
                }
            }
        }
        (Shape::Map(node), Value::Object(map)) => {
            map.iter().for_each(|(key, value)| take(field_element(key), value, shape_of_values(node)));
        }
        (Shape::Set, Value::Array(list)) => {
            list.iter().for_each(|value| take(value_element(value), value, Shape::Leaf));
        }
        (Shape::Items(field, element), Value::Array(list)) => {
            let shape = shape_of_node(element);
            list.iter().for_each(|item| take(item_element(field, element, item), item, shape));
        }
        _ => {}
    }
}

fn compare_shape(old: &Value, new: &Value, shape: Shape<'_>, out: &mut Comparison) {
    // Object keys are compared directly: few differ, and only those need a path element.
    let key_shape = |key: &str| match shape {
        Shape::Struct(node) => shape_of_key(node, key),
        Shape::Map(node) => Some(shape_of_values(node)),
        _ => None,
    };
    if let (Shape::Struct(_) | Shape::Map(_), Value::Object(olds), Value::Object(news)) = (shape, old, new) {
        for (key, value) in news {
            let before = olds.get(key);
            if before != Some(value)
                && let Some(shape) = key_shape(key)
            {
                compare_child(field_element(key), before, value, shape, out);
            }
        }
        for (key, value) in olds.iter().filter(|(key, _)| !news.contains_key(key)) {
            if let Some(shape) = key_shape(key) {
                out.removed.insert(field_element(key), true, all_below(value, shape));
            }
        }
        return;
    }
    let (mut olds, mut news) = (children(old, shape), children(new, shape));
    let has_duplicates = |list: &Value, keys: usize| list.as_array().is_some_and(|items| items.len() > keys);
    if has_duplicates(old, olds.len()) || has_duplicates(new, news.len()) {
        for element in compare_duplicates(old, new, shape, out) {
            olds.remove(&element);
            news.remove(&element);
        }
    }
    for (element, (value, shape)) in news {
        let before = olds.remove(&element).map(|(before, _)| before);
        if before != Some(value) {
            compare_child(element, before, value, shape, out);
        }
    }
    for (element, (value, shape)) in olds {
        out.removed.insert(element, true, all_below(value, shape));
    }
}

/// Compares the items whose key occurs more than once in either list, and returns their path elements.
fn compare_duplicates(old: &Value, new: &Value, shape: Shape<'_>, out: &mut Comparison) -> Vec<Text> {
    let mut groups: BTreeMap<Text, [Vec<&Value>; 2]> = BTreeMap::new();
    let mut of_items = Shape::Leaf;
    for (side, list) in [old, new].into_iter().enumerate() {
        each_child(list, shape, |element, item, shape| {
            groups.entry(element).or_default()[side].push(item);
            of_items = shape;
        });
    }
    groups.retain(|_, [olds, news]| olds.len() > 1 || news.len() > 1);
    for (element, [olds, news]) in &groups {
        if olds.len() > 1 && news.len() > 1 {
            out.modified.insert(element.clone(), olds != news, FieldSet::default());
            continue;
        }
        for (items, set) in [(olds, &mut out.removed), (news, &mut out.added)] {
            let below = if let [only] = &items[..] { all_below(only, of_items) } else { FieldSet::default() };
            set.insert(element.clone(), !items.is_empty(), below);
        }
    }
    groups.into_keys().collect()
}

/// Compares a child that differs.
fn compare_child(
    element: Text,
    before: Option<&Value>,
    value: &Value,
    shape: Shape<'_>,
    out: &mut Comparison,
) {
    let Some(before) = before else { return out.added.insert(element, true, all_below(value, shape)) };
    // A list or map that changes from or to null differs by its entries. A scalar in its place, which custom resources
    // may have, differs as a whole.
    let scalar = |value: &Value| !value.is_null() && is_leaf(shape, value);
    let blank = is_blank(before) && is_blank(value);
    if matches!(shape, Shape::Leaf) || blank || scalar(before) || scalar(value) {
        out.modified.insert(element, true, FieldSet::default());
    } else {
        let mut below = Comparison::default();
        compare_shape(before, value, shape, &mut below);
        out.put(&element, below);
    }
}

/// Every path below a child that is on one side only, maps and lists included.
fn all_below(value: &Value, shape: Shape<'_>) -> FieldSet {
    let mut out = FieldSet::default();
    let is_list = value.is_array();
    each_child(value, shape, |element, value, shape| {
        let below = if is_list && out.has(&element) { FieldSet::default() } else { all_below(value, shape) };
        out.insert(element, true, below);
    });
    out
}

#[cfg(test)]
mod tests {
    use super::*;
    use isopod_api::json;

    #[test]
    fn deployment_field_paths_are_listed_and_compared() {
        let facts = isopod_api::facts::builtin().kind("apps", "v1", "Deployment").unwrap();
        let root = facts.schema.root();
        let old = json!({"metadata": {"labels": {"a": "b"}, "finalizers": ["x/y"]}, "spec": {"replicas": 1,
            "template": {"spec": {"containers": [{"name": "c", "image": "i", "command": ["a", "b"],
            "ports": [{"containerPort": 80}]}]}}}});
        assert_eq!(
            fields_of(&old, root).paths(),
            [
                ".metadata.finalizers[=\"x/y\"]",
                ".metadata.labels.a",
                ".spec.replicas",
                ".spec.template.spec.containers[name=\"c\"]",
                ".spec.template.spec.containers[name=\"c\"].command",
                ".spec.template.spec.containers[name=\"c\"].image",
                ".spec.template.spec.containers[name=\"c\"].name",
                ".spec.template.spec.containers[name=\"c\"].ports[containerPort=80,protocol=\"TCP\"]",
                ".spec.template.spec.containers[name=\"c\"].ports[containerPort=80,protocol=\"TCP\"].containerPort",
            ]
        );
        let mut new = old.clone();
        new["spec"]["replicas"] = 2.into();
        new["spec"]["paused"] = true.into();
        new["metadata"]["labels"] = json!({"c": "d"});
        let compared = compare(&old, &new, root);
        assert_eq!(compared.modified.paths(), [".spec.replicas"]);
        assert_eq!(compared.added.paths(), [".metadata.labels.c", ".spec.paused"]);
        assert_eq!(compared.removed.paths(), [".metadata.labels.a"]);
        assert!(compare(&old, &old, root).is_same());
        let mut none = old.clone();
        none["spec"]["template"]["spec"]["containers"] = Value::Null;
        let image = ".spec.template.spec.containers[name=\"c\"].image".to_owned();
        assert!(compare(&none, &old, root).added.paths().contains(&image));
        assert!(compare(&old, &none, root).removed.paths().contains(&image));
    }

    #[test]
    fn list_items_with_a_duplicate_key_are_one_atomic_value() {
        let root = isopod_api::facts::builtin().kind("", "v1", "Pod").unwrap().schema.root();
        let pod = |images: &str| {
            let item = |image: char| json!({"name": "a", "image": image.to_string()});
            json!({"spec": {"containers": images.chars().map(item).collect::<Vec<_>>()}})
        };
        let item = ".spec.containers[name=\"a\"]";
        assert_eq!(fields_of(&pod("xy"), root).paths(), [item]);
        assert_eq!(compare(&pod("xy"), &pod("zy"), root).modified.paths(), [item]);
        let joined = compare(&pod("xy"), &pod("y"), root);
        assert_eq!((joined.removed.paths(), joined.added.paths().len()), (vec![item.to_owned()], 3));
        assert_eq!(compare(&json!({}), &pod("xy"), root).added.paths(), [".spec", ".spec.containers", item]);
    }
}
