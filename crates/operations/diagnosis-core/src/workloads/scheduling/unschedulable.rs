//! A pod that conflicts with other pods.

use isopod_api::view::View;
use isopod_api::view::core::Pod;
use isopod_rules::messages::scheduler;

use crate::workloads::case::{Case, host_ports};
use crate::workloads::revision;
use crate::{Cause, Resource, Step};

pub(super) fn constraint(case: &Case, message: &str) -> Option<Step> {
    let (marks, cause, text, hint) = [
        (
            &[scheduler::HOST_PORTS][..],
            Cause::HostPortTaken,
            "on every node that fits, another pod already uses this pod's host port",
            "remove `hostPort` and use a Service, or run one replica for each node",
        ),
        (
            &[scheduler::ANTI_AFFINITY, scheduler::OTHERS_ANTI_AFFINITY],
            Cause::PodAffinityUnmet,
            "anti-affinity rules keep the pod from every node that fits",
            "make the rule preferred instead of required, or add a node",
        ),
        (
            &[scheduler::POD_AFFINITY],
            Cause::PodAffinityUnmet,
            "no node runs the pods that the pod's affinity requires",
            "correct `podAffinity`, or start those pods",
        ),
        (
            &[scheduler::SPREAD],
            Cause::TopologySpreadUnmet,
            "no node satisfies the pod's topology spread constraints",
            "label the nodes with the `topologyKey`, or use `ScheduleAnyway`",
        ),
        (
            &[scheduler::TOO_MANY_PODS],
            Cause::TooManyPods,
            "every node that fits already runs its maximum number of pods",
            "remove pods, or add a node",
        ),
    ]
    .into_iter()
    .find(|(marks, ..)| marks.iter().any(|mark| message.contains(mark)))?;
    // A rolling update may wait for the port or the place of a pod that is being deleted.
    let pods = case.scope.facts.list::<Pod>(&Resource::PODS, Some(case.namespace())).unwrap_or_default();
    if pods.iter().any(|pod| {
        pod.metadata().deletion_timestamp().is_set()
            && case.scope.age(pod.metadata().deletion_timestamp()) <= 0
            && case.scope.owner(pod) == case.owner
    }) {
        return Some(
            case.waiting(Cause::Starting, "the pod waits for the pod that it replaces to terminate"),
        );
    }
    let step = case.problem(cause, text, hint);
    Some(match marks[0] {
        scheduler::HOST_PORTS => revision::deadlocked(case, step, "host port", |old| {
            host_ports(old).iter().any(|port| host_ports(case.pod).contains(port))
        }),
        scheduler::ANTI_AFFINITY => revision::deadlocked(case, step, "place", |old| {
            old.spec().affinity().pod_anti_affinity().is_set()
        }),
        _ => step,
    })
}

#[cfg(test)]
mod tests {
    use expect_test::expect;
    use isopod_api::json;

    use crate::workloads::examples::{survey, unscheduled};

    #[test]
    fn host_port_is_recognized() {
        let answer =
            survey([unscheduled(json!({}), "1 node(s) didn't have free ports for the requested pod ports")]);
        expect![[r#"
            problem HostPortTaken: on every node that fits, another pod already uses this pod's host port
              hint: remove `hostPort` and use a Service, or run one replica for each node
        "#]]
        .assert_eq(&answer);
    }
}
