//! Relates a change of an owned object to its owner's key and expectations.
//!
//! A deletion meets its owner's expectation even if the object has just lost its owner reference. Upstream's ReplicaSet
//! controller ignores the deletion of an orphaned pod, and then waits five minutes for it.

use std::collections::HashMap;

use isopod_api::kind::BuiltInKind;
use isopod_api::object::split_api_version;
use isopod_client::{Change, Expectations, ObjectKey};
use parking_lot::Mutex;

/// The UID of the owner for which each key awaits creations, since an owner's name can be used again.
pub(super) type Creators = Mutex<HashMap<ObjectKey, String>>;

/// The key that awaits the deletion of each UID, since an object can lose its owner before the deletion arrives.
pub(super) type Deleters = Mutex<HashMap<String, ObjectKey>>;

/// The key of the controlling owner, if that is of kind `O`.
pub(crate) fn owner_key<O: BuiltInKind, K: BuiltInKind>(object: &K) -> Option<ObjectKey> {
    let owner = object.controller()?;
    let (group, _) = split_api_version(owner.api_version());
    (owner.kind() == O::KIND_NAME && group == O::GROUP)
        .then(|| ObjectKey::new(object.namespace(), owner.name()))
}

/// Counts a change towards the expectations of the owner of kind `O`. After a relist, an update may stand for a
/// deletion and the creation of another object with the same name.
pub(super) fn observe<O: BuiltInKind, K: BuiltInKind>(
    expectations: &Expectations<ObjectKey>,
    creators: &Creators,
    change: &Change<K>,
) {
    let object = change.object();
    let replaced = match change {
        Change::Updated { old, new } if old.uid() != new.uid() => Some(old),
        _ => None,
    };
    if let Some(old) = replaced
        && let Some(key) = owner_key::<O, K>(old)
    {
        expectations.deletion_observed(&key, old.uid());
    }
    let Some(key) = owner_key::<O, K>(object) else { return };
    if replaced.is_some() || matches!(change, Change::Added(_)) {
        // Held until the creation is counted, so that no pass expects something for another owner in between.
        let creators = creators.lock();
        let owner = object.controller().map(|owner| owner.uid());
        if creators.get(&key).is_none_or(|uid| owner == Some(uid.as_str())) {
            expectations.creation_observed(&key);
        }
    }
    if object.deleting() || matches!(change, Change::Deleted(_)) {
        expectations.deletion_observed(&key, object.uid());
    }
}

/// Counts a deletion for the key that requested it, whoever owns the object, and returns that key.
pub(super) fn observe_deletion<K: BuiltInKind>(
    expectations: &Expectations<ObjectKey>,
    deleters: &Deleters,
    change: &Change<K>,
) -> Option<ObjectKey> {
    let gone = match change {
        Change::Deleted(object) => object,
        Change::Updated { old, new } if old.uid() != new.uid() => old,
        _ if change.object().deleting() => change.object(),
        _ => return None,
    };
    let key = deleters.lock().remove(gone.uid())?;
    expectations.deletion_observed(&key, gone.uid());
    Some(key)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use isopod_api::json;
    use isopod_api::view::View as _;
    use isopod_api::view::apps::{Deployment, ReplicaSet};

    use super::*;

    #[test]
    fn a_replaced_object_counts_as_a_deletion_and_a_creation() {
        let set = |uid: &str| {
            let owner =
                json!({"apiVersion": "apps/v1", "kind": "Deployment", "name": "a", "controller": true});
            Arc::new(ReplicaSet::from_json(
                json!({"metadata": {"namespace": "d", "uid": uid, "ownerReferences": [owner]}}),
            ))
        };
        let (expectations, key) = (Expectations::new(), ObjectKey::new("d", "a"));
        expectations.expect(key.clone(), 1, ["first".to_owned()]);
        for (uid, is_met) in [("first", false), ("second", true)] {
            let change = Change::Updated { old: set("first"), new: set(uid) };
            observe::<Deployment, _>(&expectations, &Creators::default(), &change);
            assert_eq!(expectations.satisfied(&key), is_met);
        }
    }
}
