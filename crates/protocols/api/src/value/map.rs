//! The fields of an object, sorted by name.
//!
//! Nearly all objects have few fields, which are stored in one allocation. Large ones use a tree: clients choose map
//! keys, and inserting 100,000 keys in descending order must not take quadratic time.

use std::cmp::Ordering;
use std::collections::{BTreeMap, btree_map};
use std::ops::Index;
use std::sync::Arc;

use ecow::EcoVec;

use super::{Text, Value};

/// Maximum number of fields stored in a flat vector: more than any API struct has.
const FEW_MAX: usize = 64;

/// A JSON object. Clones are copy-on-write.
#[derive(Clone)]
pub struct Map(Fields);

#[derive(Clone)]
enum Fields {
    Few(EcoVec<(Text, Value)>),
    Many(Arc<BTreeMap<Text, Value>>),
}

/// The index of a field. Linear search beats binary search here, since most names differ in length from the key.
fn find(fields: &[(Text, Value)], key: &str) -> Option<usize> {
    fields.iter().position(|(name, _)| name.as_str() == key)
}

/// Compares strings; the first byte usually decides.
fn order(left: &str, right: &str) -> Ordering {
    left.as_bytes().first().cmp(&right.as_bytes().first()).then_with(|| left.cmp(right))
}

/// The index of a field, or where to insert it. Fields mostly arrive sorted, so the search starts at the end.
fn place(fields: &[(Text, Value)], key: &str) -> Result<usize, usize> {
    for (at, (name, _)) in fields.iter().enumerate().rev() {
        match order(name, key) {
            Ordering::Greater => {}
            Ordering::Equal => return Ok(at),
            Ordering::Less => return Err(at + 1),
        }
    }
    Err(0)
}

impl Map {
    /// Creates an empty map without allocating.
    pub const fn new() -> Map {
        Map(Fields::Few(EcoVec::new()))
    }

    /// Whether one map is a clone of the other, and neither has been changed since.
    pub fn is_clone_of(&self, other: &Map) -> bool {
        match (&self.0, &other.0) {
            (Fields::Few(one), Fields::Few(other)) => std::ptr::eq(one.as_slice(), other.as_slice()),
            (Fields::Many(one), Fields::Many(other)) => Arc::ptr_eq(one, other),
            _ => false,
        }
    }

    /// Creates an empty map with capacity for `fields` fields.
    pub fn with_capacity(fields: usize) -> Map {
        Map(Fields::Few(EcoVec::with_capacity(fields.min(FEW_MAX))))
    }

    /// The number of fields.
    pub fn len(&self) -> usize {
        match &self.0 {
            Fields::Few(fields) => fields.len(),
            Fields::Many(fields) => fields.len(),
        }
    }

    /// Whether the map has no fields.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// A field's value.
    pub fn get(&self, key: &str) -> Option<&Value> {
        match &self.0 {
            Fields::Few(fields) => find(fields, key).map(|at| &fields[at].1),
            Fields::Many(fields) => fields.get(key),
        }
    }

    /// A mutable reference to a field's value.
    pub fn get_mut(&mut self, key: &str) -> Option<&mut Value> {
        match &mut self.0 {
            Fields::Few(fields) => find(fields, key).map(|at| &mut fields.make_mut()[at].1),
            Fields::Many(fields) => Arc::make_mut(fields).get_mut(key),
        }
    }

    /// A mutable reference to a field's value, inserting it if it is missing.
    pub fn get_or_insert_with(&mut self, key: &str, value: impl FnOnce() -> Value) -> &mut Value {
        if !self.contains_key(key) {
            self.put(key.into(), value());
        }
        self.get_mut(key).expect("it is there by now")
    }

    /// Whether the field exists, even if it is null.
    pub fn contains_key(&self, key: &str) -> bool {
        self.get(key).is_some()
    }

    /// Sets a field and returns its previous value.
    pub fn insert(&mut self, key: impl Into<Text>, value: Value) -> Option<Value> {
        self.put(key.into(), value)
    }

    fn put(&mut self, key: Text, value: Value) -> Option<Value> {
        let fields = match &mut self.0 {
            Fields::Few(fields) => fields,
            Fields::Many(fields) => return Arc::make_mut(fields).insert(key, value),
        };
        match place(fields, &key) {
            Ok(at) => return Some(std::mem::replace(&mut fields.make_mut()[at].1, value)),
            Err(at) if fields.len() < FEW_MAX => fields.insert(at, (key, value)),
            Err(_) => {
                let all = std::mem::take(fields).into_iter().chain([(key, value)]);
                self.0 = Fields::Many(Arc::new(all.collect()));
            }
        }
        None
    }

    /// Removes a field and returns its value.
    pub fn remove(&mut self, key: &str) -> Option<Value> {
        match &mut self.0 {
            Fields::Few(fields) => find(fields, key).map(|at| fields.remove(at).1),
            Fields::Many(fields) => Arc::make_mut(fields).remove(key),
        }
    }

    /// Keeps only the fields for which the predicate returns true.
    pub fn retain(&mut self, mut wanted: impl FnMut(&Text, &mut Value) -> bool) {
        self.retain_by(&mut wanted);
    }

    fn retain_by(&mut self, wanted: &mut dyn FnMut(&Text, &mut Value) -> bool) {
        match &mut self.0 {
            Fields::Few(fields) => fields.retain(|(key, value)| wanted(key, value)),
            Fields::Many(fields) => Arc::make_mut(fields).retain(wanted),
        }
    }

    /// Names and values, in order.
    pub fn iter(&self) -> Iter<'_> {
        Iter(match &self.0 {
            Fields::Few(fields) => Either::Few(fields.iter()),
            Fields::Many(fields) => Either::Many(fields.iter()),
        })
    }

    /// Names and mutable values, in order. Unshares the map from its clones.
    pub fn iter_mut(&mut self) -> IterMut<'_> {
        IterMut(match &mut self.0 {
            Fields::Few(fields) => Either::Few(fields.make_mut().iter_mut()),
            Fields::Many(fields) => Either::Many(Arc::make_mut(fields).iter_mut()),
        })
    }

    /// The names, in order.
    pub fn keys(&self) -> impl Iterator<Item = &Text> + Clone {
        self.iter().map(|(key, _)| key)
    }

    /// The values, in order of their names.
    pub fn values(&self) -> impl Iterator<Item = &Value> + Clone {
        self.iter().map(|(_, value)| value)
    }

    /// Mutable values, in order of their names.
    pub fn values_mut(&mut self) -> impl Iterator<Item = &mut Value> {
        self.iter_mut().map(|(_, value)| value)
    }

    /// Whether one is a copy of the other, and neither has been changed since.
    fn is_shared_with(&self, other: &Map) -> bool {
        match (&self.0, &other.0) {
            (Fields::Few(ours), Fields::Few(theirs)) => std::ptr::eq(ours.as_slice(), theirs.as_slice()),
            (Fields::Many(ours), Fields::Many(theirs)) => Arc::ptr_eq(ours, theirs),
            _ => false,
        }
    }
}

impl Default for Map {
    fn default() -> Map {
        Map::new()
    }
}

impl PartialEq for Map {
    fn eq(&self, other: &Map) -> bool {
        self.len() == other.len() && (self.is_shared_with(other) || self.iter().eq(other))
    }
}

impl Eq for Map {}

impl std::fmt::Debug for Map {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_map().entries(self).finish()
    }
}

/// Yields null for a missing field, as values do.
impl Index<&str> for Map {
    type Output = Value;

    fn index(&self, key: &str) -> &Value {
        self.get(key).unwrap_or_default()
    }
}

impl<K: Into<Text>> Extend<(K, Value)> for Map {
    fn extend<I: IntoIterator<Item = (K, Value)>>(&mut self, fields: I) {
        for (key, value) in fields {
            self.insert(key, value);
        }
    }
}

impl<K: Into<Text>> FromIterator<(K, Value)> for Map {
    fn from_iter<I: IntoIterator<Item = (K, Value)>>(fields: I) -> Map {
        let mut map = Map::new();
        map.extend(fields);
        map
    }
}

#[derive(Clone)]
enum Either<F, M> {
    Few(F),
    Many(M),
}

/// An iterator over the fields of a [`Map`].
#[derive(Clone)]
pub struct Iter<'m>(Either<std::slice::Iter<'m, (Text, Value)>, btree_map::Iter<'m, Text, Value>>);

/// A mutable iterator over the fields of a [`Map`].
pub struct IterMut<'m>(Either<std::slice::IterMut<'m, (Text, Value)>, btree_map::IterMut<'m, Text, Value>>);

/// An owning iterator over the fields of a [`Map`].
pub struct IntoIter(Either<ecow::vec::IntoIter<(Text, Value)>, btree_map::IntoIter<Text, Value>>);

/// Advancing a B-tree iterator is a lot of code and rare, so it is kept out of the loops over fields.
#[cold]
#[inline(never)]
fn next_of_many<I: Iterator>(fields: &mut I) -> Option<I::Item> {
    fields.next()
}

macro_rules! iterators {
    ($($of:ty => $iterator:ty, $item:ty, $few:expr, $begin:expr;)*) => {$(
        impl<'m> Iterator for $iterator {
            type Item = $item;

            #[inline]
            fn next(&mut self) -> Option<$item> {
                match &mut self.0 {
                    Either::Few(fields) => fields.next().map($few),
                    Either::Many(fields) => next_of_many(fields),
                }
            }

            fn size_hint(&self) -> (usize, Option<usize>) {
                match &self.0 {
                    Either::Few(fields) => fields.size_hint(),
                    Either::Many(fields) => fields.size_hint(),
                }
            }
        }

        impl<'m> IntoIterator for $of {
            type Item = $item;
            type IntoIter = $iterator;

            fn into_iter(self) -> $iterator {
                $begin(self)
            }
        }
    )*};
}

iterators! {
    &'m Map => Iter<'m>, (&'m Text, &'m Value), |(key, value)| (key, value), Map::iter;
    &'m mut Map => IterMut<'m>, (&'m Text, &'m mut Value), |(key, value)| (&*key, value), Map::iter_mut;
    Map => IntoIter, (Text, Value), std::convert::identity, IntoIter::of;
}

impl IntoIter {
    fn of(map: Map) -> IntoIter {
        IntoIter(match map.0 {
            Fields::Few(fields) => Either::Few(fields.into_iter()),
            Fields::Many(fields) => Either::Many(Arc::unwrap_or_clone(fields).into_iter()),
        })
    }
}
