//! Auto-approval of kubelet serving CSRs.
//!
//! Upstream approves none, because nodes report their own addresses. Here a CSR is approved if the node itself made it,
//! it asks only for the node's name and the addresses in its Node object, and nothing else uses those. The last check
//! matters most: the same CA signs API server certificates, so a node with a certificate for an API server's address
//! could impersonate it. A control plane node may share an API server's name and address,
//! and NodeRestriction keeps kubelets
//! from labelling themselves as one. Any other CSR awaits manual approval, as upstream.
//!
//! A separate CA for kubelets would isolate them better, at the cost of another CA in every bundle and a CA rotation in
//! every existing cluster.

use std::collections::BTreeSet;
use std::net::IpAddr;

use isopod_api::kind::ApiObject;
use isopod_api::view::certificates::CertificateSigningRequest;
use isopod_api::view::core::Node;

use crate::certificate::{KUBELET_SERVING, SignerViolation, Subject, judge};

/// The message of the `Approved` condition.
pub const MESSAGE: &str = "Approved: name and addresses are those of the Node object.";

/// Whether a request is one for a kubelet's serving certificate.
pub fn is_one(request: &CertificateSigningRequest) -> bool {
    request.spec().signer_name() == KUBELET_SERVING
}

/// The addresses of a node.
pub fn addresses(node: &Node) -> BTreeSet<IpAddr> {
    let listed = node.status().addresses();
    listed.iter().filter_map(|address| address.address().parse().ok()).collect()
}

/// Whether the node has the control plane role.
pub fn is_control_plane(node: &Node) -> bool {
    node.labels().contains_key("node-role.kubernetes.io/control-plane")
}

/// Whether a DNS name is one that API servers have in every cluster, whatever its domain.
fn is_api_server_name(name: &str) -> bool {
    ["localhost", "kubernetes", "kubernetes.default", "kubernetes.default.svc"].contains(&name)
        || name.starts_with("kubernetes.default.svc.")
}

/// Why a kubelet serving CSR is not approved automatically.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NotApproved {
    /// The CSR violates the signer's rules.
    #[error(transparent)]
    Invalid(#[from] SignerViolation),
    /// The CSR is not for the kubelet serving signer.
    #[error("the CSR is for another signer")]
    OtherSigner,
    /// The requester is not the node in the subject.
    #[error("{requester:?} asks for a certificate of {subject:?}")]
    OtherRequester {
        /// The user who created the CSR.
        requester: String,
        /// The common name in the CSR.
        subject: String,
    },
    /// A DNS SAN differs from the node name.
    #[error("{0:?} is not the name of the node")]
    OtherName(String),
    /// The Node object does not exist.
    #[error("the node has not registered yet")]
    NodeNotRegistered,
    /// An IP SAN is not in the Node's status.
    #[error("{0} is not an address of the node")]
    OtherAddress(IpAddr),
    /// An IP SAN cannot identify a single node.
    #[error("{0} is a loopback, unspecified, multicast or IPv4-mapped address")]
    SpecialAddress(IpAddr),
    /// Another node, named here, reports the same address.
    #[error("{0} is an address of node {1:?} too")]
    SharedAddress(IpAddr, String),
    /// A SAN belongs to an API server.
    #[error("{0} is a name or address of an API server")]
    Reserved(String),
}

/// Checks whether a kubelet serving CSR can be approved automatically.
///
/// `reserved` holds the names and addresses of API servers, in lower case. Their standard names are always reserved.
///
/// # Errors
/// Why the CSR must wait for the node or for manual approval.
pub fn judge_names<'a>(
    request: &CertificateSigningRequest,
    subject: &Subject,
    nodes: impl IntoIterator<Item = &'a Node>,
    reserved: &BTreeSet<String>,
) -> Result<(), NotApproved> {
    match judge(request, subject) {
        Some(Ok(())) if is_one(request) => {}
        Some(Err(why)) => return Err(why.into()),
        _ => return Err(NotApproved::OtherSigner),
    }
    let groups = request.spec().groups();
    let author = request.spec().username();
    if author != subject.common_name || !groups.iter().any(|group| group == "system:nodes") {
        return Err(NotApproved::OtherRequester {
            requester: author.to_owned(),
            subject: subject.common_name.clone(),
        });
    }
    let name = author.strip_prefix("system:node:").unwrap_or_default();
    if let Some(other) = subject.dns_names.iter().find(|dns| *dns != name) {
        return Err(NotApproved::OtherName(other.clone()));
    }
    let (own, others): (Vec<&Node>, Vec<&Node>) = nodes.into_iter().partition(|node| node.name() == name);
    let node = *own.first().ok_or(NotApproved::NodeNotRegistered)?;
    let own = addresses(node);
    for address in &subject.addresses {
        if !own.contains(address) {
            return Err(NotApproved::OtherAddress(*address));
        }
        // Clients match an IPv4-mapped address as the IPv4 address, which the other checks would miss.
        let is_mapped = address.to_canonical() != *address;
        if is_mapped || address.is_loopback() || address.is_unspecified() || address.is_multicast() {
            return Err(NotApproved::SpecialAddress(*address));
        }
        if let Some(other) = others.iter().find(|other| addresses(other).contains(address)) {
            return Err(NotApproved::SharedAddress(*address, other.name().to_owned()));
        }
    }
    let is_reserved = |asked: &String| {
        let wildcard = asked.split_once('.').map(|(_, domain)| format!("*.{domain}"));
        reserved.contains(asked) || wildcard.is_some_and(|wildcard| reserved.contains(&wildcard))
    };
    let mut asked = subject.dns_names.iter().cloned().chain(subject.addresses.iter().map(IpAddr::to_string));
    match asked.find(|asked| is_api_server_name(asked) || !is_control_plane(node) && is_reserved(asked)) {
        Some(taken) => Err(NotApproved::Reserved(taken)),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use isopod_api::json;
    use isopod_api::view::View;

    fn node(name: &str, addresses: &[&str]) -> Node {
        let addresses: Vec<_> =
            addresses.iter().map(|a| json!({"type": "InternalIP", "address": a})).collect();
        Node::from_json(json!({"metadata": {"name": name}, "status": {"addresses": addresses}}))
    }

    fn verdict(author: &str, dns: &[&str], addresses: &[&str]) -> String {
        let request = CertificateSigningRequest::from_json(json!({"metadata": {}, "spec": {"request": "",
            "signerName": KUBELET_SERVING, "username": author, "groups": ["system:nodes"],
            "usages": ["digital signature", "server auth"]}}));
        let subject = Subject {
            common_name: "system:node:a".into(),
            organizations: vec!["system:nodes".into()],
            dns_names: dns.iter().map(|name| (*name).to_owned()).collect(),
            addresses: addresses.iter().map(|a| a.parse().unwrap()).collect(),
            ..Subject::default()
        };
        let nodes = [
            node(
                "a",
                &["a", "192.0.2.1", "192.0.2.9", "192.0.2.3", "127.0.0.1", "2001:db8::1", "::ffff:192.0.2.9"],
            ),
            node("b", &["192.0.2.3"]),
        ];
        let reserved = ["192.0.2.9".to_owned(), "kubernetes".to_owned()].into();
        judge_names(&request, &subject, &nodes, &reserved)
            .map_or_else(|why| why.to_string(), |()| "approved".into())
    }

    #[test]
    fn serving_csr_is_approved_only_for_the_nodes_own_names_and_addresses() {
        let own = "system:node:a";
        for (author, dns, addresses, want) in [
            (own, &["a"][..], &["192.0.2.1", "2001:db8::1"][..], "approved"),
            (own, &[], &["192.0.2.1"], "approved"),
            (own, &["a"], &["192.0.2.2"], "192.0.2.2 is not an address of the node"),
            (own, &["a"], &["192.0.2.3"], "192.0.2.3 is an address of node \"b\" too"),
            (own, &["a"], &["192.0.2.9"], "192.0.2.9 is a name or address of an API server"),
            (
                own,
                &["a"],
                &["127.0.0.1"],
                "127.0.0.1 is a loopback, unspecified, multicast or IPv4-mapped address",
            ),
            (
                own,
                &[],
                &["::ffff:192.0.2.9"],
                "::ffff:192.0.2.9 is a loopback, unspecified, multicast or IPv4-mapped address",
            ),
            (own, &["a", "b"], &["192.0.2.1"], "\"b\" is not the name of the node"),
            (own, &[], &[], "DNS or IP subjectAltName is required"),
            (
                "system:node:b",
                &["a"],
                &["192.0.2.1"],
                "\"system:node:b\" asks for a certificate of \"system:node:a\"",
            ),
        ] {
            assert_eq!(verdict(author, dns, addresses), want, "{author} {dns:?} {addresses:?}");
        }
    }

    #[test]
    fn a_node_of_the_control_plane_shares_its_address_with_the_api_server() {
        let request = CertificateSigningRequest::from_json(json!({"metadata": {}, "spec": {"request": "",
            "signerName": KUBELET_SERVING, "username": "system:node:a", "groups": ["system:nodes"],
            "usages": ["digital signature", "server auth"]}}));
        let subject = Subject {
            common_name: "system:node:a".into(),
            organizations: vec!["system:nodes".into()],
            dns_names: vec!["a".into()],
            addresses: vec!["192.0.2.9".parse().unwrap()],
            ..Subject::default()
        };
        let mut node = node("a", &["192.0.2.9"]);
        let judge = |node: &Node| judge_names(&request, &subject, [node], &["192.0.2.9".to_owned()].into());
        assert_eq!(judge(&node), Err(NotApproved::Reserved("192.0.2.9".to_owned())));
        let role = "node-role.kubernetes.io/control-plane".to_owned();
        node.metadata_mut().labels_mut().insert(&role, "");
        assert_eq!(judge(&node), Ok(()));
    }

    #[test]
    fn csr_of_a_node_named_like_an_api_server_is_not_approved() {
        let request = CertificateSigningRequest::from_json(json!({"metadata": {}, "spec": {"request": "",
            "signerName": KUBELET_SERVING, "username": "system:node:kubernetes", "groups": ["system:nodes"],
            "usages": ["digital signature", "server auth"]}}));
        let subject = Subject {
            common_name: "system:node:kubernetes".into(),
            organizations: vec!["system:nodes".into()],
            dns_names: vec!["kubernetes".into()],
            ..Subject::default()
        };
        let judge = |nodes: &[Node]| judge_names(&request, &subject, nodes, &BTreeSet::new());
        assert_eq!(judge(&[node("kubernetes", &[])]), Err(NotApproved::Reserved("kubernetes".to_owned())));
        assert_eq!(judge(&[]), Err(NotApproved::NodeNotRegistered));
        assert!(
            is_api_server_name("kubernetes.default.svc.example.org") && !is_api_server_name("kubernetes-1")
        );
    }

    #[test]
    fn a_name_in_the_api_servers_certificate_is_for_control_plane_nodes_only() {
        let request = CertificateSigningRequest::from_json(json!({"metadata": {}, "spec": {"request": "",
            "signerName": KUBELET_SERVING, "username": "system:node:a.example", "groups": ["system:nodes"],
            "usages": ["digital signature", "server auth"]}}));
        let subject = Subject {
            common_name: "system:node:a.example".into(),
            organizations: vec!["system:nodes".into()],
            dns_names: vec!["a.example".into()],
            ..Subject::default()
        };
        let mut node = node("a.example", &[]);
        let is_approved = |node: &Node, name: &str| {
            judge_names(&request, &subject, [node], &[name.to_owned()].into()).is_ok()
        };
        assert_eq!(
            ["a.example", "*.example", "b.example"].map(|name| is_approved(&node, name)),
            [false, false, true]
        );
        crate::meta::set_label(node.metadata_mut(), "node-role.kubernetes.io/control-plane", "");
        assert!(is_approved(&node, "a.example"));
    }
}
