//! NodeRestriction: a kubelet may modify only its own Node, its pods and their related objects, so that a compromised
//! node cannot take over the cluster (CVE-2025-5187 and CVE-2025-4563, among others).
//!
//! Unlike upstream, it runs in the validating phase, so it ignores the fields that a subresource drops.

use std::collections::BTreeSet;

use isopod_api::Value;
use isopod_api::identity::{GROUP_NODES, NODE_PREFIX, UserInfo};
use isopod_api::status::Status;
use isopod_api::view::View as _;
use isopod_api::view::authentication::TokenRequest;
use isopod_api::view::core::{Node, PersistentVolumeClaim, PersistentVolumeClaimStatus, Pod};
use isopod_api::view::meta::ObjectMeta;
use isopod_api::view::resource::ResourceSlice;
use isopod_rules::node::is_forbidden_label;

use super::node_restriction_pods::{pods, pods_needs};
use super::{Operation, Plugin, Query, Request, View};
use crate::pod_spec::projections;

pub(super) static PLUGIN: Plugin = Plugin {
    name: "NodeRestriction",
    handles: |operation, group, resource, _| {
        operation != Operation::Connect
            && matches!(
                (group, resource),
                ("", "pods" | "nodes" | "persistentvolumeclaims" | "serviceaccounts")
                    | ("coordination.k8s.io", "leases")
                    | ("storage.k8s.io", "csinodes")
                    | ("resource.k8s.io", "resourceslices")
            )
    },
    needs,
    admit: None,
    validate: Some(validate),
};

fn needs(request: &Request<'_>) -> Vec<Query> {
    match (node_of(request.user), request.resource) {
        (Some(node), "pods") if !node.is_empty() => pods_needs(request, node),
        _ => Vec::new(),
    }
}

/// The node name of a kubelet, which may be empty. Other users are left to RBAC, even in the group `system:nodes`.
pub fn node_of(user: &UserInfo) -> Option<&str> {
    user.name.strip_prefix(NODE_PREFIX).filter(|_| user.in_group(GROUP_NODES))
}

fn validate(request: &mut Request<'_>, view: &View) -> Result<(), Status> {
    let request = &*request;
    let node = match node_of(request.user) {
        None => return Ok(()),
        Some("") => {
            let user = &request.user.name;
            return Err(request.forbidden(format!("could not determine node from user {user:?}")));
        }
        Some(node) => node,
    };
    match request.resource {
        "pods" => pods(request, node, view),
        "nodes" => nodes(request, node),
        "persistentvolumeclaims" => claim_status(request, node),
        "leases" => lease(request, node),
        "csinodes" => csi_node(request, node),
        "resourceslices" => resource_slice(request, node),
        _ => Ok(()),
    }
}

fn nodes(request: &Request<'_>, node: &str) -> Result<(), Status> {
    let (new, old) = (Node::of(request.object), Node::of(request.old));
    let name = if request.name.is_empty() { new.metadata().name() } else { request.name };
    if name != node {
        return Err(request.forbidden(format!("node {node:?} is not allowed to modify node {name:?}")));
    }
    let changed = changed_labels(new, old);
    let refused = |why: String| Err(request.forbidden(format!("node {node:?} is not allowed to {why}")));
    if request.operation == Operation::Create {
        let forbidden: Vec<&str> = changed.into_iter().filter(|label| is_forbidden_label(label)).collect();
        if !forbidden.is_empty() {
            return refused(format!("set the following labels: {}", forbidden.join(", ")));
        }
    } else if request.operation == Operation::Update {
        let forbidden: Vec<&str> = changed.into_iter().filter(|label| is_forbidden_label(label)).collect();
        if !forbidden.is_empty() {
            return refused(format!("modify labels: {}", forbidden.join(", ")));
        }
        if new.spec().taints().as_slice() != old.spec().taints().as_slice() {
            return refused("modify taints".into());
        }
    }
    // Upstream lets a kubelet set its node's pod CIDRs, to which every node would then route traffic. No kubelet needs
    // that, since the control plane allocates them.
    if matches!(request.operation, Operation::Create | Operation::Update)
        && pod_ranges(new) != pod_ranges(old)
    {
        return refused("set the addresses of its pods, podCIDRs".into());
    }
    let [new_owners, old_owners] = [new, old].map(|node| node.metadata().owner_references().as_slice());
    if matches!(request.operation, Operation::Create | Operation::Update) && new_owners != old_owners {
        return refused("modify ownerReferences".into());
    }
    let config_source = new.spec().config_source();
    if config_source.is_set() && config_source != old.spec().config_source() {
        return refused(match request.operation {
            Operation::Create => "create pods with a non-nil configSource".into(),
            _ => "update configSource to a new non-nil configSource".into(),
        });
    }
    Ok(())
}

/// The pod CIDRs of a node, from `podCIDR` or `podCIDRs`.
fn pod_ranges(node: &Node) -> Vec<&str> {
    let all = node.spec().pod_cidrs().iter().chain([node.spec().pod_cidr()]);
    let mut all: Vec<&str> = all.filter(|range| !range.is_empty()).collect();
    all.sort_unstable();
    all.dedup();
    all
}

fn changed_labels<'a>(new: &'a Node, old: &'a Node) -> BTreeSet<&'a str> {
    let (new, old) = (new.metadata().labels(), old.metadata().labels());
    new.keys().chain(old.keys()).filter(|key| new.get(key) != old.get(key)).collect()
}

/// A node may change only what volume expansion changes: capacity, conditions and related fields.
fn claim_status(request: &Request<'_>, node: &str) -> Result<(), Status> {
    if request.subresource != "status" || request.operation != Operation::Update {
        return Err(request.forbidden(format!(
            "unexpected operation {:?} of node {node:?} on persistentvolumeclaims/{}",
            request.operation, request.subresource
        )));
    }
    let strip = |claim: &Value| {
        let mut claim = PersistentVolumeClaim::of(claim).clone();
        if let Some(status) = claim.field_mut(PersistentVolumeClaim::STATUS) {
            status.remove(PersistentVolumeClaimStatus::CAPACITY);
            status.remove(PersistentVolumeClaimStatus::CONDITIONS);
            status.remove(PersistentVolumeClaimStatus::ALLOCATED_RESOURCES);
            status.remove(PersistentVolumeClaimStatus::ALLOCATED_RESOURCE_STATUSES);
        }
        if let Some(metadata) = claim.field_mut(PersistentVolumeClaim::METADATA) {
            metadata.remove(ObjectMeta::MANAGED_FIELDS);
            metadata.remove(ObjectMeta::RESOURCE_VERSION);
        }
        claim
    };
    if strip(request.object) != strip(request.old) {
        return Err(request.forbidden(format!(
            "node {node:?} is not allowed to update fields other than status.quantity and status.conditions"
        )));
    }
    Ok(())
}

fn same_name(request: &Request<'_>, node: &str, why: &str) -> Result<(), Status> {
    let name = if request.name.is_empty() { request.object.metadata().name() } else { request.name };
    if name == node { Ok(()) } else { Err(request.forbidden(why)) }
}

fn lease(request: &Request<'_>, node: &str) -> Result<(), Status> {
    if request.namespace != "kube-node-lease" {
        return Err(request.forbidden("can only access leases in the \"kube-node-lease\" system namespace"));
    }
    same_name(request, node, "can only access node lease with the same name as the requesting node")
}

fn csi_node(request: &Request<'_>, node: &str) -> Result<(), Status> {
    same_name(request, node, "can only access CSINode with the same name as the requesting node")?;
    // The status has only the health of volumes, which isopod does not implement.
    if request.subresource == "status" {
        return Err(request.forbidden("CSIVolumeHealth feature gate is disabled"));
    }
    Ok(())
}

fn resource_slice(request: &Request<'_>, node: &str) -> Result<(), Status> {
    let slice = if request.operation == Operation::Delete { request.old } else { &*request.object };
    if ResourceSlice::of(slice).spec().node_name() == Some(node) {
        return Ok(());
    }
    let verb = request.operation.name().to_lowercase();
    Err(request
        .forbidden(format!("can only {verb} ResourceSlice with the same NodeName as the requesting node")))
}

/// Why a node may not request a service account token, with upstream's messages.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum TokenDenial {
    #[error("node requested token not bound to a pod")]
    NotBoundToPod,
    #[error("node requested token with a pod binding without a uid")]
    MissingUid,
    #[error("pod {0:?} not found")]
    PodNotFound(String),
    #[error(
        "the UID in the bound object reference ({0}) does not match the UID in record. The object might have \
         been deleted and then recreated"
    )]
    UidMismatch(String),
    #[error("node requested token bound to a pod scheduled on a different node")]
    OtherNode,
    #[error("node may only request 0 or 1 audiences")]
    TooManyAudiences,
}

/// Admits a node's request for a token bound to this pod (`None` if the pod does not exist). The pod must run on that
/// node, and its volumes must need the audience; `for_drivers` are the audiences that its CSI drivers request.
///
/// Any other audience, such as that of an image credential provider, is returned; the node must be authorized for it.
///
/// # Errors
/// Upstream's messages.
pub fn token<'a>(
    node: &str,
    request: &'a TokenRequest,
    pod: Option<&Pod>,
    for_drivers: &BTreeSet<String>,
) -> Result<Option<&'a str>, TokenDenial> {
    let spec = request.spec();
    let reference = spec.bound_object_ref();
    if reference.kind() != "Pod" || reference.name().is_empty() {
        return Err(TokenDenial::NotBoundToPod);
    }
    let uid = reference.uid();
    if uid.is_empty() {
        return Err(TokenDenial::MissingUid);
    }
    let name = reference.name();
    let Some(pod) = pod else { return Err(TokenDenial::PodNotFound(name.to_owned())) };
    if pod.metadata().uid() != uid {
        return Err(TokenDenial::UidMismatch(uid.to_owned()));
    }
    if pod.spec().node_name() != node {
        return Err(TokenDenial::OtherNode);
    }
    // No audience means the API server's own.
    let audience = match spec.audiences().as_slice() {
        [] => "",
        [audience] => audience.text(),
        _ => return Err(TokenDenial::TooManyAudiences),
    };
    let mut tokens = projections(pod.spec()).filter_map(|source| source.service_account_token().if_set());
    let projected = tokens.any(|token| token.audience() == audience);
    Ok((!projected && !for_drivers.contains(audience)).then_some(audience))
}

#[cfg(test)]
mod tests {
    use isopod_api::json;

    use super::super::tests_support::Change;
    use super::*;

    fn as_node(mut change: Change<'_>) -> String {
        change.user = UserInfo::authenticated("system:node:n1", &[GROUP_NODES]);
        change.verdict(&PLUGIN)
    }

    fn node(name: &str, labels: Value, rest: Value) -> Value {
        let mut node = json!({"metadata": {"name": name, "labels": labels}});
        for (key, value) in rest.as_object().into_iter().flatten() {
            node[key] = value.clone();
        }
        node
    }

    #[test]
    fn kubelet_creates_only_its_own_node_with_allowed_labels() {
        let create = |object: Value| as_node(Change { namespace: "", ..Change::create("nodes", object) });
        assert_eq!(
            create(node("n1", json!({"kubernetes.io/hostname": "n1", "mine/x": "y"}), json!({}))),
            "ok"
        );
        assert!(create(node("n2", json!({}), json!({}))).contains("is not allowed to modify node \"n2\""));
        for label in [
            "node-restriction.kubernetes.io/pci",
            "node-role.kubernetes.io/control-plane",
            "foo.k8s.io/x",
            "failure-domain.kubernetes.io/zone",
            "kubernetes.io/instance-type",
        ] {
            assert!(create(node("n1", json!({label: "1"}), json!({}))).contains(label), "{label}");
        }
        assert_eq!(
            create(node(
                "n1",
                json!({"node.kubernetes.io/x": "1", "topology.kubernetes.io/zone": "z"}),
                json!({})
            )),
            "ok"
        );
    }

    #[test]
    fn kubelet_cannot_change_taints_owners_or_restricted_labels() {
        let change = |old: Value, new: Value| {
            as_node(Change { name: "n1", namespace: "", ..Change::update("nodes", old, new) })
        };
        let plain = || node("n1", json!({"a": "b"}), json!({}));
        assert_eq!(change(plain(), node("n1", json!({"a": "c"}), json!({"status": {}}))), "ok");
        let tainted = node("n1", json!({"a": "b"}), json!({"spec": {"taints": [{"key": "x"}]}}));
        assert!(change(tainted.clone(), plain()).contains("is not allowed to modify taints"));
        assert_eq!(change(tainted.clone(), tainted), "ok");
        let mut owned = plain();
        owned["metadata"]["ownerReferences"] = json!([{"uid": "1"}]);
        assert!(change(plain(), owned).contains("is not allowed to modify ownerReferences"));
        let role = node("n1", json!({"a": "b", "kubernetes.io/role": "m"}), json!({}));
        assert!(change(plain(), role).contains("modify labels: kubernetes.io/role"));
    }

    #[test]
    fn kubelet_cannot_make_its_node_an_ingress_node() {
        let plain = || node("n1", json!({}), json!({}));
        let labelled = |value: &str| node("n1", json!({isopod_api::keys::INGRESS_NODE: value}), json!({}));
        assert!(crate::rbac::ingress_node::is_chosen(&labelled("true")));
        let update = |old, subresource| Change {
            name: "n1",
            subresource,
            ..Change::update("nodes", old, labelled("true"))
        };
        for change in [
            Change::create("nodes", labelled("true")),
            update(plain(), ""),
            update(plain(), "status"),
            update(labelled("false"), ""),
        ] {
            let verdict = as_node(Change { namespace: "", ..change });
            assert!(verdict.contains("labels: node-restriction.kubernetes.io/isopod-ingress"), "{verdict}");
        }
        let kept = Change { namespace: "", ..update(labelled("true"), "status") };
        assert_eq!(as_node(kept), "ok", "a kubelet may keep the label that an administrator has set");
    }

    #[test]
    fn kubelet_cannot_set_its_pod_cidrs() {
        let with = |spec: Value| node("n1", json!({}), json!({"spec": spec}));
        let why = "is not allowed to set the addresses of its pods, podCIDRs";
        for spec in [json!({"podCIDR": "0.0.0.0/1"}), json!({"podCIDRs": ["0.0.0.0/1"]})] {
            let create = Change { namespace: "", ..Change::create("nodes", with(spec.clone())) };
            assert!(as_node(create).contains(why), "{spec}");
            let change =
                Change { name: "n1", namespace: "", ..Change::update("nodes", with(json!({})), with(spec)) };
            assert!(as_node(change).contains(why));
        }
        let with_cidr = || with(json!({"podCIDR": "10.42.1.0/24", "podCIDRs": ["10.42.1.0/24"]}));
        let either = with(json!({"podCIDR": "10.42.1.0/24"}));
        for old in [with_cidr(), either] {
            let change = Change { name: "n1", namespace: "", ..Change::update("nodes", old, with_cidr()) };
            assert_eq!(as_node(change), "ok");
        }
        // Other users, such as the controller that allocates pod CIDRs, are not restricted.
        assert_eq!(Change::update("nodes", with(json!({})), with_cidr()).verdict(&PLUGIN), "ok");
    }

    #[test]
    fn kubelet_creates_only_its_own_lease_and_needs_a_node_name() {
        let lease = |namespace, name: &str| {
            let object = json!({"metadata": {"name": name}});
            as_node(Change { group: "coordination.k8s.io", namespace, ..Change::create("leases", object) })
        };
        assert_eq!(lease("kube-node-lease", "n1"), "ok");
        assert!(lease("kube-node-lease", "n2").contains("same name as the requesting node"));
        assert!(lease("kube-system", "n1").contains("system namespace"));
        let mut nameless = Change::create("nodes", json!({}));
        nameless.user = UserInfo::authenticated("kubelet", &[GROUP_NODES]);
        assert_eq!(nameless.verdict(&PLUGIN), "ok", "not a node");
        nameless.user.name = NODE_PREFIX.to_owned();
        assert!(nameless.verdict(&PLUGIN).contains("could not determine node from user \"system:node:\""));
    }

    #[test]
    fn kubelet_gets_tokens_only_for_its_own_pods() {
        let pod = |node: &str| {
            json!({"metadata": {"uid": "1"}, "spec": {"nodeName": node, "volumes": [
                {"projected": {"sources": [{"serviceAccountToken": {"audience": "vault"}}]}}]}})
        };
        let request = |audience: &str| json!({"spec": {"audiences": [audience], "boundObjectRef": {"kind": "Pod", "name": "p", "uid": "1"}}});
        let token = |node: &str, request: &Value, pod: Option<&Value>| {
            let asked =
                token(node, request.view(), pod.map(Value::view), &BTreeSet::from(["driver".to_owned()]));
            asked.map(|other| other.map(str::to_owned))
        };
        assert_eq!(token("n1", &request("driver"), Some(&pod("n1"))), Ok(None));
        assert_eq!(token("n1", &request("vault"), Some(&pod("n1"))), Ok(None));
        assert_eq!(token("n1", &request("bank"), Some(&pod("n1"))), Ok(Some("bank".to_owned())));
        assert!(token("n1", &request("vault"), Some(&pod("n2"))).is_err());
        assert!(token("n1", &request("vault"), None).is_err());
        assert!(token("n1", &json!({"spec": {}}), Some(&pod("n1"))).is_err());
    }

    #[test]
    fn token_audiences_are_checked_against_pod_volumes() {
        let drivers = BTreeSet::from(["vault".to_owned()]);
        let pod = |sources: Value| json!({"metadata": {"uid": "1"}, "spec": {"nodeName": "n1", "volumes": [{"projected": {"sources": sources}}]}});
        let judge = |audiences: Value, sources: Value| {
            let reference = json!({"kind": "Pod", "name": "p", "uid": "1"});
            let request = json!({"spec": {"audiences": audiences, "boundObjectRef": reference}});
            token("n1", request.view(), Some(pod(sources).view()), &drivers)
                .map(|other| other.map(str::to_owned))
        };
        let own = || json!([{"serviceAccountToken": {"path": "token"}}]);
        assert_eq!(judge(Value::Null, own()), Ok(None));
        assert_eq!(judge(json!(["vault"]), own()), Ok(None));
        assert_eq!(judge(json!(["b"]), json!([{"serviceAccountToken": {"audience": "b"}}])), Ok(None));
        assert_eq!(judge(json!(["registry"]), own()), Ok(Some("registry".to_owned())));
        assert_eq!(judge(Value::Null, json!([])), Ok(Some(String::new())), "none of its volumes has a token");
        assert_eq!(judge(json!(["vault", "b"]), own()), Err(TokenDenial::TooManyAudiences));
    }

    #[test]
    fn kubelet_cannot_write_csi_node_status() {
        let change = Change::update("csinodes", json!({}), json!({}));
        let change = Change { group: "storage.k8s.io", subresource: "status", name: "n1", ..change };
        assert!(as_node(change).ends_with("CSIVolumeHealth feature gate is disabled"));
    }
}
