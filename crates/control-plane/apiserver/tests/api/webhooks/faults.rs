//! Failing webhooks and their effect on waiting requests.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use http::StatusCode;
use isopod_api::{Value, json};

use super::server::{Hook, Reply, allow};
use super::{GROUP, MAPS, VALIDATING, cluster, configure, created, map, message, rule, webhook};

fn misbehave(path: &str, _: &Value) -> Reply {
    match path {
        "/never" => Reply::Never,
        "/garbage" => Reply::Raw(StatusCode::OK, "", b"<html>".to_vec()),
        "/large" => Reply::Raw(StatusCode::OK, "", vec![b' '; 10 << 20]),
        "/redirect" => Reply::Raw(StatusCode::TEMPORARY_REDIRECT, "/allow", Vec::new()),
        "/broken" => Reply::Raw(StatusCode::INTERNAL_SERVER_ERROR, "", b"out of order".to_vec()),
        "/lost" => Reply::Raw(StatusCode::NOT_FOUND, "", Vec::new()),
        "/other" => {
            Reply::Raw(StatusCode::OK, "", b"{\"response\":{\"uid\":\"1\",\"allowed\":true}}".to_vec())
        }
        _ => allow(),
    }
}

#[tokio::test]
async fn failed_webhook_calls_are_reported_with_upstream_messages() {
    let ((_server, caller), hook) = (cluster().await, Hook::start(&["127.0.0.1"], misbehave).await);
    let maps = rule(&["CREATE"], "/configmaps");
    let mut untrusted = hook.client("/allow");
    untrusted["caBundle"] = Hook::start(&["127.0.0.1"], misbehave).await.bundle.into();
    let mut misnamed = hook.client("/allow");
    misnamed["url"] = format!("https://localhost:{}/allow", hook.port).into();
    // Nobody listens there any more.
    let closed = isopod_testkit::reserved_address();
    for (client, want) in [
        (hook.client("/never"), "context deadline exceeded"),
        (hook.client("/garbage"), "json parse error"),
        (hook.client("/large"), "the answer is larger than"),
        (hook.client("/redirect"), "the server responded with the status code 307"),
        (
            hook.client("/broken"),
            "an error on the server (\"out of order\") has prevented the request from succeeding",
        ),
        (hook.client("/lost"), "the server could not find the requested resource"),
        (hook.client("/other"), "received invalid webhook response: expected response.uid="),
        (untrusted, "x509: certificate signed by unknown authority"),
        (misnamed, "x509: certificate is valid for 127.0.0.1, not localhost"),
        (json!({"url": format!("https://{closed}/")}), "connection refused"),
    ] {
        let seconds = if want == "context deadline exceeded" { 1 } else { 30 };
        let configured = |policy: &str| {
            json!([webhook(
                "one",
                &client,
                &maps,
                json!({"failurePolicy": policy, "timeoutSeconds": seconds})
            )])
        };
        configure(&caller, VALIDATING, "one", configured("Fail")).await;
        let failed = caller.post(MAPS, &map("a", "k", "v")).await;
        assert_eq!((failed.code, &failed.body["reason"]), (500, &json!("InternalError")), "{}", failed.body);
        let start = "Internal error occurred: failed calling webhook \"one.example.com\": ";
        assert!(message(&failed).to_lowercase().contains(&want.to_lowercase()), "{want}: {}", failed.body);
        assert!(message(&failed).starts_with(start), "{}", failed.body);

        let uri = format!("{GROUP}/{VALIDATING}/one");
        let open = json!({"webhooks": configured("Ignore")});
        assert_eq!(caller.patch(&uri, "merge-patch+json", &open).await.code, 200);
        created(&caller, MAPS, &map("a", "k", "v")).await;
        caller.delete(&format!("{MAPS}/a"), &json!(null)).await;
        caller.delete(&uri, &json!(null)).await;
    }
}

#[tokio::test]
async fn request_timeout_cuts_a_webhook_call_short() {
    let ((_server, caller), hook) = (cluster().await, Hook::start(&["127.0.0.1"], misbehave).await);
    let maps = rule(&["CREATE"], "/configmaps");
    for policy in ["Ignore", "Fail"] {
        let patient = json!({"timeoutSeconds": 30, "failurePolicy": policy});
        configure(
            &caller,
            VALIDATING,
            "one",
            json!([webhook("one", &hook.client("/never"), &maps, patient)]),
        )
        .await;
        let started = Instant::now();
        let late = caller.post(&format!("{MAPS}?timeout=1s"), &map("a", "k", "v")).await;
        let start = "Timeout: the server was unable to return a response in the time allotted";
        assert!(late.code == 504 && message(&late).starts_with(start), "{policy}: {}", late.body);
        assert!(started.elapsed() < Duration::from_secs(20));
        caller.delete(&format!("{GROUP}/{VALIDATING}/one"), &json!(null)).await;
    }
}

#[tokio::test]
async fn dry_run_calls_a_webhook_without_side_effects() {
    let ((_server, caller), hook) = (cluster().await, Hook::start(&["127.0.0.1"], misbehave).await);
    let maps = rule(&["CREATE"], "/configmaps");
    configure(&caller, VALIDATING, "one", json!([webhook("one", &hook.client("/dry"), &maps, json!({}))]))
        .await;
    created(&caller, &format!("{MAPS}?dryRun=All"), &map("a", "k", "v")).await;
    assert_eq!(hook.take("/dry").len(), 1);
}

#[tokio::test]
async fn webhook_connections_are_reused() {
    let ((_server, caller), hook) = (cluster().await, Hook::start(&["127.0.0.1"], misbehave).await);
    let maps = rule(&["CREATE"], "/configmaps");
    configure(&caller, VALIDATING, "one", json!([webhook("one", &hook.client("/allow"), &maps, json!({}))]))
        .await;
    for n in 0..10 {
        created(&caller, MAPS, &map(&format!("a{n}"), "k", "v")).await;
    }
    assert_eq!((hook.take("/allow").len(), hook.connections.load(Ordering::Relaxed)), (10, 1));
}
