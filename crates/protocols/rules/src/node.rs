//! The conditions, labels and zone of a node, as upstream's `component-helpers/node`.

use isopod_api::selector::Labels;
use isopod_api::view::core::{Node, NodeCondition, NodeStatus};
use isopod_api::well_known::FAKE_NODE;

/// The reason of the `Ready` condition while the node's disk is faulty.
pub const DISK_FAULT_REASON: &str = "DiskFault";
/// What the message of that condition says if the disk answers, but is read-only or fails.
pub const REJECTS_WRITES: &str = "rejects writes";

/// The only labels in Kubernetes' own domains that a kubelet may set on its node.
const KUBELET_LABELS: &[&str] = &[
    "beta.kubernetes.io/arch",
    "beta.kubernetes.io/instance-type",
    "beta.kubernetes.io/os",
    "failure-domain.beta.kubernetes.io/region",
    "failure-domain.beta.kubernetes.io/zone",
    "kubernetes.io/arch",
    "kubernetes.io/hostname",
    "kubernetes.io/os",
    "node.kubernetes.io/instance-type",
    "node.kubernetes.io/windows-build",
    "topology.kubernetes.io/region",
    "topology.kubernetes.io/zone",
];

/// Whether a kubelet may not set this label on its node.
pub fn is_forbidden_label(label: &str) -> bool {
    let Some((domain, _)) = label.split_once('/') else { return false };
    let within = |parent: &str| domain == parent || domain.ends_with(&format!(".{parent}"));
    if within("node-restriction.kubernetes.io") {
        return true;
    }
    let kubelets = within("kubelet.kubernetes.io") || within("node.kubernetes.io");
    (within("kubernetes.io") || within("k8s.io")) && !kubelets && !KUBELET_LABELS.contains(&label)
}

fn condition_in<'a>(status: &'a NodeStatus, kind: &str) -> Option<&'a NodeCondition> {
    status.conditions().iter().find(|condition| condition.type_() == kind)
}

/// One condition of the node.
pub fn condition<'a>(node: &'a Node, kind: &str) -> Option<&'a NodeCondition> {
    condition_in(node.status(), kind)
}

/// The status of one condition of the node.
pub fn condition_status<'a>(node: &'a Node, kind: &str) -> Option<&'a str> {
    condition(node, kind).map(NodeCondition::status)
}

/// Whether the Ready condition of a node's status is true.
pub fn reports_ready(status: &NodeStatus) -> bool {
    condition_in(status, "Ready").is_some_and(|condition| condition.status() == "True")
}

/// Whether the Ready condition is true.
pub fn is_ready(node: &Node) -> bool {
    reports_ready(node.status())
}

/// Whether the kubelet runs, and reports that one of its disks rejects writes. Its volumes may still be read.
pub fn rejects_writes(node: &Node) -> bool {
    condition(node, "Ready")
        .is_some_and(|ready| ready.reason() == DISK_FAULT_REASON && ready.message().contains(REJECTS_WRITES))
}

/// Whether the kubelet's heartbeats have stopped. `Ready=False` is reported by a process that is alive.
pub fn is_unreachable(node: &Node) -> bool {
    condition_status(node, "Ready") == Some("Unknown")
}

/// Whether no machine is behind this Node. It need not be simulated at present.
pub fn is_fake(node: &Node) -> bool {
    node.metadata().annotations().contains_key(FAKE_NODE)
}

/// The region and zone in a node's labels, each empty if unset. The deprecated labels take precedence.
pub fn region_and_zone(labels: &impl Labels) -> [&str; 2] {
    let keys = [
        ["failure-domain.beta.kubernetes.io/region", "topology.kubernetes.io/region"],
        ["failure-domain.beta.kubernetes.io/zone", "topology.kubernetes.io/zone"],
    ];
    keys.map(|keys| keys.iter().find_map(|key| labels.label(key)).unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use isopod_api::json;
    use isopod_api::view::View;

    use super::*;

    #[test]
    fn ready_condition_decides_readiness_and_reachability() {
        for (kind, status, want) in [
            ("Ready", "True", (true, false)),
            ("Ready", "False", (false, false)),
            ("Ready", "Unknown", (false, true)),
            ("DiskPressure", "True", (false, false)),
            ("DiskPressure", "Unknown", (false, false)),
        ] {
            let node = Node::from_json(json!({"status": {"conditions": [{"type": kind, "status": status}]}}));
            assert_eq!((is_ready(&node), is_unreachable(&node)), want, "{kind}={status}");
        }
    }

    #[test]
    fn deprecated_zone_label_takes_precedence() {
        let mut labels = BTreeMap::from([("topology.kubernetes.io/zone".to_owned(), "new".to_owned())]);
        assert_eq!(region_and_zone(&labels), ["", "new"]);
        labels.insert("failure-domain.beta.kubernetes.io/zone".to_owned(), "old".to_owned());
        labels.insert("topology.kubernetes.io/region".to_owned(), "eu".to_owned());
        assert_eq!(region_and_zone(&labels), ["eu", "old"]);
    }
}
