//! Orders a list by impact, and makes one step of a node that has failed.

use isopod_api::view::core::Pod;
use std::cmp::Reverse;

use isopod_api::view::View;
use isopod_api::view::apps::{DaemonSet, Deployment};

use crate::{Facts, Impact, Resource, Step, Subject, Verdict, workloads};

/// What the state of a workload costs.
fn of_workload(subject: &Subject, failing: &[String], facts: &Facts) -> Impact {
    let is_scaled = [
        Resource::DEPLOYMENTS,
        Resource::STATEFUL_SETS,
        Resource::REPLICA_SETS,
        Resource::REPLICATION_CONTROLLERS,
    ]
    .iter()
    .any(|resource| resource.has(subject));
    let object = || workloads::find(subject, facts).ok().flatten();
    let counts = if is_scaled {
        object()
            .map(Deployment::of)
            .map(|one| (one.status().ready_replicas(), one.spec().replicas().unwrap_or(1)))
    } else if Resource::DAEMON_SETS.has(subject) {
        object()
            .map(|one| DaemonSet::of(one).status())
            .map(|status| (status.number_ready(), status.desired_number_scheduled()))
    } else if Resource::PODS.has(subject) {
        // Operators and people run servers in pods of their own.
        let is_server = object().is_some_and(|pod| {
            let pod: &Pod = pod.view();
            pod.spec().restart_policy().text() == "Always" && pod.status().phase().text() != "Failed"
        });
        return if is_server { Impact::Degraded } else { Impact::Minor };
    } else {
        return if Resource::CRON_JOBS.has(subject) { Impact::Degraded } else { Impact::Minor };
    };
    match counts {
        Some((_, 0)) | None => Impact::Minor,
        // A container without a probe is ready between its crashes.
        Some((ready, _)) if ready <= count_ready(subject, failing, facts) => Impact::Outage,
        Some(_) => Impact::Degraded,
    }
}

fn count_ready(workload: &Subject, pods: &[String], facts: &Facts) -> i64 {
    let all = facts.list::<Pod>(&Resource::PODS, Some(&workload.namespace)).unwrap_or_default();
    let ready = all.into_iter().filter(|pod| {
        isopod_rules::pod::is_ready(pod) && pods.iter().any(|name| name == pod.metadata().name())
    });
    ready.count() as i64
}

pub(crate) fn rank(steps: &mut [Step], facts: &Facts) {
    for step in steps.iter_mut().filter(|step| step.verdict == Verdict::Problem && step.impact.is_none()) {
        let subjects = step.subject.iter().chain(&step.affects);
        step.impact =
            subjects
                .map(|one| {
                    if Resource::NODES.has(one) {
                        Impact::Outage
                    } else {
                        of_workload(one, &step.pods, facts)
                    }
                })
                .max();
    }
    steps.sort_by_key(|step| Reverse((step.verdict, step.impact, step.affects.len().max(1))));
}

/// Replaces the steps about the workloads of a failed node with one about the node.
pub(crate) fn merge_nodes(steps: &mut Vec<Step>) {
    let (of_workloads, others): (Vec<Step>, Vec<Step>) =
        steps.drain(..).partition(|step| step.node.is_some());
    *steps = others;
    for mut step in of_workloads {
        let workload = std::mem::replace(&mut step.subject, step.node.take());
        let known =
            steps.iter().position(|other| (&other.subject, other.cause) == (&step.subject, step.cause));
        let card = known.map_or_else(|| Step { pods: Vec::new(), ..step }, |at| steps.remove(at));
        steps.push(card.affecting(workload));
    }
}

#[cfg(test)]
mod tests {
    use isopod_api::{Value, json};

    use crate::Inquiry;
    use crate::workloads::examples::{crashed, object};
    use crate::world::World;

    fn failing(name: &str, ready: i64) -> [Value; 2] {
        let mut pod = crashed(json!({}), "Error", 1, "");
        pod["metadata"]["name"] = json!(format!("{name}-0"));
        pod["metadata"]["ownerReferences"] =
            json!([{"apiVersion": "apps/v1", "kind": "StatefulSet", "name": name, "controller": true}]);
        [
            pod,
            object(
                "StatefulSet",
                name,
                json!({"replicas": 2}),
                json!({"replicas": 2, "readyReplicas": ready}),
            ),
        ]
    }

    fn listed(objects: Vec<Value>) -> Vec<String> {
        let steps = World::new(objects).diagnose(&Inquiry::Namespace(None)).steps;
        let line = |step: &crate::Step| {
            format!(
                "{} {:?} {}",
                step.subject.as_ref().unwrap().name,
                step.impact.unwrap(),
                step.affects.len()
            )
        };
        steps.iter().map(line).collect()
    }

    #[test]
    fn application_that_is_down_comes_first_and_an_unused_claim_last() {
        let claim = object("PersistentVolumeClaim", "a", json!({}), json!({"phase": "Lost"}));
        let node = object("Node", "n1", json!({}), json!({}));
        let objects = [vec![claim, node], failing("b", 1).into(), failing("c", 0).into()].concat();
        assert_eq!(listed(objects), ["c Outage 0", "b Degraded 0", "a Minor 0"]);
    }

    #[test]
    fn stopped_node_is_one_step() {
        let node =
            object("Node", "n1", json!({}), json!({"conditions": [{"type": "Ready", "status": "Unknown"}]}));
        assert_eq!(
            listed([vec![node], failing("b", 1).into(), failing("c", 0).into()].concat()),
            ["n1 Outage 2"]
        );
    }
}
