//! A StatefulSet has a pod and claims for each ordinal, as far as its order allows, and updates them from the top.
//!
//! Under `OrderedReady` a pod that is not available stops everything, even after its template was corrected: see "Forced
//! rollback" in Kubernetes' documentation of StatefulSets.

use isopod_api::kind::ApiObject;
use isopod_api::release::Gate;
use isopod_api::view::apps::{ControllerRevision, StatefulSet};
use isopod_api::view::core::{PersistentVolumeClaim, Pod};
use isopod_rules::labels;
use isopod_rules::pod::{is_available, is_ready, is_terminal, phase};

use super::owner::{self, REVISION_LABEL, Round, count, scaled};
use super::refusal;
use super::report::{Report, Urgency};
use crate::world::World;

struct Members<'w> {
    set: &'w StatefulSet,
    world: &'w World,
    revisions: Vec<&'w ControllerRevision>,
    pods: Vec<&'w Pod>,
    /// Each ordinal that should exist, with its pod.
    slots: Vec<(i64, Option<&'w Pod>)>,
    /// The pods with other ordinals, highest last.
    condemned: Vec<(i64, &'w Pod)>,
}

pub(super) fn judge(set: &StatefulSet, world: &World, report: &mut Report<'_>) {
    owner::judge_claims(set, world, report, |pod: &Pod| {
        ordinal(set, pod).is_some() && labels::matches(set.spec().selector(), pod.metadata().labels())
    });
    if refusal::is_limited(set.namespace(), "controllerrevisions", world) {
        return;
    }
    let members = Members::new(set, world);
    members.judge_status(report);
    members.judge_retained(report);
    if members.judge_slots(report) {
        if members.judge_condemned(report) && members.is_rolling() {
            members.judge_update(report);
        }
        owner::judge_history(&members.revisions, set.spec().revision_history_limit(), report, |revision| {
            let named = [set.status().current_revision(), set.status().update_revision()];
            named.contains(&revision.name())
                || members.pods.iter().any(|pod| revision_of(pod) == revision.name())
        });
    }
}

fn ordinal(set: &StatefulSet, pod: &Pod) -> Option<i64> {
    let number: u32 = pod.name().strip_prefix(set.name())?.strip_prefix('-')?.parse().ok()?;
    Some(number.into())
}

fn revision_of(pod: &Pod) -> &str {
    pod.metadata().labels().get(REVISION_LABEL).unwrap_or_default()
}

impl<'w> Members<'w> {
    fn new(set: &'w StatefulSet, world: &'w World) -> Self {
        let pods: Vec<&Pod> = owner::dependents(set, world);
        let start = set.spec().ordinals().start();
        let range = start..start + set.spec().replicas().unwrap_or(1);
        let mut condemned: Vec<_> = pods.iter().filter_map(|pod| Some((ordinal(set, pod)?, *pod))).collect();
        let pod_of = |wanted| condemned.iter().find(|(ordinal, _)| *ordinal == wanted).map(|(_, pod)| *pod);
        let slots = range.clone().map(|ordinal| (ordinal, pod_of(ordinal))).collect();
        condemned.retain(|(ordinal, _)| !range.contains(ordinal));
        condemned.sort_by_key(|(ordinal, _)| *ordinal);
        Self { set, world, revisions: owner::dependents(set, world), pods, slots, condemned }
    }

    fn is_ordered(&self) -> bool {
        self.set.spec().pod_management_policy().text() != "Parallel"
    }

    fn is_rolling(&self) -> bool {
        self.set.spec().update_strategy().type_().text() != "OnDelete"
    }

    fn is_available(&self, pod: &Pod) -> bool {
        is_available(pod, self.set.spec().min_ready_seconds(), self.world.now)
    }

    fn serves(&self, pod: &Pod) -> bool {
        owner::is_active(pod) && self.is_available(pod)
    }

    fn revision(&self, name: &str) -> Option<&'w ControllerRevision> {
        self.revisions.iter().copied().find(|revision| revision.name() == name)
    }

    fn claims(&self, ordinal: i64) -> impl Iterator<Item = Option<&'w PersistentVolumeClaim>> {
        self.set.spec().volume_claim_templates().iter().map(move |template| {
            self.world
                .objects
                .get(self.set.namespace(), &format!("{}-{}-{ordinal}", template.name(), self.set.name()))
        })
    }

    fn judge_status(&self, report: &mut Report<'_>) {
        let (spec, status, pods) = (self.set.spec(), self.set.status(), &self.pods);
        let has = |pod: &Pod, revision| !pod.metadata().is_deleting() && revision_of(pod) == revision;
        let runs = |pod: &Pod| phase(pod).text() == "Running";
        let (ready, updated) = (
            count(pods, |pod| runs(pod) && is_ready(pod)),
            count(pods, |pod| has(pod, status.update_revision())),
        );
        report.status("observedGeneration", status.observed_generation(), self.set.metadata().generation());
        report.status("replicas", status.replicas(), count(pods, |_| true));
        report.status("readyReplicas", status.ready_replicas(), ready);
        report.status(
            "availableReplicas",
            status.available_replicas(),
            count(pods, |pod| runs(pod) && self.is_available(pod)),
        );
        report.status(
            "currentReplicas",
            status.current_replicas(),
            count(pods, |pod| has(pod, status.current_revision())),
        );
        report.status("updatedReplicas", status.updated_replicas(), updated);
        let is_right = self.revision(status.update_revision()).is_some_and(|update| {
            owner::same_template(owner::template_of(update), spec.template())
                && self.revisions.iter().all(|other| other.revision() <= update.revision())
        });
        report.require(
            is_right,
            "status-updateRevision",
            "does not name a newest revision with its template",
        );
        let counts = [status.replicas(), status.available_replicas(), updated];
        // Without replicas, nothing has passed the partition.
        let is_held = spec.replicas() == Some(0)
            && spec.update_strategy().rolling_update().partition().unwrap_or(0) > 0;
        if self.is_rolling() && !is_held && counts == [spec.replicas().unwrap_or(1); 3] {
            report.status("currentRevision", status.current_revision(), status.update_revision());
        }
        for pod in pods.iter().filter(|pod| is_right && has(pod, status.update_revision())) {
            owner::judge_template(pod, spec.template(), report);
        }
        owner::await_availability(pods, spec.min_ready_seconds(), self.world, report);
    }

    /// Returns whether the controller gets past all slots. A refused request stops it under either policy.
    fn judge_slots(&self, report: &mut Report<'_>) -> bool {
        let namespace = self.set.namespace();
        let current = self.revision(self.set.status().current_revision()).map(owner::template_of);
        let templates =
            || current.into_iter().chain([self.set.spec().template()]).map(|template| template.spec());
        for &(ordinal, pod) in &self.slots {
            let name = format!("{}-{ordinal}", self.set.name());
            let lacks_claim = self.claims(ordinal).any(|claim| claim.is_none());
            if lacks_claim && refusal::may_refuse_claim(namespace, self.world) {
                return false;
            }
            let Some(pod) = pod else {
                let is_blocked = self.world.objects.get::<Pod>(namespace, &name).is_some()
                    || self.claims(ordinal).flatten().any(|claim| claim.metadata().is_deleting())
                    || templates().any(|spec| refusal::may_refuse_pod(namespace, spec, self.world));
                if !is_blocked {
                    report.add(Urgency::Due, "creates-pod", format_args!("does not create {name}"));
                }
                return false;
            };
            if is_terminal(pod) && !pod.metadata().is_deleting() {
                report.add(
                    Urgency::Due,
                    "replaces-pod",
                    format_args!("does not replace {name}, which has ended"),
                );
                return false;
            }
            if owner::is_active(pod) && phase(pod).text() == "Pending" {
                report.require(
                    !lacks_claim,
                    "creates-claim",
                    format_args!("does not create a claim of {name}"),
                );
            }
            if self.is_ordered() && !self.serves(pod) {
                return false;
            }
            if owner::is_active(pod) {
                self.judge_identity(pod, report);
                self.judge_retention(ordinal, pod, false, report);
            }
        }
        true
    }

    /// A set that retains its claims owns none, whatever has become of their pods.
    fn judge_retained(&self, report: &mut Report<'_>) {
        let spec = self.set.spec();
        if spec.persistent_volume_claim_retention_policy().when_deleted() == "Delete" {
            return;
        }
        for claim in owner::dependents::<PersistentVolumeClaim>(self.set, self.world) {
            let ordinal = claim.name().rsplit('-').next().and_then(|ordinal| ordinal.parse().ok());
            let is_own =
                ordinal.is_some_and(|at| self.claims(at).flatten().any(|it| it.uid() == claim.uid()));
            // A claim that also refers to an earlier pod is left to the garbage collector.
            let is_shared = claim.metadata().owner_references().len() > 1;
            report.require(
                !is_own || is_shared,
                "claim-retention",
                format_args!("still owns {}", claim.name()),
            );
        }
    }

    /// The same update gives an adopted pod its volumes, which the API server refuses.
    fn judge_identity(&self, pod: &Pod, report: &mut Report<'_>) {
        let has_claims = !self.set.spec().volume_claim_templates().is_empty();
        let may_be_refused = has_claims && self.pods.iter().any(|pod| pod.spec().volumes().is_empty());
        let is_labeled =
            pod.metadata().labels().get("statefulset.kubernetes.io/pod-name") == Some(pod.name());
        report.require(
            is_labeled || may_be_refused,
            "labels-pod",
            format_args!("does not label {}", pod.name()),
        );
    }

    /// The retention policy works through the claims' owners, and the garbage collector does the rest.
    fn judge_retention(&self, ordinal: i64, pod: &Pod, is_condemned: bool, report: &mut Report<'_>) {
        let policy = self.set.spec().persistent_volume_claim_retention_policy();
        let wanted = if is_condemned && policy.when_scaled() == "Delete" {
            Some(pod.uid())
        } else {
            (policy.when_deleted() == "Delete").then(|| self.set.uid())
        };
        for claim in self.claims(ordinal).flatten().filter(|claim| !claim.metadata().is_deleting()) {
            let owners: Vec<_> =
                claim.metadata().owner_references().iter().map(|owner| owner.uid()).collect();
            // The policy is ignored for a claim that something else owns.
            if owners.iter().all(|uid| [pod.uid(), self.set.uid()].contains(uid)) {
                let problem =
                    format_args!("the owners of {} do not follow the retention policy", claim.name());
                report.require(owners == wanted.as_slice(), "claim-retention", problem);
            }
        }
    }

    /// Returns whether the controller gets past the condemned pods.
    fn judge_condemned(&self, report: &mut Report<'_>) -> bool {
        let Some(((_, highest), lower)) = self.condemned.split_last() else { return true };
        for &(ordinal, pod) in &self.condemned {
            self.judge_retention(ordinal, pod, true, report);
            // In order, an unavailable pod goes only once the others are available.
            let is_next = pod.uid() == highest.uid()
                && (self.serves(pod) || lower.iter().all(|(_, pod)| self.serves(pod)));
            if is_next || !self.is_ordered() {
                report.require(
                    pod.metadata().is_deleting(),
                    "scales-down",
                    format_args!("does not delete {}", pod.name()),
                );
            }
        }
        !self.is_ordered()
    }

    fn judge_update(&self, report: &mut Report<'_>) {
        let rolling = self.set.spec().update_strategy().rolling_update();
        let partition = usize::try_from(rolling.partition().unwrap_or(0)).unwrap_or(0);
        let is_outdated =
            |pod: &&Pod| owner::is_active(pod) && revision_of(pod) != self.set.status().update_revision();
        let mut from_top = self.slots.iter().skip(partition).rev().filter_map(|(_, pod)| *pod);
        let next = if Gate::MaxUnavailableStatefulSet.is_on() {
            let budget =
                scaled(rolling.max_unavailable(), self.set.spec().replicas().unwrap_or(1), Round::Down)
                    .unwrap_or(1)
                    .max(1);
            let away: i64 =
                self.slots.iter().map(|(_, pod)| i64::from(!pod.is_some_and(|pod| self.serves(pod)))).sum();
            from_top.filter(is_outdated).find(|pod| away < budget || !self.serves(pod))
        } else {
            from_top.find(|pod| is_outdated(pod) || !self.serves(pod)).filter(is_outdated)
        };
        if let Some(pod) = next {
            report.add(Urgency::Due, "updates-pod", format_args!("does not update {}", pod.name()));
        }
    }
}
