//! Creates, repairs and removes the pods of a StatefulSet: one at a time, or under `Parallel` in growing batches.

use isopod_api::kind::ApiObject;
use isopod_api::view::core::{Pod, PodPhase};

use super::{Pass, pod};
use crate::plan::{Action, Event, Plan, Step, Tail, Tolerate};
use crate::pod_backoff::HeldPods;
use crate::pods;

/// The most replicas in one batch.
const BATCH_MAX: usize = 500;

/// The writes for replicas that are reconciled concurrently.
#[derive(Default)]
struct Batch {
    events: Vec<Event>,
    first: Vec<Action>,
    /// Writes to pods that need the writes to their claims in `first`.
    second: Vec<Action>,
}

impl Batch {
    /// Adds a write to a pod. If it needs none to its claims, another pod's refused claim does not hold it up.
    fn push(&mut self, claims: Vec<Action>, pod: Action) {
        let stage = if claims.is_empty() { &mut self.first } else { &mut self.second };
        stage.push(pod);
        self.first.extend(claims);
    }

    fn add_to(self, plan: &mut Plan) {
        plan.steps.extend(self.events.into_iter().map(Step::Note));
        plan.steps.extend([self.first, self.second].into_iter().filter(|all| !all.is_empty()).map(Step::All));
    }
}

impl Pass<'_> {
    /// Scales the set. Returns whether the pass may go on to update pods.
    pub(super) fn scale(&self, held: &HeldPods, plan: &mut Plan) -> bool {
        // Unlike upstream, this comes first: no unready pod and no refused write may leave a claim to be deleted
        // against the policy.
        let releases = self.release_claims();
        if !releases.is_empty() {
            plan.steps.push(Step::All(releases));
            return false;
        }
        let (mut next, mut size) = (0, 1);
        while next < self.replicas.len() {
            let end = (next + size).min(self.replicas.len());
            let (mut batch, mut waits) = (Batch::default(), false);
            for place in next..end {
                waits |= self.reconcile_replica(place, held, &mut batch);
            }
            batch.add_to(plan);
            if !self.is_ordered() {
                size = (2 * size).min(BATCH_MAX);
            } else if waits {
                return false;
            }
            next = end;
        }
        let mut batch = Batch::default();
        for pod in &self.condemned {
            let repairs = self.repair_claims(pod, true);
            if !repairs.is_empty() {
                batch.events.extend(self.conflicts(pod));
                batch.first.extend(repairs);
            }
        }
        batch.add_to(plan);
        !self.shrink(plan) && self.is_rolling()
    }

    /// Reconciles one replica. Returns whether the `OrderedReady` policy must wait for it.
    fn reconcile_replica(&self, place: usize, held: &HeldPods, batch: &mut Batch) -> bool {
        let ordinal = self.start() + i64::try_from(place).unwrap_or(i64::MAX);
        let is_held = || held.contains_key(&format!("{}-{ordinal}", self.set.name()));
        let Some(pod) = &self.replicas[place] else {
            if !is_held() {
                self.create(place, ordinal, batch);
            }
            return true;
        };
        if pods::is_terminal(pod) {
            if !pod.deleting() && !is_held() {
                batch.first.push(self.delete(pod));
            }
            return true;
        }
        let pending = pods::phase(pod) == PodPhase::Pending;
        if pending {
            if !pod.deleting() {
                batch.first.extend(self.create_claims(pod, ordinal));
            }
            batch.events.extend(self.conflicts(pod));
            batch.first.extend(self.repair_claims(pod, false));
        }
        if self.is_ordered() && !self.serves(pod) {
            return true;
        }
        let mut claims = if pending { Vec::new() } else { self.repair_claims(pod, false) };
        if !claims.is_empty() {
            batch.events.extend(self.conflicts(pod));
        }
        if !pending && !pod::has_claims(self.set, pod, ordinal) {
            claims.extend(self.create_claims(pod, ordinal));
        }
        let updated = || self.succeeded("Update", "SuccessfulUpdate", pod);
        if let Some(repaired) = pod::repaired(self.set, pod, ordinal) {
            let failed = self.failed("Update", "FailedUpdate", pod, "");
            batch.push(claims, Action::update(&repaired).ok_event(updated()).err_event(failed));
        } else if let Some(last) = claims.last_mut() {
            last.on_ok.push(updated());
            batch.first.extend(claims);
        }
        false
    }

    /// Creates a pod after its claims. It waits for a claim that is going away, whose deletion wakes the set.
    fn create(&self, place: usize, ordinal: i64, batch: &mut Batch) {
        let revision = self.revision_for(place);
        let pod = pod::make(self.set, &revision.template, &revision.name, ordinal);
        if self.has_stale_claim(&pod) {
            return;
        }
        let failed = |cause: &str| self.failed("Create", "FailedCreate", &pod, cause);
        let mut claims = self.create_claims(&pod, ordinal);
        for claim in &mut claims {
            let cause = format!("failed to create PVC {}: ", claim.write.target().name);
            claim.on_err.push(failed(&cause));
        }
        if let Some(name) = self.deleting_claim(&pod) {
            batch.events.push(failed(&format!("pvc {name} is being deleted")).tail(Tail::None));
            batch.first.extend(claims);
            return;
        }
        batch.events.extend(self.conflicts(&pod));
        claims.extend(self.repair_claims(&pod, false));
        let mut create = Action::create(&pod)
            .ok_event(self.succeeded("Create", "SuccessfulCreate", &pod))
            .err_event(failed(""))
            .tolerating(Tolerate { terminating: true, ..Tolerate::default() });
        // A name that is taken is usually a stale cache. It stops the pass, which would count the pod as missing.
        create.unreported.already_exists = true;
        batch.push(claims, create);
    }

    /// Removes condemned pods. True if the pass ends here.
    fn shrink(&self, plan: &mut Plan) -> bool {
        if !self.is_ordered() {
            let all: Vec<_> =
                self.condemned.iter().filter(|pod| !pod.deleting()).map(|pod| self.delete(pod)).collect();
            plan.steps.extend((!all.is_empty()).then_some(Step::SlowStart(all)));
            return false;
        }
        let Some((highest, lower)) = self.condemned.split_first() else { return false };
        let highest: &Pod = highest;
        // An unavailable pod goes only if it is the only one.
        if !highest.deleting() && (self.serves(highest) || lower.iter().all(|pod| self.serves(pod))) {
            plan.push(self.delete(highest));
        }
        true
    }
}
