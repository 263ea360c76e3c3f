//! What the sender of a write could have seen when it decided on it.
//!
//! It may have seen any version of each object since [`World::horizon`], so a rule holds against it only what was
//! [always](Versions::always) true, and allows it what was [ever](Versions::ever) true. It has seen its own creations,
//! deletions and updates, unless a fault hid their outcome from it.

use std::time::Duration;

use isopod_api::kind::BuiltInKind;
use isopod_api::view::meta::OwnerReference;
use jiff::Timestamp;

use crate::checks::{Verdict, Violation};
use crate::script::{Effect, Fault};
use crate::world::{Component, Verb, Version, World, Write, describe};

/// A controller waits five minutes for its cache to show its own writes, and then acts without them.
const PATIENCE: Duration = Duration::from_secs(290);

/// A lag from which the caches of a new leader may lack the last writes of the old one.
const TAKEOVER: Duration = Duration::from_secs(5);

/// Why a state does not justify a write: the rule, and the reason.
pub(super) type Objection = (&'static str, String);

/// Objects unless a condition holds.
pub(super) fn demand(holds: bool, rule: &'static str, why: impl FnOnce() -> String) -> Result<(), Objection> {
    if holds { Ok(()) } else { Err((rule, why())) }
}

/// The states of one name that the sender could have seen, oldest first. `None` is the absence of an object.
pub(super) struct Versions<'w, K>(Vec<Option<&'w K>>);

impl<'w, K> Versions<'w, K> {
    /// Whether the object existed all the time, and passed the test.
    pub(super) fn always(&self, test: impl Fn(&'w K) -> bool) -> bool {
        self.0.iter().all(|state| state.is_some_and(&test))
    }

    /// Whether the object existed at some time, and passed the test.
    pub(super) fn ever(&self, test: impl Fn(&'w K) -> bool) -> bool {
        self.versions().any(test)
    }

    pub(super) fn versions(&self) -> impl DoubleEndedIterator<Item = &'w K> + use<'_, 'w, K> {
        self.0.iter().flatten().copied()
    }
}

/// The objects of a kind in a namespace.
pub(super) struct AllVersions<'w, K>(Vec<Versions<'w, K>>);

impl<'w, K> AllVersions<'w, K> {
    pub(super) fn iter(&self) -> impl Iterator<Item = &Versions<'w, K>> {
        self.0.iter()
    }

    /// The fewest objects that the sender could have seen passing the test.
    pub(super) fn fewest(&self, test: impl Fn(&'w K) -> bool) -> i64 {
        count(self.iter().filter(|seen| seen.always(&test)))
    }

    /// The most objects that the sender could have seen passing the test.
    pub(super) fn most(&self, test: impl Fn(&'w K) -> bool) -> i64 {
        count(self.iter().filter(|seen| seen.ever(&test)))
    }
}

/// The number of items, in the API's type of integer.
pub(super) fn count<T>(items: impl IntoIterator<Item = T>) -> i64 {
    items.into_iter().map(|_| 1).sum()
}

/// The cluster just before a write, as its sender could have seen it.
#[derive(Clone, Copy)]
pub(super) struct Sight<'w> {
    pub(super) world: &'w World,
    write: &'w Write,
    /// Whether the sender knows the outcome of its earlier requests, none of which was held up.
    pub(super) remembers: bool,
}

impl<'w> Sight<'w> {
    pub(super) fn new(write: &'w Write, world: &'w World) -> Self {
        Self { world, write, remembers: controllers_remember(world) }
    }

    /// The same without what the sender knows from its own writes, some of which belong to the same decision.
    pub(super) fn forgetful(self) -> Self {
        Self { remembers: false, ..self }
    }

    pub(super) fn now(&self) -> Timestamp {
        self.world.now
    }

    /// The earliest time of the decision.
    pub(super) fn horizon(&self) -> Timestamp {
        self.world.horizon()
    }

    /// An object in the namespace of the write, or a cluster-scoped one.
    pub(super) fn named<K: BuiltInKind>(&self, name: &str) -> Versions<'w, K> {
        self.seen(self.world.history.of(K::KIND_NAME, self.namespace::<K>(), name))
    }

    /// All objects of a kind in the namespace of the write, or all of a cluster-scoped kind.
    pub(super) fn all<K: BuiltInKind>(&self) -> AllVersions<'w, K> {
        let namespace = self.namespace::<K>();
        let is_near = |versions: &&[Version]| {
            let object = versions.iter().find_map(|version| version.object.as_ref());
            object.is_some_and(|object| object.metadata().namespace() == namespace)
        };
        let all = self.world.history.of_kind(K::KIND_NAME).filter(is_near);
        AllVersions(all.map(|versions| self.seen(versions)).collect())
    }

    /// The written object. A later object of the same name is left out.
    pub(super) fn subject<K: BuiltInKind>(&self) -> Versions<'w, K> {
        let meta = self.write.object().metadata();
        let mut seen = self.named::<K>(meta.name());
        seen.0.retain(|state| state.is_some_and(|object| object.uid() == meta.uid()));
        seen
    }

    /// Requires that a version of the written object's controller justifies the write. The newest version's objection
    /// is reported.
    pub(super) fn justify<O: BuiltInKind>(&self, judge: impl Fn(&'w O) -> Result<(), Objection>) -> Verdict {
        let mut first = None;
        for owner in self.controllers::<O>() {
            let alive =
                demand(!owner.meta().is_deleting(), "owner-is-deleted", || "it is being deleted".into());
            match alive.and_then(|()| judge(owner)) {
                Ok(()) => return Ok(()),
                Err((rule, why)) => {
                    first = first.or(Some((rule, format!("{}: {why}", describe(owner.json())))))
                }
            }
        }
        self.verdict(Err(first.unwrap_or(("owner-is-deleted", format!("no {} controls it", O::KIND_NAME)))))
    }

    /// Turns an objection to the write into a violation.
    pub(super) fn verdict(&self, judged: Result<(), Objection>) -> Verdict {
        judged.map_err(|(rule, why)| objection_to(self.write, rule, &why))
    }

    /// The versions of everything that the sender could have seen controlling the written object, newest first.
    fn controllers<O: BuiltInKind>(&self) -> Vec<&'w O> {
        let meta = self.write.object().metadata();
        let versions = self.world.history.of(self.write.kind, meta.namespace(), meta.name());
        let own = versions.iter().rev().filter_map(|version| Some(version.object.as_ref()?.metadata()));
        let mut references: Vec<&OwnerReference> =
            own.filter(|other| other.uid() == meta.uid()).filter_map(|other| other.controller()).collect();
        references.dedup_by_key(|reference| reference.uid());
        references.into_iter().flat_map(|reference| self.owner(reference)).collect()
    }

    /// The versions of an owner, newest first. A controller has seen the generation that it reported as observed.
    fn owner<O: BuiltInKind>(&self, reference: &OwnerReference) -> Vec<&'w O> {
        let seen = self.named::<O>(reference.name());
        let mut versions: Vec<_> =
            seen.versions().rev().filter(|owner| owner.uid() == reference.uid()).collect();
        let observed =
            versions.first().and_then(|owner| owner.json()["status"]["observedGeneration"].as_i64());
        if let Some(observed) = observed.filter(|_| self.remembers) {
            versions.retain(|owner| owner.meta().generation() >= observed);
        }
        versions
    }

    fn namespace<K: BuiltInKind>(&self) -> &'w str {
        if K::IS_NAMESPACED { self.write.object().metadata().namespace() } else { "" }
    }

    fn seen<K: BuiltInKind>(&self, mut versions: &'w [Version]) -> Versions<'w, K> {
        let written = self.write.object().metadata();
        let object = versions.iter().find_map(|version| version.object.as_ref());
        if K::KIND_NAME == self.write.kind && object.is_some_and(|it| it.metadata().name() == written.name())
        {
            versions = &versions[..versions.len() - 1];
        }
        if self.remembers
            && let Some(own) =
                versions.iter().rposition(|version| self.is_own(version) && !self.is_posthumous(version))
        {
            versions = &versions[own..];
        }
        let states = versions.iter().map(|version| version.object.as_ref().map(K::of));
        Versions(if versions.is_empty() { vec![None] } else { states.collect() })
    }

    /// A patch does not count: it succeeds on a version that its sender has not seen.
    fn is_own(&self, version: &Version) -> bool {
        let controller = self.write.sender().and_then(|sender| sender.controller.as_deref());
        version.request.as_ref().zip(controller).is_some_and(|(request, controller)| {
            request.sender.is(controller)
                && matches!(request.verb, Verb::Create | Verb::Update | Verb::Delete)
        })
    }

    /// Whether a crashed process sent the write, and its successor may have listed before it was stored.
    fn is_posthumous(&self, version: &Version) -> bool {
        let Some(request) = &version.request else { return false };
        self.world.history.ended_faults().any(|(fault, restart)| match fault {
            Fault::Crash { of, .. } if *of == request.sender.component => {
                (request.sent..=version.since).contains(&restart)
            }
            _ => false,
        })
    }
}

/// The violation of a rule by a write.
pub(super) fn objection_to(write: &Write, rule: &str, why: &str) -> Violation {
    let sender = write.sender().map_or_else(|| "an API server".to_owned(), ToString::to_string);
    let verb = match &write.old {
        None => "created",
        Some(_) if write.new.is_none() || write.starts_deletion() => "deleted",
        Some(_) => "changed",
    };
    Violation {
        rule: rule.to_owned(),
        detail: format!("{sender} {verb} {}: {why}", describe(write.object())),
    }
}

/// Judges a write by itself.
pub(super) fn insist(write: &Write, holds: bool, rule: &str, why: impl FnOnce() -> String) -> Verdict {
    if holds { Ok(()) } else { Err(objection_to(write, rule, &why())) }
}

/// A controller's memory bridges a stale cache, and a fresh cache bridges the loss of its memory. Nothing bridges both
/// at once, or a request whose outcome is unknown.
fn controllers_remember(world: &World) -> bool {
    let matters = |of: &Component| matches!(of, Component::ControllerManager(_) | Component::ApiServer(_));
    let (mut is_stale, mut has_restarted) = (false, false);
    for fault in world.history.faults() {
        match fault {
            Fault::StaleCache { of, .. } | Fault::Lag { of: of @ Component::ApiServer(_), .. }
                if matters(of) =>
            {
                is_stale = true;
            }
            _ if fault.is_slow_list() => {}
            // A new process lists, but a new leader has only its watches.
            Fault::Lag { of, by, .. } if matters(of) => is_stale |= by.0 >= TAKEOVER,
            Fault::Crash { of: Component::ControllerManager(_), .. } => has_restarted = true,
            Fault::Requests { of, matching, effect: Effect::Conflict | Effect::Error, .. } if matters(of) => {
                has_restarted |= matching.resource.as_deref() == Some("leases");
                is_stale |= matching.verb.is_some_and(|verb| !verb.is_write());
            }
            Fault::Crash { of, .. } | Fault::Partition { of, .. } | Fault::Requests { of, .. }
                if matters(of) =>
            {
                return false;
            }
            _ => {}
        }
    }
    let is_lost = is_stale && (has_restarted || world.horizon() + PATIENCE < world.now);
    !is_lost && !is_recently_restored(world)
}

/// Whether a request that was sent before a restore may still arrive.
pub(super) fn is_recently_restored(world: &World) -> bool {
    world.restored.is_some_and(|at| at >= world.horizon())
}
