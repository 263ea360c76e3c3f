//! Makes room in a full table that namespaces share, at the expense of those that fill it.

use std::collections::HashMap;

/// The keys to evict, given the namespace, the last use and the key of each entry.
///
/// A namespace with less than half of an equal share keeps its entries, and any other loses its least recently used
/// half. That frees at least a quarter of the table, so evictions are rare.
pub fn keys_to_evict<'a, T: Ord, K>(entries: impl Iterator<Item = (&'a str, T, K)>) -> Vec<K> {
    let mut by_namespace: HashMap<&str, Vec<(T, K)>> = HashMap::new();
    for (namespace, used, key) in entries {
        by_namespace.entry(namespace).or_default().push((used, key));
    }
    let (namespaces, total) = (by_namespace.len(), by_namespace.values().map(Vec::len).sum::<usize>());
    let mut keys = Vec::new();
    for mut own in by_namespace.into_values().filter(|own| 2 * own.len() * namespaces >= total) {
        let half = own.len().div_ceil(2);
        own.select_nth_unstable_by(half - 1, |a, b| a.0.cmp(&b.0));
        keys.extend(own.into_iter().take(half).map(|(_, key)| key));
    }
    keys
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_namespace_that_fills_the_table_loses_only_its_own_oldest_entries() {
        let entries = (0..10).rev().map(|used| (if used < 2 { "quiet" } else { "busy" }, used, used));
        let mut keys = keys_to_evict(entries);
        keys.sort_unstable();
        assert_eq!(keys, [2, 3, 4, 5]);
    }
}
