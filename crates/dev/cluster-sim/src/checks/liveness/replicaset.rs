//! A ReplicaSet or a ReplicationController has its number of pods, or reports why not.

use isopod_api::kind::ApiObject;
use isopod_api::view::View;
use isopod_api::view::apps::{ReplicaSet, ReplicaSetCondition};
use isopod_api::view::core::{Pod, ReplicationController};
use isopod_rules::labels;
use isopod_rules::pod::{is_available, is_ready};

use super::owner::{self, count};
use super::refusal;
use super::report::{Report, Urgency};
use crate::world::World;

pub(super) fn judge(set: &ReplicaSet, world: &World, report: &mut Report<'_>) {
    owner::judge_claims(set, world, report, |pod: &Pod| {
        labels::matches(set.spec().selector(), pod.metadata().labels())
    });
    judge_replicas(set, world, report);
}

pub(super) fn judge_controller(controller: &ReplicationController, world: &World, report: &mut Report<'_>) {
    let selector = controller.spec().selector();
    owner::judge_claims(controller, world, report, |pod: &Pod| {
        labels::includes(pod.metadata().labels(), selector)
    });
    // The two kinds differ only in their selectors.
    judge_replicas(controller.cast(), world, report);
}

/// The message of the failure that a set reports.
pub(super) fn failure(set: &ReplicaSet) -> Option<&str> {
    set.status()
        .conditions()
        .iter()
        .find(|condition| condition.type_() == "ReplicaFailure" && condition.status() == "True")
        .map(ReplicaSetCondition::message)
}

fn judge_replicas(set: &ReplicaSet, world: &World, report: &mut Report<'_>) {
    let (spec, status, template) = (set.spec(), set.status(), set.spec().template());
    let pods: Vec<&Pod> = owner::dependents(set, world);
    let active: Vec<_> = pods.iter().copied().filter(|pod| owner::is_active(pod)).collect();
    let (have, wanted) = (count(&active, |_| true), spec.replicas().unwrap_or(1));
    let problem = format!("has {have} pods, not {wanted}");
    if have >= wanted {
        report.require(have == wanted, "scales-down", problem);
        report.status("ReplicaFailure", failure(set).is_some(), false);
    } else if refusal::may_refuse_pod(set.namespace(), template.spec(), world) {
        report.status("ReplicaFailure", failure(set).is_some(), true);
        let message = failure(set).unwrap_or_default();
        let is_stale = refusal::blames_wrong_quota(message, set.namespace(), template.spec(), world);
        report.require(!is_stale, "status-stale-ReplicaFailure", format_args!("still reports {message:?}"));
    } else {
        report.add(Urgency::Due, "scales-up", problem);
    }

    let is_labeled = |pod: &Pod| labels::includes(pod.metadata().labels(), template.metadata().labels());
    let available = count(&active, |pod| is_available(pod, spec.min_ready_seconds(), world.now));
    report.status("observedGeneration", status.observed_generation(), set.metadata().generation());
    report.status("replicas", status.replicas(), have);
    report.status("fullyLabeledReplicas", status.fully_labeled_replicas(), count(&active, is_labeled));
    report.status("readyReplicas", status.ready_replicas(), count(&active, is_ready));
    report.status("availableReplicas", status.available_replicas(), available);
    if let Some(reported) = status.terminating_replicas() {
        let is_counted = |pod: &Pod| {
            owner::is_terminating(pod) && labels::matches(spec.selector(), pod.metadata().labels())
        };
        report.status("terminatingReplicas", reported, count(&pods, is_counted));
    }
    owner::await_availability(&active, spec.min_ready_seconds(), world, report);
}
