//! Keeps a [`PodBackoff`] for each owner of which a pod has ended, for as long as the owner exists.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use isopod_api::kind::{ApiObject, BuiltInKind};
use isopod_api::view::core::{Node, Pod};
use isopod_client::{Change, Informer, ObjectKey, WorkQueue};
use isopod_controller_manager_core::pod_backoff::{Decision, PodBackoff, Relief, SlotOf};
use isopod_controller_manager_core::pods::node;
use jiff::Timestamp;
use parking_lot::Mutex;

use crate::context::Context;
use crate::control_loop::{ControlLoop, owner_key};

#[derive(Clone, Default)]
pub(crate) struct PodBackoffs(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    owners: HashMap<ObjectKey, PodBackoff>,
    /// The owners that follow each node, so that a change on any other node costs one lookup.
    followers: HashMap<String, BTreeSet<ObjectKey>>,
}

impl State {
    fn relieve(
        &mut self,
        node: &str,
        relief: impl FnOnce() -> Option<Relief>,
        queue: &WorkQueue<ObjectKey>,
        context: &Context,
    ) {
        let Some(keys) = self.followers.get(node) else { return };
        let Some(relief) = relief() else { return };
        for key in keys {
            if self.owners.get_mut(key).is_some_and(|backoff| backoff.relieve(node, relief, context.now())) {
                queue.add(key.clone());
            }
        }
    }
}

impl PodBackoffs {
    /// Follows the pods of owners of kind `O`. Call it before [`ControlLoop::owns`], so that a failure is recorded
    /// before it wakes the owner.
    pub(crate) fn follow<O: BuiltInKind>(
        context: &Context,
        control: &mut ControlLoop,
        pods: &Informer<Pod>,
        slot_of: SlotOf,
    ) -> Self {
        let all = Self::default();
        let (shared, for_nodes) = (all.clone(), context.clone());
        control.follow(&context.informers.get::<Node>(), move |queue, change| {
            let (old, new) = match change {
                Change::Added(new) => (None, new),
                Change::Updated { old, new } => (Some(old.as_ref()), new),
                Change::Deleted(_) => return,
            };
            shared.0.lock().relieve(new.name(), || Relief::of_node(old, new), queue, &for_nodes);
        });
        let (shared, context) = (all.clone(), context.clone());
        control.on(pods, move |queue, change| {
            let (old, new) = match change {
                Change::Added(_) => return,
                Change::Updated { old, new } => (old, Some(new.as_ref())),
                Change::Deleted(old) => (old, None),
            };
            shared.0.lock().relieve(node(change.object()), || Relief::of_pod(old, new), queue, &context);
            if let Some(new) = new
                && PodBackoff::concerns(old, new)
                && let Some(key) = owner_key::<O, Pod>(new)
            {
                let mut state = shared.0.lock();
                let backoff = state.owners.entry(key.clone()).or_insert_with(|| PodBackoff::new(slot_of));
                backoff.observe(old, new, context.now());
                if backoff.follows(node(new)) {
                    state.followers.entry(node(new).to_owned()).or_default().insert(key);
                }
            }
        });
        all
    }

    pub(crate) fn decide<O: BuiltInKind>(
        &self,
        key: &ObjectKey,
        owner: &O,
        pods: &[Arc<Pod>],
        now: Timestamp,
    ) -> Decision {
        let mut state = self.0.lock();
        let Some(backoff) = state.owners.get_mut(key) else { return Decision::default() };
        let decision = backoff.decide(owner, pods, now);
        for node in &decision.forgotten_nodes {
            if state.followers.get_mut(node).is_some_and(|keys| keys.remove(key) && keys.is_empty()) {
                state.followers.remove(node);
            }
        }
        decision
    }

    /// For an owner that is gone.
    pub(crate) fn forget(&self, key: &ObjectKey) {
        let mut state = self.0.lock();
        if state.owners.remove(key).is_some() {
            state.followers.retain(|_, keys| !(keys.remove(key) && keys.is_empty()));
        }
    }
}
