//! Sets of field paths in `FieldsV1` format.
//!
//! A set is stored as the JSON found in the object, so unaffected entries are neither parsed nor serialized.

use isopod_api::{Map, Text, Value};

/// The key that marks a path with children as a member of the set. A path without children is always a member.
const SELF_KEY: &str = ".";

/// A set of paths. An element is `f:NAME`, `k:{KEYS}`, `v:VALUE` or `i:INDEX`, as in `FieldsV1`.
///
/// [`SELF_KEY`] is ignored at the top level, where it remains when a subtree of another set is taken.
#[derive(Clone, Debug, Default)]
pub struct FieldSet(Map);

/// The subtree at a path element.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Entry {
    /// Whether the path to here is in the set itself.
    pub(super) member: bool,
    pub(super) below: FieldSet,
}

impl Entry {
    fn of(node: &Value) -> Entry {
        let below = node.as_object().cloned().unwrap_or_default();
        Entry { member: below.is_empty() || below.contains_key(SELF_KEY), below: FieldSet(below) }
    }

    /// `None` if there is no path in it.
    fn into_node(self) -> Option<Value> {
        if self.below.is_empty() {
            return self.member.then(|| Map::new().into());
        }
        let mut node = self.below.0;
        if !self.member {
            node.remove(SELF_KEY);
        } else if !node.contains_key(SELF_KEY) {
            node.insert(SELF_KEY, Map::new().into());
        }
        Some(node.into())
    }
}

/// The element of a field.
pub(super) fn field_element(name: &str) -> Text {
    let mut element = Text::with_capacity(name.len() + 2);
    element.push_str("f:");
    element.push_str(name);
    element
}

/// Whether a value is a set in canonical form; `None` if it is not a valid set.
fn is_canonical(value: &Value) -> Option<bool> {
    let (node, mut canonical) = (value.as_object()?, true);
    for (element, below) in node {
        canonical &= match element.as_bytes() {
            b"." => node.len() > 1 && below.as_object().is_some_and(Map::is_empty),
            [b'f' | b'k' | b'v' | b'i', b':', ..] => is_canonical(below)?,
            _ => return None,
        };
    }
    Some(canonical)
}

impl PartialEq for FieldSet {
    fn eq(&self, other: &FieldSet) -> bool {
        self.nodes().eq(other.nodes())
    }
}

impl Eq for FieldSet {}

impl FieldSet {
    /// Reads `fieldsV1`; `None` if it is malformed.
    pub fn from_fields_v1(value: &Value) -> Option<FieldSet> {
        let set = Entry::of(value).below;
        Some(if is_canonical(value)? { set } else { set.rebuilt() })
    }

    fn rebuilt(&self) -> FieldSet {
        let mut out = FieldSet::default();
        for (element, entry) in self.entries() {
            out.insert(element.clone(), entry.member, entry.below.rebuilt());
        }
        out
    }

    /// The set as `fieldsV1`.
    pub fn to_fields_v1(&self) -> Value {
        Entry { member: false, below: self.clone() }.into_node().unwrap_or_else(|| Map::new().into())
    }

    /// Whether no path is in the set.
    pub fn is_empty(&self) -> bool {
        self.nodes().next().is_none()
    }

    fn nodes(&self) -> impl Iterator<Item = (&Text, &Value)> {
        self.0.iter().filter(|(element, _)| *element != SELF_KEY)
    }

    fn entries(&self) -> impl Iterator<Item = (&Text, Entry)> {
        self.nodes().map(|(element, node)| (element, Entry::of(node)))
    }

    fn entry(&self, element: &str) -> Option<Entry> {
        self.0.get(element).map(Entry::of)
    }

    /// Calls `change` for each top-level element; it returns whether it changed the entry. Returns whether any changed.
    /// If none did, the set stays shared with its object.
    pub(super) fn revise(&mut self, mut change: impl FnMut(&str, &mut Entry) -> bool) -> bool {
        let (before, mut any) = (self.clone(), false);
        for (element, mut entry) in before.entries() {
            if change(element, &mut entry) {
                self.insert(element.clone(), entry.member, entry.below);
                any = true;
            }
        }
        any
    }

    /// Inserts or replaces an element with its subtree.
    pub(super) fn insert(&mut self, element: Text, member: bool, below: FieldSet) {
        match (Entry { member, below }).into_node() {
            Some(node) => self.0.insert(element, node),
            None => self.0.remove(&element),
        };
    }

    /// Whether an element's own path is in the set.
    pub(super) fn has(&self, element: &str) -> bool {
        self.entry(element).is_some_and(|entry| entry.member)
    }

    /// The subtree of an element.
    pub(super) fn below(&self, element: &str) -> Option<FieldSet> {
        self.entry(element).map(|entry| entry.below)
    }

    /// Removes an element and everything below it.
    pub fn remove(&mut self, element: &str) {
        self.0.remove(element);
    }

    /// Keeps only these elements at the top.
    pub fn retain(&mut self, keep: impl Fn(&str) -> bool) {
        self.0.retain(|element, _| keep(element));
    }

    /// Removes elements below a top-level one, and it too if nothing is left.
    pub fn remove_below(&mut self, element: &str, names: &[&str]) {
        if let Some(mut below) = self.below(element) {
            below.retain(|name| !names.contains(&name));
            self.insert(element.into(), false, below);
        }
    }

    /// Paths in either set.
    #[must_use]
    pub fn union(&self, other: &FieldSet) -> FieldSet {
        if self.is_empty() {
            return other.clone();
        }
        let mut out = self.clone();
        for (element, theirs) in other.entries() {
            let ours = self.entry(element).unwrap_or_default();
            out.insert(element.clone(), ours.member || theirs.member, ours.below.union(&theirs.below));
        }
        out
    }

    /// Paths in this set and not in the other.
    #[must_use]
    pub fn difference(&self, other: &FieldSet) -> FieldSet {
        let mut out = self.clone();
        for (element, theirs) in other.entries() {
            if let Some(ours) = self.entry(element) {
                out.insert(
                    element.clone(),
                    ours.member && !theirs.member,
                    ours.below.difference(&theirs.below),
                );
            }
        }
        out
    }

    /// Paths in both sets.
    #[must_use]
    pub fn intersection(&self, other: &FieldSet) -> FieldSet {
        let mut out = FieldSet::default();
        for (element, ours) in self.entries() {
            if let Some(theirs) = other.entry(element) {
                out.insert(
                    element.clone(),
                    ours.member && theirs.member,
                    ours.below.intersection(&theirs.below),
                );
            }
        }
        out
    }

    /// Every path in human-readable form: `.spec.containers[name="a"].image`.
    pub fn paths(&self) -> Vec<String> {
        let mut out = Vec::new();
        self.collect("", &mut out);
        out
    }

    fn collect(&self, prefix: &str, out: &mut Vec<String>) {
        for (element, entry) in self.entries() {
            let path = format!("{prefix}{}", shown(element));
            if entry.member {
                out.push(path.clone());
            }
            entry.below.collect(&path, out);
        }
    }
}

/// A path element in human-readable form.
pub(super) fn shown(element: &str) -> String {
    let (kind, rest) = element.split_at(2.min(element.len()));
    match kind {
        "f:" => format!(".{rest}"),
        "k:" => {
            let keys: Map = serde_json::from_str(rest).unwrap_or_default();
            let pairs: Vec<String> = keys.iter().map(|(k, v)| format!("{k}={v}")).collect();
            format!("[{}]", pairs.join(","))
        }
        "v:" => format!("[={rest}]"),
        _ => format!("[{rest}]"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use isopod_api::json;

    fn set(value: Value) -> FieldSet {
        FieldSet::from_fields_v1(&value).unwrap()
    }

    #[test]
    fn field_sets_support_union_intersection_and_difference() {
        let a = set(json!({"f:spec": {"f:a": {}, "f:l": {"k:{\"name\":\"x\"}": {".": {}, "f:y": {}}}}}));
        let b = set(json!({"f:spec": {"f:a": {}, "f:b": {}, "f:l": {"k:{\"name\":\"x\"}": {"f:y": {}}}}}));
        assert_eq!(a.to_fields_v1(), set(a.to_fields_v1()).to_fields_v1());
        assert_eq!(
            a.intersection(&b).to_fields_v1(),
            json!({"f:spec": {"f:a": {}, "f:l": {"k:{\"name\":\"x\"}": {"f:y": {}}}}})
        );
        assert_eq!(a.difference(&b).to_fields_v1(), json!({"f:spec": {"f:l": {"k:{\"name\":\"x\"}": {}}}}));
        assert_eq!(
            a.union(&b).paths(),
            [".spec.a", ".spec.b", ".spec.l[name=\"x\"]", ".spec.l[name=\"x\"].y"]
        );
    }

    #[test]
    fn fields_v1_is_normalized_and_malformed_input_is_refused() {
        for (sent, written) in [
            (json!({".": {}, "f:a": {}}), json!({"f:a": {}})),
            (json!({"f:a": {".": {}}}), json!({"f:a": {}})),
            (json!({"f:a": {".": 1, "f:b": {}}}), json!({"f:a": {".": {}, "f:b": {}}})),
            (json!({".": {}}), json!({})),
        ] {
            assert_eq!(set(sent.clone()).to_fields_v1(), written, "{sent}");
            assert_eq!(set(sent), set(written));
        }
        for malformed in [json!({"x": {}}), json!({"f:a": 1}), json!({"f:a": {".": {}, "b": {}}}), json!([])]
        {
            assert!(FieldSet::from_fields_v1(&malformed).is_none(), "{malformed}");
        }
    }
}
