//! The disruption controller: computes the status of PodDisruptionBudgets (PDBs), including the allowed disruptions.
//!
//! On eviction the API server decrements the allowed disruptions and records the pod. This controller allows more only
//! once those pods are terminating. Matches upstream's pkg/controller/disruption.
//!
//! A terminating pod whose controller is gone is ignored. Upstream blocks all evictions until that pod is gone.

mod pod;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use isopod_api::kind::ApiObject;
use isopod_api::view::View;
use isopod_api::view::core::Pod;
use isopod_api::view::meta::Condition;
use isopod_api::view::policy::{PodDisruptionBudget, PodDisruptionBudgetStatus};
use jiff::Timestamp;

use crate::int_or_percent::scaled;
use crate::meta::{plus_seconds, reference, until};
use crate::plan::{Action, ApiError, Event, Plan, Tolerate};
use crate::pods;

pub use pod::{check_pod, stale_at};

/// Seconds within which an evicted pod is expected to be deleted.
const DELETION_TIMEOUT_SECONDS: i64 = 120;

/// The workload that a pod's controller stands for: itself, or the Deployment above a ReplicaSet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Workload {
    /// Its UID.
    pub uid: String,
    /// Its desired replicas.
    pub replicas: i64,
}

/// Why the size of a workload is unknown.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ScaleError {
    /// The controller of this pod does not exist.
    #[error("found no controllers for pod {0:?}")]
    NoController(String),
    /// The API server does not serve the controller's kind.
    #[error("no matches for kind {kind:?} in version {api_version:?}")]
    UnknownKind {
        /// Kind of the controller.
        kind: String,
        /// Its API version.
        api_version: String,
    },
    /// This resource, as `plural.group`, has no `scale` subresource.
    #[error("{0} does not implement the scale subresource")]
    NotScalable(String),
    /// A request failed.
    #[error(transparent)]
    Api(#[from] ApiError),
}

impl ScaleError {
    /// Whether the budget can be computed without the workload of this pod. A terminating pod can outlive its
    /// controller, such as a ReplicaSet beyond the history limit, and is then neither healthy nor expected.
    pub fn is_harmless_for(&self, pod: &Pod) -> bool {
        matches!(self, Self::NoController(_)) && pod.deleting()
    }
}

/// Workloads by the UID of a pod's controller, or why one of them is unknown.
pub type Workloads = Result<BTreeMap<String, Workload>, ScaleError>;

/// Whether the budget depends on the size of the workloads, and not only on the pods that exist.
pub fn needs_workloads(budget: &PodDisruptionBudget) -> bool {
    budget.spec().max_unavailable().is_set() || budget.spec().min_available().as_str().is_some()
}

/// Reconciles one PDB. If it [`needs_workloads`], `workloads` are those of the pods it selects.
pub fn reconcile(
    budget: &PodDisruptionBudget,
    selected: &[Arc<Pod>],
    workloads: &Workloads,
    now: Timestamp,
) -> Plan {
    let mut plan = Plan::nothing();
    let about = || reference(budget);
    if selected.is_empty() {
        plan.note(Event::normal(about(), "NoPods", "No matching pods found"));
    }
    let old = budget.status();
    let mut disrupted = BTreeMap::new();
    let mut recheck: Option<Duration> = None;
    for pod in selected {
        let Some(at) = old.disrupted_pods().entry(pod.name()).get() else { continue };
        if pod.deleting() {
            continue;
        }
        let end = plus_seconds(at, DELETION_TIMEOUT_SECONDS);
        if end <= now {
            let text = format!(
                "Pod was expected by PDB {}/{} to be deleted but it wasn't",
                budget.namespace(),
                budget.name()
            );
            plan.note(Event::warning(reference(pod.as_ref()), "NotDeleted", text));
        } else {
            disrupted.insert(pod.name().to_owned(), at);
            let left = until(end, now);
            recheck = Some(recheck.map_or(left, |old| old.min(left)));
        }
    }
    if let Some(recheck) = recheck {
        plan.requeue(recheck);
    }
    let wanted = match wanted(budget, selected, workloads) {
        Ok(wanted) => wanted,
        Err(error) => {
            let text = format!("Failed to calculate the number of expected pods: {error}");
            plan.note(Event::warning(about(), "CalculateExpectedPodCountFailed", text));
            let mut status = old.clone();
            status.set(PodDisruptionBudgetStatus::DISRUPTIONS_ALLOWED, 0);
            set_condition(&mut status, "False", "SyncFailed", &error.to_string(), now);
            write(&mut plan, budget, old, status);
            plan.retry = true;
            return plan;
        }
    };
    if needs_workloads(budget) && selected.iter().any(|pod| pod.controller().is_none()) {
        let text = format!(
            "Pods selected by this PodDisruptionBudget (selector: {}) were found to be unmanaged. As a result, the \
             status of the PDB cannot be calculated correctly, which may result in undefined behavior. To account \
             for these pods please set \".spec.minAvailable\" field of the PDB to an integer value.",
            go_selector(budget)
        );
        plan.note(Event::warning(about(), "UnmanagedPods", text));
    }
    let healthy = selected
        .iter()
        .filter(|pod| !pod.deleting() && !disrupted.contains_key(pod.name()) && pods::is_ready(pod))
        .count();
    let healthy = i64::try_from(healthy).unwrap_or(i64::MAX);
    let allowed = if wanted.expected <= 0 { 0 } else { (healthy - wanted.healthy).max(0) };
    let mut status = status(old, &wanted, healthy, allowed, disrupted);
    status.set(PodDisruptionBudgetStatus::OBSERVED_GENERATION, budget.generation());
    let (value, reason) =
        if allowed > 0 { ("True", "SufficientPods") } else { ("False", "InsufficientPods") };
    set_condition(&mut status, value, reason, "", now);
    write(&mut plan, budget, old, status);
    plan
}

/// The PDB's selector as Go prints it.
fn go_selector(budget: &PodDisruptionBudget) -> String {
    crate::labels::go_string(budget.spec().selector())
}

struct PodCounts {
    expected: i64,
    healthy: i64,
}

fn wanted(
    budget: &PodDisruptionBudget,
    selected: &[Arc<Pod>],
    workloads: &Workloads,
) -> Result<PodCounts, ScaleError> {
    let spec = budget.spec();
    if let Some(max) = spec.max_unavailable().if_set() {
        let expected = expected_scale(workloads)?;
        let unavailable = scaled(max, "0", expected, true);
        return Ok(PodCounts { expected, healthy: (expected - unavailable).max(0) });
    }
    let min = spec.min_available();
    if min.as_str().is_some() {
        let expected = expected_scale(workloads)?;
        return Ok(PodCounts { expected, healthy: scaled(min, "0", expected, true) });
    }
    let expected = if min.is_set() { i64::try_from(selected.len()).unwrap_or(i64::MAX) } else { 0 };
    Ok(PodCounts { expected, healthy: min.as_i64().unwrap_or(0) })
}

/// The sum of the sizes of the workloads that the pods belong to, each counted once.
fn expected_scale(workloads: &Workloads) -> Result<i64, ScaleError> {
    let all = workloads.as_ref().map_err(Clone::clone)?.values();
    let sizes: BTreeMap<&str, i64> = all.map(|workload| (workload.uid.as_str(), workload.replicas)).collect();
    Ok(sizes.into_values().sum::<i64>().min(i32::MAX.into()))
}

fn status(
    old: &PodDisruptionBudgetStatus,
    wanted: &PodCounts,
    healthy: i64,
    allowed: i64,
    disrupted: BTreeMap<String, Timestamp>,
) -> PodDisruptionBudgetStatus {
    old.clone()
        .with(PodDisruptionBudgetStatus::CURRENT_HEALTHY, healthy)
        .with(PodDisruptionBudgetStatus::DESIRED_HEALTHY, wanted.healthy)
        .with(PodDisruptionBudgetStatus::EXPECTED_PODS, wanted.expected)
        .with(PodDisruptionBudgetStatus::DISRUPTIONS_ALLOWED, allowed)
        .with_or_omit(PodDisruptionBudgetStatus::DISRUPTED_PODS, disrupted)
}

fn set_condition(
    status: &mut PodDisruptionBudgetStatus,
    value: &str,
    reason: &str,
    message: &str,
    now: Timestamp,
) {
    let mut list = status.conditions().to_vec();
    let old = list.iter().position(|condition| condition.type_() == "DisruptionAllowed");
    let unchanged = old.map(|index| &list[index]).filter(|old| old.status() == value);
    let since = unchanged.and_then(|old| old.last_transition_time().get()).unwrap_or(now);
    let condition = Condition::default()
        .with(Condition::TYPE, "DisruptionAllowed")
        .with(Condition::STATUS, value)
        .with(Condition::REASON, reason)
        .with(Condition::MESSAGE, message)
        .with(Condition::LAST_TRANSITION_TIME, since)
        .with_or_omit(Condition::OBSERVED_GENERATION, status.observed_generation());
    match old {
        Some(index) => list[index] = condition,
        None => list.push(condition),
    }
    status.set(PodDisruptionBudgetStatus::CONDITIONS, list);
}

fn write(
    plan: &mut Plan,
    budget: &PodDisruptionBudget,
    old: &PodDisruptionBudgetStatus,
    status: PodDisruptionBudgetStatus,
) {
    if *old != status {
        let mut copy = budget.clone();
        copy.set(PodDisruptionBudget::STATUS, status);
        plan.push(
            Action::update_status(&copy).tolerating(Tolerate { not_found: true, ..Tolerate::default() }),
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::Write;
    use isopod_api::json;

    fn pod(name: &str, ready: bool) -> Arc<Pod> {
        let owner = json!({"apiVersion": "apps/v1", "kind": "ReplicaSet", "name": "rs", "uid": "rs", "controller": true});
        isopod_fixtures::namespaced(name).metadata(json!({"ownerReferences": [owner]})).ready(ready).arc()
    }

    fn run(spec: isopod_api::Value, disrupted: isopod_api::Value) -> (i64, i64, i64, String) {
        let budget = PodDisruptionBudget::from_json(json!({
            "metadata": {"name": "b", "namespace": "d", "generation": 1}, "spec": spec,
            "status": {"disruptedPods": disrupted, "currentHealthy": 0, "desiredHealthy": 0, "expectedPods": 0,
                "disruptionsAllowed": 0},
        }));
        let selected = [pod("a", true), pod("b", true), pod("c", true), pod("x", false)];
        let now = plus_seconds(Timestamp::UNIX_EPOCH, 60);
        // Two ReplicaSets of one Deployment.
        let web = Workload { uid: "web".to_owned(), replicas: 4 };
        let workloads = BTreeMap::from([("rs".to_owned(), web.clone()), ("old".to_owned(), web)]);
        let plan = reconcile(&budget, &selected, &Ok(workloads), now);
        let Some(Write::Update { body, .. }) = plan.actions().next().map(|a| &a.write) else { panic!() };
        let s = &body.value()["status"];
        let n = |key: &str| s[key].as_i64().unwrap();
        let reason = s["conditions"][0]["reason"].as_str().unwrap().to_owned();
        (n("currentHealthy"), n("desiredHealthy"), n("disruptionsAllowed"), reason)
    }

    #[test]
    fn disruptions_allowed_follow_min_available_and_max_unavailable() {
        let none = json!({});
        assert_eq!(run(json!({"minAvailable": 2}), none.clone()), (3, 2, 1, "SufficientPods".into()));
        assert_eq!(run(json!({"minAvailable": "50%"}), none.clone()), (3, 2, 1, "SufficientPods".into()));
        assert_eq!(run(json!({"maxUnavailable": 1}), none), (3, 3, 0, "InsufficientPods".into()));
        let evicted = json!({"a": "1970-01-01T00:00:30Z"});
        assert_eq!(run(json!({"minAvailable": 2}), evicted), (2, 2, 0, "InsufficientPods".into()));
    }

    #[test]
    fn only_a_terminating_pod_may_lack_its_controller() {
        let terminating = Pod::from_json(json!({"metadata": {"deletionTimestamp": "2026-01-01T00:00:00Z"}}));
        let gone = ScaleError::NoController("p".into());
        assert!(gone.is_harmless_for(&terminating));
        assert!(!gone.is_harmless_for(&pod("p", true)));
        assert!(!ScaleError::NotScalable("jobs.batch".into()).is_harmless_for(&terminating));
    }

    #[test]
    fn a_failed_sync_does_not_observe_the_generation() {
        let budget = PodDisruptionBudget::from_json(json!({"metadata": {"generation": 3},
            "spec": {"maxUnavailable": 1, "selector": {"matchLabels": {"a": "b"}}}, "status": {"observedGeneration": 2}}));
        let plan = reconcile(&budget, &[], &Err(ScaleError::NoController("p".into())), Timestamp::UNIX_EPOCH);
        let Some(Write::Update { body, .. }) = plan.actions().next().map(|a| &a.write) else { panic!() };
        assert_eq!(body.value()["status"]["conditions"][0]["observedGeneration"], 2);
        let want = "&LabelSelector{MatchLabels:map[string]string{a: b,},MatchExpressions:[]LabelSelectorRequirement{},}";
        assert_eq!(go_selector(&budget), want);
    }
}
