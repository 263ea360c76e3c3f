//! Nodes and RuntimeClasses.

mod columns;
mod validate;

use isopod_api::Value;
use isopod_api::field::Path;

use super::deprecated::NODE_LABELS;
use super::ip::{cidr_warnings, list_warnings};
use super::shared::{at, remove, str_at};
use super::{Absent, Strategy};

pub(super) const STRATEGIES: &[&Strategy] = &[
    &Strategy {
        group: "",
        kind: "Node",
        // A kubelet registers its node with a status.
        keep_status_on_create: true,
        prepare_for_create: |new, _| drop_dynamic_config(new, &Value::Null),
        prepare_for_update: |new, old, _| drop_dynamic_config(new, old),
        prepare_for_status_update: |new, old, _| drop_dynamic_config(new, old),
        warnings: |node, _| warnings(node),
        validate: validate::node,
        validate_update: validate::node_update,
        validate_status_update: validate::node_status,
        selectable: &[("spec.unschedulable", "spec.unschedulable")],
        selectable_absent: &[("spec.unschedulable", Absent::Text("false"))],
        columns: columns::NODE,
        row: columns::node,
        name_and_age: false,
        ..Strategy::DEFAULT
    },
    &Strategy {
        group: "node.k8s.io",
        kind: "RuntimeClass",
        create_on_update: true,
        unconditional_update: false,
        validate: validate::runtime_class,
        warnings: |class, _| {
            let selector = &class["scheduling"]["nodeSelector"];
            let labels = NODE_LABELS.iter().filter(|(key, _)| selector.get(*key).is_some());
            labels.map(|(_, what)| format!("scheduling.nodeSelector: {what}")).collect()
        },
        validate_update: validate::runtime_class_update,
        columns: columns::RUNTIME_CLASS,
        row: columns::runtime_class,
        ..Strategy::DEFAULT
    },
];

/// Dynamic kubelet configuration was removed in v1.24. Only a Node that has its fields keeps them.
fn drop_dynamic_config(new: &mut Value, old: &Value) {
    for (parent, field) in [("/spec", "configSource"), ("/status", "config")] {
        if old.pointer(parent).is_none_or(|parent| parent.get(field).is_none()) {
            remove(new, parent, field);
        }
    }
}

fn warnings(node: &Value) -> Vec<String> {
    let mut warnings = list_warnings(node, "spec.podCIDRs", &Path::new("spec.podCIDRs"), cidr_warnings);
    if at(node, "spec.configSource").is_some() {
        warnings.push("spec.configSource: the feature is removed".to_owned());
    }
    if !str_at(node, "spec.externalID").is_empty() {
        warnings.push("spec.externalID: this field is deprecated, and is unused by Kubernetes".to_owned());
    }
    warnings
}
