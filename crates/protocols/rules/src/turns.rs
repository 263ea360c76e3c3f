//! Lets namespaces take turns, so that a list which is cut or worked through in order serves them all.

use std::collections::HashMap;

/// The first item of each namespace, then the second of each, and so on. The order is otherwise kept.
pub fn by_turns<'n, T>(items: impl IntoIterator<Item = T>, namespace: impl Fn(&T) -> &'n str) -> Vec<T> {
    let mut counts: HashMap<&str, usize> = HashMap::new();
    let mut number =
        |item: T| (*counts.entry(namespace(&item)).and_modify(|count| *count += 1).or_default(), item);
    let mut numbered: Vec<(usize, T)> = items.into_iter().map(&mut number).collect();
    numbered.sort_by_key(|(turn, _)| *turn);
    numbered.into_iter().map(|(_, item)| item).collect()
}

/// The namespace of a key `NAMESPACE/NAME`.
#[must_use]
pub fn namespace_of(key: &str) -> &str {
    key.split_once('/').unwrap_or_default().0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_namespace_has_a_turn_before_any_has_the_next() {
        let keys = ["a/1", "a/2", "a/3", "b/1", "c/1", "c/2"];
        assert_eq!(by_turns(keys, |key| namespace_of(key)), ["a/1", "b/1", "c/1", "a/2", "c/2", "a/3"]);
    }
}
