//! A workload adopts only orphans that it selects, and only while it lives. It releases only what it does not select.

use isopod_api::Value;
use isopod_api::view::meta::OwnerReference;
use jiff::Timestamp;

use super::rules::Rules;
use super::sight::{Sight, insist};
use super::terms::{after, selects};
use crate::checks::Verdict;
use crate::world::{World, Write};

const CONTROLLERS: [&str; 6] = [
    "replicaset-controller",
    "replication-controller",
    "deployment-controller",
    "statefulset-controller",
    "daemon-set-controller",
    "job-controller",
];

/// An adoption follows a read of the owner from the store, by at most so many seconds on a healthy network.
const CONFIRMATION_SECONDS: i64 = 3;

#[derive(Default)]
pub(super) struct Ownership;

impl Rules for Ownership {
    fn write(&mut self, write: &Write, world: &World) -> Verdict {
        let (Some(old), Some(new)) = (&write.old, &write.new) else { return Ok(()) };
        let is_dependent = matches!(write.kind, "Pod" | "ReplicaSet" | "ControllerRevision");
        let (was, is) = (old.metadata().controller(), new.metadata().controller());
        if !is_dependent
            || was.map(OwnerReference::uid) == is.map(OwnerReference::uid)
            || !CONTROLLERS.iter().any(|controller| write.is_by(controller))
        {
            return Ok(());
        }
        let meta = new.metadata();
        let owners = |owner: &OwnerReference, since| {
            versions_since(world, owner.kind(), meta.namespace(), owner.name(), owner.uid(), since)
        };
        let objects =
            versions_since(world, write.kind, meta.namespace(), meta.name(), meta.uid(), Timestamp::MIN);
        let ever_selects = |owner: &OwnerReference, wanted: bool| {
            let owners = owners(owner, Timestamp::MIN);
            owners.iter().any(|owner| objects.iter().any(|object| selects(owner, object) == wanted))
        };
        match (was, is) {
            (None, Some(owner)) => {
                let is_prompt = Sight::new(write, world).remembers;
                let since = if is_prompt { after(world.now, -CONFIRMATION_SECONDS) } else { Timestamp::MIN };
                // That read in turn follows the sight of the orphan.
                let versions = world.history.of(write.kind, meta.namespace(), meta.name());
                let is_orphan = |object: &Value| object.metadata().controller().is_none();
                let orphaned = versions.iter().find(|version| version.object.as_ref().is_some_and(is_orphan));
                let since = orphaned.map_or(since, |version| since.max(version.since));
                let is_alive = owners(owner, since).iter().any(|owner| !owner.metadata().is_deleting());
                insist(write, is_alive, "adoption-by-deleted-owner", || {
                    format!("{} is deleted", owner.name())
                })?;
                insist(write, ever_selects(owner, true), "adoption-without-selector", || {
                    format!("{} does not select it", owner.name())
                })
            }
            (Some(owner), None) => {
                insist(write, ever_selects(owner, false), "release-despite-selector", || {
                    format!("{} selects it", owner.name())
                })
            }
            _ => insist(write, false, "adoption-from-another-owner", || "it had a controller".into()),
        }
    }
}

/// The versions of an object that were current at some time since `since` and the horizon.
fn versions_since<'w>(
    world: &'w World,
    kind: &str,
    namespace: &str,
    name: &str,
    uid: &str,
    since: Timestamp,
) -> Vec<&'w Value> {
    let versions = world.history.of(kind, namespace, name);
    let first = versions.iter().rposition(|version| version.since < since).unwrap_or(0);
    let objects = versions[first..].iter().filter_map(|version| version.object.as_ref());
    objects.filter(|object| object.metadata().uid() == uid).collect()
}

#[cfg(test)]
mod tests {
    use isopod_api::json;

    use super::super::trial::{Trial, owned, pod, workload};
    use super::*;
    use crate::script::{Fault, Recovery, Span};
    use crate::world::Component;

    #[test]
    fn selector_decides_on_adoption_and_release() {
        let set = workload("ReplicaSet", "a", json!({}));
        let (near, far) = (pod("p", json!({})), pod("q", json!({"metadata": {"labels": {"app": "b"}}})));
        let mut trial = Trial::of::<Ownership>(&[&set, &near, &far]);
        assert_eq!(trial.by("replicaset-controller").put(&owned(&set, near.clone())), "ok");
        assert_eq!(trial.put(&near), "release-despite-selector");
        assert_eq!(trial.put(&owned(&set, far)), "adoption-without-selector");
    }

    #[test]
    fn owner_does_not_take_back_what_its_deletion_has_orphaned() {
        let (set, orphan) = (workload("ReplicaSet", "a", json!({})), pod("p", json!({})));
        let mut trial = Trial::of::<Ownership>(&[&set, &owned(&set, orphan.clone())]);
        trial.patch(&set, json!({"metadata": {"deletionTimestamp": "2030-01-01T00:01:00Z"}}));
        trial.wait(1).put(&orphan);
        assert_eq!(trial.by("replicaset-controller").put(&owned(&set, orphan)), "adoption-by-deleted-owner");
    }

    #[test]
    fn stale_cache_does_not_excuse_adoption_by_a_deleted_owner() {
        let (set, orphan) = (workload("ReplicaSet", "a", json!({})), pod("p", json!({})));
        let mut trial = Trial::of::<Ownership>(&[&set, &orphan]);
        let of = Component::ControllerManager(0);
        trial.begin(Fault::StaleCache {
            of,
            resource: None,
            lasts: Span::seconds(60),
            then: Recovery::CatchUp,
        });
        trial.remove(&set);
        trial.wait(10).by("replicaset-controller");
        assert_eq!(trial.put(&owned(&set, orphan)), "adoption-by-deleted-owner");
    }
}
