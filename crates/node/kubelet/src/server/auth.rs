//! Maps a request to the kubelet's server to a verb and a node subresource. Authentication and authorization are
//! delegated to the API server.

use std::sync::Arc;
use std::time::Duration;

use http::{HeaderMap, Method};
use isopod_api::identity::UserInfo;
use isopod_component_server::{Action, AuthenticationError, CacheDurations, Delegated};
use isopod_pki::tls::ClientTrust;
use jiff::Timestamp;
use rustls_pki_types::CertificateDer;

use crate::api_outage::log_api_failure;

/// Why a request is not authorized. The message is the body of the 403 response.
#[derive(Debug, thiserror::Error)]
pub(super) enum AuthorizationError {
    #[error("Authorization error: the SubjectAccessReview failed")]
    Review(#[source] kube::Error),
    #[error("Forbidden (user={user}, verb={verb}, resource=nodes, subresource(s)={subresources:?})")]
    Forbidden { user: String, verb: &'static str, subresources: Vec<&'static str> },
}

/// Cache TTLs for authentication and authorization, as upstream's defaults.
const CACHE_TTLS: CacheDurations = CacheDurations {
    accepted: Duration::from_secs(120),
    refused: Duration::ZERO,
    allowed: Duration::from_secs(300),
    denied: Duration::from_secs(30),
};

/// Authentication and authorisation of the kubelet's server.
pub(super) struct Authenticator(Delegated);

impl Authenticator {
    pub(super) fn new(client: isopod_client::Client, trust: Arc<ClientTrust>) -> Self {
        Self(Delegated::new(client, Some(trust), CACHE_TTLS))
    }

    /// Authenticates a request. The error is only for the log.
    pub(super) async fn authenticate(
        &self,
        chain: &[CertificateDer<'static>],
        headers: &HeaderMap,
        now: Timestamp,
    ) -> Result<UserInfo, AuthenticationError> {
        self.0.authenticate(chain, headers, now).await
    }

    /// Authorizes a request on the node. The error is sent to the client.
    pub(super) async fn authorise(
        &self,
        user: &UserInfo,
        node: &str,
        method: &Method,
        path: &str,
        now: Timestamp,
    ) -> Result<(), AuthorizationError> {
        let verb = verb(method, path);
        let wanted = subresources(path);
        for subresource in &wanted {
            let action = Action::Node {
                verb: verb.to_owned(),
                name: node.to_owned(),
                subresource: (*subresource).to_owned(),
            };
            let allowed = self.0.allows(user, action, now).await.map_err(|e| {
                log_api_failure!(&e, user = user.name, path, "failed to create SubjectAccessReview");
                AuthorizationError::Review(e)
            })?;
            if allowed {
                return Ok(());
            }
        }
        Err(AuthorizationError::Forbidden { user: user.name.clone(), verb, subresources: wanted })
    }
}

/// The verb. Streams are `create` whatever the method, since a WebSocket can only be opened by GET.
fn verb(method: &Method, path: &str) -> &'static str {
    let streams = ["exec", "attach", "portForward", "run"];
    let first = path.split('/').find(|p| !p.is_empty()).unwrap_or_default();
    if streams.contains(&first) {
        return "create";
    }
    match *method {
        Method::POST => "create",
        Method::PUT => "update",
        Method::PATCH => "patch",
        Method::DELETE => "delete",
        _ => "get",
    }
}

/// Subresources of `nodes` of which one must be allowed: the fine-grained ones first.
fn subresources(path: &str) -> Vec<&'static str> {
    let first = path.split('/').find(|p| !p.is_empty()).unwrap_or_default();
    match first {
        "stats" => vec!["stats"],
        "metrics" => vec!["metrics"],
        "logs" => vec!["log"],
        "checkpoint" => vec!["checkpoint"],
        "healthz" => vec!["healthz", "proxy"],
        "configz" | "flagz" => vec!["configz", "proxy"],
        "statusz" => vec!["statusz", "proxy"],
        "pods" | "runningpods" => vec!["pods", "proxy"],
        _ => vec!["proxy"],
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn request_paths_map_to_authorization_verbs_and_subresources() {
        for (method, path, want) in [
            (Method::GET, "/exec/ns/p/c", ("create", vec!["proxy"])),
            (Method::GET, "/containerLogs/ns/p/c", ("get", vec!["proxy"])),
            (Method::GET, "/metrics/resource", ("get", vec!["metrics"])),
            (Method::POST, "/stats/summary", ("create", vec!["stats"])),
            (Method::POST, "/checkpoint/ns/p/c", ("create", vec!["checkpoint"])),
            (Method::GET, "/pods", ("get", vec!["pods", "proxy"])),
            (Method::GET, "/flagz", ("get", vec!["configz", "proxy"])),
            (Method::GET, "//exec/x", ("create", vec!["proxy"])),
        ] {
            assert_eq!((verb(&method, path), subresources(path)), want, "{path}");
        }
    }
}
