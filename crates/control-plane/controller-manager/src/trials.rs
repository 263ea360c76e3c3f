//! Makes a rollout wait before it trusts a pod that is Ready merely because it runs.
//!
//! Upstream's kubelet is too slow to report a program that fails at once as Ready, so such a release does not replace the
//! healthy pods there.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use isopod_api::kind::BuiltInKind;
use isopod_api::view::View as _;
use isopod_api::view::core::{Pod, PodSpec};
use isopod_client::{Change, Informer, ObjectKey};
use isopod_controller_manager_core::plan::{Action, Plan, Resource, Write};
use isopod_controller_manager_core::pods::is_ready;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::control_loop::{ControlLoop, owner_key};

const TRIAL: Duration = Duration::from_millis(500);

/// When the trial of each workload ends.
#[derive(Clone, Default)]
pub(crate) struct Trials(Arc<Mutex<HashMap<ObjectKey, Instant>>>);

/// Whether a pod is Ready as soon as its containers run.
pub(crate) fn is_ready_at_once(spec: &PodSpec) -> bool {
    spec.containers().iter().all(|container| !container.readiness_probe().is_set())
}

impl Trials {
    /// For the pods that `O` owns. It must precede the handler that queues their owner.
    pub(crate) fn follow<O: BuiltInKind>(control: &mut ControlLoop, pods: &Informer<Pod>) -> Self {
        let trials = Self::default();
        let shared = trials.clone();
        control.on(pods, move |_, change| {
            if let Change::Updated { old, new } = change
                && let Some(key) = owner_key::<O, Pod>(new)
                && !is_ready(old)
                && is_ready(new)
                && is_ready_at_once(new.spec())
            {
                shared.begin(key);
            }
        });
        trials
    }

    pub(crate) fn begin(&self, key: ObjectKey) {
        self.0.lock().entry(key).or_insert_with(|| Instant::now() + TRIAL);
    }

    pub(crate) fn forget(&self, key: &ObjectKey) {
        self.0.lock().remove(key);
    }

    /// The plan that waits for the end of a trial. An ended one is forgotten.
    pub(crate) fn wait(&self, key: &ObjectKey) -> Option<Plan> {
        let mut trials = self.0.lock();
        let left = trials.get(key)?.saturating_duration_since(Instant::now());
        if left.is_zero() {
            trials.remove(key);
            return None;
        }
        Some(Plan { requeue_after: Some(left), ..Plan::nothing() })
    }

    /// Postpones a plan that deletes pods during a trial.
    pub(crate) fn hold(&self, key: &ObjectKey, mut plan: Plan) -> Plan {
        let Some(wait) = self.wait(key) else { return plan };
        let deletes_pod = |action: &Action| matches!(&action.write, Write::Delete { target, .. } if target.resource == Resource::of::<Pod>());
        if plan.actions().any(deletes_pod) {
            return wait;
        }
        wait.requeue_after.into_iter().for_each(|left| plan.requeue(left));
        plan
    }
}

#[cfg(test)]
mod tests {
    use isopod_api::kind::BuiltInKind;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_trial_postpones_only_the_deletion_of_pods_and_then_ends() {
        let (key, trials, pod) = (ObjectKey::new("d", "a"), Trials::default(), Pod::named("d", "a-0"));
        let held = |action: Action| {
            let mut plan = Plan::nothing();
            plan.push(action);
            let plan = trials.hold(&key, plan);
            (plan.is_idle(), plan.requeue_after)
        };
        trials.begin(key.clone());
        assert_eq!(held(Action::delete(&pod)), (true, Some(TRIAL)));
        assert_eq!(held(Action::create(&pod)), (false, Some(TRIAL)));
        tokio::time::advance(TRIAL).await;
        assert_eq!(held(Action::delete(&pod)), (false, None));
        assert!(trials.0.lock().is_empty());
    }
}
