//! Hand-made clusters, each with and without a step that is due.

use isopod_api::{Value, json};
use isopod_fixtures::merged;

use super::*;
use crate::checks::scene::{Scene, creation, object, owned, request};

fn lease() -> Occurrence {
    creation("Lease", object("Lease", "l", &json!({})))
}

fn node() -> Value {
    object("Node", "n0", &json!({"status": {"allocatable": {"cpu": "2", "pods": "10"}}}))
}

fn pod(name: &str, cpu: &str, spec: &Value) -> Value {
    let containers = json!([{"name": "c", "resources": {"requests": {"cpu": cpu}}}]);
    object("Pod", name, &json!({"spec": merged(json!({"containers": containers}), spec)}))
}

fn workload(kind: &str, spec: &Value) -> Value {
    let template = json!({"metadata": {"labels": {"app": "a"}}, "spec": {"containers": [{"name": "c"}]}});
    let common = json!({"selector": {"matchLabels": {"app": "a"}}, "template": template});
    object(kind, "w", &json!({"spec": merged(common, spec)}))
}

fn is_due(rule: &str, objects: impl IntoIterator<Item = Value>) -> bool {
    let mut scene = Scene::<Liveness>::with(objects);
    scene.world.now += Duration::from_secs(600);
    scene
        .check
        .findings(&scene.world)
        .iter()
        .any(|finding| finding.urgency == Urgency::Due && finding.violation.rule == rule)
}

#[test]
fn a_pod_is_scheduled_if_it_fits_or_can_preempt() {
    let cluster = |cpu, priority: i64| {
        [node(), pod("a", "1", &json!({"nodeName": "n0"})), pod("b", cpu, &json!({"priority": priority}))]
    };
    assert!(is_due("pod-scheduled", cluster("1", 0)));
    assert!(!is_due("pod-scheduled", cluster("2", 0)));
    assert!(!is_due("pod-preempts", cluster("2", 0)));
    assert!(is_due("pod-preempts", cluster("2", 1)));
}

#[test]
fn preemption_is_in_vain_if_the_victims_template_names_the_node() {
    for (named, is_wanted) in [("", true), ("n0", false)] {
        let set = workload("ReplicaSet", &json!({"template": {"spec": {"nodeName": named}}}));
        let victim = owned("Pod", "a", "w", &pod("a", "1", &json!({"nodeName": "n0"})));
        let nominated = json!({"status": {"nominatedNodeName": "n0"}});
        let preemptor = merged(pod("b", "2", &json!({"priority": 1})), &nominated);
        assert_eq!(is_due("pod-preempts", [node(), set, victim, preemptor]), is_wanted);
    }
}

#[test]
fn a_pod_runs_unless_its_image_is_missing() {
    let cluster = |image: &str| {
        [node(), pod("a", "1", &json!({"nodeName": "n0", "containers": [{"name": "c", "image": image}]}))]
    };
    assert!(is_due("pod-runs", cluster("app")));
    assert!(!is_due("pod-runs", cluster("missing")));
}

#[test]
fn a_reported_failure_names_the_quota_that_is_full() {
    for (name, is_stale) in [("q", false), ("gone", true)] {
        let quota = json!({"spec": {"hard": {"pods": "1"}}, "status": {"used": {"pods": "1"}}});
        let message = format!("exceeded quota: {name}, requested: pods=1");
        let status = json!({"status": {"conditions": [{"type": "ReplicaFailure", "status": "True", "message": message}]}});
        let cluster =
            [merged(workload("ReplicaSet", &json!({})), &status), object("ResourceQuota", "q", &quota)];
        assert_eq!(is_due("replicaset-status-stale-ReplicaFailure", cluster), is_stale);
    }
}

#[test]
fn a_full_quota_excuses_missing_pods_but_must_be_reported() {
    let cluster = |used: &str| {
        let quota = json!({"spec": {"hard": {"pods": "1"}}, "status": {"used": {"pods": used}}});
        [workload("ReplicaSet", &json!({})), object("ResourceQuota", "q", &quota)]
    };
    assert!(is_due("replicaset-scales-up", cluster("0")));
    assert!(!is_due("replicaset-scales-up", cluster("1")));
    assert!(is_due("replicaset-status-ReplicaFailure", cluster("1")));
}

#[test]
fn a_rollout_uses_its_budget() {
    let cluster = |unavailable: i64| {
        let strategy = json!({"rollingUpdate": {"maxSurge": 1, "maxUnavailable": unavailable}});
        let old = owned("ReplicaSet", "old", "w", &json!({"spec": {"replicas": 2}}));
        [workload("Deployment", &json!({"replicas": 2, "strategy": strategy})), old]
    };
    assert!(is_due("deployment-scales-old", cluster(1)));
    assert!(!is_due("deployment-scales-old", cluster(0)));
}

#[test]
fn only_an_ordered_statefulset_waits_for_an_unready_pod() {
    let cluster = |policy: &str| {
        [
            workload("StatefulSet", &json!({"replicas": 2, "podManagementPolicy": policy})),
            owned("Pod", "w-0", "w", &json!({})),
        ]
    };
    assert!(is_due("statefulset-creates-pod", cluster("Parallel")));
    assert!(!is_due("statefulset-creates-pod", cluster("OrderedReady")));
}

#[test]
fn a_daemonset_needs_a_pod_on_a_cordoned_node_but_not_on_a_tainted_one() {
    let cluster = |key: &str| {
        let set = workload("DaemonSet", &json!({}));
        let revision = owned("ControllerRevision", "r", "w", &json!({"data": {"spec": set["spec"].clone()}}));
        [merged(node(), &json!({"spec": {"taints": [{"key": key, "effect": "NoSchedule"}]}})), set, revision]
    };
    assert!(is_due("daemonset-creates-pod", cluster("node.kubernetes.io/unschedulable")));
    assert!(!is_due("daemonset-creates-pod", cluster("other")));
}

#[test]
fn a_job_fails_beyond_its_backoff_limit() {
    let cluster = |failed: i64| {
        [merged(workload("Job", &json!({"backoffLimit": 1})), &json!({"status": {"failed": failed}}))]
    };
    assert!(is_due("job-backoff-limit", cluster(2)));
    assert!(!is_due("job-backoff-limit", cluster(1)));
}

#[test]
fn a_cronjob_runs_unless_it_is_suspended() {
    let cluster = |suspend: bool| {
        [object("CronJob", "c", &json!({"spec": {"schedule": "* * * * *", "suspend": suspend}}))]
    };
    assert!(is_due("cronjob-runs", cluster(false)));
    assert!(!is_due("cronjob-runs", cluster(true)));
}

#[test]
fn a_budget_counts_its_pods() {
    let cluster = |expected: i64| {
        let budget =
            json!({"spec": {"selector": {}, "minAvailable": 1}, "status": {"expectedPods": expected}});
        [object("PodDisruptionBudget", "b", &budget), pod("a", "1", &json!({}))]
    };
    assert!(is_due("poddisruptionbudget-status-expectedPods", cluster(0)));
    assert!(!is_due("poddisruptionbudget-status-expectedPods", cluster(1)));
}

#[test]
fn an_overdue_step_is_a_violation_before_a_resync_unless_its_controller_backs_off() {
    let fails_within_five_minutes = |refusals| {
        let mut scene = Scene::<Liveness>::with([workload("ReplicaSet", &json!({}))]);
        for _ in 0..refusals {
            assert_eq!(
                scene.after(1, &Occurrence::Response { request: request("pods"), status: 403 }),
                Ok(())
            );
        }
        (0..29).any(|_| scene.after(10_000, &lease()).is_err())
    };
    assert!(fails_within_five_minutes(0));
    assert!(!fails_within_five_minutes(18));
}

#[test]
fn only_a_restless_pod_may_be_written_for_ever() {
    let settles = |arguments: Value| {
        let pod = pod("a", "1", &json!({"nodeName": "n0", "containers": [{"name": "c", "args": arguments}]}));
        let mut scene = Scene::<quiescence::Quiescence>::with([]);
        (0..10).for_each(|_| assert_eq!(scene.after(60_000, &creation("Pod", pod.clone())), Ok(())));
        scene.check.settled(&scene.world).is_ok()
    };
    assert!(settles(json!(["run-for=1s", "exit=1"])));
    assert!(!settles(json!([])));
}

#[test]
fn an_abandoned_disruption_is_reset_unless_it_is_the_kubelets() {
    for (reason, expected) in [("PreemptionByScheduler", true), ("TerminationByKubelet", false)] {
        let conditions = json!([{"type": "DisruptionTarget", "status": "True", "reason": reason}]);
        let marked = object("Pod", "p", &json!({"status": {"conditions": conditions}}));
        assert_eq!(is_due("pod-status-DisruptionTarget", [marked]), expected);
    }
}

#[test]
fn a_job_ends_when_it_meets_its_success_policy() {
    let policy = json!({"rules": [{"succeededIndexes": "0,2"}]});
    let job =
        workload("Job", &json!({"completionMode": "Indexed", "completions": 4, "successPolicy": policy}));
    for (done, expected) in [("0-1", false), ("0-2", true)] {
        let job = merged(job.clone(), &json!({"status": {"completedIndexes": done}}));
        assert_eq!(is_due("job-success-policy", [job]), expected);
    }
}

#[test]
fn the_only_active_replicaset_notes_the_size_of_its_deployment() {
    for (noted, expected) in [("2", true), ("3", false)] {
        let metadata = json!({"annotations": {"deployment.kubernetes.io/desired-replicas": noted}});
        let set = owned("ReplicaSet", "r", "w", &json!({"metadata": metadata, "spec": {"replicas": 3}}));
        let deployment = workload("Deployment", &json!({"replicas": 3}));
        assert_eq!(is_due("deployment-ends-scaling", [deployment, set]), expected);
    }
}
