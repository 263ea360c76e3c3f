//! An informer's indexed cache of one kind.
//!
//! Objects are shared (`Arc`) and immutable; a newer version replaces the older one. The maps are type-erased, so that
//! they are compiled once rather than per kind; [`Store`] is the typed wrapper.
//!
//! A large store keeps each object it receives as packed JSON, and decodes it on demand. Reading an object that was not
//! used recently then costs as much as parsing it, so code that runs per event looks objects up by key or index.

mod decoded;
mod slot;

use std::any::Any;
use std::collections::{BTreeMap, HashMap, HashSet};
use std::marker::PhantomData;
use std::ops::Bound;
use std::sync::Arc;

use isopod_api::kind::ApiObject;
use isopod_files::blocking;
use parking_lot::RwLock;

use self::slot::{Codec, Slot};
use crate::key::ObjectKey;
use crate::list_watch::Encoding;

pub(crate) use self::decoded::EXPIRY_PERIOD;
pub(crate) use self::slot::{Caching, Source};

/// The size from which a store drops decoded objects that are not used. A smaller one never decodes an object again.
pub(crate) const LARGE_FROM: usize = 200;
/// The size from which a store keeps the JSON of the objects that it receives. Earlier objects stay decoded until they
/// change, even if the store becomes large; this many pods take 2 MiB.
pub(crate) const PACKED_FROM: usize = 100;
const _: () = assert!(LARGE_FROM <= decoded::RECENT_MAX);

/// A type-erased object.
type Object = Arc<dyn Any + Send + Sync>;

/// Returns the index values of an object.
type IndexFn = Box<dyn Fn(&(dyn Any + Send + Sync)) -> Vec<String> + Send + Sync>;

/// An index that is yet to be added to a store.
pub(crate) struct NewIndex {
    name: String,
    values: IndexFn,
}

impl NewIndex {
    pub(crate) fn new<K: 'static>(
        name: &str,
        values: impl Fn(&K) -> Vec<String> + Send + Sync + 'static,
    ) -> Self {
        let values: IndexFn =
            Box::new(move |object| values(object.downcast_ref().expect("an object of the store's kind")));
        Self { name: name.to_owned(), values }
    }
}

struct Index {
    values: IndexFn,
    keys: HashMap<String, HashSet<ObjectKey>>,
    /// Whether it has the objects that were in the store before it.
    is_filled: bool,
}

impl Index {
    /// Reindexes an added, updated or deleted object. Most updates do not change its index values.
    fn refile(&mut self, key: &ObjectKey, old: Option<&Object>, new: Option<&Object>) {
        let [old, new] = [old, new].map(|object| object.map_or_else(Vec::new, |o| (self.values)(&**o)));
        if old == new {
            return;
        }
        for value in old {
            if let Some(keys) = self.keys.get_mut(&value) {
                keys.remove(key);
                if keys.is_empty() {
                    self.keys.remove(&value);
                }
            }
        }
        for value in new {
            self.keys.entry(value).or_default().insert(key.clone());
        }
    }
}

#[derive(Default)]
struct Content {
    objects: BTreeMap<ObjectKey, Slot>,
    indexes: BTreeMap<String, Index>,
}

impl Content {
    fn list(&self) -> Vec<Slot> {
        self.objects.values().cloned().collect()
    }

    fn list_namespace(&self, namespace: &str) -> Vec<Slot> {
        // Fast path: every pod change queries several kinds, most of which are usually empty.
        if self.objects.is_empty() {
            return Vec::new();
        }
        let (from, to) = namespace_range(namespace);
        let range = (Bound::Included(from.as_str()), Bound::Excluded(to.as_str()));
        self.objects.range::<str, _>(range).map(|(_, slot)| slot.clone()).collect()
    }

    fn by_index(&self, name: &str, value: &str) -> Vec<Slot> {
        let index = self.indexes.get(name).unwrap_or_else(|| panic!("index {name:?} was never added"));
        let Some(keys) = index.keys.get(value) else { return Vec::new() };
        let mut found: Vec<_> = keys.iter().filter_map(|key| self.objects.get_key_value(key)).collect();
        found.sort_unstable_by(|left, right| left.0.cmp(right.0));
        found.into_iter().map(|(_, slot)| slot.clone()).collect()
    }

    fn refile(&mut self, key: &ObjectKey, old: Option<&Object>, new: Option<&Object>) {
        for index in self.indexes.values_mut() {
            index.refile(key, old, new);
        }
    }
}

#[derive(Default)]
struct ErasedStore {
    content: RwLock<Content>,
    codec: Codec,
}

impl ErasedStore {
    fn get(&self, key: &ObjectKey) -> Option<Object> {
        let slot = self.content.read().objects.get(key).cloned()?;
        Some(self.codec.object(slot, Caching::Keep))
    }

    /// Decodes the selected objects after releasing the lock, so that a large read does not hold up the informer.
    fn select(&self, select: &dyn Fn(&Content) -> Vec<Slot>) -> Vec<Object> {
        let slots = select(&self.content.read());
        blocking::pass(slots.len(), || self.codec.objects(slots).collect())
    }

    fn for_each(&self, each: &mut dyn FnMut(Object)) {
        let slots = self.content.read().list();
        blocking::pass(slots.len(), || self.codec.objects(slots).for_each(each));
    }

    fn replay(&self, mut each: Option<&mut dyn FnMut(Object)>) {
        let content = self.content.read();
        let unfilled = content.indexes.iter().filter(|(_, index)| !index.is_filled);
        let unfilled: Vec<String> = unfilled.map(|(name, _)| name.clone()).collect();
        if unfilled.is_empty() && each.is_none() {
            return;
        }
        let slots: Vec<_> = content.objects.iter().map(|(key, slot)| (key.clone(), slot.clone())).collect();
        drop(content);
        let update = |change: &dyn Fn(&mut Index)| {
            let indexes = &mut self.content.write().indexes;
            unfilled.iter().for_each(|name| change(indexes.get_mut(name).expect("no index is removed")));
        };
        blocking::pass(slots.len(), || {
            for (key, slot) in slots {
                let object = self.codec.object(slot, Caching::Skip);
                update(&|index| index.refile(&key, None, Some(&object)));
                if let Some(each) = &mut each {
                    each(object);
                }
            }
        });
        update(&|index| index.is_filled = true);
    }

    fn declare_indexes(&self, indexes: Vec<NewIndex>) {
        let mut content = self.content.write();
        for NewIndex { name, values } in indexes {
            content.indexes.entry(name).or_insert(Index { values, keys: HashMap::new(), is_filled: false });
        }
    }

    fn insert(&self, key: &ObjectKey, object: Object, source: &Source<'_>) -> Option<Object> {
        let is_packed = self.content.read().objects.len() >= PACKED_FROM;
        let slot =
            if is_packed { self.codec.pack(object.clone(), source) } else { Slot::Decoded(object.clone()) };
        let mut content = self.content.write();
        // The indexes share the allocation of the map's key.
        let key = content.objects.get_key_value(key).map_or(key, |(known, _)| known).clone();
        let old = content.objects.insert(key.clone(), slot).map(|old| self.codec.release(old));
        content.refile(&key, old.as_ref(), Some(&object));
        old
    }

    fn remove(&self, key: &ObjectKey) -> Option<Object> {
        let mut content = self.content.write();
        let old = self.codec.release(content.objects.remove(key)?);
        content.refile(key, Some(&old), None);
        Some(old)
    }
}

/// A read handle on the cache of one kind; clones share it.
pub struct Store<K> {
    erased: Arc<ErasedStore>,
    kind: PhantomData<fn() -> K>,
}

impl<K> Clone for Store<K> {
    fn clone(&self) -> Self {
        Self { erased: self.erased.clone(), kind: PhantomData }
    }
}

impl<K> Default for Store<K> {
    fn default() -> Self {
        Self { erased: Arc::default(), kind: PhantomData }
    }
}

/// A store of `K` only ever holds values of type `K`.
fn typed<K: Send + Sync + 'static>(object: Object) -> Arc<K> {
    object.downcast().expect("an object of the store's kind")
}

fn all_typed<K: Send + Sync + 'static>(objects: Vec<Object>) -> Vec<Arc<K>> {
    objects.into_iter().map(typed).collect()
}

impl<K: Send + Sync + 'static> Store<K> {
    /// A store that packs objects once it is large. `decode` must turn the [`Source`] of an object into an equal one.
    pub(crate) fn packing(decode: impl Fn(Encoding<'_>) -> K + Send + Sync + 'static) -> Self {
        let codec = Codec::new(Box::new(move |encoding| Arc::new(decode(encoding))));
        Self { erased: Arc::new(ErasedStore { content: RwLock::default(), codec }), kind: PhantomData }
    }

    /// The object of that key.
    pub fn get(&self, key: &ObjectKey) -> Option<Arc<K>> {
        self.erased.get(key).map(typed)
    }

    /// The object of that namespace (empty when cluster-scoped) and name.
    pub fn find(&self, namespace: &str, name: &str) -> Option<Arc<K>> {
        self.get(&ObjectKey::new(namespace, name))
    }

    /// All objects, by namespace and name.
    pub fn list(&self) -> Vec<Arc<K>> {
        all_typed(self.erased.select(&Content::list))
    }

    /// All keys, in order.
    pub fn keys(&self) -> Vec<ObjectKey> {
        self.erased.content.read().objects.keys().cloned().collect()
    }

    /// The objects of a namespace, by name.
    pub fn list_namespace(&self, namespace: &str) -> Vec<Arc<K>> {
        all_typed(self.erased.select(&|content| content.list_namespace(namespace)))
    }

    /// The objects with `value` in the index `name`.
    ///
    /// # Panics
    /// When the index was never added, which is a bug.
    pub fn by_index(&self, name: &str, value: &str) -> Vec<Arc<K>> {
        all_typed(self.erased.select(&|content| content.by_index(name, value)))
    }

    /// How many objects there are.
    pub fn len(&self) -> usize {
        self.erased.content.read().objects.len()
    }

    /// Whether there are none.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Calls `each` for every object. Unlike [`Store::list`], it decodes them one at a time.
    pub fn for_each(&self, mut each: impl FnMut(&Arc<K>)) {
        self.erased.for_each(&mut |object| each(&typed(object)));
    }

    /// Like [`Store::for_each`], for a rare pass over many objects: it caches none, and lets other tasks run.
    pub async fn scan(&self, mut each: impl FnMut(&K)) {
        let slots = self.erased.content.read().list();
        for slot in slots {
            each(&typed(self.erased.codec.object(slot, Caching::Skip)));
            tokio::task::coop::consume_budget().await;
        }
    }

    /// Fills the declared indexes and calls `each` in one pass, which caches no decoded object. The caller keeps the
    /// store from changing meanwhile.
    pub(crate) fn replay(&self, each: Option<impl Fn(Arc<K>)>) {
        match each {
            Some(each) => self.erased.replay(Some(&mut |object| each(typed(object)))),
            None => self.erased.replay(None),
        }
    }

    #[cfg(test)]
    pub(crate) fn add_index(&self, name: &str, values: impl Fn(&K) -> Vec<String> + Send + Sync + 'static) {
        self.declare_indexes(vec![NewIndex::new(name, values)]);
        self.erased.replay(None);
    }

    /// Adds empty indexes for [`Store::replay`] to fill, except those whose name is taken. They must be for `K`.
    pub(crate) fn declare_indexes(&self, indexes: Vec<NewIndex>) {
        self.erased.declare_indexes(indexes);
    }

    /// Inserts an object and returns the one it replaces.
    pub(crate) fn insert(&self, key: &ObjectKey, object: Arc<K>, source: &Source<'_>) -> Option<Arc<K>> {
        self.erased.insert(key, object, source).map(typed)
    }

    /// Removes an object.
    pub(crate) fn remove(&self, key: &ObjectKey) -> Option<Arc<K>> {
        self.erased.remove(key).map(typed)
    }

    /// Whether [`Store::expire`] has to be called every [`EXPIRY_PERIOD`].
    pub(crate) fn is_large(&self) -> bool {
        self.len() >= LARGE_FROM
    }

    /// Drops the decoded copies of packed objects that were not used since the previous call.
    pub(crate) fn expire(&self) {
        self.erased.codec.expire();
    }
}

/// `0` is the character after `/`.
fn namespace_range(namespace: &str) -> (String, String) {
    ([namespace, "/"].concat(), [namespace, "0"].concat())
}

/// The name of the index of [`controller_uid`], by convention.
pub const BY_CONTROLLER_UID: &str = "controller-uid";

/// An index function: the uid of the owner that is the object's controller.
pub fn controller_uid<K: ApiObject>(object: &K) -> Vec<String> {
    object.controller_uid().map(str::to_owned).into_iter().collect()
}

#[cfg(test)]
mod tests {
    use isopod_api::kind::BuiltInKind;
    use isopod_api::view::core::ConfigMap;

    use super::*;

    fn object(namespace: &str, name: &str, label: &str) -> Arc<ConfigMap> {
        let mut map = ConfigMap::named(namespace, name);
        map.metadata_mut().labels_mut().insert("app", label);
        Arc::new(map)
    }

    fn names(objects: &[Arc<ConfigMap>]) -> Vec<&str> {
        objects.iter().map(|object| object.name()).collect()
    }

    #[test]
    fn indexes_follow_replacement_and_removal() {
        let store = Store::<ConfigMap>::default();
        let put = |o: Arc<ConfigMap>| {
            store.insert(
                &ObjectKey::of(&*o),
                o,
                &Source { encoding: Encoding::Text(""), owner: None, caching: Caching::Keep },
            )
        };
        put(object("a", "one", "x"));
        store.add_index("app", |map: &ConfigMap| Vec::from_iter(map.labels().get("app").map(str::to_owned)));
        put(object("a", "two", "x"));
        put(object("a-b", "three", "x"));
        assert_eq!(names(&store.by_index("app", "x")), ["three", "one", "two"]);
        assert_eq!(names(&store.list_namespace("a")), ["one", "two"]);
        put(object("a", "one", "y"));
        store.remove(&ObjectKey::new("a", "two"));
        assert_eq!(names(&store.by_index("app", "x")), ["three"]);
        assert_eq!(names(&store.by_index("app", "y")), ["one"]);
    }
}
