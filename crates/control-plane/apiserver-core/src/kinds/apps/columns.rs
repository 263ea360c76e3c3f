//! Table columns of workloads.

use isopod_api::Value;
use isopod_api::view::View;
use isopod_api::view::apps::{ControllerRevision, DaemonSet, Deployment, ReplicaSet, StatefulSet};
use isopod_api::view::core::ReplicationController;
use jiff::Timestamp;

use crate::kinds::columns::{CONTAINERS, Column, IMAGES, SELECTOR, labels, selector};
use crate::kinds::pod::containers_and_images;

pub(super) const REPLICAS: &[Column] = &[
    Column::integer("Desired", "Pods wanted."),
    Column::integer("Current", "Pods that exist."),
    Column::integer("Ready", "Pods that are ready."),
    CONTAINERS,
    IMAGES,
    SELECTOR,
];

/// Cells of a ReplicaSet or ReplicationController.
pub(super) fn replicas(object: &Value, _: Timestamp) -> Vec<Value> {
    // A ReplicationController has the same fields, but its selector is a map of labels.
    let has_labels = ReplicaSet::of(object).kind() == "ReplicationController";
    let (spec, status) = (ReplicaSet::of(object).spec(), ReplicaSet::of(object).status());
    let [containers, images] = containers_and_images(spec.template());
    vec![
        spec.replicas().unwrap_or(0).into(),
        status.replicas().into(),
        status.ready_replicas().into(),
        containers,
        images,
        if has_labels {
            labels(ReplicationController::of(object).spec().selector())
        } else {
            selector(spec.selector())
        },
    ]
}

pub(super) const DEPLOYMENT: &[Column] = &[
    Column::text("Ready", "Pods that are ready, of those wanted."),
    Column::text("Up-to-date", "Pods of the newest template."),
    Column::text("Available", "Pods ready for long enough."),
    CONTAINERS,
    IMAGES,
    SELECTOR,
];

fn ready_of(ready: i64, replicas: Option<i64>) -> Value {
    format!("{ready}/{}", replicas.unwrap_or(0)).into()
}

pub(super) fn deployment(object: &Value, _: Timestamp) -> Vec<Value> {
    let (spec, status) = (Deployment::of(object).spec(), Deployment::of(object).status());
    let [containers, images] = containers_and_images(spec.template());
    vec![
        ready_of(status.ready_replicas(), spec.replicas()),
        status.updated_replicas().into(),
        status.available_replicas().into(),
        containers,
        images,
        selector(spec.selector()),
    ]
}

pub(super) const STATEFUL_SET: &[Column] =
    &[Column::text("Ready", "Pods that are ready, of those wanted."), CONTAINERS, IMAGES];

pub(super) fn stateful_set(object: &Value, _: Timestamp) -> Vec<Value> {
    let (spec, status) = (StatefulSet::of(object).spec(), StatefulSet::of(object).status());
    let [containers, images] = containers_and_images(spec.template());
    vec![ready_of(status.ready_replicas(), spec.replicas()), containers, images]
}

pub(super) const DAEMON_SET: &[Column] = &[
    Column::integer("Desired", "Nodes that should run the pod."),
    Column::integer("Current", "Nodes that should run the pod and have one."),
    Column::integer("Ready", "Nodes whose pod is ready."),
    Column::integer("Up-to-date", "Nodes whose pod is of the newest template."),
    Column::integer("Available", "Nodes whose pod was ready for long enough."),
    Column::text("Node Selector", "Labels by which nodes are selected."),
    CONTAINERS,
    IMAGES,
    SELECTOR,
];

pub(super) fn daemon_set(object: &Value, _: Timestamp) -> Vec<Value> {
    let (spec, status) = (DaemonSet::of(object).spec(), DaemonSet::of(object).status());
    let [containers, images] = containers_and_images(spec.template());
    vec![
        status.desired_number_scheduled().into(),
        status.current_number_scheduled().into(),
        status.number_ready().into(),
        status.updated_number_scheduled().into(),
        status.number_available().into(),
        labels(spec.template().spec().node_selector()),
        containers,
        images,
        selector(spec.selector()),
    ]
}

pub(super) const REVISION: &[Column] = &[
    Column::text("Controller", "Owner of the revision."),
    Column::text("Revision", "Number of the revision."),
];

pub(super) fn revision(object: &Value, _: Timestamp) -> Vec<Value> {
    let owners = object.metadata().owner_references();
    let controller = owners.iter().find(|owner| owner.controller() == Some(true)).map(|owner| {
        let (group, _) = isopod_api::object::split_api_version(owner.api_version());
        let kind = owner.kind();
        let dot = if group.is_empty() { "" } else { "." };
        format!("{}/{}", format!("{kind}{dot}{group}").to_lowercase(), owner.name())
    });
    vec![
        controller.unwrap_or_else(|| "<none>".to_owned()).into(),
        ControllerRevision::of(object).revision().into(),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;
    use isopod_api::json;

    #[test]
    fn workload_table_columns_are_rendered() {
        let now = Timestamp::UNIX_EPOCH;
        let template = json!({"spec": {"nodeSelector": {"os": "linux"},
            "containers": [{"name": "a", "image": "i:1"}, {"name": "b", "image": "j"}]}});
        let selector = json!({"matchLabels": {"app": "web"}});
        let object = json!({"spec": {"replicas": 3, "selector": selector, "template": template},
            "status": {"readyReplicas": 1, "replicas": 2, "updatedReplicas": 2}});
        assert_eq!(
            deployment(&object, now),
            [json!("1/3"), json!(2), json!(0), json!("a,b"), json!("i:1,j"), json!("app=web")]
        );
        assert_eq!(replicas(&object, now)[..3], [3, 2, 1]);
        assert_eq!(stateful_set(&object, now), ["1/3", "a,b", "i:1,j"]);
        assert_eq!(daemon_set(&object, now)[5], "os=linux");
        let owned = json!({"revision": 4, "metadata": {"ownerReferences":
            [{"apiVersion": "apps/v1", "kind": "StatefulSet", "name": "db", "controller": true}]}});
        assert_eq!(revision(&owned, now), [json!("statefulset.apps/db"), json!(4)]);
    }
}
