//! Slim views of a kind, kept up to date by informer events and shared by all control loops.
//!
//! A large informer store decodes an object on each access. A loop that looks at all objects of a kind reads a
//! projection instead, and then fetches the few objects that need work.
//!
//! Handlers run in the order of their registration. A loop must therefore get a projection before it registers the
//! handlers that queue its keys, so that a pass sees the change that triggered it.

use std::any::{Any, TypeId};
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use isopod_api::kind::{ApiObject, BuiltInKind};
use isopod_api::selector::LabelSelector;
use isopod_api::view::core::{Node, Pod};
use isopod_client::{Change, Store};
use isopod_controller_manager_core::node_summary::NodeSummary;
use isopod_controller_manager_core::pod_labels::PodLabels;
use parking_lot::{Mutex, RwLock};

use crate::context::Context;

/// The projections of one term as leader, by their type.
#[derive(Clone, Default)]
pub(crate) struct Projections(Arc<Mutex<HashMap<TypeId, Arc<dyn Any + Send + Sync>>>>);

impl Context {
    /// The projection of type `P`. `update` gets the old and the new state of each object that changes. The projection
    /// is complete once the informer of `K` has synced.
    pub(crate) fn projection<K, P>(&self, update: fn(&mut P, Option<&K>, Option<&K>)) -> Arc<RwLock<P>>
    where
        K: BuiltInKind,
        P: Default + Send + Sync + 'static,
    {
        let mut all = self.projections.0.lock();
        let shared = all.entry(TypeId::of::<P>()).or_insert_with(|| {
            let projection = Arc::new(RwLock::new(P::default()));
            let weak = Arc::downgrade(&projection);
            self.informers.get::<K>().on_change(move |change| {
                let Some(projection) = weak.upgrade() else { return };
                let (old, new) = match change {
                    Change::Added(new) => (None, Some(&**new)),
                    Change::Updated { old, new } => (Some(&**old), Some(&**new)),
                    Change::Deleted(old) => (Some(&**old), None),
                };
                update(&mut projection.write(), old, new);
            });
            projection
        });
        shared.clone().downcast().expect("the entry has the type of its id")
    }
}

#[derive(Default)]
struct SummariesByName(BTreeMap<String, Arc<NodeSummary>>);

/// The summaries of all nodes.
#[derive(Clone)]
pub(crate) struct NodeSummaries(Arc<RwLock<SummariesByName>>);

impl NodeSummaries {
    pub(crate) fn of(context: &Context) -> Self {
        Self(context.projection::<Node, SummariesByName>(|all, old, new| match (old, new) {
            (_, Some(new)) => drop(all.0.insert(new.name().to_owned(), Arc::new(NodeSummary::of(new)))),
            (Some(old), None) => drop(all.0.remove(old.name())),
            (None, None) => {}
        }))
    }

    pub(crate) fn get(&self, name: &str) -> Option<Arc<NodeSummary>> {
        self.0.read().0.get(name).cloned()
    }

    /// Sorted by name.
    pub(crate) fn list(&self) -> Vec<Arc<NodeSummary>> {
        self.0.read().0.values().cloned().collect()
    }
}

/// Finds pods by label selector, and reads only those.
#[derive(Clone)]
pub(crate) struct PodsByLabels {
    labels: Arc<RwLock<PodLabels>>,
    pods: Store<Pod>,
}

impl PodsByLabels {
    pub(crate) fn of(context: &Context) -> Self {
        Self { labels: context.projection(PodLabels::update), pods: context.informers.get::<Pod>().store() }
    }

    /// Sorted by name.
    pub(crate) fn select(&self, namespace: &str, selector: &LabelSelector) -> Vec<Arc<Pod>> {
        let names = self.labels.read().select(namespace, selector);
        // The store may be one change ahead.
        let pods = names.iter().filter_map(|name| self.pods.find(namespace, name));
        pods.filter(|pod| selector.matches(pod.labels())).collect()
    }
}
