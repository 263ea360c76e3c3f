//! The garbage collector deletes what has lost all its owners and nothing else, and every deletion completes.

use std::collections::{BTreeMap, BTreeSet};

use isopod_api::view::View;
use isopod_api::view::core::Pod;
use isopod_api::view::meta::OwnerReference;
use isopod_api::{Value, facts};
use jiff::Timestamp;

use super::knowledge::{Changes, Disruptions};
use super::predicates::{drops_finalizer, has_kubelet};
use crate::checks::{Check, Verdict, require};
use crate::world::{Component, Occurrence, Verb, World, Write, describe, kind_of};

const COLLECTOR: &str = "generic-garbage-collector";
const FOREGROUND: &str = "foregroundDeletion";
const ORPHAN: &str = "orphan";

#[derive(Default)]
pub(super) struct Garbage {
    /// When an object got its owner references.
    linked: Changes,
    /// When someone but the collector changed them. That can race with the collector's last read.
    relinked: Changes,
    /// When an owner stopped waiting for its dependents.
    unblocked: Changes,
    /// For the dependents that an orphan deletion has missed, by UID: the owner's UID, when it was released, and
    /// whether the collector had to find the dependent.
    missed: BTreeMap<String, (String, Timestamp, bool)>,
    /// When the deletion of an object began.
    deleted: Changes,
    disruptions: Disruptions,
    /// The resources whose last list by an informer of a controller manager has failed.
    unlisted: BTreeSet<(Component, String)>,
    /// The resource of each kind.
    resources: BTreeMap<&'static str, &'static str>,
}

impl Check for Garbage {
    fn observe(&mut self, occurrence: &Occurrence, world: &World) -> Verdict {
        self.disruptions.observe(occurrence, world);
        self.note_list(occurrence);
        let Occurrence::Write(write) = occurrence else { return Ok(()) };
        if write.is_routine() {
            return Ok(());
        }
        self.resources.insert(write.kind, write.resource);
        let uid = write.object().metadata().uid();
        if let Some(new) = &write.new {
            let before = write.old.as_ref().map(references).unwrap_or_default();
            let has_changed = before != references(new);
            self.linked.note(uid, has_changed, world);
            self.relinked.note(uid, has_changed && write.old.is_some() && !write.is_by(COLLECTOR), world);
        }
        self.deleted.note(uid, write.starts_deletion(), world);
        self.unblocked.note(uid, drops_finalizer(write, FOREGROUND), world);
        // The API server removes a Service's Endpoints in the request that removes the Service.
        let is_side_effect = write.request.as_ref().is_some_and(|request| request.resource != write.resource);
        match &write.old {
            Some(old) if write.is_by(COLLECTOR) && !is_side_effect => {
                self.spares_orphans(old, write, world)?;
                self.collects(old, write, world)
            }
            _ => Ok(()),
        }
    }

    fn settled(&self, world: &World) -> Verdict {
        world.objects.iter().try_for_each(|object| {
            if object.metadata().is_deleting() {
                is_held(object, world)
            } else {
                has_its_owners(object, world)
            }
        })
    }
}

impl Garbage {
    fn note_list(&mut self, occurrence: &Occurrence) {
        if let Occurrence::Response { request, status } = occurrence
            && request.verb == Verb::List
            && request.sender.controller.is_none()
            && matches!(request.sender.component, Component::ControllerManager(_))
        {
            let key = (request.sender.component, request.resource.clone());
            match status {
                200 => self.unlisted.remove(&key),
                _ => self.unlisted.insert(key),
            };
        }
    }

    /// After 30 s the collector goes on without a resource that it cannot list. The informer's back-off can outlast the
    /// fault, and so the horizon.
    fn is_unlisted(&self, dependent: &Value, write: &Write) -> bool {
        let asked = write.request.as_ref().zip(self.resources.get(kind_of(dependent)));
        asked.is_some_and(|(request, resource)| {
            self.unlisted.contains(&(request.sender.component, (*resource).to_owned()))
        })
    }

    /// What existed at an orphan deletion stays, however stale the collector's cache is. If a fault may have kept the
    /// collector from listing a dependent, only the process that released the owner knows how it was deleted.
    fn spares_orphans(&mut self, old: &Value, write: &Write, world: &World) -> Verdict {
        let meta = old.metadata();
        if !write.starts_deletion() {
            if drops_finalizer(write, ORPHAN) {
                let deleted = meta.deletion_timestamp().get();
                let began = self.deleted.last(meta.uid(), world);
                let could_list = !self.disruptions.hit(Component::ControllerManager, began, world);
                let all = dependents(old, world).map(|(dependent, _)| dependent.metadata());
                for missed in all.filter(|dependent| dependent.creation_timestamp().get() <= deleted) {
                    let was_listed = could_list && self.linked.last(missed.uid(), world) < began;
                    self.missed
                        .insert(missed.uid().to_owned(), (meta.uid().to_owned(), world.now, was_listed));
                }
            }
            return Ok(());
        }
        let is_to_stay = self.missed.get(meta.uid()).is_some_and(|(owner, since, was_listed)| {
            references(old).iter().any(|reference| reference.uid() == owner)
                && self.unblocked.last(owner, world) < *since
                && world.objects.by_uid(owner).is_none()
                && (*was_listed || !self.disruptions.hit(Component::ControllerManager, *since, world))
        });
        require(!is_to_stay, "orphan-deletion-keeps-dependents", || describe(old))
    }

    fn collects(&self, old: &Value, write: &Write, world: &World) -> Verdict {
        let uid = old.metadata().uid();
        if write.starts_deletion() && self.relinked.is_known(uid, world) {
            require(!references(old).is_empty(), "orphan-is-not-collected", || describe(old))?;
        }
        for reference in references(old) {
            let Some(owner) = owner(old, reference, world) else { continue };
            let detail = || format!("{} belongs to {}", describe(old), describe(owner));
            let is_live = !is_waiting(owner) && self.unblocked.is_known(reference.uid(), world);
            let is_collected = write.starts_deletion() && self.relinked.is_known(uid, world);
            require(!(is_live && is_collected), "owned-object-is-not-collected", detail)?;
            let is_kept = references(write.object()).iter().any(|kept| kept.uid() == reference.uid());
            require(is_kept || !is_live || owner.metadata().is_deleting(), "live-owner-is-kept", detail)?;
        }
        let (orphans, unblocks) = (drops_finalizer(write, ORPHAN), drops_finalizer(write, FOREGROUND));
        // A deletion replaces these finalizers by that of its own policy.
        if write.starts_deletion() || !(orphans || unblocks) {
            return Ok(());
        }
        let mut known = dependents(old, world).filter(|(other, _)| {
            self.linked.is_known(other.metadata().uid(), world) && !self.is_unlisted(other, write)
        });
        known.try_for_each(|(dependent, blocks)| {
            let detail = || format!("{} still owns {}", describe(old), describe(dependent));
            require(!orphans || dependent.metadata().is_deleting(), "dependents-are-orphaned-first", detail)?;
            require(!(unblocks && blocks), "foreground-deletion-waits", detail)
        })
    }
}

fn has_its_owners(object: &Value, world: &World) -> Verdict {
    // The collector leaves an object alone if it cannot look up one of its owners.
    let is_resolvable = |reference: &OwnerReference| {
        let (group, version) =
            reference.api_version().split_once('/').unwrap_or(("", reference.api_version()));
        facts::builtin().kind(group, version, reference.kind()).is_some()
            && (!object.metadata().namespace().is_empty() || reference.kind() == "Node")
    };
    if !references(object).iter().all(is_resolvable) {
        return Ok(());
    }
    references(object).iter().try_for_each(|reference| {
        let is_owned = world.objects.by_uid(reference.uid()).is_some_and(|owner| !is_waiting(owner));
        require(is_owned, "garbage-is-collected", || {
            format!("{} refers to {} {}", describe(object), reference.kind(), reference.name())
        })
    })
}

/// A deleted object must be waiting for something. Namespaces and the finalizers of storage and Jobs have their own
/// rules.
fn is_held(object: &Value, world: &World) -> Verdict {
    let finalizers = object.metadata().finalizers();
    let is_stranded = || {
        let node = Pod::of(object).spec().node_name();
        !has_kubelet(node, world) && world.objects.find("Node", "", node).is_some()
    };
    let is_stuck = finalizers.contains(ORPHAN)
        || (finalizers.contains(FOREGROUND) && !dependents(object, world).any(|(_, blocks)| blocks))
        || match kind_of(object) {
            "Namespace" => false,
            "Pod" => finalizers.is_empty() && !is_stranded(),
            _ => finalizers.is_empty(),
        };
    require(!is_stuck, "deletion-completes", || {
        format!("{} has the finalizers {finalizers:?}", describe(object))
    })
}

fn references(object: &Value) -> &[OwnerReference] {
    object.metadata().owner_references().as_slice()
}

fn refers_to(dependent: &Value, reference: &OwnerReference, owner: &Value) -> bool {
    let meta = owner.metadata();
    (reference.uid(), reference.kind(), reference.name()) == (meta.uid(), kind_of(owner), meta.name())
        && ["", dependent.metadata().namespace()].contains(&meta.namespace())
}

fn owner<'w>(dependent: &Value, reference: &OwnerReference, world: &'w World) -> Option<&'w Value> {
    world.objects.by_uid(reference.uid()).filter(|owner| refers_to(dependent, reference, owner))
}

/// Each dependent, and whether it blocks the owner's deletion.
fn dependents<'w>(owner: &'w Value, world: &'w World) -> impl Iterator<Item = (&'w Value, bool)> {
    world.objects.iter().filter_map(|object| {
        let reference = references(object).iter().find(|reference| refers_to(object, reference, owner))?;
        Some((object, reference.block_owner_deletion() == Some(true)))
    })
}

/// Whether an owner is being deleted in the foreground.
fn is_waiting(owner: &Value) -> bool {
    owner.metadata().is_deleting() && owner.metadata().finalizers().contains(FOREGROUND)
}

#[cfg(test)]
mod tests {
    use isopod_api::json;
    use isopod_fixtures::{namespaced, pod};

    use super::super::scene::{Scene, controller};
    use super::*;

    fn scene() -> Scene<Garbage> {
        let mut scene = Scene::new(Garbage::default());
        let owner = json!({"apiVersion": "v1", "kind": "ConfigMap", "name": "o", "uid": "o", "blockOwnerDeletion": true});
        scene.put("ConfigMap", namespaced("o"));
        scene.put("Pod", pod("a").metadata(json!({"ownerReferences": [owner]})));
        scene
    }

    #[test]
    fn a_live_owner_keeps_its_dependent() {
        assert_eq!(scene().settled(), "");
        assert_eq!(scene().remove(controller(COLLECTOR), "Pod", "a"), "owned-object-is-not-collected");
        assert_eq!(scene().write(controller(COLLECTOR), "Pod", pod("a")), "live-owner-is-kept");
    }

    #[test]
    fn a_deleted_pod_may_wait_for_its_job() {
        let mut scene = Scene::new(Garbage::default());
        let tracked = json!({"finalizers": ["batch.kubernetes.io/job-tracking"]});
        scene.put("Pod", pod("a").deleted("2030-01-01T00:00:00Z").metadata(tracked));
        assert_eq!(scene.settled(), "");
        scene.put("Pod", pod("b").deleted("2030-01-01T00:00:00Z"));
        assert_eq!(scene.settled(), "deletion-completes");
    }

    #[test]
    fn a_foreground_deletion_takes_the_dependent_first() {
        let mut scene = scene();
        let waiting =
            namespaced("o").deleted("2030-01-01T00:00:00Z").metadata(json!({"finalizers": [FOREGROUND]}));
        scene.put("ConfigMap", waiting);
        scene.wait();
        assert_eq!(scene.remove(controller(COLLECTOR), "ConfigMap", "o"), "foreground-deletion-waits");
        assert_eq!(scene.settled(), "garbage-is-collected");
        assert_eq!(scene.remove(controller(COLLECTOR), "Pod", "a"), "");
    }

    #[test]
    fn a_dependent_that_an_orphan_deletion_has_missed_stays() {
        let mut scene = scene();
        let owner = namespaced("o").deleted("2030-01-01T00:00:00Z").metadata(json!({"finalizers": [ORPHAN]}));
        scene.put("ConfigMap", owner);
        assert_eq!(scene.remove(controller(COLLECTOR), "ConfigMap", "o"), "");
        assert_eq!(scene.remove(controller(COLLECTOR), "Pod", "a"), "orphan-deletion-keeps-dependents");
    }
}
