//! Indexes that connect the objects with a label selector and the objects that they select, own or may adopt.
//!
//! Both sides are filed under `namespace/key=value` for the first pair that the selector requires. A selector without
//! such a pair is filed under its namespace.

use std::sync::Arc;

use isopod_api::kind::BuiltInKind;
use isopod_api::view::apps::{DaemonSet, Deployment, ReplicaSet, StatefulSet};
use isopod_api::view::batch::Job;
use isopod_api::view::core::{ReplicationController, Service};
use isopod_api::view::meta::LabelSelector;
use isopod_api::view::policy::PodDisruptionBudget;
use isopod_api::view::{Str, StringMap, View};
use isopod_client::store::{BY_CONTROLLER_UID, controller_uid};
use isopod_client::{Informer, ObjectKey, Store, WorkQueue};
use isopod_controller_manager_core::{endpointslice, labels};

/// Index of the objects with a selector.
const BY_SELECTOR: &str = "selector";
/// Index of the objects without a controller.
const ORPHANS: &str = "orphans";

/// The two forms of a selector.
pub(crate) enum Selector<'a> {
    Pairs(&'a StringMap<Str>),
    Terms(&'a LabelSelector),
}

impl Selector<'_> {
    fn matches(&self, of: &StringMap<Str>) -> bool {
        match self {
            Self::Pairs(pairs) => labels::includes(of, pairs),
            Self::Terms(terms) => labels::matches(terms, of),
        }
    }

    /// An index value that every selected object has among its [`values`].
    fn value(&self, namespace: &str) -> String {
        let first = match self {
            Self::Pairs(pairs) => pairs.iter().next(),
            Self::Terms(terms) => terms.match_labels().iter().next(),
        };
        first.map_or_else(|| namespace.to_owned(), |label| pair(namespace, label))
    }
}

fn pair(namespace: &str, (key, value): (&str, &str)) -> String {
    [namespace, "/", key, "=", value].concat()
}

fn values(object: &impl BuiltInKind) -> Vec<String> {
    let (namespace, labels) = (object.namespace(), object.labels());
    let mut values = Vec::with_capacity(labels.len() + 1);
    values.extend(labels.iter().map(|label| pair(namespace, label)));
    values.push(namespace.to_owned());
    values
}

/// A kind that selects other objects by their labels.
pub(crate) trait Selecting: BuiltInKind {
    /// `None` if it selects nothing.
    fn selector(&self) -> Option<Selector<'_>>;
}

/// A workload with an empty selector adopts nothing.
fn of_workload(selector: &LabelSelector) -> Option<Selector<'_>> {
    (!labels::is_empty(selector)).then_some(Selector::Terms(selector))
}

macro_rules! workloads {
    ($($kind:ty),*) => {$(
        impl Selecting for $kind {
            fn selector(&self) -> Option<Selector<'_>> {
                of_workload(self.spec().selector())
            }
        }
    )*};
}
workloads!(DaemonSet, Deployment, Job, ReplicaSet, StatefulSet);

impl Selecting for ReplicationController {
    fn selector(&self) -> Option<Selector<'_>> {
        Some(self.spec().selector()).filter(|pairs| !pairs.is_empty()).map(Selector::Pairs)
    }
}

impl Selecting for Service {
    fn selector(&self) -> Option<Selector<'_>> {
        endpointslice::selector(self).map(Selector::Pairs)
    }
}

impl Selecting for PodDisruptionBudget {
    /// An absent selector selects nothing, an empty one everything.
    fn selector(&self) -> Option<Selector<'_>> {
        self.spec().selector().if_set().map(Selector::Terms)
    }
}

/// Finds the objects of a kind by what they select.
pub(crate) struct Selectors<O>(Store<O>);

impl<O> Clone for Selectors<O> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<O: Selecting> Selectors<O> {
    pub(crate) fn of(informer: &Informer<O>) -> Self {
        informer.add_index(BY_SELECTOR, |owner: &O| {
            owner.selector().map(|selector| selector.value(owner.namespace())).into_iter().collect()
        });
        Self(informer.store())
    }

    /// Those that select `object`, sorted by name.
    pub(crate) fn selecting(&self, object: &impl BuiltInKind) -> Vec<Arc<O>> {
        if self.0.is_empty() {
            return Vec::new();
        }
        let mut found: Vec<_> =
            values(object).iter().flat_map(|value| self.0.by_index(BY_SELECTOR, value)).collect();
        found.retain(|owner| owner.selector().is_some_and(|selector| selector.matches(object.labels())));
        found.sort_by(|a, b| a.name().cmp(b.name()));
        found
    }

    /// Queues those that select `object`.
    pub(crate) fn wake(&self, queue: &WorkQueue<ObjectKey>, object: &impl BuiltInKind) {
        for owner in self.selecting(object) {
            queue.add(ObjectKey::new(owner.namespace(), owner.name()));
        }
    }
}

/// Queues the owners whose selector matches an object without a controller.
pub(crate) fn wake_adopters<O: Selecting, K: BuiltInKind>(
    owners: &Informer<O>,
) -> impl Fn(&WorkQueue<ObjectKey>, &K) + use<O, K> {
    let owners = Selectors::of(owners);
    move |queue, orphan| owners.wake(queue, orphan)
}

/// Adds the indexes that [`candidates`] needs.
pub(crate) fn index_owners<K: BuiltInKind>(informer: &Informer<K>) {
    informer.add_index(BY_CONTROLLER_UID, controller_uid);
    informer
        .add_index(ORPHANS, |object: &K| if object.controller().is_none() { values(object) } else { vec![] });
}

/// What an owner controls, and the orphans of its namespace that its selector may match.
pub(crate) fn candidates<K: BuiltInKind, O: Selecting>(store: &Store<K>, owner: &O) -> Vec<Arc<K>> {
    let mut found = store.by_index(BY_CONTROLLER_UID, owner.uid());
    if let Some(selector) = owner.selector() {
        found.extend(store.by_index(ORPHANS, &selector.value(owner.namespace())));
    }
    found
}
