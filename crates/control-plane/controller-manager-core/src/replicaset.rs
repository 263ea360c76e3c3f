//! The ReplicaSet and ReplicationController controllers, which share one implementation.
//!
//! Invariant: pods are created or deleted only after the cache has observed all of the owner's earlier creations and
//! deletions (`View::settled`). Adoptions and releases wait for that too, and the status waits only for them.
//! Matches upstream's replica_set.go: burst of 500, slow start, deletion order, status and ReplicaFailure.
//! Unlike upstream, it backs off from pods that end at once, and deletes all but the newest of those that were rejected.
//! It also updates ReplicaFailure when the cause changes.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use isopod_api::kind::{ApiObject, BuiltInKind};
use isopod_api::release::Gate;
use isopod_api::view::apps::{ReplicaSet, ReplicaSetCondition, ReplicaSetStatus};
use isopod_api::view::core::{Pod, PodTemplateSpec, ReplicationController, ReplicationControllerStatus};
use isopod_api::view::{Str, StringMap, View as _};
use jiff::Timestamp;

use crate::claim::claim;
use crate::labels;
use crate::meta::plus_seconds;
use crate::plan::{Action, Plan, Step};
use crate::pod_backoff::{HeldPods, is_rejected};
use crate::pods;

/// The most pods created or deleted in one pass, so that one owner cannot occupy a worker for long.
pub const BURST_REPLICAS: usize = 500;
/// How many rejected pods stay for diagnosis, besides those that wait for their replacement.
const REJECTED_KEPT: usize = 10;
/// How long a reported failure stays before another replaces it. Each status write causes a retry, so a message that
/// is never the same, such as a webhook's with a request ID, would otherwise cause a loop.
const FAILURE_KEPT_SECONDS: i64 = 10;
/// A generated name has at most so many characters of its prefix.
const NAME_PREFIX_MAX: usize = 58;
/// The random characters at the end of a generated name.
const NAME_SUFFIX_LEN: usize = 5;

/// An owner of identical pods: a ReplicaSet or a ReplicationController.
pub trait Replicated: BuiltInKind + Send + Sync + 'static {
    /// The desired replicas.
    fn replicas(&self) -> i64;
    /// Seconds a pod must be ready to count as available.
    fn min_ready_seconds(&self) -> i64;
    /// Template of the pods.
    fn template(&self) -> Option<&PodTemplateSpec>;
    /// Whether a pod with these labels belongs to the owner.
    fn selects(&self, labels: &StringMap<Str>) -> bool;
    /// Current status, in the ReplicaSet's form.
    fn current_status(&self) -> ReplicaSetStatus;
    /// The owner with a new status.
    fn with_status(&self, status: ReplicaSetStatus) -> Self;
    /// Whether the status counts terminating pods.
    const COUNTS_TERMINATING: bool;
}

impl Replicated for ReplicaSet {
    const COUNTS_TERMINATING: bool = true;

    fn replicas(&self) -> i64 {
        self.spec().replicas().unwrap_or(1)
    }
    fn min_ready_seconds(&self) -> i64 {
        self.spec().min_ready_seconds()
    }
    fn template(&self) -> Option<&PodTemplateSpec> {
        self.spec().template().if_set()
    }
    fn selects(&self, of: &StringMap<Str>) -> bool {
        !labels::is_empty(self.spec().selector()) && labels::matches(self.spec().selector(), of)
    }
    fn current_status(&self) -> ReplicaSetStatus {
        self.status().clone()
    }
    fn with_status(&self, status: ReplicaSetStatus) -> Self {
        self.clone().with(Self::STATUS, status)
    }
}

impl Replicated for ReplicationController {
    const COUNTS_TERMINATING: bool = false;

    fn replicas(&self) -> i64 {
        self.spec().replicas().unwrap_or(1)
    }
    fn min_ready_seconds(&self) -> i64 {
        self.spec().min_ready_seconds()
    }
    fn template(&self) -> Option<&PodTemplateSpec> {
        self.spec().template().if_set()
    }
    fn selects(&self, of: &StringMap<Str>) -> bool {
        !self.spec().selector().is_empty() && labels::includes(of, self.spec().selector())
    }
    fn current_status(&self) -> ReplicaSetStatus {
        self.status().cast::<ReplicaSetStatus>().clone()
    }
    fn with_status(&self, status: ReplicaSetStatus) -> Self {
        self.clone().with(Self::STATUS, status.cast::<ReplicationControllerStatus>())
    }
}

/// The cluster state that one owner is reconciled against.
#[derive(Debug, Default)]
pub struct View {
    /// Pods that the owner controls, and the orphans that it may adopt.
    pub pods: Vec<Arc<Pod>>,
    /// Pods of owners that share this owner's controller (other ReplicaSets of a Deployment), for the deletion order.
    pub related: Vec<Arc<Pod>>,
    /// The cache has caught up with this owner's earlier writes.
    pub settled: bool,
    /// Failed pods whose replacement waits for its back-off.
    pub held: HeldPods,
}

/// All pods share one back-off.
pub fn slot_of(_: &Pod) -> &str {
    ""
}

/// Reconciles one ReplicaSet or ReplicationController.
pub fn reconcile<O: Replicated>(owner: &Arc<O>, view: View, now: Timestamp) -> Plan {
    let mut plan = Plan::nothing();
    // A terminating pod is counted while it matches, but never released.
    let counts =
        |pod: &Pod| pods::is_active(pod) || (pods::is_terminating(pod) && owner.selects(pod.labels()));
    let (live, ended): (Vec<_>, Vec<_>) = view.pods.into_iter().partition(|pod| counts(pod));
    let mut claimed = claim(owner.as_ref(), &live, |pod| owner.selects(pod.labels()), None);
    let claims = claimed.actions.len();
    if claims > 0 && !view.settled {
        return plan;
    }
    plan.steps.extend(claimed.step());
    let (active, terminating): (Vec<_>, Vec<_>) = claimed.owned.into_iter().partition(|pod| !pod.deleting());

    let wanted = usize::try_from(owner.replicas()).unwrap_or(0);
    let mut surplus = active.len() > wanted;
    if view.settled && !owner.deleting() {
        // The replacements of held pods are not wanted yet.
        let held: usize = view.held.values().map(BTreeSet::len).sum();
        let wanted = wanted - held.min(wanted.saturating_sub(active.len()));
        plan.steps.extend(manage(owner.as_ref(), &active, &view.related, wanted, now));
        if active.len() == wanted {
            plan.steps.extend(prune(owner.as_ref(), ended, &view.held));
            surplus = true;
        }
    }
    if let Some(after) = pods::next_availability(&active, owner.min_ready_seconds(), now) {
        plan.requeue(after);
    }

    let owner = owner.clone();
    plan.then = Some(Box::new(move |outcome| {
        let error = outcome.failures.first().map(|error| error.message.clone());
        if error.is_some() && outcome.results.len() <= claims {
            // An adoption or a release failed, so the counts are wrong.
            return Plan::nothing();
        }
        let failure = error.map(|message| (if surplus { "FailedDelete" } else { "FailedCreate" }, message));
        let mut next = Plan::nothing();
        next.steps.extend(report(owner.as_ref(), &active, terminating.len(), failure, now).map(Step::One));
        next
    }));
    plan
}

fn manage<O: Replicated>(
    owner: &O,
    active: &[Arc<Pod>],
    related: &[Arc<Pod>],
    wanted: usize,
    now: Timestamp,
) -> Option<Step> {
    if active.len() < wanted {
        let missing = (wanted - active.len()).min(BURST_REPLICAS);
        let pod = pods::from_template(owner.template()?, owner);
        let create = pods::create(owner, &pod);
        return Some(Step::SlowStart(vec![create; missing]));
    }
    let surplus = (active.len() - wanted).min(BURST_REPLICAS);
    if surplus == 0 {
        return None;
    }
    let mut candidates = active.to_vec();
    if surplus < candidates.len() {
        let mut rank: BTreeMap<&str, usize> = BTreeMap::new();
        for pod in related.iter().filter(|pod| pods::is_active(pod)) {
            *rank.entry(pods::node(pod)).or_default() += 1;
        }
        pods::sort_for_deletion(&mut candidates, &rank, now);
    }
    Some(Step::All(candidates[..surplus].iter().map(|pod| pods::delete(owner, pod.as_ref())).collect()))
}

/// Deletes the oldest rejected pods, which would otherwise pile up to the garbage collector's threshold.
fn prune<O: Replicated>(owner: &O, mut ended: Vec<Arc<Pod>>, held: &HeldPods) -> Option<Step> {
    ended.retain(|pod| {
        let is_held = held.values().any(|uids| uids.contains(pod.uid()));
        let is_own = pod.controlled_by(owner.uid()) && owner.selects(pod.labels());
        is_rejected(pod) && is_own && !pod.deleting() && !is_held
    });
    ended.sort_by_key(|pod| Reverse(pod.created()));
    let oldest = ended.iter().skip(REJECTED_KEPT).take(BURST_REPLICAS);
    let all: Vec<_> = oldest.map(|pod| Action::delete(pod.as_ref())).collect();
    (!all.is_empty()).then_some(Step::All(all))
}

/// Whether a failure replaces the reported one. The random names of the owner's pods are no difference.
fn is_outdated(
    reported: &ReplicaSetCondition,
    owner: &str,
    reason: &str,
    message: &str,
    now: Timestamp,
) -> bool {
    let prefix: String = owner.chars().chain(['-']).take(NAME_PREFIX_MAX).collect();
    let without_names = |message: &str| -> String {
        let mut parts = message.split(prefix.as_str());
        let first = parts.next().unwrap_or_default();
        first.chars().chain(parts.flat_map(|part| part.chars().skip(NAME_SUFFIX_LEN))).collect()
    };
    let since = reported.last_transition_time().get();
    since.is_none_or(|since| plus_seconds(since, FAILURE_KEPT_SECONDS) <= now)
        && (reported.reason() != reason || without_names(reported.message()) != without_names(message))
}

/// The status update, if the status changed.
fn report<O: Replicated>(
    owner: &O,
    active: &[Arc<Pod>],
    terminating: usize,
    failure: Option<(&'static str, String)>,
    now: Timestamp,
) -> Option<Action> {
    let old = owner.current_status();
    let template_labels = owner.template().unwrap_or_default().metadata().labels();
    let count = |test: &dyn Fn(&Pod) -> bool| {
        i64::try_from(active.iter().filter(|pod| test(pod)).count()).unwrap_or(i64::MAX)
    };
    let mut conditions = old.conditions().to_vec();
    conditions.retain(|condition| {
        condition.type_() != "ReplicaFailure"
            || failure
                .as_ref()
                .is_some_and(|(reason, message)| !is_outdated(condition, owner.name(), reason, message, now))
    });
    if let Some((reason, message)) = failure
        && !conditions.iter().any(|condition| condition.type_() == "ReplicaFailure")
    {
        conditions.push(
            ReplicaSetCondition::default()
                .with(ReplicaSetCondition::TYPE, "ReplicaFailure")
                .with(ReplicaSetCondition::STATUS, "True")
                .with(ReplicaSetCondition::REASON, reason)
                .with(ReplicaSetCondition::MESSAGE, message)
                .with(ReplicaSetCondition::LAST_TRANSITION_TIME, now),
        );
    }
    let counts_terminating = O::COUNTS_TERMINATING && Gate::DeploymentReplicaSetTerminatingReplicas.is_on();
    let new = ReplicaSetStatus::default()
        .with(ReplicaSetStatus::REPLICAS, count(&|_| true))
        .with_or_omit(
            ReplicaSetStatus::FULLY_LABELED_REPLICAS,
            count(&|pod| labels::includes(pod.labels(), template_labels)),
        )
        .with_or_omit(ReplicaSetStatus::READY_REPLICAS, count(&pods::is_ready))
        .with_or_omit(
            ReplicaSetStatus::AVAILABLE_REPLICAS,
            count(&|pod| pods::is_available(pod, owner.min_ready_seconds(), now)),
        )
        .with(
            ReplicaSetStatus::TERMINATING_REPLICAS,
            counts_terminating.then(|| i64::try_from(terminating).unwrap_or(i64::MAX)),
        )
        .with_or_omit(ReplicaSetStatus::CONDITIONS, conditions)
        .with(ReplicaSetStatus::OBSERVED_GENERATION, owner.generation());
    let counts = [
        ReplicaSetStatus::replicas,
        ReplicaSetStatus::fully_labeled_replicas,
        ReplicaSetStatus::ready_replicas,
        ReplicaSetStatus::available_replicas,
        ReplicaSetStatus::observed_generation,
    ];
    let unchanged = counts.iter().all(|count| count(&old) == count(&new))
        && old.terminating_replicas() == new.terminating_replicas()
        && old.conditions().as_slice() == new.conditions().as_slice();
    (!unchanged).then(|| Action::update_status(&owner.with_status(new)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::{ApiError, Outcome, Write, describe};
    use expect_test::{Expect, expect};
    use isopod_api::json;
    use isopod_api::release::{Release, Selection};
    use isopod_api::view::meta::ObjectMeta;

    fn set(replicas: i64) -> Arc<ReplicaSet> {
        let spec = json!({"replicas": replicas, "selector": {"matchLabels": {"app": "web"}},
            "template": {"metadata": {"labels": {"app": "web"}}, "spec": {"containers": []}}});
        isopod_fixtures::namespaced("web").uid("u1").metadata(json!({"generation": 2})).spec(spec).arc()
    }

    fn pod(name: &str, owner_uid: Option<&str>, app: &str, ready: bool) -> Arc<Pod> {
        let owner = |uid: &str| json!({"apiVersion": "apps/v1", "kind": "ReplicaSet", "name": "web", "uid": uid, "controller": true});
        let owners: Vec<_> = owner_uid.into_iter().map(owner).collect();
        let status = if ready { "True" } else { "False" };
        let ready = json!({"type": "Ready", "status": status, "lastTransitionTime": "2026-01-01T00:00:00Z"});
        let pod = isopod_fixtures::pod(name).labels(json!({"app": app})).on("n").phase("Running");
        pod.metadata(json!({"ownerReferences": owners})).status(json!({"conditions": [ready]})).arc()
    }

    fn check(replicas: i64, pods: Vec<Arc<Pod>>, settled: bool, want: Expect) {
        let now = "2026-01-01T01:00:00Z".parse().unwrap();
        let view = View { related: pods.clone(), pods, settled, ..View::default() };
        let mut plan = reconcile(&set(replicas), view, now);
        let then = plan.then.take().unwrap();
        let mut text = describe(&plan);
        let after = then(&Outcome::default());
        for action in after.actions() {
            if let Write::Update { body, .. } = &action.write {
                text += &format!("status {}\n", body.value()["status"]);
            }
        }
        want.assert_eq(&text);
    }

    #[test]
    fn missing_replicas_are_created() {
        check(
            2,
            vec![pod("a", Some("u1"), "web", true)],
            true,
            expect![[r#"
                slow: create pods/
                  ok: SuccessfulCreate Created pod: 
                status {"availableReplicas":1,"fullyLabeledReplicas":1,"observedGeneration":2,"readyReplicas":1,"replicas":1,"terminatingReplicas":0}
            "#]],
        );
    }

    #[test]
    fn no_pods_are_created_until_the_cache_has_caught_up() {
        check(
            2,
            vec![],
            false,
            expect![[r#"
                status {"observedGeneration":2,"replicas":0,"terminatingReplicas":0}
            "#]],
        );
    }

    #[test]
    fn unready_pods_are_deleted_first_after_adoption_and_release() {
        check(
            1,
            vec![
                pod("a", Some("u1"), "web", true),
                pod("b", Some("u1"), "web", false),
                pod("orphan", None, "web", true),
                pod("stray", Some("u1"), "other", true),
                pod("foreign", Some("u2"), "web", true),
            ],
            true,
            expect![[r#"
                all: patch pods/orphan {"metadata":{"ownerReferences":[{"apiVersion":"apps/v1","blockOwnerDeletion":true,"controller":true,"kind":"ReplicaSet","name":"web","uid":"u1"}],"uid":"orphan"}}
                all: patch pods/stray {"metadata":{"ownerReferences":[{"$patch":"delete","uid":"u1"}],"uid":"stray"}}
                all: delete pods/b
                  ok: SuccessfulDelete Deleted pod: b
                all: delete pods/a
                  ok: SuccessfulDelete Deleted pod: a
                status {"availableReplicas":2,"fullyLabeledReplicas":3,"observedGeneration":2,"readyReplicas":2,"replicas":3,"terminatingReplicas":0}
            "#]],
        );
    }

    #[test]
    fn replica_failure_condition_reports_the_first_create_error() {
        let now = "2026-01-01T01:00:00Z".parse().unwrap();
        let plan = reconcile(&set(1), View { settled: true, ..View::default() }, now);
        let failed = refused(&["exceeded quota", "another"]);
        let after = plan.then.unwrap()(&failed);
        let Some(Write::Update { body, .. }) = after.actions().next().map(|a| &a.write) else { panic!() };
        expect![[r#"[{"lastTransitionTime":"2026-01-01T01:00:00Z","message":"exceeded quota","reason":"FailedCreate","status":"True","type":"ReplicaFailure"}]"#]]
            .assert_eq(&body.value()["status"]["conditions"].to_string());
    }

    #[test]
    fn replica_failure_follows_its_cause_but_not_the_pod_name_and_not_at_once() {
        let retry = |set: &Arc<ReplicaSet>, second: i64, message: &str| {
            let now = plus_seconds(Timestamp::UNIX_EPOCH, second + 1000);
            let plan = reconcile(set, View { settled: true, ..View::default() }, now);
            let after = plan.then.unwrap()(&refused(&[message]));
            let Write::Update { body, .. } = &after.actions().next()?.write else { panic!() };
            Some(Arc::new(ReplicaSet::from_json(body.value())))
        };
        let failing = retry(&set(1), 0, "pods web-bcdfg: quota 1").unwrap();
        assert!(retry(&failing, 60, "pods web-x2z4q: quota 1").is_none());
        let other = "pods web-x2z4q: quota 2";
        assert!(retry(&failing, 9, other).is_none());
        let updated = retry(&failing, 10, other).unwrap();
        let messages: Vec<_> =
            updated.status().conditions().iter().map(ReplicaSetCondition::message).collect();
        assert_eq!(messages, [other]);
        assert!(retry(&updated, 19, "pods web-bcdfg: quota 3").is_none());
    }

    fn refused(messages: &[&str]) -> Outcome {
        let error = |message: &&str| ApiError {
            code: 403,
            reason: "Forbidden".into(),
            message: (*message).to_owned(),
            namespace_terminating: false,
        };
        Outcome {
            failures: messages.iter().map(error).collect(),
            results: messages.iter().map(error).map(Err).collect(),
        }
    }

    #[test]
    fn adoptions_and_releases_are_not_repeated_before_the_cache_has_caught_up() {
        for pod in [pod("orphan", None, "web", true), pod("stray", Some("u1"), "other", true)] {
            for settled in [false, true] {
                let view = View { pods: vec![pod.clone()], settled, ..View::default() };
                let plan = reconcile(&set(1), view, Timestamp::UNIX_EPOCH);
                assert_eq!(plan.actions().count() > 0, settled);
            }
        }
    }

    #[test]
    fn a_failed_adoption_is_not_a_replica_failure() {
        let view = View { pods: vec![pod("orphan", None, "web", true)], settled: true, ..View::default() };
        let plan = reconcile(&set(2), view, Timestamp::UNIX_EPOCH);
        assert!(plan.then.unwrap()(&refused(&["denied"])).is_idle());
    }

    #[test]
    fn only_held_pods_wait_and_the_oldest_rejected_ones_are_deleted() {
        let rejected = |second: i64| {
            let mut pod = pod(&format!("p{second}"), Some("u1"), "web", false).as_ref().clone();
            let created = plus_seconds(Timestamp::UNIX_EPOCH, second);
            pod.metadata_mut().set(ObjectMeta::CREATION_TIMESTAMP, created);
            Arc::new(pod.with(Pod::STATUS, json!({"phase": "Failed"})))
        };
        let writes = |replicas| {
            let held = HeldPods::from([(String::new(), ["p12".to_owned()].into())]);
            let view =
                View { pods: (1..=12).map(rejected).collect(), held, settled: true, ..View::default() };
            let plan = reconcile(&set(replicas), view, Timestamp::UNIX_EPOCH);
            (plan.actions().count(), describe(&plan))
        };
        assert_eq!(writes(1), (1, "all: delete pods/p1\n".to_owned()));
        assert_eq!(writes(3).0, 2);
    }

    #[test]
    fn held_pods_cost_no_running_pod_after_a_scale_down() {
        for (replicas, deletions) in [(3, 0), (2, 0), (1, 1)] {
            let held = HeldPods::from([(String::new(), ["x", "y", "z"].map(str::to_owned).into())]);
            let pods = vec![pod("a", Some("u1"), "web", true), pod("b", Some("u1"), "web", true)];
            let view = View { pods, held, settled: true, ..View::default() };
            let plan = reconcile(&set(replicas), view, Timestamp::UNIX_EPOCH);
            assert_eq!(plan.actions().count(), deletions, "{replicas}");
        }
    }

    #[test]
    fn a_terminating_pod_is_not_released() {
        let mut stray = pod("stray", Some("u1"), "other", true);
        Arc::make_mut(&mut stray).metadata_mut().set(ObjectMeta::DELETION_TIMESTAMP, Timestamp::UNIX_EPOCH);
        let view = View { pods: vec![stray], settled: true, ..View::default() };
        assert_eq!(describe(&reconcile(&set(0), view, Timestamp::UNIX_EPOCH)), "");
    }

    #[test]
    fn terminating_replicas_are_reported_only_under_their_gate() {
        isopod_testkit::own_process!();
        let mut set = set(0).as_ref().clone();
        set.set(
            ReplicaSet::STATUS,
            ReplicaSetStatus::default().with(ReplicaSetStatus::OBSERVED_GENERATION, 2),
        );
        for (release, is_written) in [(Release::V1_34, false), (Release::V1_35, true)] {
            Selection::of(release).apply();
            assert_eq!(report(&set, &[], 1, None, Timestamp::UNIX_EPOCH).is_some(), is_written, "{release}");
        }
    }
}
