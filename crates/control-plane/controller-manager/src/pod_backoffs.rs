//! Keeps a [`PodBackoff`] for each owner of which a pod has ended, for as long as the owner exists.

use std::collections::HashMap;
use std::sync::Arc;

use isopod_api::view::core::Pod;
use isopod_client::{Change, Informer, ObjectKey};
use isopod_controller_manager_core::plan::Object;
use isopod_controller_manager_core::pod_backoff::{Decision, PodBackoff, SlotOf};
use jiff::Timestamp;
use parking_lot::Mutex;

use crate::context::Context;
use crate::control_loop::{ControlLoop, owner_key};

#[derive(Clone, Default)]
pub(crate) struct PodBackoffs(Arc<Mutex<HashMap<ObjectKey, PodBackoff>>>);

impl PodBackoffs {
    /// Follows the pods of owners of kind `O`. Call it before [`ControlLoop::owns`], so that a failure is recorded
    /// before it wakes the owner.
    pub(crate) fn follow<O: Object>(
        context: &Context,
        control: &mut ControlLoop,
        pods: &Informer<Pod>,
        slot_of: SlotOf,
    ) -> Self {
        let all = Self::default();
        let (shared, context) = (all.clone(), context.clone());
        control.on(pods, move |_, change| {
            if let Change::Updated { old, new } = change
                && PodBackoff::concerns(old, new)
                && let Some(key) = owner_key::<O, Pod>(new)
            {
                let mut all = shared.0.lock();
                all.entry(key).or_insert_with(|| PodBackoff::new(slot_of)).observe(old, new, context.now());
            }
        });
        all
    }

    pub(crate) fn decide<O: Object>(
        &self,
        key: &ObjectKey,
        owner: &O,
        pods: &[Arc<Pod>],
        now: Timestamp,
    ) -> Decision {
        self.0.lock().get_mut(key).map(|backoff| backoff.decide(owner, pods, now)).unwrap_or_default()
    }

    /// For an owner that is gone.
    pub(crate) fn forget(&self, key: &ObjectKey) {
        self.0.lock().remove(key);
    }
}
