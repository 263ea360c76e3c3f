//! A cluster that is left alone stops writing.
//!
//! Events, Leases and node heartbeats go on, and so do workloads that cannot come to rest and the objects that follow
//! their pods. Bounded work limits the rate of all those.

use std::collections::BTreeMap;
use std::time::Duration;

use isopod_api::Value;
use isopod_api::view::View;
use isopod_api::view::core::{Node, NodeCondition, Pod, PodSpec, Service};
use isopod_api::view::meta::ObjectMeta;
use isopod_rules::load_balancer::is_local;
use jiff::Timestamp;

use super::calm::{RETRY_MAX, is_disturbance};
use super::outlook::{self, Course};
use super::owner;
use crate::checks::{Check, Verdict, require};
use crate::isolation::START;
use crate::world::{Occurrence, World, Write, describe, kind_of};

/// How long nothing must be written. It is longer than the five minutes of the usual resync.
const QUIET: Duration = Duration::from_secs(6 * 60);

#[derive(Default)]
pub(super) struct Quiescence {
    /// When the window last started, and the write of a component that started it.
    start: Timestamp,
    cause: Option<Write>,
    /// The last write of a restless workload, by namespace.
    restless: BTreeMap<String, Timestamp>,
    /// When a restless pod last preempted others, which passes its unrest on to any workload.
    preempted: Timestamp,
}

impl Quiescence {
    fn is_excused(&mut self, write: &Write, world: &World) -> bool {
        let object = write.object();
        let namespace = object.metadata().namespace();
        if is_restless(object, world) {
            self.restless.insert(namespace.to_owned(), world.now);
            if write.kind == "Pod" && !Pod::of(object).status().nominated_node_name().is_empty() {
                self.preempted = world.now;
            }
            return true;
        }
        let is_recent = |at: &Timestamp| world.now < *at + RETRY_MAX;
        let follows_pods = match write.kind {
            "Endpoints"
            | "EndpointSlice"
            | "PodDisruptionBudget"
            | "ResourceQuota"
            | "PersistentVolumeClaim" => self.restless.get(namespace).is_some_and(is_recent),
            "Service" if moves_local_addresses(write) => self.restless.get(namespace).is_some_and(is_recent),
            "Node" if is_heartbeat(write) => true,
            // Nodes list their volumes, and the reason why a pod is pending counts the other pods.
            "Node" | "PersistentVolume" | "VolumeAttachment" => self.restless.values().any(is_recent),
            "Pod"
                if write.old.is_some()
                    && write.new.is_some()
                    && Pod::of(object).spec().node_name().is_empty() =>
            {
                self.restless.values().any(is_recent)
            }
            _ => false,
        };
        follows_pods || is_recent(&self.preempted)
    }
}

impl Check for Quiescence {
    fn observe(&mut self, occurrence: &Occurrence, world: &World) -> Verdict {
        if is_disturbance(occurrence) {
            (self.start, self.cause) = (world.now, None);
        } else if let Occurrence::Write(write) = occurrence
            && !write.is_routine()
            && !self.is_excused(write, world)
        {
            (self.start, self.cause) = (world.now, Some(write.clone()));
        }
        Ok(())
    }

    fn settled(&self, world: &World) -> Verdict {
        let start = self.start.max(START);
        let rule = format!("quiescence-{}", self.cause.as_ref().map_or("window", |write| write.resource));
        require(start + QUIET <= world.now, &rule, || match &self.cause {
            Some(write) => {
                let sender = write.sender().map_or("an API server".to_owned(), ToString::to_string);
                format!("{sender} still wrote {} at {start}", describe(write.object()))
            }
            None => format!("the cluster was disturbed at {start}"),
        })
    }
}

/// With `externalTrafficPolicy: Local`, a load balancer has the addresses of the nodes with ready pods.
fn moves_local_addresses(write: &Write) -> bool {
    let (Some(old), Some(new)) = (&write.old, &write.new) else { return false };
    is_local(Service::of(new)) && old["status"]["loadBalancer"] != new["status"]["loadBalancer"]
}

fn is_heartbeat(write: &Write) -> bool {
    let Some((Some(old), Some(new))) = write.of::<Node>() else { return false };
    let timeless = |node: &Node| {
        let mut node = node.clone();
        node.metadata_mut().remove(ObjectMeta::RESOURCE_VERSION);
        for condition in node.status_mut().conditions_mut() {
            condition.remove(NodeCondition::LAST_HEARTBEAT_TIME);
        }
        node
    };
    timeless(old) == timeless(new)
}

/// Whether an object is part of a workload that may never come to rest.
fn is_restless(object: &Value, world: &World) -> bool {
    let root = owner::root(object, world);
    let never_rests = |spec: &PodSpec| {
        !matches!(outlook::course(spec), Course::Serves | Course::NeverReady | Course::Initializes)
            || outlook::is_evicted_in_time(spec, world)
    };
    match kind_of(root) {
        "CronJob" => true,
        // The pods of a Job that its CronJob has deleted have lost their chain of owners.
        "Pod" if root.metadata().controller().is_some_and(|owner| owner.kind() == "Job") => true,
        "Pod" => never_rests(Pod::of(root).spec()),
        "Deployment" | "ReplicaSet" | "ReplicationController" | "StatefulSet" | "DaemonSet" | "Job" => {
            let template = PodSpec::of(&root["spec"]["template"]["spec"]);
            let is_member = |pod: &&Value| owner::root(pod, world).metadata().uid() == root.metadata().uid();
            let written = Some(object).filter(|object| kind_of(object) == "Pod");
            // A rollout that is stuck keeps its old ReplicaSets, which may have no pod while they back off.
            let keeps_failing = |set: &Value| {
                set["spec"]["replicas"].as_i64() != Some(0)
                    && outlook::may_be_rejected(PodSpec::of(&set["spec"]["template"]["spec"]))
            };
            outlook::may_be_rejected(template)
                || world.objects.of_kind("ReplicaSet").filter(is_member).any(keeps_failing)
                || world
                    .objects
                    .of_kind("ControllerRevision")
                    .filter(is_member)
                    .any(|it| keeps_rejected(root, it))
                || template.active_deadline_seconds().is_some()
                || never_rests(template)
                || world
                    .objects
                    .of_kind("Pod")
                    .filter(is_member)
                    .chain(written)
                    .any(|pod| never_rests(Pod::of(pod).spec()))
        }
        _ => false,
    }
}

/// Whether a StatefulSet creates the pods below its partition from this revision, and they may be rejected.
fn keeps_rejected(set: &Value, revision: &Value) -> bool {
    set["spec"]["updateStrategy"]["rollingUpdate"]["partition"]
        .as_i64()
        .is_some_and(|partition| partition > 0)
        && set["status"]["currentRevision"].as_str() == Some(revision.metadata().name())
        && outlook::may_be_rejected(PodSpec::of(&revision["data"]["spec"]["template"]["spec"]))
}

#[cfg(test)]
mod tests {
    use isopod_api::json;

    use super::*;
    use crate::checks::scene::object;

    #[test]
    fn only_a_partition_keeps_a_revision_whose_pods_are_rejected() {
        for (partition, current, node, wanted) in [
            (1_i64, "old", "n0", true),
            (0, "old", "n0", false),
            (1, "new", "n0", false),
            (1, "old", "", false),
        ] {
            let set = json!({"spec": {"updateStrategy": {"rollingUpdate": {"partition": partition}}},
                "status": {"currentRevision": current}});
            let spec = json!({"nodeName": node, "containers": [{"name": "main", "image": "app"}]});
            let revision =
                json!({"metadata": {"name": "old"}, "data": {"spec": {"template": {"spec": spec}}}});
            assert_eq!(keeps_rejected(&set, &revision), wanted, "{partition} {current} {node}");
        }
    }

    #[test]
    fn only_the_addresses_of_a_local_service_follow_its_pods() {
        for (policy, ip, wanted) in [("Local", "b", true), ("Local", "a", false), ("Cluster", "b", false)] {
            let [old, new] = ["a", ip].map(|ip| {
                let rest = json!({"spec": {"externalTrafficPolicy": policy},
                    "status": {"loadBalancer": {"ingress": [{"ip": ip}]}}});
                Some(object("Service", "s", &rest))
            });
            let write = Write { revision: 1, request: None, kind: "Service", resource: "services", old, new };
            assert_eq!(moves_local_addresses(&write), wanted, "{policy} {ip}");
        }
    }
}
