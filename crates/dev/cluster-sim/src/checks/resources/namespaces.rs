//! A namespace has its default ServiceAccount, takes nothing new once it is deleted, and goes after its content.

use std::collections::BTreeMap;
use std::time::Duration;

use isopod_api::Value;
use isopod_api::kind::ApiObject;
use isopod_api::view::core::{Namespace, ServiceAccount};
use jiff::Timestamp;

use super::knowledge::Changes;
use super::predicates::{accepts, is_by_user};
use super::promptness::Prompt;
use crate::checks::{Check, Verdict, require};
use crate::world::{Occurrence, World, describe, kind_of};

const FINALIZER: &str = "kubernetes";

/// For so long after a namespace's deletion, an API server may store what it has admitted without leaving it behind.
const GRACE: Duration = Duration::from_secs(5);

/// How long a deletion may stall. The controller pauses for a minute, or for half of a pod's grace period.
const STALL_MAX: Duration = Duration::from_secs(200);

pub(super) fn check() -> impl Check {
    let accounts = Prompt::new(Namespaces::default(), &["default-account-exists"]);
    Prompt::new(accounts, &["empty-namespace-is-removed", "namespace-content-is-deleted"]).within(STALL_MAX)
}

#[derive(Default)]
pub(super) struct Namespaces {
    /// By name, when the deletion of a namespace began. Admission learns of it from a cache.
    deleted: Changes,
    /// By name, the end of a deleted namespace's [`GRACE`].
    grace_ends: BTreeMap<String, Timestamp>,
    /// When an object was created after that. The last sweep may have missed it.
    slipped_in: Changes,
}

impl Check for Namespaces {
    fn observe(&mut self, occurrence: &Occurrence, world: &World) -> Verdict {
        let Occurrence::Write(write) = occurrence else { return Ok(()) };
        if let Some((Some(old), new)) = write.of::<Namespace>() {
            self.deleted.note(old.name(), write.starts_deletion(), world);
            if let Some(deleted) = write.object().metadata().deletion_timestamp().get() {
                self.grace_ends.insert(old.name().to_owned(), deleted + GRACE);
            }
            if is_unfinalized(old) && !new.is_some_and(is_unfinalized) && !is_by_user(write) {
                let mut known = content(old, world)
                    .filter(|object| self.slipped_in.is_known(object.metadata().uid(), world));
                return known.try_for_each(|object| {
                    require(false, "namespace-outlives-content", || describe(object))
                });
            }
        }
        let meta = write.object().metadata();
        if write.old.is_some()
            || write.kind == "Event"
            || write.request.is_none()
            || meta.namespace().is_empty()
        {
            return Ok(());
        }
        let namespace = world.objects.get::<Namespace>("", meta.namespace());
        let is_closed = namespace.is_none_or(|namespace| namespace.metadata().is_deleting());
        let is_in_time = self.grace_ends.get(meta.namespace()).is_some_and(|end| world.now < *end);
        self.slipped_in.note(meta.uid(), is_closed && !is_in_time, world);
        require(!is_in_time || namespace.is_some_and(is_unfinalized), "namespace-outlives-content", || {
            describe(write.object())
        })?;
        require(
            !(is_closed && self.deleted.is_known(meta.namespace(), world)),
            "deleted-namespace-is-closed",
            || describe(write.object()),
        )
    }

    fn settled(&self, world: &World) -> Verdict {
        world.objects.all::<Namespace>().try_for_each(|namespace| {
            let name = namespace.name();
            if namespace.metadata().is_deleting() {
                return is_held(namespace, world);
            }
            let has_account = world.objects.get::<ServiceAccount>(name, "default").is_some();
            require(has_account || !accepts(name, "serviceaccounts", world), "default-account-exists", || {
                name.to_owned()
            })
        })
    }
}

/// A deleted namespace waits only for objects that are being deleted. Pods go before the rest.
fn is_held(namespace: &Namespace, world: &World) -> Verdict {
    let is_held = match is_unfinalized(namespace) {
        true => content(namespace, world).next().is_some(),
        false => !namespace.spec().finalizers().is_empty() || !namespace.metadata().finalizers().is_empty(),
    };
    require(is_held, "empty-namespace-is-removed", || namespace.name().to_owned())?;
    let has_pods = content(namespace, world).any(|object| kind_of(object) == "Pod");
    let due = content(namespace, world).filter(|object| !has_pods || kind_of(object) == "Pod");
    due.filter(|_| is_unfinalized(namespace)).try_for_each(|object| {
        require(object.metadata().is_deleting(), "namespace-content-is-deleted", || describe(object))
    })
}

fn is_unfinalized(namespace: &Namespace) -> bool {
    namespace.spec().finalizers().contains(FINALIZER)
}

fn content<'w>(namespace: &'w Namespace, world: &'w World) -> impl Iterator<Item = &'w Value> {
    world.objects.iter().filter(|object| object.metadata().namespace() == namespace.name())
}

#[cfg(test)]
mod tests {
    use isopod_api::json;
    use isopod_fixtures::{named, pod};

    use super::super::scene::{Scene, controller};
    use super::*;
    use crate::world::Component;

    #[test]
    fn a_deletion_does_not_wait_for_a_resync() {
        let mut scene = Scene::new(check());
        let namespace = named("d").spec(json!({"finalizers": [FINALIZER]}));
        scene.put("Namespace", namespace.deleted("2030-01-01T00:00:00Z"));
        let verdicts = [(); 25].map(|()| {
            scene.wait();
            scene.write(Component::User, "Node", named("n"))
        });
        assert_eq!([&verdicts[15], &verdicts[24]], ["", "empty-namespace-is-removed-promptly"]);
    }

    #[test]
    fn a_deleted_namespace_is_closed_and_emptied() {
        let mut scene = Scene::new(Namespaces::default());
        let namespace = || named("d").spec(json!({"finalizers": [FINALIZER]}));
        scene.put("Namespace", namespace());
        assert_eq!(scene.settled(), "default-account-exists");
        scene.put("Namespace", namespace().deleted("2030-01-01T00:00:00Z"));
        assert_eq!(scene.settled(), "empty-namespace-is-removed");
        scene.put("Pod", pod("a"));
        assert_eq!(scene.settled(), "namespace-content-is-deleted");
        scene.wait();
        assert_eq!(scene.write(Component::User, "Pod", pod("b")), "deleted-namespace-is-closed");
        assert_eq!(
            scene.remove(controller("namespace-controller"), "Namespace", "d"),
            "namespace-outlives-content"
        );
    }
}
