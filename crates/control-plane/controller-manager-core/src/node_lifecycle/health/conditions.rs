//! The conditions that the monitor writes for an unresponsive node and its pods.

use isopod_api::json;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Node, NodeCondition, Pod, PodCondition};

use crate::meta::{Meta, reference, time};
use crate::plan::{Action, Event, PatchKind, Target, Tolerate};
use crate::pods;

pub(super) const WATCHED: [&str; 4] = ["Ready", "MemoryPressure", "DiskPressure", "PIDPressure"];

/// Marks the conditions of an unresponsive node as Unknown.
pub(super) fn unknown(node: &Node, now: Timestamp) -> Option<Action> {
    let mut copy = node.clone();
    let conditions = copy.status.get_or_insert_default().conditions.get_or_insert_default();
    for kind in WATCHED {
        match conditions.iter_mut().find(|condition| condition.type_ == kind) {
            None => conditions.push(NodeCondition {
                type_: kind.to_owned(),
                status: "Unknown".to_owned(),
                reason: Some("NodeStatusNeverUpdated".to_owned()),
                message: Some("Kubelet never posted node status.".to_owned()),
                last_heartbeat_time: node.metadata.creation_timestamp.clone(),
                last_transition_time: Some(time(now)),
            }),
            Some(condition) if condition.status != "Unknown" => {
                condition.status = "Unknown".to_owned();
                condition.reason = Some("NodeStatusUnknown".to_owned());
                condition.message = Some("Kubelet stopped posting node status.".to_owned());
                condition.last_transition_time = Some(time(now));
            }
            Some(_) => {}
        }
    }
    (copy != *node).then(|| {
        let tolerate = Tolerate { not_found: true, ..Tolerate::default() };
        Action::update_status(&copy).tolerating(tolerate)
    })
}

/// Marks a pod on an unready node as not ready, so that it gets no traffic.
pub(super) fn mark_unready(pod: &Pod, now: Timestamp) -> Option<Action> {
    let condition = pods::condition(pod, "Ready")?;
    if condition.status == "False" {
        return None;
    }
    let next = PodCondition {
        status: "False".to_owned(),
        last_transition_time: Some(time(now)),
        ..condition.clone()
    };
    let body = json!({ "metadata": { "uid": pod.uid() }, "status": { "conditions": [next] } });
    let warning = Event::warning(reference(pod), "NodeNotReady", "Node is not ready");
    Some(
        Action::patch_status(Target::of(pod), PatchKind::Strategic, body)
            .ok_event(warning)
            .tolerating(Tolerate { not_found: true, conflict: true, ..Tolerate::default() }),
    )
}
