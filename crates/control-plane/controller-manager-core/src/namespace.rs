//! Namespace deletion: the order in which content is deleted, the conditions reported, and finalization.
//!
//! Pods are deleted first and everything else only once they are gone, so that objects that protect pods, such as
//! NetworkPolicies, outlive them. Matches upstream's pkg/controller/namespace/deletion, including conditions and
//! messages, except that Jobs do not wait for the stopped pods that they hold.
//!
//! Unlike upstream, `NamespaceContentRemaining` is True while pods remain, so that it shows what blocks the deletion.
//! The other objects also stay while the pods cannot be listed or deleted.

use std::collections::BTreeMap;
use std::time::Duration;

use isopod_api::view::View;
use isopod_api::view::batch::Job;
use isopod_api::view::core::{Namespace, NamespaceCondition, NamespacePhase, NamespaceSpec, NamespaceStatus};
use isopod_api::view::meta::ObjectMeta;
use jiff::Timestamp;

use crate::job::TRACKING;
use crate::meta::{non_empty, plus_seconds, until};
use crate::plan::{Action, Plan, Propagation, Resource, Step, Target};
use isopod_api::kind::ApiObject;

/// This controller's finalizer in `spec.finalizers`.
pub const FINALIZER: &str = "kubernetes";
/// How long the content of a deleted namespace stays, as upstream. An API server that has not seen the deletion may still
/// admit objects, and `kubectl delete -f` goes on to the objects that follow the Namespace in its manifest.
const GRACE_SECONDS: i64 = 5;
/// How long objects with finalizers are assumed to take, as upstream.
const FINALIZER_ESTIMATE_SECONDS: i64 = 15;

/// What the passes over the namespace's resources found.
#[derive(Debug, Default, Clone)]
pub struct Report {
    /// Why discovery failed altogether.
    pub discovery_error: Option<String>,
    /// Groups whose discovery failed, with the error.
    pub discovery_failures: Vec<String>,
    /// Failures to list or delete.
    pub content_failures: Vec<String>,
    /// Objects left, by resource.
    pub remaining: BTreeMap<Resource, usize>,
    /// Objects left that have each finalizer.
    pub finalizers: BTreeMap<String, usize>,
    /// Seconds until the longest graceful deletion should be over.
    pub estimate_seconds: i64,
}

impl Report {
    /// Whether nothing is left and nothing went wrong.
    pub fn is_empty(&self) -> bool {
        self.discovery_error.is_none()
            && self.discovery_failures.is_empty()
            && self.content_failures.is_empty()
            && self.remaining.is_empty()
    }
}

/// Whether the namespace is being deleted and still has our finalizer.
pub fn wants_work(namespace: &Namespace) -> bool {
    namespace.deleting()
}

/// Whether our finalizer is gone.
pub fn is_finalized(namespace: &Namespace) -> bool {
    namespace.spec().finalizers().is_empty()
}

/// The status update that sets the phase to `Terminating`, if needed.
pub fn mark_terminating(namespace: &Namespace) -> Option<Action> {
    if namespace.status().phase() == NamespacePhase::Terminating {
        return None;
    }
    let mut copy = namespace.clone();
    copy.status_mut().set(NamespaceStatus::PHASE, NamespacePhase::Terminating);
    Some(Action::update_status(&copy))
}

/// The order of deletion: pods alone first, then all the rest.
pub fn order(resources: Vec<Resource>) -> (Option<Resource>, Vec<Resource>) {
    let (pods, rest): (Vec<_>, Vec<_>) =
        resources.into_iter().partition(|resource| resource.group.is_empty() && resource.plural == "pods");
    (pods.into_iter().next(), rest)
}

/// Whether only finalizers keep a deleted pod: the kubelet ends the grace period once the containers have stopped.
pub fn has_stopped(pod: &ObjectMeta) -> bool {
    pod.is_deleting() && pod.deletion_grace_period_seconds().unwrap_or(0) == 0
}

/// The resource that must not wait for the pods that remain. A Job with `backoffLimitPerIndex` keeps its finalizer on a
/// failed pod until it has created the replacement, which a terminating namespace refuses. All pods must have stopped,
/// since what a Job owns, such as a NetworkPolicy, is collected with it.
pub fn holder_of_pods(pods: &[ObjectMeta]) -> Option<Resource> {
    (pods.iter().all(has_stopped) && pods.iter().any(is_held_by_job)).then(Resource::of::<Job>)
}

/// Whether the pod has the Job controller's finalizer.
pub fn is_held_by_job(pod: &ObjectMeta) -> bool {
    pod.finalizers().iter().any(|name| name == TRACKING)
}

/// How long the content of a deleted namespace must still be left alone.
pub fn grace_left(namespace: &Namespace, now: Timestamp) -> Duration {
    let deleted = namespace.metadata().deletion_timestamp().get();
    deleted.map_or(Duration::ZERO, |deleted| until(plus_seconds(deleted, GRACE_SECONDS), now))
}

/// The writes that follow a pass over the namespace's content, which began at `now`.
pub fn conclude(namespace: &Namespace, report: &Report, now: Timestamp) -> Plan {
    let mut plan = Plan::nothing();
    let mut copy = namespace.clone();
    let mut list = copy.status().conditions().to_vec();
    for (kind, finding) in findings(report) {
        set(&mut list, kind, &finding, now);
    }
    copy.status_mut().set(NamespaceStatus::CONDITIONS, list);
    let changed = copy.status() != namespace.status();
    if report.is_empty() {
        if changed {
            plan.push(Action::update_status(&copy));
        }
        let namespace = copy;
        plan.then = Some(Box::new(move |outcome| {
            let stored = outcome.results.last().and_then(|result| result.as_ref().ok());
            let current = stored.cloned().map_or(namespace, Namespace::from_json);
            let mut next = Plan::nothing();
            if outcome.failures.is_empty() {
                next.push(finalize(&current));
            }
            next
        }));
        return plan;
    }
    if changed {
        plan.push(Action::update_status(&copy));
    }
    if report.estimate_seconds > 0 && report.content_failures.is_empty() {
        let after = u64::try_from(report.estimate_seconds / 2 + 1).unwrap_or(1);
        plan.requeue(Duration::from_secs(after));
    } else {
        plan.retry = true;
    }
    plan
}

/// Deletes `items`, the objects of one resource: all at once if `has_collection`, and else one by one.
pub fn delete_content(collection: &Target, items: &[ObjectMeta], has_collection: bool) -> Plan {
    let each = items.iter().filter(|meta| !meta.is_deleting()).map(|meta| {
        let one = Target { name: meta.name().to_owned(), ..collection.clone() };
        Action::delete_at(one, non_empty(meta.uid())).propagation(Propagation::Background)
    });
    let one_by_one = Plan { steps: vec![Step::All(each.collect())], ..Plan::nothing() };
    if !has_collection {
        return one_by_one;
    }
    let mut plan = Plan::nothing();
    plan.push(Action::delete_collection(collection.clone()));
    // An extension API server may advertise the verb without serving it.
    plan.then = Some(Box::new(move |outcome| match outcome.failures.first() {
        Some(error) if error.is_not_found() || error.code == 405 => one_by_one,
        _ => Plan::nothing(),
    }));
    plan
}

/// Seconds until `left`, the objects of a resource that outlived their deletion, should be gone; zero if nothing
/// explains them. A pod whose grace period is over counts like any other object.
pub fn estimate_seconds(left: &[ObjectMeta], now: Timestamp) -> i64 {
    let ends = left.iter().filter_map(|meta| meta.deletion_timestamp().get());
    match ends.max().filter(|end| *end > now) {
        Some(end) => end.duration_since(now).as_secs().max(1),
        None if left.iter().any(|meta| !meta.finalizers().is_empty()) => FINALIZER_ESTIMATE_SECONDS,
        None => 0,
    }
}

/// The update that removes this controller's finalizer.
pub fn finalize(namespace: &Namespace) -> Action {
    let mut copy = namespace.clone();
    if let Some(finalizers) = copy.spec_mut().field_mut(NamespaceSpec::FINALIZERS) {
        finalizers.retain(|finalizer| finalizer != FINALIZER);
    }
    Action::update_subresource(&copy, "finalize")
        .tolerating(crate::plan::Tolerate { not_found: true, ..Default::default() })
}

struct Finding {
    bad: bool,
    reason: &'static str,
    message: String,
}

fn finding(bad: Option<(&'static str, String)>, good: (&'static str, &str)) -> Finding {
    match bad {
        Some((reason, message)) => Finding { bad: true, reason, message },
        None => Finding { bad: false, reason: good.0, message: good.1.to_owned() },
    }
}

fn sorted(mut parts: Vec<String>) -> String {
    parts.sort_unstable();
    parts.join(", ")
}

fn findings(report: &Report) -> [(&'static str, Finding); 5] {
    let discovery = (!report.discovery_failures.is_empty()).then(|| {
        format!(
            "Discovery failed for some groups, {} failing: unable to retrieve the complete list of server APIs: {}",
            report.discovery_failures.len(),
            sorted(report.discovery_failures.clone())
        )
    });
    let discovery = report.discovery_error.clone().or(discovery).map(|message| ("DiscoveryFailed", message));
    let content = (!report.content_failures.is_empty()).then(|| {
        let errors = sorted(report.content_failures.clone());
        let count = report.content_failures.len();
        ("ContentDeletionFailed", format!("Failed to delete all resource types, {count} remaining: {errors}"))
    });
    let remaining = (!report.remaining.is_empty()).then(|| {
        let parts: Vec<_> = report
            .remaining
            .iter()
            .map(|(resource, count)| {
                format!("{}.{} has {count} resource instances", resource.plural, resource.group)
            })
            .collect();
        ("SomeResourcesRemain", format!("Some resources are remaining: {}", sorted(parts)))
    });
    let finalizers = (!report.finalizers.is_empty()).then(|| {
        let parts: Vec<_> = report
            .finalizers
            .iter()
            .map(|(name, count)| format!("{name} in {count} resource instances"))
            .collect();
        (
            "SomeFinalizersRemain",
            format!("Some content in the namespace has finalizers remaining: {}", sorted(parts)),
        )
    });
    [
        (
            "NamespaceDeletionDiscoveryFailure",
            finding(discovery, ("ResourcesDiscovered", "All resources successfully discovered")),
        ),
        (
            "NamespaceDeletionGroupVersionParsingFailure",
            finding(None, ("ParsedGroupVersions", "All legacy kube types successfully parsed")),
        ),
        (
            "NamespaceDeletionContentFailure",
            finding(
                content,
                ("ContentDeleted", "All content successfully deleted, may be waiting on finalization"),
            ),
        ),
        (
            "NamespaceContentRemaining",
            finding(remaining, ("ContentRemoved", "All content successfully removed")),
        ),
        (
            "NamespaceFinalizersRemaining",
            finding(finalizers, ("ContentHasNoFinalizers", "All content-preserving finalizers finished")),
        ),
    ]
}

fn set(list: &mut Vec<NamespaceCondition>, kind: &str, finding: &Finding, now: Timestamp) {
    let status = if finding.bad { "True" } else { "False" };
    let new = NamespaceCondition::default()
        .with(NamespaceCondition::TYPE, kind)
        .with(NamespaceCondition::STATUS, status)
        .with(NamespaceCondition::REASON, finding.reason)
        .with(NamespaceCondition::MESSAGE, &finding.message)
        .with(NamespaceCondition::LAST_TRANSITION_TIME, now);
    match list.iter_mut().find(|condition| condition.type_() == kind) {
        Some(old)
            if old.status() == new.status()
                && old.reason() == new.reason()
                && old.message() == new.message() => {}
        Some(old) => {
            let since = old.last_transition_time().get().filter(|_| old.status() == status);
            *old = new.with(NamespaceCondition::LAST_TRANSITION_TIME, since.unwrap_or(now));
        }
        None => list.push(new),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::meta::time;
    use crate::plan::{Outcome, Write, describe};
    use expect_test::expect;
    use isopod_api::json;

    fn namespace() -> Namespace {
        let namespace = isopod_fixtures::named("a").uid("u").deleted("2026-01-01T00:00:00Z");
        namespace.spec(json!({"finalizers": ["kubernetes"]})).phase("Terminating").build()
    }

    #[test]
    fn remaining_content_is_reported_and_awaited() {
        let pods = Resource { group: String::new(), version: "v1".into(), plural: "pods".into() };
        let report = Report {
            remaining: BTreeMap::from([(pods, 2)]),
            finalizers: BTreeMap::from([("example.com/hold".to_owned(), 1)]),
            estimate_seconds: 30,
            ..Report::default()
        };
        let plan = conclude(&namespace(), &report, Timestamp::UNIX_EPOCH);
        expect![[r#"
            update namespaces/a/status
            requeue 16s
        "#]]
        .assert_eq(&describe(&plan));
        let Some(Write::Update { body, .. }) = plan.actions().next().map(|a| &a.write) else { panic!() };
        let text: Vec<String> = body.value()["status"]["conditions"]
            .as_array()
            .unwrap()
            .iter()
            .map(|c| {
                format!("{} {} {} {}", c["type"], c["status"], c["reason"], c["message"]).replace('"', "")
            })
            .collect();
        expect![[r#"
            NamespaceDeletionDiscoveryFailure False ResourcesDiscovered All resources successfully discovered
            NamespaceDeletionGroupVersionParsingFailure False ParsedGroupVersions All legacy kube types successfully parsed
            NamespaceDeletionContentFailure False ContentDeleted All content successfully deleted, may be waiting on finalization
            NamespaceContentRemaining True SomeResourcesRemain Some resources are remaining: pods. has 2 resource instances
            NamespaceFinalizersRemaining True SomeFinalizersRemain Some content in the namespace has finalizers remaining: example.com/hold in 1 resource instances"#]].assert_eq(&text.join("\n"));
    }

    #[test]
    fn jobs_that_hold_pods_are_deleted_once_all_pods_have_stopped() {
        let pod = |finalizer: &str, grace: i64| {
            ObjectMeta::from_json(json!({"finalizers": [finalizer], "deletionGracePeriodSeconds": grace,
                "deletionTimestamp": "2026-01-01T00:00:00Z"}))
        };
        assert_eq!(holder_of_pods(&[pod(TRACKING, 0)]), Some(Resource::of::<Job>()));
        assert_eq!(holder_of_pods(&[pod(TRACKING, 0), pod(TRACKING, 30)]), None);
        assert_eq!(holder_of_pods(&[pod("example.com/hold", 0)]), None);
    }

    #[test]
    fn an_empty_namespace_is_finalized() {
        let at = |time: &str| conclude(&namespace(), &Report::default(), time.parse().unwrap());
        assert_eq!(grace_left(&namespace(), "2026-01-01T00:00:02Z".parse().unwrap()), Duration::from_secs(3));
        let plan = at("2026-01-01T00:00:05Z");
        let next = plan.then.unwrap()(&Outcome::default());
        assert_eq!(describe(&next), "update namespaces/a/finalize\n");
        let Some(Write::Update { body, .. }) = next.actions().next().map(|a| &a.write) else { panic!() };
        assert_eq!(body.value()["spec"]["finalizers"], json!([]));
    }

    #[test]
    fn failures_are_reported_and_retried_within_a_minute() {
        let two = vec!["b".to_owned(), "a".to_owned()];
        for (report, want) in [
            (Report { content_failures: two.clone(), ..Report::default() }, "types, 2 remaining: a, b"),
            (Report { discovery_failures: two, ..Report::default() }, "list of server APIs: a, b"),
            (Report { discovery_error: Some("timed out".to_owned()), ..Report::default() }, "timed out"),
        ] {
            assert!(
                findings(&report).iter().any(|(_, finding)| finding.bad && finding.message.ends_with(want))
            );
            let plan = conclude(&namespace(), &report, Timestamp::UNIX_EPOCH);
            assert_eq!(describe(&plan), "update namespaces/a/status\nretry\n");
        }
    }

    #[test]
    fn objects_are_deleted_one_by_one_if_the_collection_cannot_be() {
        let items = [namespace().metadata().clone(), ObjectMeta::default().with(ObjectMeta::NAME, "b")];
        for (code, want) in [(405, "all: delete namespaces/b Background\n"), (500, "")] {
            let error = crate::plan::ApiError {
                code,
                reason: "".into(),
                message: String::new(),
                namespace_terminating: false,
            };
            let plan = delete_content(&Target::of(&namespace()), &items, true);
            assert_eq!(
                describe(&plan.then.unwrap()(&Outcome { failures: vec![error], ..Outcome::default() })),
                want
            );
        }
    }

    #[test]
    fn a_pod_is_expected_to_go_only_within_its_grace_period() {
        let now = plus_seconds(Timestamp::UNIX_EPOCH, 100);
        for (end, finalizers, want) in [(130, None, 30), (90, Some(vec!["x".to_owned()]), 15), (90, None, 0)]
        {
            let deletion_timestamp = Some(time(plus_seconds(Timestamp::UNIX_EPOCH, end)));
            let pod = ObjectMeta::default()
                .with(ObjectMeta::DELETION_TIMESTAMP, deletion_timestamp)
                .with(ObjectMeta::FINALIZERS, finalizers);
            assert_eq!(estimate_seconds(&[pod], now), want);
        }
    }
}
