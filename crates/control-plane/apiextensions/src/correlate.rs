//! Correlates the values of an updated object with those of the stored one, for ratcheting and `oldSelf`.
//!
//! Matches upstream's `CorrelatedObject`: the items of a list with keys are matched by key, in any order.

use isopod_api::Value;

use crate::structural::{ListType, Structural};

/// The item of the old list with the same keys, for lists that have keys.
pub(crate) fn same_item<'o>(schema: &Structural, item: &Value, old: &'o Value) -> Option<&'o Value> {
    if schema.list_type != ListType::Map {
        return None;
    }
    let same = |other: &&Value| schema.list_keys.iter().all(|key| other.get(&**key) == item.get(&**key));
    old.as_array()?.iter().find(same)
}

/// Whether two values differ at most in the order of lists with keys.
pub(crate) fn is_unchanged(schema: &Structural, new: &Value, old: &Value) -> bool {
    match (new, old) {
        (Value::Object(new), Value::Object(old)) => {
            new.len() == old.len()
                && new.iter().all(|(name, new)| match (old.get(name), schema.field(name)) {
                    (Some(old), Some(field)) => is_unchanged(field, new, old),
                    (old, _) => old == Some(new),
                })
        }
        (Value::Array(items), Value::Array(before)) if items.len() == before.len() && new != old => {
            let Some(of_items) = schema.items.as_deref() else { return false };
            items
                .iter()
                .all(|item| same_item(schema, item, old).is_some_and(|old| is_unchanged(of_items, item, old)))
        }
        _ => new == old,
    }
}
