//! The objects of a resource by the value of its indexed field: pods by node.
//!
//! The index is part of a snapshot and copied on write like it. The empty value is not indexed, since it may be that of
//! most objects.

use std::sync::Arc;

use crate::cache::entry::Entry;
use crate::cache::ordered::{Keyed, Ordered};
use crate::registry::Form;

/// The objects with one value.
#[derive(Clone)]
struct Bucket {
    value: Box<str>,
    objects: Ordered<Entry>,
}

impl Keyed for Bucket {
    fn key(&self) -> &str {
        &self.value
    }
}

#[derive(Clone, Default)]
pub(super) struct Index {
    /// `None` for a resource without an index.
    field: Option<&'static str>,
    buckets: Ordered<Bucket>,
}

impl Index {
    pub(super) fn new(field: Option<&'static str>, form: &Form, objects: &Ordered<Entry>) -> Index {
        let mut index = Index { field, buckets: Ordered::default() };
        if field.is_some() {
            objects.with_prefix("").for_each(|entry| index.update(form, None, Some(entry)));
        }
        index
    }

    pub(super) fn field(&self) -> Option<&'static str> {
        self.field
    }

    /// The objects with a value; `None` if that value is not indexed.
    pub(super) fn get(&self, value: &str) -> Option<Ordered<Entry>> {
        let objects = || self.buckets.get(value).map(|bucket| bucket.objects.clone()).unwrap_or_default();
        (self.field.is_some() && !value.is_empty()).then(objects)
    }

    /// Follows the change of one object.
    pub(super) fn update(&mut self, form: &Form, before: Option<&Arc<Entry>>, now: Option<&Arc<Entry>>) {
        let Some(field) = self.field else { return };
        let [old, new] = [before, now].map(|entry| entry.map_or("", |entry| entry.field(form, field)));
        if let Some(entry) = before.filter(|_| old != new)
            && let Some(bucket) = self.buckets.get_mut(old)
        {
            let removed = bucket.objects.remove(entry.key());
            debug_assert!(removed.is_some(), "the index has each object under its value");
            if bucket.objects.is_empty() {
                self.buckets.remove(old);
            }
        }
        let Some(entry) = now.filter(|_| !new.is_empty()).cloned() else { return };
        if let Some(bucket) = self.buckets.get_mut(new) {
            bucket.objects.insert(entry);
        } else {
            let objects = Ordered::from_sorted(vec![entry]);
            self.buckets.insert(Arc::new(Bucket { value: new.into(), objects }));
        }
    }
}
