//! The StatefulSet controller: pods with stable names, created and deleted in order, updated from the highest ordinal.
//!
//! Invariant under `OrderedReady`: the controller causes at most one pod to be missing, unready or terminating.
//! Matches upstream's pkg/controller/statefulset.
//!
//! Unlike upstream, `currentRevision` advances when all updated pods are available, not when they are ready, since an
//! update is not complete before `minReadySeconds` has passed. With a `partition` above 0, it stays while the set has
//! no replicas (kubernetes#121534).

pub mod pod;
mod revisions;
mod rollout;
mod scaling;
mod storage;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use isopod_api::kind::ApiObject;
use isopod_api::release::changes::controllers::{
    CAPITALIZED_STATEFUL_SET_EVENTS, ON_DELETE_UPDATES_COMPLETE,
};
use isopod_api::view::View as _;
use isopod_api::view::apps::{
    ControllerRevision, PodManagementPolicyType, StatefulSet, StatefulSetSpec, StatefulSetStatus,
    StatefulSetUpdateStrategyType,
};
use isopod_api::view::core::{PersistentVolumeClaim, Pod, PodPhase};
use jiff::Timestamp;

use crate::claim::claim;
use crate::history::{self, REVISION_HASH};
use crate::labels;
use crate::meta::reference;
use crate::plan::{Action, ApiError, Event, Plan, Step, Tail};
use crate::pod_backoff::HeldPods;
use crate::pods;
use pod::revision_of;
use revisions::Revision;

pub use storage::{claim_names, uses_claim};

/// The cluster state that one StatefulSet is reconciled against.
#[derive(Debug, Default)]
pub struct View {
    /// Pods that the set controls, and the orphans that it may adopt.
    pub pods: Vec<Arc<Pod>>,
    /// Claims of the namespace by name, as far as the set controls them or its pods may use them.
    pub claims: BTreeMap<String, Arc<PersistentVolumeClaim>>,
    /// Revisions that the set controls, and the orphans that it may adopt.
    pub revisions: Vec<Arc<ControllerRevision>>,
    /// The cache has caught up with this set's earlier creations and deletions.
    pub settled: bool,
    /// Whether an update may replace up to `maxUnavailable` pods at once (upstream's feature gate
    /// `MaxUnavailableStatefulSet`).
    pub max_unavailable: bool,
    /// Failed pods whose replacement waits for its back-off.
    pub held: HeldPods,
}

/// Each ordinal has its own back-off.
pub fn slot_of(pod: &Pod) -> &str {
    pod.name()
}

struct Pass<'a> {
    set: &'a StatefulSet,
    spec: &'a StatefulSetSpec,
    claims: &'a BTreeMap<String, Arc<PersistentVolumeClaim>>,
    current: Revision,
    update: Revision,
    /// One slot for each ordinal that should exist.
    replicas: Vec<Option<Arc<Pod>>>,
    /// Pods outside that range, highest ordinal first.
    condemned: Vec<Arc<Pod>>,
    status: StatefulSetStatus,
    now: Timestamp,
}

/// Reconciles one StatefulSet.
pub fn reconcile(set: &Arc<StatefulSet>, view: View, now: Timestamp) -> Plan {
    let mut plan = Plan::nothing();
    let spec = set.spec();
    if labels::is_empty(spec.selector()) || !view.settled {
        return plan;
    }
    let mut claimed = claim(
        set.as_ref(),
        &view.pods,
        |pod| pod::ordinal(set, pod).is_some() && labels::matches(spec.selector(), pod.labels()),
        None,
    );
    // As upstream, a StatefulSet adopts revisions and never releases them.
    let is_own = |revision: &ControllerRevision| {
        revision.controlled_by(set.uid()) || labels::matches(spec.selector(), revision.labels())
    };
    let mut history = claim(set.as_ref(), &view.revisions, is_own, None);
    plan.steps.extend(history.step().into_iter().chain(claimed.step()));
    // Adopted objects requeue the owner through the informer.
    if !plan.steps.is_empty() {
        return plan;
    }
    let history = history.owned;
    let Some((current, update)) = revisions::find(set, spec, &history, &claimed.owned, &mut plan) else {
        return plan;
    };
    let mut pass = Pass::new(set, spec, &view.claims, current, update, claimed.owned, now);
    pass.complete_rollout();
    let observed = pass.report();
    if !set.deleting() && pass.scale(&view.held, &mut plan) {
        pass.update_pods(view.max_unavailable, &mut plan);
    }
    let live: BTreeSet<&str> = pass
        .pods()
        .filter_map(|pod| pod.labels().get(REVISION_HASH))
        .chain([pass.current.name.as_str(), pass.update.name.as_str()])
        .collect();
    let limit = spec.revision_history_limit().unwrap_or(10);
    let idle = history::truncate(&history, |revision| live.contains(revision.name()), limit);
    let writes = plan.actions().count();
    plan.steps.extend(pass.report().map(Step::One));
    plan.steps.extend(idle.into_iter().map(Step::One));
    if writes > 0 {
        // The planned status assumes that all earlier writes succeed; if one fails, the observed status is written
        // instead.
        plan.then = Some(Box::new(move |outcome| {
            let skipped = !outcome.failures.is_empty() && outcome.results.len() <= writes;
            let steps = observed.filter(|_| skipped).map(Step::Status).into_iter().collect();
            // The release of a name that is taken may not wake the set.
            let retry =
                outcome.results.iter().any(|result| result.as_ref().is_err_and(ApiError::is_already_exists));
            Plan { steps, retry, ..Plan::nothing() }
        }));
    }
    let all: Vec<_> = pass.pods().cloned().collect();
    if let Some(after) = pods::next_availability(&all, spec.min_ready_seconds(), now) {
        plan.requeue(after);
    }
    plan
}

fn is_running_and_ready(pod: &Pod) -> bool {
    pods::phase(pod) == PodPhase::Running && pods::is_ready(pod)
}

fn is_created(pod: &Pod) -> bool {
    !pods::phase(pod).text().is_empty()
}

/// A capitalized verb as the release spells it at the start of an event's message.
fn event_verb(verb: &str) -> String {
    if CAPITALIZED_STATEFUL_SET_EVENTS.is_on() { verb.to_owned() } else { verb.to_lowercase() }
}

impl<'a> Pass<'a> {
    fn new(
        set: &'a StatefulSet,
        spec: &'a StatefulSetSpec,
        claims: &'a BTreeMap<String, Arc<PersistentVolumeClaim>>,
        current: Revision,
        update: Revision,
        owned: Vec<Arc<Pod>>,
        now: Timestamp,
    ) -> Self {
        let count = usize::try_from(spec.replicas().unwrap_or(1)).unwrap_or(0);
        let start = spec.ordinals().start();
        let mut replicas: Vec<Option<Arc<Pod>>> = vec![None; count];
        let mut condemned = Vec::new();
        for pod in owned {
            let place = pod::ordinal(set, &pod).and_then(|ordinal| usize::try_from(ordinal - start).ok());
            match place.and_then(|place| replicas.get_mut(place)) {
                Some(place) => *place = Some(pod),
                None => condemned.push(pod),
            }
        }
        condemned.sort_by_key(|pod| std::cmp::Reverse(pod::ordinal(set, pod)));
        let old = set.status();
        let mut pass = Self {
            set,
            spec,
            claims,
            status: StatefulSetStatus::default()
                .with(StatefulSetStatus::OBSERVED_GENERATION, set.generation())
                .with(StatefulSetStatus::CURRENT_REVISION, &current.name)
                .with(StatefulSetStatus::UPDATE_REVISION, &update.name)
                .with(StatefulSetStatus::COLLISION_COUNT, old.collision_count().unwrap_or(0))
                .with(StatefulSetStatus::CONDITIONS, old.conditions()),
            current,
            update,
            replicas,
            condemned,
            now,
        };
        pass.count();
        pass
    }

    fn pods(&self) -> impl Iterator<Item = &Arc<Pod>> {
        self.replicas.iter().flatten().chain(&self.condemned)
    }

    fn is_available(&self, pod: &Pod) -> bool {
        pods::phase(pod) == PodPhase::Running
            && pods::is_available(pod, self.spec.min_ready_seconds(), self.now)
    }

    fn count(&mut self) {
        let (mut all, mut ready, mut available, mut current, mut updated) = (0, 0, 0, 0, 0);
        for pod in self.pods().filter(|pod| is_created(pod)) {
            all += 1;
            ready += i64::from(is_running_and_ready(pod));
            available += i64::from(self.is_available(pod));
            if !pod.deleting() {
                current += i64::from(revision_of(pod) == self.current.name);
                updated += i64::from(revision_of(pod) == self.update.name);
            }
        }
        self.status.set(StatefulSetStatus::REPLICAS, all);
        self.status.set_or_omit(StatefulSetStatus::READY_REPLICAS, ready);
        self.status.set(StatefulSetStatus::AVAILABLE_REPLICAS, available);
        self.status.set_or_omit(StatefulSetStatus::CURRENT_REPLICAS, current);
        self.status.set_or_omit(StatefulSetStatus::UPDATED_REPLICAS, updated);
    }

    fn is_ordered(&self) -> bool {
        self.spec.pod_management_policy() != PodManagementPolicyType::Parallel
    }

    fn start(&self) -> i64 {
        self.spec.ordinals().start()
    }

    fn is_rolling(&self) -> bool {
        let kind = self.spec.update_strategy().type_();
        !kind.is_set() || kind == StatefulSetUpdateStrategyType::RollingUpdate
    }

    fn partition(&self) -> Option<i64> {
        self.spec.update_strategy().rolling_update().if_set().map(|rolling| rolling.partition().unwrap_or(0))
    }

    /// The revision from which the pod of a slot is created.
    fn revision_for(&self, place: usize) -> &Revision {
        let place = i64::try_from(place).unwrap_or(i64::MAX);
        let kept = match self.partition() {
            Some(partition) => place < partition,
            None => place < self.set.status().current_replicas(),
        };
        if self.is_rolling() && kept { &self.current } else { &self.update }
    }

    /// Available, and not being deleted.
    fn serves(&self, pod: &Pod) -> bool {
        !pod.deleting() && self.is_available(pod)
    }

    /// The event for a successful write to a pod; `verb` is `Create`, `Update` or `Delete`.
    fn succeeded(&self, verb: &str, reason: &'static str, pod: &Pod) -> Event {
        let verb = event_verb(verb);
        let text = format!("{verb} Pod {} in StatefulSet {} successful", pod.name(), self.set.name());
        Event::normal(reference(self.set), reason, text)
    }

    /// The event for a failed write to a pod. The API server's error follows `cause`.
    fn failed(&self, verb: &str, reason: &'static str, pod: &Pod, cause: &str) -> Event {
        let verb = event_verb(verb);
        let text =
            format!("{verb} Pod {} in StatefulSet {} failed error: {cause}", pod.name(), self.set.name());
        Event::warning(reference(self.set), reason, text).tail(Tail::Error)
    }

    fn delete(&self, pod: &Pod) -> Action {
        Action::delete(pod)
            .ok_event(self.succeeded("Delete", "SuccessfulDelete", pod))
            .err_event(self.failed("Delete", "FailedDelete", pod, ""))
    }

    /// When all pods are of the update revision and available, that is the current one.
    fn complete_rollout(&mut self) {
        let can_complete = self.is_rolling() || ON_DELETE_UPDATES_COMPLETE.is_on();
        let all = self.spec.replicas().unwrap_or(1);
        // The pods below a partition must return with the current revision when the set is scaled up again.
        let is_held =
            all == 0 && self.is_rolling() && self.partition().is_some_and(|partition| partition > 0);
        let status = &mut self.status;
        if can_complete
            && !is_held
            && status.updated_replicas() == status.replicas()
            && status.available_replicas() == status.replicas()
            && status.replicas() == all
        {
            status.set_or_omit(StatefulSetStatus::CURRENT_REPLICAS, all);
            status.set(StatefulSetStatus::CURRENT_REVISION, &self.update.name);
        }
    }

    fn report(&self) -> Option<Action> {
        (!crate::template::semantically_equal(self.set.status(), &self.status)).then(|| {
            let mut copy = self.set.clone();
            copy.set(StatefulSet::STATUS, &self.status);
            Action::update_status(&copy)
        })
    }
}
