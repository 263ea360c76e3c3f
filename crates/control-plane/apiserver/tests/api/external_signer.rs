//! Service account tokens that an external signer signs.
#![allow(clippy::unwrap_used, reason = "a failed step fails the test")]

use std::sync::Arc;

use isopod_api::{Value, json};
use isopod_apiserver::ApiServer;
use isopod_apiserver::authn::{ExternalSigner, ServiceAccountTokens};
use isopod_testkit::token_signer::{SignerKey, TokenSigner};
use isopod_testkit::until_reloaded;

use crate::support::{ApiResponse, Caller, guarded_server_with};

const NAMESPACE: &str = "/api/v1/namespaces/default";

struct Issuer {
    server: Arc<ApiServer>,
    admin: Caller,
    signer: TokenSigner,
    _directory: tempfile::TempDir,
}

impl Issuer {
    /// The API server starts before its signer listens.
    async fn start(refresh_hint_seconds: i64) -> Issuer {
        let directory = tempfile::tempdir().unwrap();
        let socket = directory.path().join("signer.sock");
        let mut connecting = ExternalSigner::connect(socket.to_str().unwrap());
        assert!(futures::poll!(&mut connecting).is_pending());
        let signer = TokenSigner::start(&socket).unwrap();
        signer.state().refresh_hint_seconds = refresh_hint_seconds;
        let tokens = ServiceAccountTokens::with_signer("https://id.example", &[], connecting.await.unwrap());
        let server =
            guarded_server_with(|config| config.authentication.service_accounts = Some(tokens.into())).await;
        let admin = Caller::new(&server);
        let account = json!({"metadata": {"name": "bot"}});
        assert_eq!(admin.post(&format!("{NAMESPACE}/serviceaccounts"), &account).await.code, 201);
        Issuer { server, admin, signer, _directory: directory }
    }

    async fn request(&self, spec: Value) -> ApiResponse {
        self.admin.post(&format!("{NAMESPACE}/serviceaccounts/bot/token"), &json!({"spec": spec})).await
    }

    async fn token(&self, spec: Value) -> String {
        let response = self.request(spec).await;
        assert_eq!(response.code, 201, "{}", response.body);
        response.body["status"]["token"].as_str().unwrap().to_owned()
    }

    async fn accepts(&self, token: &str) -> bool {
        let review = json!({"spec": {"token": token}});
        let review = self.admin.post("/apis/authentication.k8s.io/v1/tokenreviews", &review).await;
        review.body["status"]["user"]["username"] == "system:serviceaccount:default:bot"
    }

    async fn published_ids(&self) -> Vec<String> {
        let set: Value = serde_json::from_slice(&self.admin.get("/openid/v1/jwks").await.bytes).unwrap();
        set["keys"].as_array().unwrap().iter().map(|key| key["kid"].as_str().unwrap().to_owned()).collect()
    }
}

impl Drop for Issuer {
    fn drop(&mut self) {
        self.server.stop();
    }
}

#[tokio::test]
async fn signed_tokens_are_accepted_and_last_no_longer_than_the_signer_allows() {
    let issuer = Issuer::start(1800).await;
    let pod = json!({"metadata": {"name": "p"}, "spec": {"serviceAccountName": "bot",
        "containers": [{"name": "c", "image": "i"}]}});
    let pod = issuer.admin.post(&format!("{NAMESPACE}/pods"), &pod).await.body;
    let bound = json!({"kind": "Pod", "apiVersion": "v1", "name": "p", "uid": pod["metadata"]["uid"]});
    for (spec, seconds) in [
        (json!({}), 3600),
        (json!({"expirationSeconds": 100_000}), 7200),
        (json!({"expirationSeconds": 3607, "boundObjectRef": bound}), 7200),
    ] {
        let token = issuer.token(spec).await;
        let claims: Value =
            serde_json::from_slice(&isopod_pki::jwt::unverified_payload(&token).unwrap()).unwrap();
        assert_eq!(claims["exp"].as_i64().unwrap() - claims["iat"].as_i64().unwrap(), seconds);
        assert!(issuer.accepts(&token).await);
        assert!(!issuer.accepts(&format!("{}AAAA", &token[..token.len() - 4])).await);
    }
    assert_eq!(issuer.signer.state().fetches, 1, "a known key is not fetched again");
    let discovery = issuer.admin.get("/.well-known/openid-configuration").await;
    assert_eq!(discovery.body["id_token_signing_alg_values_supported"], json!(["ES256"]));
    let cache_seconds = discovery.headers["cache-control"].to_str().unwrap().strip_prefix("public, max-age=");
    assert!((1..=1800).contains(&cache_seconds.unwrap().parse::<u32>().unwrap()));
    let metrics = String::from_utf8(issuer.admin.get("/metrics").await.bytes).unwrap();
    for series in [
        "sign_request_total{code=\"OK\"} ",
        "fetch_keys_request_total{code=\"OK\"} ",
        "fetch_keys_success_timestamp ",
        "fetch_keys_data_timestamp 1000\n",
        "request_duration_seconds_count{code=\"OK\",method=\"/v1.ExternalJWTSigner/Metadata\"} ",
    ] {
        assert!(metrics.contains(&format!("\napiserver_externaljwt_{series}")), "{series}");
    }
}

#[tokio::test]
async fn a_new_key_is_fetched_when_it_is_named_and_an_excluded_one_only_verifies() {
    let issuer = Issuer::start(1800).await;
    let old = issuer.token(json!({})).await;
    issuer.signer.state().keys[0].is_excluded = true;
    issuer.signer.state().keys.push(SignerKey::new("second"));
    let new = issuer.token(json!({})).await;
    assert!(issuer.accepts(&old).await && issuer.accepts(&new).await);
    assert_eq!(issuer.published_ids().await, ["second"]);

    issuer.signer.state().keys.reverse();
    let refused = issuer.request(json!({})).await;
    assert_eq!(refused.code, 500);
    assert!(
        refused.body["message"].as_str().unwrap().contains("(kid: first) is excluded from OIDC discovery")
    );
    issuer.signer.state().header = Some(r#"{"alg":"none","kid":"second","typ":"JWT"}"#.to_owned());
    assert_eq!(issuer.request(json!({})).await.code, 500);
}

#[tokio::test]
async fn a_token_of_another_server_makes_this_one_fetch_its_key() {
    let (here, there) = (Issuer::start(1800).await, Issuer::start(1800).await);
    there.signer.state().keys = vec![SignerKey::new("second")];
    let token = there.token(json!({})).await;
    here.signer.state().keys.append(&mut there.signer.state().keys);
    let review = json!({"spec": {"token": token}});
    let review = here.admin.post("/apis/authentication.k8s.io/v1/tokenreviews", &review).await;
    // The signature is valid, but the two servers do not share a store.
    assert!(review.body["status"]["error"].as_str().unwrap().contains("\"bot\" is gone"), "{}", review.body);
    assert_eq!(here.published_ids().await, ["first", "second"]);
}

#[tokio::test]
async fn a_removed_key_ends_its_tokens_at_the_next_refresh_and_a_failure_does_not() {
    let issuer = Issuer::start(1).await;
    let token = issuer.token(json!({})).await;
    assert!(issuer.accepts(&token).await);
    issuer.signer.state().keys = vec![SignerKey::new("second")];
    until_reloaded(async || !issuer.accepts(&token).await).await;

    let token = issuer.token(json!({})).await;
    issuer.signer.state().fails = true;
    let fetches = issuer.signer.state().fetches;
    until_reloaded(async || issuer.signer.state().fetches > fetches).await;
    assert_eq!(issuer.request(json!({})).await.code, 500);
    assert!(issuer.accepts(&token).await);
}

#[tokio::test]
async fn a_signer_of_only_short_lived_tokens_is_refused() {
    let directory = tempfile::tempdir().unwrap();
    let socket = directory.path().join("signer.sock");
    let signer = TokenSigner::start(&socket).unwrap();
    signer.state().token_seconds_max = 599;
    let error = ExternalSigner::connect(socket.to_str().unwrap()).await.err().unwrap();
    assert!(error.to_string().contains("is 599s, but must be at least 600s"), "{error}");
}
