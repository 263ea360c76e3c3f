//! The Node, status and Lease of a simulated node, as pure functions.

use isopod_api::keys::{FAKE_NODES_MANAGER, LOCAL_VOLUMES};
use isopod_api::kind::{ApiObject, BuiltInKind};
use isopod_api::view::coordination::{Lease, LeaseSpec};
use isopod_api::view::core::{
    Node, NodeAddress, NodeCondition, NodeSpec, NodeStatus, NodeSystemInfo, Taint, TaintEffect,
};
use isopod_api::view::meta::{ObjectMeta, OwnerReference};
use isopod_api::view::{StringMap, Time, View};
use isopod_api::well_known::FAKE_NODE;
use jiff::Timestamp;

/// The value of the annotation [`FAKE_NODE`], and of the taint with that key.
const FAKE: &str = "fake";
/// The label of the Nodes that the simulator created, and may therefore delete.
const MANAGED_BY: (&str, &str) = ("app.kubernetes.io/managed-by", FAKE_NODES_MANAGER);
const NAME_PREFIX: &str = "fake-node-";
/// The size of a node that states none.
const CAPACITY: [(&str, &str); 4] =
    [("cpu", "32"), ("memory", "256Gi"), ("ephemeral-storage", "1Ti"), ("pods", "110")];
/// The type, status and reason of a healthy kubelet's conditions.
const HEALTHY: [(&str, &str, &str); 4] = [
    ("MemoryPressure", "False", "KubeletHasSufficientMemory"),
    ("DiskPressure", "False", "KubeletHasNoDiskPressure"),
    ("PIDPressure", "False", "KubeletHasSufficientPID"),
    ("Ready", "True", "KubeletReady"),
];
const ARCHITECTURE: &str = if cfg!(target_arch = "aarch64") { "arm64" } else { "amd64" };
/// The kubelet's default.
const LEASE_SECONDS: i32 = 40;

pub(crate) fn is_simulated(node: &Node) -> bool {
    node.metadata().annotations().get(FAKE_NODE) == Some(FAKE)
}

pub(crate) fn internal_ips(node: &Node) -> Vec<String> {
    let addresses = node.status().addresses().iter();
    addresses
        .filter(|address| address.type_() == "InternalIP")
        .map(|address| address.address().to_owned())
        .collect()
}

pub(crate) fn name(index: u32) -> String {
    format!("{NAME_PREFIX}{index}")
}

/// Whether an earlier run created this Node, and `count` no longer includes it.
pub(crate) fn is_surplus(node: &Node, count: u32) -> bool {
    let index = node.name().strip_prefix(NAME_PREFIX).and_then(|index| index.parse::<u32>().ok());
    node.metadata().labels().get(MANAGED_BY.0) == Some(MANAGED_BY.1)
        && index.is_some_and(|index| index >= count)
}

/// A Node to create. It has pod CIDRs already, so that it is not allocated those that real nodes need.
pub(crate) fn manifest(name: &str, taint: bool, pod_cidrs: &[String]) -> Node {
    let mut node = Node::named("", name);
    *node.metadata_mut().labels_mut() = StringMap::from_iter([
        ("type", "kwok"),
        ("kubernetes.io/hostname", name),
        ("kubernetes.io/os", "linux"),
        ("kubernetes.io/arch", ARCHITECTURE),
        ("node.kubernetes.io/exclude-from-external-load-balancers", ""),
        MANAGED_BY,
    ]);
    let annotations = node.metadata_mut().annotations_mut();
    annotations.insert(FAKE_NODE, FAKE);
    annotations.insert(LOCAL_VOLUMES, "/var/lib/fake-volumes");
    node.spec_mut().set(NodeSpec::POD_CIDR, pod_cidrs.first()).set(NodeSpec::POD_CIDRS, pod_cidrs.to_vec());
    if taint {
        let taint = Taint::default()
            .with(Taint::KEY, FAKE_NODE)
            .with(Taint::VALUE, FAKE)
            .with(Taint::EFFECT, TaintEffect::NoSchedule);
        node.spec_mut().push(NodeSpec::TAINTS, taint);
    }
    node
}

/// The Node's status with everything filled in that is missing or Unknown.
pub(crate) fn status(
    node: &Node,
    kubelet_version: &str,
    allocate: &dyn Fn() -> Vec<String>,
    now: Timestamp,
) -> NodeStatus {
    let mut status = node.status().clone();
    let (capacity, allocatable) = (node.status().capacity(), node.status().allocatable());
    for (resource, default) in CAPACITY {
        let size = capacity.get(resource).or(allocatable.get(resource)).map_or(default, |size| size.text());
        if !capacity.contains_key(resource) {
            status.capacity_mut().insert(resource, size);
        }
        if !allocatable.contains_key(resource) {
            status.allocatable_mut().insert(resource, size);
        }
    }
    if internal_ips(node).is_empty() {
        for ip in allocate() {
            let address =
                NodeAddress::default().with(NodeAddress::TYPE, "InternalIP").with(NodeAddress::ADDRESS, ip);
            status.push(NodeStatus::ADDRESSES, address);
        }
    }
    fill_info(status.node_info_mut(), kubelet_version);
    let mut conditions = node.status().conditions().to_vec();
    conditions
        .retain(|known| known.status() != "Unknown" || HEALTHY.iter().all(|own| own.0 != known.type_()));
    for (type_, healthy, reason) in HEALTHY {
        if conditions.iter().all(|known| known.type_() != type_) {
            let condition = NodeCondition::default()
                .with(NodeCondition::TYPE, type_)
                .with(NodeCondition::STATUS, healthy)
                .with(NodeCondition::REASON, reason)
                .with(NodeCondition::MESSAGE, "the node is simulated")
                .with(NodeCondition::LAST_HEARTBEAT_TIME, now)
                .with(NodeCondition::LAST_TRANSITION_TIME, now);
            conditions.push(condition);
        }
    }
    status.with(NodeStatus::CONDITIONS, conditions)
}

fn fill_info(info: &mut NodeSystemInfo, kubelet_version: &str) {
    // isopod's own version follows an upgrade, and one that somebody has set stays.
    if info.kubelet_version().ends_with("+isopod") {
        info.remove(NodeSystemInfo::KUBELET_VERSION);
    }
    for (field, default) in [
        (NodeSystemInfo::ARCHITECTURE, ARCHITECTURE),
        (NodeSystemInfo::OPERATING_SYSTEM, "linux"),
        (NodeSystemInfo::KUBELET_VERSION, kubelet_version),
        (NodeSystemInfo::CONTAINER_RUNTIME_VERSION, FAKE),
    ] {
        if info.field(field).text().is_empty() {
            info.set(field, default);
        }
    }
}

/// The node's Lease, renewed at `now`. It is garbage collected with the Node.
pub(crate) fn lease(node: &Node, now: Timestamp) -> Lease {
    let owner = OwnerReference::default()
        .with(OwnerReference::API_VERSION, Node::GROUP_VERSION)
        .with(OwnerReference::KIND, Node::KIND_NAME)
        .with(OwnerReference::NAME, node.name())
        .with(OwnerReference::UID, node.uid());
    let spec = LeaseSpec::default()
        .with(LeaseSpec::HOLDER_IDENTITY, node.name())
        .with(LeaseSpec::LEASE_DURATION_SECONDS, LEASE_SECONDS)
        .with(LeaseSpec::RENEW_TIME, Time::with_microseconds(now));
    let mut lease = Lease::named("", node.name()).with(Lease::SPEC, spec);
    lease.metadata_mut().push(ObjectMeta::OWNER_REFERENCES, owner);
    lease
}

#[cfg(test)]
mod tests {
    use isopod_rules::node::is_ready;

    use super::*;
    use isopod_api::{Value, json};

    fn filled(status: Value) -> Node {
        let node = Node::named("", "n").with(Node::STATUS, status);
        let allocate = || vec!["241.0.0.1".to_owned()];
        let status = super::status(&node, "v1.36.0", &allocate, Timestamp::UNIX_EPOCH);
        node.with(Node::STATUS, status)
    }

    #[test]
    fn a_new_node_becomes_ready_and_then_does_not_change() {
        let node = filled(json!({}));
        assert!(is_ready(&node));
        assert_eq!(internal_ips(&node), ["241.0.0.1"]);
        assert_eq!(&status(&node, "v2", &|| unreachable!(), Timestamp::MAX), node.status());
    }

    #[test]
    fn declared_node_capacity_and_allocatable_are_kept() {
        let node = filled(
            json!({"capacity": {"cpu": "2", "example.com/gpu": "8"}, "allocatable": {"memory": "1Gi"}}),
        );
        let status = node.status().json();
        assert_eq!(status["allocatable"]["cpu"], "2");
        assert_eq!(status["capacity"]["memory"], "1Gi");
        assert_eq!(status["capacity"]["example.com/gpu"], "8");
        assert_eq!(status["allocatable"]["pods"], "110");
    }

    #[test]
    fn a_node_recovers_from_unknown_but_not_from_a_simulated_failure() {
        let ready = |status: &str| filled(json!({"conditions": [{"type": "Ready", "status": status}]}));
        assert!(is_ready(&ready("Unknown")));
        assert!(!is_ready(&ready("False")));
    }

    #[test]
    fn only_managed_fake_nodes_beyond_the_count_are_surplus() {
        let mut node = manifest(&name(2), true, &[]);
        assert!(is_simulated(&node));
        assert!(is_surplus(&node, 2) && !is_surplus(&node, 3));
        node.metadata_mut().remove(ObjectMeta::LABELS);
        assert!(!is_surplus(&node, 2));
    }

    #[test]
    fn only_isopods_own_kubelet_version_follows_an_upgrade() {
        for (before, want) in [("v1.34.3+isopod", "v1.35.5+isopod"), ("v1.20.0", "v1.20.0")] {
            let mut info = NodeSystemInfo::default().with(NodeSystemInfo::KUBELET_VERSION, before);
            fill_info(&mut info, "v1.35.5+isopod");
            assert_eq!(info.kubelet_version(), want);
        }
    }
}
