//! The Node authorizer: a kubelet may read what the pods bound to its node need, and little else.
//!
//! Matches upstream. This file decides which [`Relation`] between the node and the object a request needs; the API
//! server looks for it among the stored objects, with [`super::references`].

use isopod_api::release::Gate;
use isopod_api::release::changes::requests::CSI_NODE_STATUS;
use isopod_api::selector::FieldSelector;

use super::references::Referent;
use super::rule::{Request, Rule};
use crate::verb::Verb;

/// How the requested object must be related to the node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Relation {
    /// No relation is needed.
    Unconditional,
    /// Its `spec.nodeName` names the node.
    OnNode,
    /// A pod on the node references it. For a Secret, the PersistentVolume of such a pod may reference it instead.
    ThroughPod(Referent),
    /// It is the PersistentVolume of a PVC that a pod on the node references.
    ThroughClaim,
}

/// Why the Node authorizer does not allow a request, with upstream's reasons.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NodeDenial {
    /// No rule covers the request. Upstream gives no reason.
    #[error("")]
    NoRule,
    /// Nothing that is bound to this node references the object.
    #[error("no relationship found between node '{0}' and this object")]
    Unrelated(String),
    /// The request is for all Node objects.
    #[error("node '{0}' cannot read all nodes, only its own Node object")]
    AllNodes(String),
    /// The request is for the Node object of another node.
    #[error("node '{node}' cannot {action} '{name}', only its own Node object")]
    OtherNode {
        /// The requesting node.
        node: String,
        /// `read` or `modify`.
        action: &'static str,
        /// The name of the requested Node.
        name: String,
    },
    /// The request has a verb that nodes may not use on PodCertificateRequests.
    #[error("nodes may not {0} podcertificaterequests")]
    PodCertificateVerb(String),
    /// The request violates this fixed restriction on its verb, subresource, namespace, name or selector.
    #[error("{0}")]
    Restricted(&'static str),
}

/// The relation under which a request by `node` is allowed. `rules` are those of the role `system:node`.
///
/// # Errors
/// If the request is denied whatever is stored, with upstream's reason.
pub fn required_relation(rules: &[Rule], node: &str, request: &Request<'_>) -> Result<Relation, NodeDenial> {
    if !request.is_resource {
        return by_rules(rules, request);
    }
    match (request.group, request.resource) {
        ("", "secrets") => read(Referent::Secret, request),
        ("", "configmaps") => read(Referent::ConfigMap, request),
        ("", "persistentvolumeclaims") if request.subresource == "status" => status_of_claim(request),
        ("", "persistentvolumeclaims") => get(Relation::ThroughPod(Referent::Claim), request),
        ("", "persistentvolumes") => get(Relation::ThroughClaim, request),
        ("resource.k8s.io", "resourceclaims") => get(Relation::ThroughPod(Referent::ResourceClaim), request),
        ("storage.k8s.io", "volumeattachments") => get(Relation::OnNode, request),
        ("", "serviceaccounts") => service_account(request),
        ("coordination.k8s.io", "leases") => lease(node, request),
        ("storage.k8s.io", "csinodes") => csi_node(node, request),
        ("resource.k8s.io", "resourceslices") => resource_slice(node, request),
        ("certificates.k8s.io", "podcertificaterequests") => pod_certificate_request(node, request),
        ("", "nodes") => own_node(node, request),
        ("", "pods") => pod(rules, node, request),
        _ => by_rules(rules, request),
    }
}

fn by_rules(rules: &[Rule], request: &Request<'_>) -> Result<Relation, NodeDenial> {
    let allowed = rules.iter().any(|rule| rule.allows(request));
    allowed.then_some(Relation::Unconditional).ok_or(NodeDenial::NoRule)
}

fn require(holds: bool, otherwise: &'static str) -> Result<(), NodeDenial> {
    holds.then_some(()).ok_or(NodeDenial::Restricted(otherwise))
}

fn named(relation: Relation, request: &Request<'_>) -> Result<Relation, NodeDenial> {
    require(!request.name.is_empty(), "No Object name found")?;
    Ok(relation)
}

/// Secrets and ConfigMaps can also be listed and watched, by name.
fn read(referent: Referent, request: &Request<'_>) -> Result<Relation, NodeDenial> {
    let reads = matches!(Verb::from(request.verb), Verb::Get | Verb::List | Verb::Watch);
    require(reads, "can only read resources of this type")?;
    require(request.subresource.is_empty(), "cannot read subresource")?;
    require(!request.namespace.is_empty(), "can only read namespaced object of this type")?;
    named(Relation::ThroughPod(referent), request)
}

fn get(relation: Relation, request: &Request<'_>) -> Result<Relation, NodeDenial> {
    require(Verb::from(request.verb) == Verb::Get, "can only get individual resources of this type")?;
    require(request.subresource.is_empty(), "cannot get subresource")?;
    named(relation, request)
}

fn status_of_claim(request: &Request<'_>) -> Result<Relation, NodeDenial> {
    require(
        matches!(Verb::from(request.verb), Verb::Update | Verb::Patch),
        "can only get/update/patch this type",
    )?;
    named(Relation::ThroughPod(Referent::Claim), request)
}

fn service_account(request: &Request<'_>) -> Result<Relation, NodeDenial> {
    let verb = Verb::from(request.verb);
    if verb == Verb::Get && request.subresource.is_empty() {
        return read(Referent::ServiceAccount, request);
    }
    let creates = verb == Verb::Create && !request.name.is_empty();
    require(creates, "can only create tokens for individual service accounts")?;
    require(request.subresource == "token", "can only create token subresource of serviceaccount")?;
    Ok(Relation::ThroughPod(Referent::ServiceAccount))
}

fn is_for_one_object(request: &Request<'_>) -> bool {
    matches!(Verb::from(request.verb), Verb::Get | Verb::Create | Verb::Update | Verb::Patch | Verb::Delete)
}

/// On create, the name is in the object, where NodeRestriction checks it.
fn has_own_name(node: &str, request: &Request<'_>) -> bool {
    Verb::from(request.verb) == Verb::Create || request.name == node
}

fn lease(node: &str, request: &Request<'_>) -> Result<Relation, NodeDenial> {
    require(is_for_one_object(request), "can only get, create, update, patch, or delete a node lease")?;
    require(
        request.namespace == "kube-node-lease",
        "can only access leases in the \"kube-node-lease\" system namespace",
    )?;
    require(
        has_own_name(node, request),
        "can only access node lease with the same name as the requesting node",
    )?;
    Ok(Relation::Unconditional)
}

fn csi_node(node: &str, request: &Request<'_>) -> Result<Relation, NodeDenial> {
    // The status has only the health of volumes, which isopod does not implement.
    let is_status = request.subresource == "status" && CSI_NODE_STATUS.is_on();
    require(!is_status, "CSINode status access requires CSIVolumeHealth feature")?;
    require(request.subresource.is_empty(), "cannot authorize CSINode subresources")?;
    require(is_for_one_object(request), "can only get, create, update, patch, or delete a CSINode")?;
    require(
        has_own_name(node, request),
        "can only access CSINode with the same name as the requesting node",
    )?;
    Ok(Relation::Unconditional)
}

fn resource_slice(node: &str, request: &Request<'_>) -> Result<Relation, NodeDenial> {
    require(request.subresource.is_empty(), "cannot authorize ResourceSlice subresources")?;
    match Verb::from(request.verb) {
        // NodeRestriction checks the node name in the object.
        Verb::Create => Ok(Relation::Unconditional),
        Verb::Get | Verb::Update | Verb::Patch | Verb::Delete => named(Relation::OnNode, request),
        Verb::List | Verb::Watch | Verb::DeleteCollection => {
            let why = "can only list/watch/deletecollection resourceslices with nodeName field selector";
            require(selects_own(node, request), why).map(|()| Relation::Unconditional)
        }
        _ => Err(NodeDenial::Restricted(
            "only the following verbs are allowed for a ResourceSlice: get, watch, list, create, update, patch, \
             delete, deletecollection",
        )),
    }
}

fn pod_certificate_request(node: &str, request: &Request<'_>) -> Result<Relation, NodeDenial> {
    if !Gate::PodCertificateRequest.is_on() {
        return Err(NodeDenial::NoRule);
    }
    require(
        request.subresource.is_empty(),
        "nodes may not access the status subresource of PodCertificateRequests",
    )?;
    match Verb::from(request.verb) {
        // NodeRestriction checks the node, the pod and the signer in the object.
        Verb::Create => Ok(Relation::Unconditional),
        Verb::Get => named(Relation::OnNode, request),
        Verb::List | Verb::Watch => {
            let why = "can only list/watch podcertificaterequests with nodeName field selector";
            require(selects_own(node, request), why).map(|()| Relation::Unconditional)
        }
        _ => Err(NodeDenial::PodCertificateVerb(request.verb.to_owned())),
    }
}

/// Whether the field selector is limited to this node's objects.
fn selects_own(node: &str, request: &Request<'_>) -> bool {
    FieldSelector::parse(request.field_selector)
        .is_ok_and(|selector| selector.exact("spec.nodeName") == Some(node))
}

fn own_node(node: &str, request: &Request<'_>) -> Result<Relation, NodeDenial> {
    let own = |action| match request.name == node {
        true => Ok(Relation::Unconditional),
        false => Err(NodeDenial::OtherNode { node: node.to_owned(), action, name: request.name.to_owned() }),
    };
    match (Verb::from(request.verb), request.subresource) {
        // NodeRestriction checks the name in the object.
        (Verb::Create, "") => Ok(Relation::Unconditional),
        (Verb::Get | Verb::List | Verb::Watch, "") if request.name.is_empty() => {
            Err(NodeDenial::AllNodes(node.to_owned()))
        }
        (Verb::Get | Verb::List | Verb::Watch, "") => own("read"),
        (Verb::Update | Verb::Patch, "" | "status") => own("modify"),
        _ => Err(NodeDenial::NoRule),
    }
}

/// A kubelet may read the pods bound to its node, by name or by field selector. NodeRestriction limits which pods it
/// may write.
fn pod(rules: &[Rule], node: &str, request: &Request<'_>) -> Result<Relation, NodeDenial> {
    match (Verb::from(request.verb), request.subresource) {
        (Verb::Get, "") => named(Relation::OnNode, request),
        (Verb::List | Verb::Watch, "") if selects_own(node, request) => Ok(Relation::Unconditional),
        (Verb::List | Verb::Watch, "") => {
            let is_one = !request.name.is_empty() && !request.namespace.is_empty();
            require(is_one, "can only list/watch pods with spec.nodeName field selector")?;
            Ok(Relation::OnNode)
        }
        _ => by_rules(rules, request),
    }
}

#[cfg(test)]
mod tests {
    use isopod_api::release::{Release, Selection};

    use super::*;

    /// `line` is `VERB [GROUP:]RESOURCE[/SUBRESOURCE] NAMESPACE NAME FIELD-SELECTOR`, with `-` for an empty word.
    fn relation(line: &str) -> Option<Relation> {
        let mut words = line.split(' ').map(|word| if word == "-" { "" } else { word });
        let [verb, resource, namespace, name, field_selector] = [(); 5].map(|()| words.next().unwrap_or(""));
        let (group, resource) = resource.rsplit_once(':').unwrap_or(("", resource));
        let (resource, subresource) = resource.split_once('/').unwrap_or((resource, ""));
        let request = Request {
            verb,
            group,
            resource,
            subresource,
            namespace,
            name,
            is_resource: true,
            path: "",
            field_selector,
        };
        required_relation(&crate::rbac::bootstrap::rules_of("system:node"), "n1", &request).ok()
    }

    #[test]
    fn node_access_to_pod_resources_requires_a_relation() {
        for (line, expected) in [
            ("get pods a p", Relation::OnNode),
            ("watch pods a p metadata.name=p", Relation::OnNode),
            ("watch secrets a s", Relation::ThroughPod(Referent::Secret)),
            ("get configmaps a c", Relation::ThroughPod(Referent::ConfigMap)),
            ("get persistentvolumeclaims a c", Relation::ThroughPod(Referent::Claim)),
            ("patch persistentvolumeclaims/status a c", Relation::ThroughPod(Referent::Claim)),
            ("get persistentvolumes - pv", Relation::ThroughClaim),
            ("get serviceaccounts a sa", Relation::ThroughPod(Referent::ServiceAccount)),
            ("create serviceaccounts/token a sa", Relation::ThroughPod(Referent::ServiceAccount)),
            ("get storage.k8s.io:volumeattachments - va", Relation::OnNode),
            ("delete resource.k8s.io:resourceslices - s", Relation::OnNode),
        ] {
            assert_eq!(relation(line), Some(expected), "{line}");
        }
    }

    #[test]
    fn node_may_always_access_its_own_and_shared_objects() {
        for line in [
            "create nodes",
            "patch nodes/status - n1",
            "watch nodes - n1",
            "update coordination.k8s.io:leases kube-node-lease n1",
            "patch storage.k8s.io:csinodes - n1",
            "create resource.k8s.io:resourceslices",
            "deletecollection resource.k8s.io:resourceslices - - spec.driver=d,spec.nodeName=n1",
            "watch pods - - spec.nodeName==n1",
            "create pods/eviction a p",
            "create events a",
            "create events.k8s.io:events a",
            "list services",
        ] {
            assert_eq!(relation(line), Some(Relation::Unconditional), "{line}");
        }
    }

    #[test]
    fn node_is_denied_broad_requests_and_other_nodes_objects() {
        for line in [
            "get pods/proxy a p",
            "get pods/log a p",
            "list pods",
            "list pods - p metadata.name=p",
            "list pods - - spec.nodeName!=n1",
            "list secrets a",
            "list secrets - s metadata.name=s",
            "delete secrets a s",
            "update persistentvolumeclaims a c",
            "get persistentvolumeclaims/status a c",
            "list serviceaccounts a",
            "patch nodes/status - n2",
            "delete nodes - n1",
            "get nodes - n2",
            "update coordination.k8s.io:leases kube-node-lease n2",
            "update coordination.k8s.io:leases kube-system n1",
            "patch storage.k8s.io:csinodes - n2",
            "patch storage.k8s.io:csinodes/status - n1",
            "watch resource.k8s.io:resourceslices",
            "update apps:deployments a d",
        ] {
            assert_eq!(relation(line), None, "{line}");
        }
    }

    #[test]
    fn node_access_to_certificates_follows_the_release() {
        isopod_testkit::own_process!();
        let cases = [
            ("create", "podcertificaterequests a", Some(Relation::Unconditional)),
            ("get", "podcertificaterequests a r", Some(Relation::OnNode)),
            ("watch", "podcertificaterequests - - spec.nodeName=n1", Some(Relation::Unconditional)),
            ("list", "podcertificaterequests - - spec.nodeName=n2", None),
            ("list", "podcertificaterequests a", None),
            ("update", "podcertificaterequests a r", None),
            ("delete", "podcertificaterequests a r", None),
            ("get", "podcertificaterequests/status a r", None),
            ("patch", "podcertificaterequests/status a r", None),
            ("watch", "clustertrustbundles", Some(Relation::Unconditional)),
            ("create", "clustertrustbundles", None),
        ];
        for release in [Release::V1_36, Release::V1_37] {
            Selection::of(release).apply();
            for (verb, rest, want) in cases {
                let line = format!("{verb} certificates.k8s.io:{rest}");
                assert_eq!(relation(&line), want.filter(|_| release == Release::V1_37), "{release}: {line}");
            }
        }
    }
}
