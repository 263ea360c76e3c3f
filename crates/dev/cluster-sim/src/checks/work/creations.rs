//! An owner creates pods, ReplicaSets, revisions and Jobs only in proportion to its size.

use std::collections::BTreeMap;

use isopod_api::Value;
use isopod_api::kind::ApiObject;
use isopod_api::view::View;
use isopod_api::view::core::Pod;
use isopod_rules::pod::condition;

use super::budget::Budgets;
use crate::checks::liveness::outlook::is_evicted_in_time;
use crate::checks::{Check, Verdict, require};
use crate::world::{Occurrence, World, describe, kind_of};

/// How often each replica may be created in quick succession: a rollout, and a whole back-off with its early retries.
const BURST_PER_REPLICA: f64 = 14.0;
const BURST_BASE: f64 = 10.0;

/// The steady rate of a replica. A CronJob runs, and a pod on a missing node is collected, about once a minute.
const PER_SECOND: f64 = 1.0 / 30.0;

#[derive(Default)]
pub(super) struct Creations {
    budgets: Budgets,
    /// The largest size of each owner since the budgets were renewed, since a rollout shrinks one that has spent more.
    largest: BTreeMap<String, f64>,
    /// The removed workloads by UID. A controller's cache may still show them.
    removed: BTreeMap<String, Value>,
    /// The number of preempted pods without a replacement, by the UID of their owner.
    preempted: BTreeMap<String, u32>,
}

impl Creations {
    /// Whether a new pod names its node and replaces a preempted one. Such a pod takes the room back before the
    /// preemptor is bound, so the scheduler's back-off sets the pace.
    fn returns_after_preemption(&mut self, pod: &Pod) -> bool {
        let left = pod.controller_uid().and_then(|owner| self.preempted.get_mut(owner));
        let left = left.filter(|left| **left > 0 && !pod.spec().node_name().is_empty());
        left.map(|left| *left -= 1).is_some()
    }
}

impl Check for Creations {
    fn observe(&mut self, occurrence: &Occurrence, world: &World) -> Verdict {
        if let Occurrence::Write(write) = occurrence
            && write.new.is_none()
            && matches!(
                write.kind,
                "ReplicaSet" | "ReplicationController" | "StatefulSet" | "DaemonSet" | "Job"
            )
        {
            self.removed.insert(write.object().metadata().uid().to_owned(), write.object().clone());
        }
        if self.budgets.renew(occurrence) {
            self.largest.clear();
            return Ok(());
        }
        let Occurrence::Write(write) = occurrence else { return Ok(()) };
        if let Some((Some(old), Some(new))) = write.of::<Pod>()
            && let Some(owner) = new.controller_uid()
            && is_preempted(new)
            && !is_preempted(old)
        {
            *self.preempted.entry(owner.to_owned()).or_default() += 1;
        }
        if write.old.is_some() || !matches!(write.kind, "Pod" | "ReplicaSet" | "ControllerRevision" | "Job") {
            return Ok(());
        }
        let object = write.object();
        if write.kind == "Pod" && self.returns_after_preemption(Pod::of(object)) {
            return Ok(());
        }
        let removed = object.metadata().controller().and_then(|owner| self.removed.get(owner.uid()));
        let Some(owner) = world.objects.controller_of(object).or(removed) else { return Ok(()) };
        let (slot, size) = match (write.kind, kind_of(owner)) {
            // The pod's own `tolerationSeconds` sets the pace, and no pod fails.
            ("Pod", _) if is_evicted_in_time(Pod::of(object).spec(), world) => return Ok(()),
            ("Pod", "StatefulSet") => (object.metadata().name(), 1.0),
            ("Pod", _) => ("", replicas(owner, world)),
            _ => ("", 1.0),
        };
        let spent =
            self.budgets.charge((owner.metadata().uid(), write.kind, slot), PER_SECOND * size, world.now);
        let size = if write.kind == "Pod" {
            let largest = self.largest.entry(owner.metadata().uid().to_owned()).or_default();
            *largest = size.max(*largest);
            *largest
        } else {
            size
        };
        // Each completion of a Job takes a pod, however short.
        let completions = owner["spec"]["completions"].as_f64().unwrap_or(0.0);
        let rule = format!("{}-{}-flood", kind_of(owner), write.kind).to_lowercase();
        require(spent <= BURST_BASE + BURST_PER_REPLICA * size + 3.0 * completions, &rule, || {
            format!(
                "{} created {spent:.0} {} without a back-off, the last being {}",
                describe(owner),
                write.resource,
                describe(object)
            )
        })
    }
}

fn is_preempted(pod: &Pod) -> bool {
    condition(pod, "DisruptionTarget").is_some_and(|it| it.reason() == "PreemptionByScheduler")
}

/// How many pods of an owner may be failing independently.
fn replicas(owner: &Value, world: &World) -> f64 {
    let spec = &owner["spec"];
    let size = match kind_of(owner) {
        "DaemonSet" => Some(f64::from(world.setup.nodes)),
        "Job" if !spec["backoffLimitPerIndex"].is_null() => spec["completions"].as_f64(),
        "Job" => spec["parallelism"].as_f64(),
        _ => spec["replicas"].as_f64(),
    };
    size.unwrap_or(1.0).max(1.0)
}

#[cfg(test)]
mod tests {
    use isopod_api::json;

    use super::*;
    use crate::checks::scene::{Scene, creation, object, owned};
    use crate::script::Fault;

    fn broken_rule(kind: &str, pause_millis: fn(u32) -> u64) -> Option<String> {
        let mut scene = Scene::<Creations>::with([object(kind, "w", &json!({}))]);
        let pod = creation("Pod", owned("Pod", "w-0", "w", &json!({})));
        (0..60).find_map(|turn| scene.after(pause_millis(turn), &pod).err()).map(|violation| violation.rule)
    }

    #[test]
    fn pods_need_a_growing_back_off() {
        assert_eq!(broken_rule("DaemonSet", |_| 10).as_deref(), Some("daemonset-pod-flood"));
        assert_eq!(broken_rule("StatefulSet", |_| 2000).as_deref(), Some("statefulset-pod-flood"));
        assert_eq!(broken_rule("ReplicaSet", |turn| 5 << turn.min(16)), None);
    }

    #[test]
    fn an_owner_is_judged_by_its_largest_size_since_the_last_disturbance() {
        let set = |replicas: u32| object("ReplicaSet", "w", &json!({"spec": {"replicas": replicas}}));
        let pod = creation("Pod", owned("Pod", "p", "w", &json!({})));
        let mut scene = Scene::<Creations>::with([set(5)]);
        let accepted = |scene: &mut Scene<Creations>, most| {
            (0..most).take_while(|_| scene.after(0, &pod).is_ok()).count()
        };
        assert_eq!(accepted(&mut scene, 50), 50);
        scene.world.objects.insert(set(1));
        // Five replicas may spend 80, and one 24.
        assert_eq!(accepted(&mut scene, 100), 30);
        assert!(scene.after(0, &Occurrence::FaultEnded(Fault::Snapshot)).is_ok());
        assert_eq!(accepted(&mut scene, 100), 24);
    }
}
