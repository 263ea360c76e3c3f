//! Webhook token authentication, including misbehaving webhooks.
#![allow(clippy::unwrap_used, reason = "a failed step fails the test")]

use std::sync::Arc;
use std::time::Duration;

use http_body_util::{BodyExt as _, Full};
use isopod_api::{Value, json};
use isopod_apiserver::ApiServer;
use isopod_apiserver::authn::webhook::TokenWebhook;

use crate::support::reviewer::{MockMode, Reviewer};
use crate::support::{Caller, guarded_server_with};

const REVIEWS: &str = "/apis/authentication.k8s.io/v1";
/// Audience of the server.
const OWN: &str = "https://kubernetes.default.svc";

/// Tokens are `NAME-token`, or `NAME-token-AUDIENCE`.
fn authenticate(spec: &Value) -> Value {
    let token = spec["token"].as_str().unwrap();
    match token.split_once("-token") {
        Some((name, audience)) => json!({
            "authenticated": true,
            "user": {"username": name, "uid": "7", "groups": ["dev"], "extra": {"team": ["a"]}},
            "audiences": audience.strip_prefix('-').map(|audience| [audience]),
        }),
        None => json!({"authenticated": false}),
    }
}

async fn server(webhook: &Reviewer, version: &str, age_max: Duration) -> Arc<ApiServer> {
    let webhook = TokenWebhook::new(&webhook.kubeconfig(), version, age_max).unwrap();
    guarded_server_with(|config| config.authentication.webhook = Some(webhook)).await
}

/// The user that the server authenticates a token as, or the error code.
async fn whoami(server: &Arc<ApiServer>, token: &str) -> Result<Value, u16> {
    let request = http::Request::post(format!("{REVIEWS}/selfsubjectreviews"))
        .header("authorization", format!("Bearer {token}"))
        .header("content-type", "application/json");
    let body = Full::new("{}".into()).map_err(|never| match never {}).boxed_unsync();
    let answer = Arc::clone(server).handle(request.body(body).unwrap()).await;
    let code = answer.status().as_u16();
    let body = answer.into_body().collect().await.unwrap().to_bytes();
    let body: Value = serde_json::from_slice(&body).unwrap();
    if code == 201 { Ok(body["status"]["userInfo"].clone()) } else { Err(code) }
}

#[tokio::test]
async fn webhook_authenticates_tokens_and_its_responses_are_cached() {
    let webhook = Reviewer::start(authenticate).await;
    for version in ["v1", "v1beta1"] {
        let server = server(&webhook, version, Duration::from_secs(600)).await;
        let ann = json!({"username": "ann", "uid": "7", "groups": ["dev", "system:authenticated"], "extra": {"team": ["a"]}});
        for _ in 0..2 {
            assert_eq!(whoami(&server, "ann-token").await, Ok(ann.clone()));
            assert_eq!(whoami(&server, "nobody's").await, Err(401));
        }
        let asked = webhook.take();
        assert_eq!(asked.len(), 2, "answers count for a while: {asked:?}");
        assert_eq!(asked[0]["apiVersion"], format!("authentication.k8s.io/{version}"));
        assert_eq!(asked[0]["spec"], json!({"token": "ann-token", "audiences": [OWN]}));
        assert_eq!(whoami(&server, &format!("ann-token-{OWN}")).await, Ok(ann));
        assert_eq!(whoami(&server, "ann-token-elsewhere").await, Err(401), "it is for others");

        // A TokenReview returns the same user.
        let review = async |token: &str, audiences: Value| {
            let review = json!({"spec": {"token": token, "audiences": audiences}});
            let answer = Caller::new(&server).post(&format!("{REVIEWS}/tokenreviews"), &review).await;
            assert_eq!(answer.code, 201, "{}", answer.body);
            (answer.body["status"]["user"]["username"].clone(), answer.body["status"]["audiences"].clone())
        };
        assert_eq!(review("bob-token-vault", json!(["vault", "x"])).await, (json!("bob"), json!(["vault"])));
        assert_eq!(review("bob-token-vault", json!(["x"])).await, (Value::Null, Value::Null));
        server.stop();
        webhook.take();
    }
}

#[tokio::test]
async fn hanging_webhook_does_not_block_cached_or_service_account_tokens() {
    let webhook = Reviewer::start(authenticate).await;
    let server = server(&webhook, "v1", Duration::from_secs(600)).await;
    assert!(whoami(&server, "ann-token").await.is_ok());
    let admin = Caller::new(&server);
    let accounts = "/api/v1/namespaces/default/serviceaccounts";
    assert_eq!(admin.post(accounts, &json!({"metadata": {"name": "bot"}})).await.code, 201);
    let issued = admin.post(&format!("{accounts}/bot/token"), &json!({"spec": {}})).await;
    let bot = issued.body["status"]["token"].as_str().unwrap();

    webhook.take();
    webhook.manner.send_replace(MockMode::Hangs);
    let waiting: Vec<_> = (0..3)
        .map(|_| {
            let server = Arc::clone(&server);
            tokio::spawn(async move { whoami(&server, "bob-token").await })
        })
        .collect();
    while webhook.asked() == 0 {
        tokio::task::yield_now().await;
    }
    assert_eq!(whoami(&server, "ann-token").await.unwrap()["username"], "ann", "he is known");
    let name = whoami(&server, bot).await.unwrap()["username"].clone();
    assert_eq!(name, "system:serviceaccount:default:bot");
    assert!(waiting.iter().all(|one| !one.is_finished()));

    webhook.manner.send_replace(MockMode::Well);
    for one in waiting {
        assert_eq!(one.await.unwrap().unwrap()["username"], "bob");
    }
    assert_eq!(webhook.take().len(), 1, "who brings the same token waits for the same answer");
    server.stop();
}

#[tokio::test]
async fn webhook_failure_gives_401_and_is_not_cached() {
    let webhook = Reviewer::start(authenticate).await;
    let server = server(&webhook, "v1", Duration::from_secs(600)).await;
    // A closed connection may have been stale, so a new one is tried.
    for (manner, asked_max) in
        [(MockMode::Garbage, 1), (MockMode::Dies, 2), (MockMode::Fails(403), 1), (MockMode::Fails(503), 1)]
    {
        webhook.manner.send_replace(manner);
        assert_eq!(whoami(&server, "ann-token").await, Err(401), "{manner:?}");
        assert!((1..=asked_max).contains(&webhook.take().len()), "{manner:?}");
    }
    // Transient failures are retried.
    webhook.manner.send_replace(MockMode::Fails(500));
    let waiting = {
        let server = Arc::clone(&server);
        tokio::spawn(async move { whoami(&server, "ann-token").await })
    };
    while webhook.asked() == 0 {
        tokio::task::yield_now().await;
    }
    webhook.manner.send_replace(MockMode::Well);
    assert_eq!(waiting.await.unwrap().unwrap()["username"], "ann");
    server.stop();
}

#[tokio::test]
async fn a_credential_plugin_runs_again_after_the_webhook_refuses_its_token() {
    let webhook = Reviewer::start(authenticate).await;
    let (path, version) = (webhook.kubeconfig(), "client.authentication.k8s.io/v1");
    let runs = path.with_file_name("runs");
    let output =
        json!({"apiVersion": version, "kind": "ExecCredential", "status": {"token": "from-kubeconfig"}});
    let script = format!("echo >> {}; echo '{output}'", runs.display());
    let mut kubeconfig = Value::from_json(&std::fs::read(&path).unwrap()).unwrap();
    kubeconfig["users"][0]["user"] = json!({"exec": {"apiVersion": version, "command": "sh", "args": ["-c", script], "interactiveMode": "Never"}});
    std::fs::write(&path, kubeconfig.to_string()).unwrap();
    let tokens = TokenWebhook::new(&path, "v1", Duration::ZERO).unwrap();
    let server = guarded_server_with(|config| config.authentication.webhook = Some(tokens)).await;
    for (mode, is_accepted, count) in
        [(MockMode::Well, true, 1), (MockMode::Fails(401), false, 1), (MockMode::Well, true, 2)]
    {
        webhook.manner.send_replace(mode);
        assert_eq!(whoami(&server, "ann-token").await.is_ok(), is_accepted);
        assert_eq!(std::fs::read(&runs).unwrap().len(), count, "{mode:?}");
    }
    server.stop();
}
