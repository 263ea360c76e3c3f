//! Tests of list and watch against a scripted API server.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::sync::Arc;

use http::{Request, Response};
use isopod_api::identity::UserInfo;
use isopod_api::view::View;
use isopod_api::view::core::ConfigMap;
use isopod_api::{Value, json};
use kube::client::Body;
use parking_lot::Mutex;

use super::*;

/// Stands for a number that is out of range.
const UNDECODABLE: &str = "undecodable";

/// Returns scripted responses in order, and records each query.
#[derive(Clone, Default)]
struct Script {
    answers: Arc<Mutex<VecDeque<(u16, String)>>>,
    asked: Arc<Mutex<Vec<String>>>,
}

impl Script {
    fn list(&self, token: &str, version: &str, names: &[&str]) {
        let items: Vec<Value> = names.iter().map(|name| object(name, "1")).collect();
        let meta = json!({"continue": token, "resourceVersion": version});
        self.answer(200, &json!({"kind": "ConfigMapList", "metadata": meta, "items": items}).to_string());
    }

    fn watch(&self, events: &[(&str, Value)]) {
        let line = |(kind, object): &(&str, Value)| format!("{}\n", json!({"type": kind, "object": object}));
        self.answer(200, &events.iter().map(line).collect::<String>());
    }

    fn answer(&self, code: u16, body: &str) {
        self.answers.lock().push_back((code, body.replace(&format!("{UNDECODABLE:?}"), "1e999")));
    }

    fn client(&self) -> crate::Client {
        let script = self.clone();
        let service = tower::service_fn(move |request: Request<Body>| {
            let query = request.uri().query().unwrap_or_default().to_owned();
            script.asked.lock().push(query);
            let answer = script.answers.lock().pop_front();
            async move {
                // A request without a scripted response hangs.
                let Some((code, body)) = answer else { return std::future::pending().await };
                let body = http_body_util::Full::new(bytes::Bytes::from(body));
                Ok::<_, Infallible>(Response::builder().status(code).body(body).expect("a response"))
            }
        });
        crate::in_process(service, UserInfo::default())
    }

    /// The resource version or continue token of each request since the last call.
    fn requested_versions(&self) -> Vec<String> {
        let names = ["resourceVersion=", "continue="];
        let summary = |query: String| {
            let part = query.split('&').find(|part| names.iter().any(|name| part.starts_with(name)));
            part.unwrap_or("list").to_owned()
        };
        std::mem::take(&mut *self.asked.lock()).into_iter().map(summary).collect()
    }
}

fn object(name: &str, version: &str) -> Value {
    json!({"metadata": {"name": name, "resourceVersion": version}, "data": {"a": "b"}})
}

/// A summary of the next events.
async fn next_events(watch: &mut Watch<ConfigMap>, count: usize) -> Vec<String> {
    let mut out = Vec::new();
    for _ in 0..count {
        let name = |map: ConfigMap| map.metadata().name().to_owned();
        out.push(match watch.next().await {
            Ok(Event::Listing) => "listing".to_owned(),
            Ok(Event::Listed(map)) => format!("listed {}", name(map)),
            Ok(Event::Complete) => "complete".to_owned(),
            Ok(Event::Changed(map)) => format!("changed {}", name(map)),
            Ok(Event::Deleted(map)) => format!("deleted {}", name(map)),
            Err(_) => "error".to_owned(),
        });
    }
    out
}

#[tokio::test(start_paused = true)]
async fn paginated_list_is_followed_by_a_watch_that_resumes() {
    let script = Script::default();
    script.list("more", "7", &["a", "b"]);
    script.list("", "7", &["c"]);
    script.watch(&[
        ("ADDED", object("d", "8")),
        ("BOOKMARK", object("", "12")),
        ("DELETED", object("a", "13")),
    ]);
    // Ends at once, and in the middle of a line.
    script.answer(200, "{\"type\":\"MODIF");
    script.watch(&[("MODIFIED", object("d", "14"))]);
    let mut watch = Watch::<ConfigMap>::all(script.client());
    let expected =
        ["listing", "listed a", "listed b", "listed c", "complete", "changed d", "deleted a", "changed d"];
    assert_eq!(next_events(&mut watch, 8).await, expected);
    let versions = ["resourceVersion=7", "resourceVersion=13", "resourceVersion=13"];
    assert_eq!(script.requested_versions(), [&["list", "continue=more"][..], &versions].concat());
}

#[tokio::test(start_paused = true)]
async fn expired_resource_version_causes_a_relist() {
    let gone = json!({"kind": "Status", "status": "Failure", "reason": "Expired", "code": 410, "message": "too old"});
    let script = Script::default();
    script.list("", "7", &["a"]);
    script.watch(&[("ERROR", gone.clone())]);
    script.list("", "20", &["b"]);
    script.answer(410, &gone.to_string());
    script.list("", "30", &[]);
    let mut watch = Watch::<ConfigMap>::all(script.client());
    let expected = [
        "listing", "listed a", "complete", "error", "listing", "listed b", "complete", "error", "listing",
        "complete",
    ];
    assert_eq!(next_events(&mut watch, 10).await, expected);
    assert_eq!(
        script.requested_versions(),
        ["list", "resourceVersion=7", "list", "resourceVersion=20", "list"]
    );
}

#[tokio::test(start_paused = true)]
async fn failed_lists_are_retried_with_backoff() {
    let script = Script::default();
    for _ in 0..20 {
        script.answer(500, "no");
    }
    script.list("", "7", &["a"]);
    let mut watch = Watch::<ConfigMap>::object(script.client(), Some("ns"), "a");
    let begun = Instant::now();
    assert_eq!(next_events(&mut watch, 20).await, ["error"; 20]);
    let elapsed = begun.elapsed();
    assert!(elapsed > RETRY_MAX * 5 && elapsed < RETRY_MAX * 14, "{elapsed:?}");
    let map = watch.state().await.expect("a state").expect("an object");
    assert_eq!(map.metadata().name(), "a");
    assert!(script.asked.lock().iter().all(|query| query.contains("fieldSelector=metadata.name%3Da")));
}

#[tokio::test(start_paused = true)]
async fn silent_watch_connection_is_reopened() {
    let script = Script::default();
    script.list("", "7", &[]);
    let mut watch = Watch::<ConfigMap>::all(script.client());
    assert_eq!(next_events(&mut watch, 2).await, ["listing", "complete"]);
    // A silent watch whose body never ends.
    let (silent, lines) = tokio::io::duplex(1);
    let lines = tokio_util::compat::TokioAsyncReadCompatExt::compat(lines);
    let lines = Box::pin(futures::io::BufReader::new(lines));
    let open = Open {
        version: "9".to_owned(),
        lines,
        handover: Default::default(),
        line: Vec::new(),
        opened: Instant::now(),
        heard: Instant::now(),
    };
    watch.documents.state = State::Watching(open);
    script.watch(&[("ADDED", object("a", "10"))]);
    assert_eq!(next_events(&mut watch, 1).await, ["changed a"]);
    assert_eq!(script.requested_versions(), ["list", "resourceVersion=9"]);
    drop(silent);
}

#[tokio::test(start_paused = true)]
async fn undecodable_watch_event_causes_a_relist() {
    let script = Script::default();
    script.list("", "7", &[]);
    script.watch(&[("ADDED", json!({"metadata": {"resourceVersion": "8", "name": UNDECODABLE}}))]);
    script.list("", "9", &["a"]);
    let mut watch = Watch::<ConfigMap>::all(script.client());
    assert_eq!(next_events(&mut watch, 5).await, ["listing", "complete", "error", "listing", "listed a"]);
}

#[tokio::test(start_paused = true)]
async fn undecodable_list_is_retried_with_backoff() {
    let script = Script::default();
    let bad = json!({"metadata": {"resourceVersion": "7"}, "items": [{"metadata": {"name": UNDECODABLE}}]});
    for _ in 0..20 {
        script.answer(200, &bad.to_string());
    }
    let mut watch = Watch::<ConfigMap>::all(script.client());
    let begun = Instant::now();
    assert_eq!(next_events(&mut watch, 40).await, ["listing", "error"].repeat(20));
    assert!(begun.elapsed() > RETRY_MAX * 5);
}

#[tokio::test(start_paused = true)]
async fn a_metadata_informer_gets_no_annotations() {
    let annotated = |name: &str| {
        let mut object = object(name, "8");
        object["metadata"]["annotations"] = json!({"a": "b"});
        object
    };
    let script = Script::default();
    script.answer(200, &json!({"metadata": {"resourceVersion": "7"}, "items": [annotated("a")]}).to_string());
    script.watch(&[("ADDED", annotated("b"))]);
    let informers = crate::Informers::new(script.client(), Default::default());
    let resource = kube::core::ApiResource::erase::<k8s_openapi::api::core::v1::ConfigMap>(&());
    let informer = informers.metadata(&resource, crate::Scope::default());
    let mut changed = informer.subscribe();
    for name in ["a", "b"] {
        let metadata = informer.store().get(&changed.next().await).unwrap().metadata().clone();
        assert_eq!((metadata.name(), metadata.annotations().if_set()), (name, None));
    }
}
