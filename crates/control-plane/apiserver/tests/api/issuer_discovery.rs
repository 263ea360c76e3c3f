//! The OIDC discovery document and the public keys of the service account issuer.
#![allow(clippy::unwrap_used, reason = "a failed step fails the test")]

use std::sync::Arc;

use isopod_api::json;
use isopod_apiserver::authn::ServiceAccountTokens;

use crate::support::{Caller, guarded_server_with};

const DISCOVERY: &str = "/.well-known/openid-configuration";

fn tokens(issuer: &str) -> Option<Arc<ServiceAccountTokens>> {
    let key = rcgen::KeyPair::generate().unwrap().serialize_pem();
    let mut tokens = ServiceAccountTokens::new(issuer, &[], &key, &[]).unwrap();
    tokens.jwks_uri = Some("https://keys.example/jwks".to_owned());
    Some(Arc::new(tokens))
}

#[tokio::test]
async fn rbac_can_open_discovery_to_anonymous_clients() {
    let server =
        guarded_server_with(|c| c.authentication.service_accounts = tokens("https://id.example")).await;
    let binding = json!({"metadata": {"name": "open"},
        "roleRef": {"kind": "ClusterRole", "name": "system:service-account-issuer-discovery"},
        "subjects": [{"kind": "Group", "name": "system:unauthenticated"}]});
    let admin = Caller::new(&server);
    assert_eq!(
        admin.post("/apis/rbac.authorization.k8s.io/v1/clusterrolebindings", &binding).await.code,
        201
    );
    for path in [DISCOVERY, "/openid/v1/jwks"] {
        let request = http::Request::get(path).body(Default::default()).unwrap();
        let response = Arc::clone(&server).handle(request).await;
        assert_eq!(response.status(), 200, "{path}");
        assert_eq!(response.headers()["cache-control"], "public, max-age=3600");
    }
    assert_eq!(admin.get(DISCOVERY).await.body["jwks_uri"], "https://keys.example/jwks");
    server.stop();
}

#[tokio::test]
async fn an_issuer_that_is_no_https_url_has_no_discovery() {
    let server = guarded_server_with(|c| c.authentication.service_accounts = tokens("kubernetes.svc")).await;
    assert_eq!(Caller::new(&server).get(DISCOVERY).await.code, 404);
    server.stop();
}
