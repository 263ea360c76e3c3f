//! A controller that waits before it replaces pods that end at once.
//!
//! Only an event reports the wait, and outlives it. So the event counts only during its delay, and while a pod is missing.

use isopod_api::Value;
use isopod_api::view::View;
use isopod_api::view::apps::Deployment;
use isopod_api::view::core::{Event, Pod};
use isopod_rules::messages::{controllers, kubelet};
use isopod_rules::pod::is_terminal;

use crate::workloads::case::Case;
use crate::workloads::node::rejected;
use crate::workloads::revision;
use crate::workloads::scope::{Scope, owner_of, seen};
use crate::workloads::text::quote;
use crate::{Cause, Resource, Step, Subject};

const BACK_OFF: Cause = Cause::ReplacementBackOff;
/// Seconds after a delay in which the next pod may still be missing, since clocks differ.
const LATE_MAX: i64 = 30;

/// What an event reports.
struct Wait<'f> {
    seconds: i64,
    name: &'f str,
    /// Absent if it was removed.
    pod: Option<&'f Pod>,
    reason: &'f str,
}

pub(super) fn check(
    scope: &Scope,
    resource: &Resource,
    subject: &Subject,
    object: &Value,
    steps: &[Step],
) -> Option<Step> {
    let count = |field: &str| object["status"][field].as_i64().unwrap_or(0);
    let wanted = object.view::<Deployment>().spec().replicas().unwrap_or(0);
    // The counts of a StatefulSet and a DaemonSet include failed pods.
    let (is_short, may_have_failed) = match &*resource.kind {
        "Deployment" if count("updatedReplicas") < wanted => {
            return check(scope, &Resource::REPLICA_SETS, subject, newest_set(scope, subject)?, steps);
        }
        "ReplicaSet" | "ReplicationController" => (count("replicas") < wanted, false),
        "StatefulSet" => (count("replicas") < wanted, count("readyReplicas") < wanted),
        "DaemonSet" => {
            let wanted = count("desiredNumberScheduled");
            let done = count("numberReady").min(count("updatedNumberScheduled"));
            (count("currentNumberScheduled") < wanted, done < wanted)
        }
        _ => return None,
    };
    if !is_short && !may_have_failed {
        return None;
    }
    let current = |event| parse(scope, subject, event).filter(|wait| is_short || wait.pod.is_some());
    let waits = scope.events(object).iter().filter_map(|event| Some((seen(event), current(*event)?)));
    let (_, wait) = waits.max_by_key(|(time, _)| *time)?;
    let is_outdated = Resource::DEPLOYMENTS.has(subject)
        && newest_set(scope, subject).is_some_and(|set| set.metadata().uid() != object.metadata().uid());
    // A survey comes to a Deployment, and then to its ReplicaSet.
    let is_reported =
        steps.iter().any(|step| step.cause == Some(BACK_OFF) && step.subject.as_ref() == Some(subject));
    (!is_outdated && !is_reported).then(|| explain(scope, subject, object, &wait))
}

fn newest_set<'f>(scope: &Scope<'f>, deployment: &Subject) -> Option<&'f Value> {
    let sets = scope.facts.list::<Pod>(&Resource::REPLICA_SETS, scope.namespace()).ok()?;
    sets.into_iter()
        .map(View::json)
        .filter(|set| owner_of(set).as_ref() == Some(deployment))
        .max_by_key(|set| revision::of_set(set))
}

/// The wait of an event, unless its time has passed or another pod has taken the name.
fn parse<'f>(scope: &Scope<'f>, subject: &Subject, event: &'f Event) -> Option<Wait<'f>> {
    if event.reason() != BACK_OFF.as_str() {
        return None;
    }
    let [seconds, ending] = controllers::BACK_OFF.read(event.message())?;
    let (seconds, [name, reason]) = (seconds.parse::<i64>().ok()?, controllers::POD_ENDED.read(ending)?);
    let time = seen(event)?;
    if scope.facts.now().as_second() - time.as_second() > seconds.saturating_add(LATE_MAX) {
        return None;
    }
    let pod = scope.facts.get::<Pod>(&Resource::PODS, &subject.namespace, name).ok().flatten();
    let has_ended = |pod: &Pod| {
        (is_terminal(pod) || pod.metadata().deletion_timestamp().is_set())
            && pod.metadata().creation_timestamp().get() <= Some(time)
    };
    pod.is_none_or(has_ended).then_some(Wait { seconds, name, pod, reason })
}

fn explain(scope: &Scope, subject: &Subject, object: &Value, wait: &Wait) -> Step {
    let Wait { seconds, name, pod, reason } = *wait;
    let is_evicted = pod.is_some_and(|pod| pod.status().reason() == "Evicted");
    let rejection = kubelet::REJECTED.read(reason).map(|[why]| why);
    let case = pod.map(|pod| Case { scope, pod, owner: subject.clone() });
    let node =
        pod.map_or_else(|| object.view::<Deployment>().spec().template().spec(), Pod::spec).node_name();
    let specific = rejection.and_then(|message| rejected::advice(message, node, case.as_ref()));
    let (end, advice) = match rejection {
        Some(_) if is_evicted => ("was rejected by its node", "free that resource on the node"),
        Some(_) => (
            "was rejected by its node",
            specific.as_deref().unwrap_or("correct the reported cause in the pod template, or on the node"),
        ),
        None if is_evicted => {
            ("was evicted", "raise the pod's requests and limits for that resource, or free it on the node")
        }
        None if reason == controllers::DEVICE_TAINT => {
            ("was evicted", "tolerate the device's taint in the claim, or remove the taint")
        }
        None if reason == controllers::NODE_TAINT => (
            "was evicted",
            "add a toleration to the pod template, correct or remove its `nodeName`, or remove the taint",
        ),
        None if reason == controllers::NODE_GONE => {
            ("was removed", "correct or remove `nodeName` in the pod template, or bring the node back")
        }
        None => ("has ended", "fix the reported cause"),
    };
    let reason = quote(rejection.unwrap_or(reason));
    let message = format!(
        "pods end at once, and are replaced after a back-off of {seconds}s: pod {name} {end}: {reason}"
    );
    let retry = match pod.filter(|pod| !pod.metadata().deletion_timestamp().is_set()) {
        Some(_) => {
            format!(
                "fixing the node, changing the pod template or running `kubectl -n {} delete pod {name}`",
                subject.namespace
            )
        }
        None => "fixing the node or changing the pod template".to_owned(),
    };
    let step = Step::problem(BACK_OFF, subject.clone(), message)
        .with_hint(format!("{advice}; {retry} ends the back-off"));
    match &case {
        Some(case) => revision::offering_undo(case, step),
        None => step,
    }
}

/// Takes over the pods that their node has ended, so that one cause is one problem.
pub(super) fn supersede(back_off: &mut Step, steps: &mut Vec<Step>) {
    if back_off.cause != Some(BACK_OFF) {
        return;
    }
    steps.retain_mut(|step| {
        let is_same =
            step.subject == back_off.subject && matches!(step.cause, Some(Cause::Evicted | Cause::PodFailed));
        if is_same {
            back_off.pods.append(&mut step.pods);
        }
        !is_same
    });
}

#[cfg(test)]
mod tests {
    use expect_test::expect;
    use isopod_api::{Value, json};

    use crate::workloads::examples::{EARLIER, event, object, survey};
    use crate::workloads::tests::{assert_has, of_revision, owned, ready, with_metadata};
    use crate::world::World;
    use crate::{Inquiry, Resource};

    const REJECTED: &str = "Pod was rejected: forbidden sysctl";
    const TAINTED: &str = "Taint manager: deleting due to NoExecute taint";

    fn back_off(uid: &str, reason: &str) -> Value {
        let message = format!("Back-off 64s replacing pods that end at once; pod web-0 ended: {reason}");
        event(uid, "ReplacementBackOff", &format!("(combined from similar events): {message}"))
    }

    fn workload(kind: &str, status: Value) -> Value {
        object(kind, "web", json!({"replicas": 1}), status)
    }

    fn pod(kind: &str, phase: &str, reason: &str) -> Value {
        let pod = object("Pod", "web-0", json!({}), json!({"phase": phase, "reason": reason}));
        owned(pod, if kind == "ReplicationController" { "v1" } else { "apps/v1" }, kind, "web")
    }

    fn set(name: &str, revision: &str) -> Value {
        let set = object("ReplicaSet", name, json!({"replicas": 1}), json!({}));
        let set = with_metadata(set, "annotations", json!({"deployment.kubernetes.io/revision": revision}));
        owned(set, "apps/v1", "Deployment", "web")
    }

    #[test]
    fn rejected_pods_are_one_problem_for_each_kind() {
        for (kind, status) in [
            ("ReplicaSet", json!({})),
            ("ReplicationController", json!({})),
            ("StatefulSet", json!({"replicas": 1})),
            ("DaemonSet", json!({"desiredNumberScheduled": 1, "currentNumberScheduled": 1})),
        ] {
            let failed = pod(kind, "Failed", "SysctlForbidden");
            expect![[r#"
                problem ReplacementBackOff: pods end at once, and are replaced after a back-off of 64s: pod web-0 was rejected by its node: forbidden sysctl
                  hint: correct the reported cause in the pod template, or on the node; fixing the node, changing the pod template or running `kubectl -n shop delete pod web-0` ends the back-off
            "#]]
            .assert_eq(&survey([workload(kind, status), failed, back_off("web", REJECTED)]));
        }
    }

    #[test]
    fn advice_for_a_rejection_names_the_node() {
        use isopod_rules::messages::kubelet::{OUT_OF, PREDICATE};
        let (unmet, out_of) = (|name| PREDICATE.fill([&name, &"x"]), |name| OUT_OF.fill([&name, &2, &1, &2]));
        for (reason, advice) in [
            (unmet("NodePorts"), "delete the pod that holds the host port on node n1"),
            (unmet("NodeAffinity"), "label node n1"),
            (unmet("TaintToleration"), "remove the `NoExecute` taint of node n1"),
            (out_of("cpu"), "lower the request of cpu, free it on node n1"),
            (out_of("pods"), "remove other pods from node n1"),
        ] {
            let mut set = workload("ReplicaSet", json!({}));
            set["spec"]["template"] = json!({"spec": {"nodeName": "n1"}});
            assert_has(&survey([set, back_off("web", &format!("Pod was rejected: {reason}"))]), advice);
        }
    }

    #[test]
    fn host_port_of_an_old_pod_on_the_same_node_needs_another_strategy() {
        for (node, advice) in [
            ("n1", "web-1 holds the host port on node n1: set `maxSurge: 0"),
            ("n2", "delete the pod that holds the host port on node n2"),
        ] {
            let mut old = ready(json!({}));
            old["spec"]["containers"][0]["ports"] = json!([{"hostPort": 80}]);
            let mut new = owned(pod("ReplicaSet", "Failed", "NodePorts"), "apps/v1", "ReplicaSet", "web-b");
            new["spec"] = json!({"nodeName": node, "containers": [{"ports": [{"hostPort": 80}]}]});
            let event = back_off("web-b", "Pod was rejected: Predicate NodePorts failed: x");
            let rest = [new, set("web-b", "2"), workload("Deployment", json!({})), event];
            assert_has(&survey(of_revision(old, "1").into_iter().chain(rest)), advice);
        }
    }

    #[test]
    fn eviction_has_its_own_advice() {
        let (set, failed) = (workload("ReplicaSet", json!({})), pod("ReplicaSet", "Failed", "Evicted"));
        expect![[r#"
            problem ReplacementBackOff: pods end at once, and are replaced after a back-off of 64s: pod web-0 was evicted: Low on memory
              hint: raise the pod's requests and limits for that resource, or free it on the node; fixing the node, changing the pod template or running `kubectl -n shop delete pod web-0` ends the back-off
        "#]]
        .assert_eq(&survey([set, failed, back_off("web", "Low on memory.")]));
    }

    #[test]
    fn deployment_without_pods_has_the_back_off_of_its_replica_set() {
        let objects = [workload("Deployment", json!({})), set("web-a", "1"), back_off("web-a", TAINTED)];
        let answer =
            World::new(objects.clone()).ask(&Inquiry::Object(Resource::DEPLOYMENTS.subject("shop", "web")));
        expect![[r#"
            ok: Deployment shop/web exists
            problem ReplacementBackOff: pods end at once, and are replaced after a back-off of 64s: pod web-0 was evicted: Taint manager: deleting due to NoExecute taint
              hint: add a toleration to the pod template, correct or remove its `nodeName`, or remove the taint; fixing the node or changing the pod template ends the back-off
        "#]]
        .assert_eq(&answer);
        assert_eq!(survey(objects), answer.split_once('\n').unwrap().1);
    }

    #[test]
    fn back_off_that_is_over_is_not_reported() {
        let recent = || back_off("web", REJECTED);
        let mut old = recent();
        old["lastTimestamp"] = json!(EARLIER);
        let daemons = json!({"desiredNumberScheduled": 1, "currentNumberScheduled": 1});
        let ordered = object("StatefulSet", "web", json!({"replicas": 3}), json!({"replicas": 1}));
        let updated = workload("Deployment", json!({}));
        for (name, objects) in [
            ("delay has passed", vec![workload("ReplicaSet", json!({})), old]),
            ("replaced", vec![workload("ReplicaSet", json!({"replicas": 1})), recent()]),
            ("replaced on its node", vec![workload("DaemonSet", daemons), recent()]),
            ("replaced under its name", vec![ordered, pod("StatefulSet", "Pending", ""), recent()]),
            (
                "new template",
                vec![updated, set("web-a", "9"), set("web-b", "10"), back_off("web-a", TAINTED)],
            ),
        ] {
            let answer = survey(objects);
            assert!(!answer.contains("ReplacementBackOff"), "{name}: {answer}");
        }
    }
}
