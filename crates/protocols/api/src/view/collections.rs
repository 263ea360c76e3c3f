//! The views of lists and of maps with string keys.

use std::collections::BTreeMap;
use std::marker::PhantomData;

use super::{Assign, Str, View, fields_mut, member};
use crate::{Map, Value};

view!(
    /// A list, empty if absent.
    List<T>
);
view!(
    /// A map with string keys, empty if absent.
    StringMap<T>
);

/// An iterator over a [`List`].
pub type Items<'v, T> = std::iter::Map<std::slice::Iter<'v, Value>, fn(&'v Value) -> <T as View>::Read<'v>>;

impl<T: View> List<T> {
    /// The items as JSON.
    pub fn values(&self) -> &[Value] {
        self.0.as_array().map_or(&[], Vec::as_slice)
    }

    /// The views of the items.
    pub fn as_slice(&self) -> &[T] {
        T::wrap_slice(self.values())
    }

    /// The mutable views of the items.
    pub fn as_mut_slice(&mut self) -> &mut [T] {
        T::wrap_slice_mut(self.0.as_array_mut().map_or(&mut [], Vec::as_mut_slice))
    }

    /// The items.
    pub fn iter(&self) -> Items<'_, T> {
        self.values().iter().map(T::read)
    }

    /// The number of items.
    pub fn len(&self) -> usize {
        self.values().len()
    }

    /// Whether the list is absent or has no items.
    pub fn is_empty(&self) -> bool {
        self.values().is_empty()
    }

    /// The item at an index.
    pub fn get(&self, index: usize) -> Option<T::Read<'_>> {
        self.values().get(index).map(T::read)
    }

    /// The first item.
    pub fn first(&self) -> Option<T::Read<'_>> {
        self.get(0)
    }

    /// Copies the views of the items, which share their fields with these.
    pub fn to_vec(&self) -> Vec<T> {
        self.values().iter().cloned().map(T::from_json).collect()
    }

    /// Keeps only the items for which the predicate returns true.
    pub fn retain(&mut self, mut wanted: impl FnMut(T::Read<'_>) -> bool) {
        if let Some(items) = self.0.as_array_mut() {
            items.retain(|item| wanted(T::read(item)));
        }
    }
}

impl<T> Default for List<T> {
    fn default() -> Self {
        List(Value::Array(Vec::new()), PhantomData)
    }
}

impl<T> Default for StringMap<T> {
    fn default() -> Self {
        StringMap(Value::Object(Map::new()), PhantomData)
    }
}

impl List<Str> {
    /// Whether the list has this string.
    pub fn contains(&self, text: &str) -> bool {
        self.iter().any(|item| item == text)
    }

    /// Copies the strings.
    pub fn to_strings(&self) -> Vec<String> {
        self.iter().map(str::to_owned).collect()
    }
}

impl<'v, T: View> IntoIterator for &'v List<T> {
    type Item = T::Read<'v>;
    type IntoIter = Items<'v, T>;

    fn into_iter(self) -> Items<'v, T> {
        self.iter()
    }
}

impl<T, V: Assign<T>> FromIterator<V> for List<T> {
    fn from_iter<I: IntoIterator<Item = V>>(items: I) -> Self {
        List(Value::Array(items.into_iter().map(V::into_value).collect()), PhantomData)
    }
}

impl<T: View> StringMap<T> {
    /// The value of a key.
    pub fn get(&self, key: &str) -> Option<T::Read<'_>> {
        self.0.get(key).filter(|value| !value.is_null()).map(T::read)
    }

    /// The view of a key's value, which may be absent.
    pub fn entry(&self, key: &str) -> &T {
        member(&self.0, key).view()
    }

    /// Whether the map has this key.
    pub fn contains_key(&self, key: &str) -> bool {
        self.0.get(key).is_some()
    }

    /// The keys and values, sorted by key.
    pub fn iter(&self) -> impl Iterator<Item = (&str, T::Read<'_>)> + Clone {
        self.0.as_object().into_iter().flatten().map(|(key, value)| (key.as_str(), T::read(value)))
    }

    /// The keys, sorted.
    pub fn keys(&self) -> impl Iterator<Item = &str> + Clone {
        self.0.as_object().into_iter().flatten().map(|(key, _)| key.as_str())
    }

    /// The number of keys.
    pub fn len(&self) -> usize {
        self.0.as_object().map_or(0, Map::len)
    }

    /// Whether the map is absent or has no keys.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Sets the value of a key.
    pub fn insert(&mut self, key: &str, value: impl Assign<T>) {
        fields_mut(&mut self.0).insert(key, value.into_value());
    }

    /// Removes a key and returns its value.
    pub fn remove_key(&mut self, key: &str) -> Option<T> {
        self.0.as_object_mut()?.remove(key).map(T::from_json)
    }

    /// Keeps only the keys for which the predicate returns true.
    pub fn retain(&mut self, mut wanted: impl FnMut(&str, T::Read<'_>) -> bool) {
        if let Some(entries) = self.0.as_object_mut() {
            entries.retain(|key, value| wanted(key, T::read(value)));
        }
    }
}

impl StringMap<Str> {
    /// Copies the keys and values.
    pub fn to_map(&self) -> BTreeMap<String, String> {
        self.iter().map(|(key, value)| (key.to_owned(), value.to_owned())).collect()
    }
}

impl<T, K: AsRef<str>, V: Assign<T>> FromIterator<(K, V)> for StringMap<T> {
    fn from_iter<I: IntoIterator<Item = (K, V)>>(entries: I) -> Self {
        let mut map = Map::new();
        for (key, value) in entries {
            map.insert(key.as_ref(), value.into_value());
        }
        StringMap(Value::Object(map), PhantomData)
    }
}
