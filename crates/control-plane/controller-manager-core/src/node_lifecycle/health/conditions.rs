//! The conditions that the monitor writes for an unresponsive node and its pods.

use isopod_api::json;
use isopod_api::release::Gate;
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
        if !Gate::KubeletInUserNamespace.is_on() {
            return Action::update_status(&copy).tolerating(tolerate);
        }
        // An update would drop `nodeInfo.runningInUserNamespace`, which the type lacks.
        let conditions = copy.status.as_ref().and_then(|status| status.conditions.as_ref());
        let patch = json!({"metadata": {"resourceVersion": node.metadata.resource_version},
            "status": {"conditions": conditions}});
        Action::patch_status(Target::of(node), PatchKind::Merge, patch).tolerating(tolerate)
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::Write;
    use isopod_api::release::{Release, Selection};

    #[test]
    fn marking_a_node_as_unknown_keeps_the_status_fields_of_v1_37() {
        isopod_testkit::own_process!();
        Selection::of(Release::V1_37).apply();
        let mut stored = json!({"metadata": {"name": "n", "resourceVersion": "7"},
            "status": {"nodeInfo": {"runningInUserNamespace": true}}});
        let node: Node = isopod_api::object::typed(&stored).unwrap();
        let action = unknown(&node, Timestamp::UNIX_EPOCH).unwrap();
        let Write::Patch { body, .. } = &action.write else { panic!("not a patch") };
        assert_eq!(body.value()["metadata"]["resourceVersion"], "7");
        isopod_api::patch::merge_patch(&mut stored, &body.value());
        assert_eq!(stored["status"]["conditions"][0]["status"], "Unknown");
        assert_eq!(stored["status"]["nodeInfo"]["runningInUserNamespace"].as_bool(), Some(true));
    }
}
