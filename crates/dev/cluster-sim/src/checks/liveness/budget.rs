//! A PodDisruptionBudget reports how many of its pods are healthy, and how many may be evicted.

use std::collections::BTreeMap;

use isopod_api::kind::ApiObject;
use isopod_api::view::View;
use isopod_api::view::core::Pod;
use isopod_api::view::policy::PodDisruptionBudget;
use isopod_rules::labels;
use isopod_rules::pod::is_ready;

use super::owner::{Round, count, scaled};
use super::report::{Report, after};
use crate::world::{World, kind_of};

/// How long an evicted pod that is not deleted counts as disrupted.
const DISRUPTION_SECONDS: i64 = 120;

pub(super) fn judge(budget: &PodDisruptionBudget, world: &World, report: &mut Report<'_>) {
    let (spec, status) = (budget.spec(), budget.status());
    let selects = |pod: &&Pod| {
        pod.namespace() == budget.namespace()
            && spec
                .selector()
                .if_set()
                .is_some_and(|selector| labels::matches(selector, pod.metadata().labels()))
    };
    let pods: Vec<_> = world.objects.all::<Pod>().filter(selects).collect();
    let expected = if spec.max_unavailable().is_set() || spec.min_available().as_str().is_some() {
        total_scale(&pods, world)
    } else {
        Some(count(&pods, |_| spec.min_available().is_set()))
    };
    let reports_allowed = status
        .conditions()
        .iter()
        .any(|condition| condition.type_() == "DisruptionAllowed" && condition.status() == "True");
    let Some(expected) = expected else {
        // Without a scale to count from, the budget fails safe. An owner that is gone only awaits its collection.
        if pods
            .iter()
            .filter_map(|pod| world.objects.controller_of(pod.json()))
            .any(|owner| matches!(kind_of(owner), "Job" | "DaemonSet"))
        {
            report.status("disruptionsAllowed", status.disruptions_allowed(), 0);
            report.status("DisruptionAllowed", reports_allowed, false);
        }
        return;
    };
    let desired = match scaled(spec.max_unavailable(), expected, Round::Up) {
        Some(unavailable) => (expected - unavailable).max(0),
        None => scaled(spec.min_available(), expected, Round::Up).unwrap_or(0),
    };
    let disrupted = status.disrupted_pods();
    let healthy = count(&pods, |pod| {
        is_ready(pod) && !pod.metadata().is_deleting() && !disrupted.contains_key(pod.name())
    });
    let allowed = if expected > 0 { (healthy - desired).max(0) } else { 0 };
    report.status("observedGeneration", status.observed_generation(), budget.metadata().generation());
    report.status("expectedPods", status.expected_pods(), expected);
    report.status("desiredHealthy", status.desired_healthy(), desired);
    report.status("currentHealthy", status.current_healthy(), healthy);
    report.status("disruptionsAllowed", status.disruptions_allowed(), allowed);
    report.status("DisruptionAllowed", reports_allowed, allowed > 0);
    for name in disrupted.keys() {
        let at = after(disrupted.entry(name).get().unwrap_or_default(), DISRUPTION_SECONDS);
        report.due_at(at, "status-disruptedPods", format_args!("still lists {name} as disrupted"));
    }
}

/// The sum of the replicas of the pods' workloads, if all of those exist and have a scale.
fn total_scale(pods: &[&Pod], world: &World) -> Option<i64> {
    let mut scales = BTreeMap::new();
    for pod in pods.iter().filter(|pod| pod.controller_uid().is_some()) {
        // A terminating pod that has outlived its workload is not expected back.
        let had_scale = pod.metadata().controller().is_some_and(|owner| {
            matches!(owner.kind(), "ReplicaSet" | "ReplicationController" | "StatefulSet")
        });
        if had_scale && pod.metadata().is_deleting() && world.objects.controller_of(pod.json()).is_none() {
            continue;
        }
        let mut workload = world.objects.controller_of(pod.json())?;
        if workload.metadata().controller().is_some_and(|above| above.kind() == "Deployment") {
            workload = world.objects.controller_of(workload)?;
        }
        scales.insert(workload.metadata().uid(), workload["spec"]["replicas"].as_i64()?);
    }
    Some(scales.into_values().sum())
}
