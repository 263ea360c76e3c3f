//! The objects in the store, decoded.

use std::collections::BTreeMap;

use isopod_api::Value;
use isopod_api::kind::BuiltInKind;

/// Namespace and name.
type Key = (String, String);

/// The objects of all kinds except Events. Iteration is in the order of kinds, namespaces and names.
#[derive(Clone, Debug, Default)]
pub struct Objects {
    /// Each with the number of objects that were created before it.
    by_kind: BTreeMap<String, BTreeMap<Key, (u64, Value)>>,
    by_uid: BTreeMap<String, Value>,
    created: u64,
}

fn kind_and_key(object: &Value) -> (&str, Key) {
    let meta = object.metadata();
    (kind_of(object), (meta.namespace().to_owned(), meta.name().to_owned()))
}

/// The kind of an object.
pub fn kind_of(object: &Value) -> &str {
    object["kind"].as_str().unwrap_or_default()
}

/// An object's kind and name for a message, such as `Pod default/web-0`.
pub fn describe(object: &Value) -> String {
    match kind_and_key(object) {
        (kind, (namespace, name)) if namespace.is_empty() => format!("{kind} {name}"),
        (kind, (namespace, name)) => format!("{kind} {namespace}/{name}"),
    }
}

impl Objects {
    /// Adds or replaces an object.
    pub fn insert(&mut self, object: Value) {
        let (kind, key) = kind_and_key(&object);
        self.created += 1;
        let of_kind = self.by_kind.entry(kind.to_owned()).or_default();
        of_kind.entry(key).or_insert((self.created, Value::Null)).1 = object.clone();
        self.by_uid.insert(object.metadata().uid().to_owned(), object);
    }

    /// Removes an object.
    pub fn remove(&mut self, object: &Value) {
        let (kind, key) = kind_and_key(object);
        self.by_kind.get_mut(kind).and_then(|of_kind| of_kind.remove(&key));
        self.by_uid.remove(object.metadata().uid());
    }

    /// All objects.
    pub fn iter(&self) -> impl Iterator<Item = &Value> {
        self.by_kind.values().flat_map(BTreeMap::values).map(|(_, object)| object)
    }

    /// The objects of a kind.
    pub fn of_kind(&self, kind: &str) -> impl Iterator<Item = &Value> + use<'_> {
        self.by_kind.get(kind).into_iter().flat_map(BTreeMap::values).map(|(_, object)| object)
    }

    /// The objects of a kind, in the order of their creation.
    pub fn oldest_first(&self, kind: &str) -> Vec<&Value> {
        let mut all: Vec<_> = self.by_kind.get(kind).into_iter().flat_map(BTreeMap::values).collect();
        all.sort_by_key(|(created, _)| *created);
        all.into_iter().map(|(_, object)| object).collect()
    }

    /// The objects of a built-in kind.
    pub fn all<K: BuiltInKind>(&self) -> impl Iterator<Item = &K> {
        self.of_kind(K::KIND_NAME).map(K::of)
    }

    /// An object by its kind and name. The namespace of a cluster-scoped one is empty.
    pub fn find(&self, kind: &str, namespace: &str, name: &str) -> Option<&Value> {
        self.by_kind.get(kind)?.get(&(namespace.to_owned(), name.to_owned())).map(|(_, object)| object)
    }

    /// An object of a built-in kind.
    pub fn get<K: BuiltInKind>(&self, namespace: &str, name: &str) -> Option<&K> {
        self.find(K::KIND_NAME, namespace, name).map(K::of)
    }

    /// An object by its UID.
    pub fn by_uid(&self, uid: &str) -> Option<&Value> {
        self.by_uid.get(uid)
    }

    /// The object that controls another, if it exists.
    pub fn controller_of(&self, object: &Value) -> Option<&Value> {
        self.by_uid(object.metadata().controller()?.uid())
    }

    /// The objects of a kind whose controller has this UID.
    pub fn controlled_by<'o, K: BuiltInKind>(&'o self, uid: &'o str) -> impl Iterator<Item = &'o K> {
        self.all::<K>().filter(move |object| object.controller_uid() == Some(uid))
    }
}
