//! ReplicaSets and ReplicationControllers create no pod above their size, and delete none below it.

use isopod_api::kind::{ApiObject, BuiltInKind};
use isopod_api::view::View;
use isopod_api::view::apps::ReplicaSet;
use isopod_api::view::core::{Pod, ReplicationController};
use isopod_rules::pod::is_terminal;

use super::rules::Rules;
use super::sight::{Sight, demand};
use super::terms::{is_active, is_instance, owns, selects};
use crate::checks::Verdict;
use crate::world::{World, Write};

#[derive(Default)]
pub(super) struct Sizes;

impl Rules for Sizes {
    fn write(&mut self, write: &Write, world: &World) -> Verdict {
        if write.is_by("replicaset-controller") {
            judge::<ReplicaSet>(write, world)
        } else if write.is_by("replication-controller") {
            judge::<ReplicationController>(write, world)
        } else {
            Ok(())
        }
    }
}

fn judge<O: BuiltInKind>(write: &Write, world: &World) -> Verdict {
    let Some((old, new)) = write.of::<Pod>() else { return Ok(()) };
    let sight = Sight::new(write, world);
    let pods = sight.all::<Pod>();
    // Both kinds have `replicas` and `template`.
    let size = |owner: &O| ReplicaSet::of(owner.json()).spec().replicas().unwrap_or(1);
    match (old, new) {
        (None, Some(created)) => sight.justify(|owner: &O| {
            let active = pods.fewest(|pod| owns(owner, pod) && is_active(pod));
            demand(active < size(owner), "replicaset-creates-above-size", || {
                format!("it has {active} of {} pods", size(owner))
            })?;
            let template = ReplicaSet::of(owner.json()).spec().template();
            demand(is_instance(created, template), "pod-is-not-of-template", || "its template differs".into())
        }),
        // Pods that were rejected are deleted so that they do not pile up.
        (Some(pod), _) if was_rejected(pod) => Ok(()),
        _ if write.starts_deletion() => sight.justify(|owner: &O| {
            // An orphan counts from the decision to adopt it.
            let is_own = |pod: &Pod| {
                pod.controller_uid().is_none_or(|uid| uid == owner.uid()) && selects(owner.json(), pod.json())
            };
            let active = pods.most(|pod| is_own(pod) && is_active(pod));
            demand(active > size(owner), "replicaset-deletes-below-size", || {
                format!("it has {active} of {} pods", size(owner))
            })
        }),
        _ => Ok(()),
    }
}

/// A kubelet that meets a rejected pod again, after a restart or a restore, adds statuses without containers.
fn was_rejected(pod: &Pod) -> bool {
    let statuses = pod.status().container_statuses();
    let has_no_container = statuses.iter().all(|status| status.container_id().is_empty());
    is_terminal(pod)
        && (statuses.is_empty()
            || (has_no_container && pod.status().message().starts_with("Pod was rejected")))
}

#[cfg(test)]
mod tests {
    use isopod_api::json;

    use super::super::trial::{Trial, owned, pod, workload};
    use super::*;
    use crate::script::{Effect, Fault, RequestFilter, Span};
    use crate::world::Component;

    #[test]
    fn controller_accounts_for_its_own_pods_unless_a_response_is_lost() {
        let set = workload("ReplicaSet", "a", json!({"replicas": 1}));
        let [first, second] = ["p", "q"].map(|name| owned(&set, pod(name, json!({}))));
        for (effect, expected) in
            [(Effect::Error, "replicaset-creates-above-size"), (Effect::LoseResponse, "ok")]
        {
            let mut trial = Trial::of::<Sizes>(&[&set]);
            let of = Component::ControllerManager(0);
            trial.begin(Fault::Requests { of, matching: RequestFilter::default(), count: 1, effect });
            assert_eq!(trial.by("replicaset-controller").put(&first), "ok");
            assert_eq!(trial.put(&second), expected);
        }
    }

    #[test]
    fn restarted_controller_may_miss_only_a_creation_that_was_under_way() {
        let set = workload("ReplicaSet", "a", json!({"replicas": 1}));
        let [first, second] = ["p", "q"].map(|name| owned(&set, pod(name, json!({}))));
        for (request_time, expected) in [(2, "ok"), (0, "replicaset-creates-above-size")] {
            let mut trial = Trial::of::<Sizes>(&[&set]);
            let crash = Fault::Crash { of: Component::ControllerManager(0), lasts: Span::default() };
            trial.begin(crash.clone()).end(crash).wait(1).with_request_time(request_time);
            assert_eq!(trial.by("replicaset-controller").put(&first), "ok");
            assert_eq!(trial.put(&second), expected);
        }
    }

    #[test]
    fn rejected_pod_may_be_deleted_although_it_has_container_statuses() {
        let set = workload("ReplicaSet", "a", json!({"replicas": 1}));
        for (message, id, expected) in [
            ("Pod was rejected: no room", "", "ok"),
            ("Pod was rejected: no room", "sim://1", "replicaset-deletes-below-size"),
            ("The node was low on memory", "", "replicaset-deletes-below-size"),
        ] {
            let status =
                json!({"phase": "Failed", "message": message, "containerStatuses": [{"containerID": id}]});
            let failed = owned(&set, pod("p", json!({"status": status})));
            let mut trial = Trial::of::<Sizes>(&[&set, &failed]);
            assert_eq!(trial.by("replicaset-controller").remove(&failed), expected);
        }
    }

    #[test]
    fn old_size_justifies_a_deletion_only_until_the_horizon() {
        let set = workload("ReplicaSet", "a", json!({"replicas": 0}));
        let only = owned(&set, pod("p", json!({})));
        for (seconds, expected) in [(1, "ok"), (10, "replicaset-deletes-below-size")] {
            let mut trial = Trial::of::<Sizes>(&[&set, &only]);
            trial.patch(&set, json!({"spec": {"replicas": 1}}));
            assert_eq!(trial.wait(seconds).by("replicaset-controller").remove(&only), expected);
        }
    }
}
