//! Whether the author of a CertificateSigningRequest (CSR) may still have the certificate.
//!
//! A CSR outlives the credential that made it, and permission to join nodes must not allow impersonating an existing one.
//! Upstream checks neither; kubeadm refuses the name of a Ready node, on the joining side.
//!
//! A token does get the name of a worker whose heartbeats have stopped: that is how a machine comes back that has lost its
//! key, or has missed a CA rotation.

use isopod_api::kind::ApiObject;
use isopod_api::view::certificates::CertificateSigningRequest;
use isopod_api::view::core::{Node, Secret};
use jiff::Timestamp;

use crate::bootstrap_token::{self, Verdict};
use crate::certificate::{KUBELET_CLIENT, Subject};
use crate::kubelet_serving::is_control_plane;

/// Why the bootstrap token that made a CSR no longer counts. The message goes into the CSR's condition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TokenEnd {
    /// Its Secret is gone, or no longer allows authentication.
    #[error("the bootstrap token that made this request was deleted or disabled")]
    Revoked,
    /// Its expiration has passed.
    #[error("the bootstrap token that made this request has expired")]
    Expired,
    /// Another token has its ID.
    #[error("the bootstrap token that made this request was replaced")]
    Replaced,
}

/// The name of the Secret of the bootstrap token that made a CSR, if one did.
pub fn token_secret_name(request: &CertificateSigningRequest) -> Option<String> {
    let id = request.spec().username().strip_prefix("system:bootstrap:")?;
    Some(format!("bootstrap-token-{id}"))
}

/// Checks the Secret that [`token_secret_name`] names. `has_credential_id` is whether the CSR records the credential ID
/// of that Secret; `None` if it records none, because its API server is upstream's or of an earlier release.
///
/// # Errors
/// The CSR must never be signed.
pub fn check_token(
    request: &CertificateSigningRequest,
    secret: Option<&Secret>,
    has_credential_id: Option<bool>,
    now: Timestamp,
) -> Result<(), TokenEnd> {
    let authenticates = |secret: &&Secret| {
        let usage = secret.data().entry("usage-bootstrap-authentication");
        secret.type_() == bootstrap_token::TYPE && !secret.deleting() && usage.decode() == b"true"
    };
    let secret = secret.filter(authenticates).ok_or(TokenEnd::Revoked)?;
    if bootstrap_token::judge(secret, now) == Verdict::Delete {
        return Err(TokenEnd::Expired);
    }
    let is_older = || secret.created() <= request.created();
    if has_credential_id.unwrap_or_else(is_older) { Ok(()) } else { Err(TokenEnd::Replaced) }
}

/// Why only the holder of a node's key gets a client certificate for it without manual approval.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NodeInUse {
    /// Its kubelet reports its status, Ready or not.
    #[error("the node is running, and the requester does not have its key")]
    Running,
    /// It may get a serving certificate for an API server's address, so a reboot must not expose it.
    #[error("the node is a control plane node, and the requester does not have its key")]
    ControlPlane,
}

/// The node whose client certificate someone else requests.
pub fn other_node<'a>(request: &CertificateSigningRequest, subject: &'a Subject) -> Option<&'a str> {
    let is_own = request.spec().username() == subject.common_name;
    let name = subject.common_name.strip_prefix("system:node:");
    name.filter(|_| request.spec().signer_name() == KUBELET_CLIENT && !is_own)
}

/// Checks a request for the name of an existing node. `proven_expiry` is when the certificate expires whose key the
/// requester has proved to have.
///
/// # Errors
/// The CSR must wait until the node is deleted or silent, or for manual approval.
pub fn check_node(node: &Node, proven_expiry: Option<Timestamp>) -> Result<(), NodeInUse> {
    let ready = isopod_rules::node::condition(node, "Ready");
    let last_seen = crate::node_summary::heartbeat(node).or(node.created());
    // A node that has outlived the certificate has another one, and may be another machine of the same name.
    if proven_expiry.is_some() && proven_expiry >= last_seen {
        Ok(())
    } else if is_control_plane(node) {
        Err(NodeInUse::ControlPlane)
    } else if ready.is_some_and(|ready| ready.status() != "Unknown") {
        Err(NodeInUse::Running)
    } else {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use isopod_api::view::View;
    use isopod_api::view::meta::ObjectMeta;
    use isopod_api::{Value, json};

    fn day(day: u8) -> Timestamp {
        format!("2026-01-{day:02}T00:00:00Z").parse().unwrap()
    }

    fn request(user: &str) -> CertificateSigningRequest {
        let spec = json!({"request": "", "signerName": KUBELET_CLIENT, "username": user});
        isopod_fixtures::named("").created(&day(2).to_string()).spec(spec).build()
    }

    fn node(ready: &str, labels: Value) -> Node {
        let condition = json!({"type": "Ready", "status": ready, "lastHeartbeatTime": day(10).to_string()});
        Node::from_json(json!({"metadata": {"labels": labels}, "status": {"conditions": [condition]}}))
    }

    #[test]
    fn csr_is_refused_if_its_token_is_revoked_expired_or_replaced() {
        let request = request("system:bootstrap:abcdef");
        assert_eq!(token_secret_name(&request).unwrap(), "bootstrap-token-abcdef");
        assert_eq!(token_secret_name(&self::request("system:node:a")), None);
        let set = |secret: &mut Secret, key: &str, value: &str| {
            secret.data_mut().insert(key, value.as_bytes());
        };
        let check = |has_id: Option<bool>, change: &dyn Fn(&mut Secret)| {
            let mut secret = Secret::default().with(Secret::TYPE, bootstrap_token::TYPE);
            secret.metadata_mut().set(ObjectMeta::NAMESPACE, bootstrap_token::NAMESPACE);
            secret.metadata_mut().set(ObjectMeta::CREATION_TIMESTAMP, day(1));
            set(&mut secret, "usage-bootstrap-authentication", "true");
            change(&mut secret);
            check_token(&request, Some(&secret), has_id, day(5))
        };
        assert_eq!((check(Some(true), &|_| {}), check(None, &|_| {})), (Ok(()), Ok(())));
        assert_eq!(check_token(&request, None, None, day(5)), Err(TokenEnd::Revoked));
        assert_eq!(
            check(None, &|s| set(s, "usage-bootstrap-authentication", "false")),
            Err(TokenEnd::Revoked)
        );
        assert_eq!(
            check(None, &|s| {
                s.metadata_mut().set(ObjectMeta::DELETION_TIMESTAMP, day(3));
            }),
            Err(TokenEnd::Revoked)
        );
        assert_eq!(check(None, &|s| set(s, "expiration", &day(4).to_string())), Err(TokenEnd::Expired));
        assert_eq!(check(Some(false), &|_| {}), Err(TokenEnd::Replaced));
        assert_eq!(
            check(None, &|s| {
                s.metadata_mut().set(ObjectMeta::CREATION_TIMESTAMP, day(3));
            }),
            Err(TokenEnd::Replaced)
        );
    }

    #[test]
    fn bootstrap_token_may_reuse_only_the_name_of_an_unreachable_worker() {
        let subject = Subject { common_name: "system:node:a".into(), ..Subject::default() };
        assert_eq!(other_node(&request("system:bootstrap:abcdef"), &subject), Some("a"));
        assert_eq!(other_node(&request("system:node:a"), &subject), None, "it renews its own");
        assert_eq!(check_node(&node("True", json!({})), None), Err(NodeInUse::Running));
        assert_eq!(check_node(&node("False", json!({})), None), Err(NodeInUse::Running));
        assert_eq!(check_node(&node("Unknown", json!({})), None), Ok(()));
        let server = node("Unknown", json!({"node-role.kubernetes.io/control-plane": ""}));
        assert_eq!(check_node(&server, None), Err(NodeInUse::ControlPlane));
        assert_eq!(check_node(&server, Some(day(11))), Ok(()));
    }

    #[test]
    fn expired_certificate_does_not_prove_the_identity_of_a_running_node() {
        let node = node("True", json!({}));
        assert_eq!(check_node(&node, Some(day(11))), Ok(()));
        assert_eq!(check_node(&node, Some(day(9))), Err(NodeInUse::Running));
    }
}
