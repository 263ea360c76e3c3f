//! Remembers the owners that were deleted with the orphan policy.
//!
//! An owner loses its `orphan` finalizer even if some resource cannot be listed. A dependent that the informer of that
//! resource reports later has an absent owner, and would be collected although the user asked to keep it.
//! The owners are only kept in memory, so such a dependent is still collected if the collector restarts first.

use std::collections::{BTreeMap, VecDeque};

use isopod_api::view::meta::ObjectMeta;
use jiff::Timestamp;

use super::{ORPHAN, OwnerState};

/// The most owners that are remembered, in about 2 MB.
const OWNERS_MAX: usize = 10_000;

/// When the latest of these owners were deleted, by UID.
#[derive(Debug, Default)]
pub struct OrphaningOwners {
    deleted_at: BTreeMap<String, Timestamp>,
    order: VecDeque<String>,
}

impl OrphaningOwners {
    /// Call before the owner's finalizer is removed, since the response may be lost.
    pub fn remember(&mut self, owner: &ObjectMeta) {
        let at = owner.deletion_timestamp().get().filter(|_| owner.finalizers().contains(ORPHAN));
        let Some(at) = at else { return };
        if self.deleted_at.insert(owner.uid().to_owned(), at).is_none() {
            self.order.push_back(owner.uid().to_owned());
        }
        if self.order.len() > OWNERS_MAX
            && let Some(oldest) = self.order.pop_front()
        {
            self.deleted_at.remove(&oldest);
        }
    }

    /// What the `live` state of an owner means for a dependent. One that was created after the deletion, by a controller
    /// that had not seen it, is garbage.
    pub fn state(&self, owner: &str, live: OwnerState, dependent: &ObjectMeta) -> OwnerState {
        let created = dependent.creation_timestamp().get();
        let is_kept = self.deleted_at.get(owner).is_some_and(|deleted| created <= Some(*deleted));
        if live == OwnerState::Absent && is_kept { OwnerState::Orphaning } else { live }
    }
}

#[cfg(test)]
mod tests {
    use isopod_api::json;
    use isopod_api::view::View;

    use super::*;
    use OwnerState::{Absent, Orphaning, Waiting};

    fn owner(uid: &str, finalizer: &str) -> ObjectMeta {
        let deleted = "2026-01-01T00:00:05Z";
        ObjectMeta::from_json(json!({"uid": uid, "deletionTimestamp": deleted, "finalizers": [finalizer]}))
    }

    fn created(second: u8) -> ObjectMeta {
        ObjectMeta::from_json(json!({"creationTimestamp": format!("2026-01-01T00:00:0{second}Z")}))
    }

    #[test]
    fn only_dependents_that_existed_at_an_orphan_deletion_are_kept() {
        let mut owners = OrphaningOwners::default();
        owners.remember(&owner("a", ORPHAN));
        owners.remember(&owner("b", "example.org/hold"));
        assert_eq!(owners.state("a", Absent, &created(5)), Orphaning);
        assert_eq!(owners.state("a", Absent, &created(6)), Absent);
        assert_eq!(owners.state("a", Waiting, &created(5)), Waiting);
        assert_eq!(owners.state("b", Absent, &created(5)), Absent);
    }

    #[test]
    fn the_oldest_owner_is_forgotten() {
        let mut owners = OrphaningOwners::default();
        (0..=OWNERS_MAX).for_each(|uid| owners.remember(&owner(&uid.to_string(), ORPHAN)));
        assert_eq!(["0", "1"].map(|uid| owners.state(uid, Absent, &created(0))), [Absent, Orphaning]);
    }
}
