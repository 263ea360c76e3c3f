//! Collections with structural sharing. The table is cloned for each change, and a change copies only one shard.

use std::collections::HashMap;
use std::ops::Index;
use std::sync::Arc;

/// Shards per map. With 10,000 names, a change copies 40 entries, and a clone of the map increments this many reference
/// counts.
const PARTS: usize = 256;
/// Items per page of a list.
const PAGE: usize = 256;

/// A sharded copy-on-write map by name.
#[derive(Debug, Clone)]
pub(crate) struct Names<T>(Vec<Arc<HashMap<Box<str>, Arc<T>>>>);

impl<T> Default for Names<T> {
    fn default() -> Self {
        Self(Vec::new())
    }
}

/// The shard of a name. Names chosen to collide slow down updates, not requests.
fn part(name: &str) -> usize {
    let hash = isopod_api::fnv::fnv32a(name.as_bytes());
    (hash ^ hash >> 16) as usize % PARTS
}

impl<T> Names<T> {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn get(&self, name: &str) -> Option<&T> {
        self.0.get(part(name))?.get(name).map(|found| &**found)
    }

    /// The number of shards that are not shared with `other`.
    #[cfg(test)]
    pub(crate) fn copied(&self, other: &Self) -> usize {
        self.0.iter().zip(&other.0).filter(|(one, other)| !Arc::ptr_eq(one, other)).count()
    }
}

impl<T: Clone> Names<T> {
    pub(crate) fn entry(&mut self, name: &str, new: impl FnOnce() -> T) -> &mut T {
        if self.0.is_empty() {
            self.0 = vec![Arc::default(); PARTS];
        }
        let part = Arc::make_mut(&mut self.0[part(name)]);
        Arc::make_mut(part.entry(name.into()).or_insert_with(|| Arc::new(new())))
    }

    /// Applies `take` to the value of a name, and removes the entry if it returns true.
    pub(crate) fn take(&mut self, name: &str, take: impl FnOnce(&mut T) -> bool) {
        if self.get(name).is_none() {
            return;
        }
        let part = Arc::make_mut(&mut self.0[part(name)]);
        if part.get_mut(name).is_some_and(|found| take(Arc::make_mut(found))) {
            part.remove(name);
        }
    }
}

/// An append-only list.
#[derive(Debug, Clone)]
pub struct Pages<T>(Vec<Arc<Vec<T>>>);

impl<T> Default for Pages<T> {
    fn default() -> Self {
        Self(Vec::new())
    }
}

impl<T> Pages<T> {
    /// The number of items.
    #[must_use]
    pub fn len(&self) -> usize {
        self.0.last().map_or(0, |last| (self.0.len() - 1) * PAGE + last.len())
    }

    /// Whether the list is empty.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The item at an index.
    #[must_use]
    pub fn get(&self, number: usize) -> Option<&T> {
        self.0.get(number / PAGE)?.get(number % PAGE)
    }

    /// The items from an index onwards.
    pub fn from(&self, number: usize) -> impl Iterator<Item = &T> {
        self.0.iter().skip(number / PAGE).flat_map(|page| page.iter()).skip(number % PAGE)
    }
}

impl<T: Clone> Extend<T> for Pages<T> {
    fn extend<I: IntoIterator<Item = T>>(&mut self, items: I) {
        for item in items {
            match self.0.last_mut().filter(|last| last.len() < PAGE) {
                Some(last) => Arc::make_mut(last).push(item),
                None => self.0.push(Arc::new(vec![item])),
            }
        }
    }
}

impl<T: Clone> FromIterator<T> for Pages<T> {
    fn from_iter<I: IntoIterator<Item = T>>(items: I) -> Self {
        let mut pages = Self::default();
        pages.extend(items);
        pages
    }
}

impl<T> Index<usize> for Pages<T> {
    type Output = T;

    fn index(&self, number: usize) -> &T {
        &self.0[number / PAGE][number % PAGE]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pages_index_and_iterate_as_one_list() {
        let mut all: Pages<usize> = (0..PAGE).collect();
        let before = all.clone();
        all.extend(PAGE..2 * PAGE + 3);
        assert_eq!((before.len(), all.len()), (PAGE, 2 * PAGE + 3));
        for from in [0, 1, PAGE, PAGE + 7, 2 * PAGE + 3] {
            assert!(all.from(from).copied().eq(from..all.len()), "{from}");
        }
        assert_eq!((all.get(PAGE), all.get(all.len()), before.get(PAGE)), (Some(&PAGE), None, None));
    }
}
