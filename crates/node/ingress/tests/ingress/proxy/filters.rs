//! What the Gateway API's retries and filters do to requests.

use super::site::{
    backend, body, header, listener, post, post_chunked, respond, send, service, status, with_rule,
};
use super::{get, ok};
use serde_json::{Value, json};
use std::sync::atomic::{AtomicUsize, Ordering};

/// Gives `failure` to the first requests, and echoes the body of the others.
fn failing(times: usize, failure: String) -> impl Fn(&str) -> String + Send + Sync {
    let count = AtomicUsize::new(0);
    move |request| {
        if count.fetch_add(1, Ordering::SeqCst) < times { failure.clone() } else { ok(body(request)) }
    }
}

fn retry() -> Value {
    json!({"codes": [500], "attempts": 2, "backoff": "1ms"})
}

#[tokio::test]
async fn requests_are_retried_on_listed_statuses_and_resets() {
    for (times, failure, want, tries) in [
        (2, respond(500, ""), "200", 3),
        (3, respond(500, ""), "500", 3),
        (1, respond(503, ""), "503", 1),
        (2, String::new(), "200", 3),
        (3, String::new(), "503", 3),
    ] {
        let (at, mut seen) = backend(failing(times, failure.clone())).await;
        let proxy = with_rule(json!({"retry": retry()}), vec![service("web", &[at])]).await;
        assert_eq!(status(&post(&proxy, "data").await), want, "{times} {failure}");
        let bodies: Vec<_> = std::iter::from_fn(|| Some(body(&seen.try_recv().ok()?).to_owned())).collect();
        assert_eq!(bodies, vec!["data"; tries], "{times} {failure}");
    }
}

#[tokio::test]
async fn a_streamed_body_is_sent_once() {
    let (at, seen) = backend(|_| respond(500, "")).await;
    let proxy = with_rule(json!({"retry": retry()}), vec![service("web", &[at])]).await;
    assert_eq!(status(&post(&proxy, &"x".repeat(100_000)).await), "500");
    assert_eq!(status(&post_chunked(&proxy, &["x"]).await), "500");
    assert_eq!(seen.len(), 2);
}

#[tokio::test]
async fn backend_timeout_is_retried_and_request_timeout_ends_retries() {
    // An incomplete head leaves the proxy waiting.
    let (at, _) = backend(failing(1, "HTTP/1.1".into())).await;
    let rule = json!({"retry": retry(), "timeouts": {"backendRequest": "1s"}});
    assert_eq!(status(&get(&with_rule(rule, vec![service("web", &[at])]).await, "/").await), "200");

    let (at, _) = backend(failing(1, respond(500, ""))).await;
    let rule =
        json!({"retry": {"codes": [500], "attempts": 2, "backoff": "1h"}, "timeouts": {"request": "200ms"}});
    assert_eq!(status(&get(&with_rule(rule, vec![service("web", &[at])]).await, "/").await), "504");
}

fn mirror(name: &str, percent: u32) -> Value {
    json!({"type": "RequestMirror", "requestMirror": {"backendRef": {"name": name, "port": 80}, "percent": percent}})
}

#[tokio::test]
async fn mirrors_get_request_copies_without_affecting_the_response() {
    let (web, _) = backend(|request| ok(body(request))).await;
    let ((copy, mut copies), (never, none)) = (backend(|_| respond(500, "")).await, backend(ok).await);
    let deaf = listener().await;
    let services = vec![
        service("web", &[web]),
        service("copy", &[copy]),
        service("never", &[never]),
        service("deaf", &[deaf.local_addr().unwrap()]),
    ];
    let edit = json!({"type": "RequestHeaderModifier", "requestHeaderModifier": {"set": [{"name": "x-a", "value": "1"}]}});
    let filters = [edit, mirror("deaf", 100), mirror("never", 0), mirror("copy", 100), mirror("gone", 100)];
    let proxy = with_rule(json!({"filters": filters}), services).await;
    let large = "0123456789".repeat(100_000);
    for (response, sent) in [
        (get(&proxy, "/").await, ""),
        (post(&proxy, &large).await, &large),
        (post_chunked(&proxy, &["one", "two"]).await, "onetwo"),
    ] {
        assert!(status(&response) == "200" && body(&response) == sent);
    }
    let mut bodies = Vec::new();
    for _ in 0..3 {
        let copy = copies.recv().await.unwrap();
        assert_eq!((header(&copy, "x-a"), header(&copy, "host")), (Some("1"), Some("a.com")));
        bodies.push(body(&copy).to_owned());
    }
    bodies.sort();
    assert!(bodies == ["", &large, "onetwo"] && none.is_empty());
}

#[tokio::test]
async fn the_proxy_answers_preflight_requests() {
    let (at, seen) = backend(|_| respond(200, "access-control-allow-origin: *\r\n")).await;
    let cors = json!({"allowOrigins": ["https://*.b.com"], "allowMethods": ["*"], "allowCredentials": true});
    let proxy =
        with_rule(json!({"filters": [{"type": "CORS", "cors": cors}]}), vec![service("web", &[at])]).await;
    let preflight = ["origin: https://x.b.com", "access-control-request-method: PUT"];
    let response = send(&proxy, "OPTIONS /", &preflight, "").await;
    assert_eq!((status(&response), header(&response, "access-control-allow-methods")), ("204", Some("PUT")));
    assert!(seen.is_empty());
    for (origin, allowed) in [("https://x.b.com", true), ("https://c.com", false)] {
        let response = send(&proxy, "GET /", &[&format!("origin: {origin}")], "").await;
        assert_eq!(header(&response, "access-control-allow-origin"), allowed.then_some(origin));
    }
}

#[tokio::test]
async fn backend_ref_filters_rewrite_and_redirect() {
    let web = service("web", &[backend(ok).await.0]);
    let path = json!({"type": "ReplacePrefixMatch", "replacePrefixMatch": "/new"});
    let through = async |filter: Value| {
        let rule = json!({
            "matches": [{"path": {"type": "PathPrefix", "value": "/old"}}],
            "backendRefs": [{"name": "web", "port": 80, "filters": [filter]}],
        });
        get(&with_rule(rule, vec![web.clone()]).await, "/old/x?q").await
    };
    let rewritten =
        through(json!({"type": "URLRewrite", "urlRewrite": {"hostname": "b.com", "path": path}})).await;
    assert!(body(&rewritten).starts_with("GET /new/x?q "), "{rewritten}");
    assert_eq!(header(body(&rewritten), "host"), Some("b.com"));
    let redirected = through(json!({"type": "RequestRedirect", "requestRedirect": {"path": path}})).await;
    assert_eq!((status(&redirected), header(&redirected, "location")), ("302", Some("http://a.com/new/x?q")));
}
