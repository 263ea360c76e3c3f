//! Random objects for the property tests. Values come from short lists, so that equal and missing ones are common.

use isopod_api::{Value, json};
use proptest::prelude::*;
use proptest::{collection, option, sample};

use crate::pod::MIRROR;

fn resource_list() -> impl Strategy<Value = Value> {
    let name = sample::select(vec!["cpu", "memory", "ephemeral-storage", "hugepages-2Mi", "a.io/b"]);
    let amount = sample::select(vec!["0", "100m", "1", "1000m", "2", "1.1Gi"]);
    option::of(collection::btree_map(name, amount, 0..5)).prop_map(|list| json!(list))
}

fn resources() -> impl Strategy<Value = Value> {
    let equal = json!({"cpu": "1", "memory": "2"});
    prop_oneof![
        Just(Value::Null),
        Just(json!({"requests": equal, "limits": equal})),
        (resource_list(), resource_list())
            .prop_map(|(requests, limits)| json!({"requests": requests, "limits": limits})),
    ]
}

fn container_name() -> impl Strategy<Value = &'static str> {
    sample::select(vec!["a", "b", "c"])
}

fn containers() -> impl Strategy<Value = Vec<Value>> {
    let policy = option::of(sample::select(vec!["Always", "Never"]));
    let container = (container_name(), policy, resources()).prop_map(
        |(name, policy, resources)| json!({"name": name, "restartPolicy": policy, "resources": resources}),
    );
    collection::vec(container, 0..4)
}

fn container_statuses() -> impl Strategy<Value = Vec<Value>> {
    let status = (container_name(), resources(), resource_list()).prop_map(
        |(name, actual, allocated)| json!({"name": name, "resources": actual, "allocatedResources": allocated}),
    );
    collection::vec(status, 0..3)
}

/// The conditions of a pod or node.
pub(crate) fn conditions() -> impl Strategy<Value = Vec<Value>> {
    let kind = sample::select(vec!["Ready", "PodResizePending", "Other"]);
    let status = sample::select(vec!["True", "False", "Unknown"]);
    let reason = option::of(sample::select(vec!["Infeasible", "Deferred"]));
    let condition = (kind, status, reason)
        .prop_map(|(kind, status, reason)| json!({"type": kind, "status": status, "reason": reason}));
    collection::vec(condition, 0..4)
}

/// A pod with a spec and a status, but without a recorded QoS class. It need not be valid.
pub(crate) fn pod() -> impl Strategy<Value = Value> {
    let spec = (containers(), containers(), resources(), resource_list()).prop_map(
        |(regular, init, resources, overhead)| {
            json!({"containers": regular, "initContainers": init, "resources": resources, "overhead": overhead})
        },
    );
    let phase = option::of(sample::select(vec!["Pending", "Running", "Succeeded", "Failed"]));
    let status =
        (phase, conditions(), container_statuses(), container_statuses(), resources(), resource_list())
            .prop_map(|(phase, conditions, regular, init, actual, allocated)| {
                json!({"phase": phase, "conditions": conditions, "containerStatuses": regular,
                "initContainerStatuses": init, "resources": actual, "allocatedResources": allocated})
            });
    (sample::select(vec![MIRROR, "other"]), spec, status).prop_map(
        |(key, spec, status)| json!({"metadata": {"annotations": {key: ""}}, "spec": spec, "status": status}),
    )
}
