//! Query options that all resources share.
#![allow(clippy::unwrap_used, reason = "a failed step fails the test")]

use std::time::Duration;

use isopod_api::{Value, json};
use isopod_apiserver::Config;

use crate::support::memory_store::MemoryStore;
use crate::support::watch::Watch;
use crate::support::{Caller, config, server, server_of};

const MAPS: &str = "/api/v1/namespaces/default/configmaps";

/// A server with the ConfigMaps `a` and `b`, whose watches end after their initial events.
async fn with_short_watches() -> Caller {
    let config = Config { watch_timeout_min: Duration::ZERO, ..config() };
    let caller = Caller::new(&server_of(config, MemoryStore::new(), |_| {}).await);
    for name in ["a", "b"] {
        assert_eq!(caller.post(MAPS, &json!({"metadata": {"name": name}})).await.code, 201);
    }
    caller
}

fn events(bytes: &[u8]) -> Vec<Value> {
    std::str::from_utf8(bytes).unwrap().lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

#[tokio::test]
async fn only_the_first_table_of_a_watch_has_columns() {
    let accept = [("accept", "application/json;as=Table;v=v1;g=meta.k8s.io")];
    let path = format!("{MAPS}?watch&allowWatchBookmarks");
    let watched = with_short_watches().await.send("GET", &path, &accept, Vec::new()).await;
    let has_columns = |event: &Value| event["object"]["columnDefinitions"].is_array();
    assert_eq!(events(&watched.bytes).iter().map(has_columns).collect::<Vec<_>>(), [true, false, false]);
}

#[tokio::test]
async fn a_watch_ends_with_a_bookmark_past_the_events_that_it_has_skipped() {
    let caller = with_short_watches().await;
    let query = "fieldSelector=metadata.name%3Dother&allowWatchBookmarks=true";
    let mut watch = Watch::open(&caller, MAPS, query).await;
    assert_eq!(watch.next().await.0, "BOOKMARK");
    let created = caller.post(MAPS, &json!({"metadata": {"name": "c"}})).await.body;
    // A list waits until the cache has the write.
    assert_eq!(caller.get(MAPS).await.code, 200);
    let (kind, version) = watch.next().await;
    let written: i64 = created["metadata"]["resourceVersion"].as_str().unwrap().parse().unwrap();
    assert!(kind == "BOOKMARK" && version >= written, "{kind} at {version}, written at {written}");
}

#[tokio::test]
async fn the_selector_of_a_named_watch_must_name_the_object() {
    let caller = with_short_watches().await;
    let watch = "/api/v1/watch/namespaces/default/configmaps/a?fieldSelector=";
    for (selector, count) in
        [("", 1), ("metadata.name%3Da", 1), ("metadata.name%3Da,metadata.namespace%3Dx", 0)]
    {
        assert_eq!(events(&caller.get(&format!("{watch}{selector}")).await.bytes).len(), count, "{selector}");
    }
    assert_eq!(caller.get(&format!("{watch}metadata.name%3Db")).await.code, 400);
}

#[tokio::test]
async fn an_invalid_timeout_is_refused_unless_the_request_is_long_running() {
    let caller = with_short_watches().await;
    let refused = caller.get("/version?timeout=invalid").await;
    let message = "invalid timeout specified in the request URL - time: invalid duration \"invalid\"";
    assert_eq!((refused.code, &refused.body["message"]), (400, &json!(message)));
    assert_eq!(caller.get(&format!("{MAPS}?watch=1&timeout=invalid")).await.code, 200);
}

#[tokio::test]
async fn a_resource_version_is_refused_only_when_the_object_is_stored() {
    let caller = Caller::new(&server().await);
    let map = |name: &str| json!({"metadata": {"name": name, "resourceVersion": "7"}});
    assert_eq!(caller.post(MAPS, &map("not valid")).await.code, 422);
    assert_eq!(caller.post(&format!("{MAPS}?dryRun=All"), &map("a")).await.code, 201);
    assert_eq!(caller.post(MAPS, &map("a")).await.code, 500);
    assert_eq!(caller.get(&format!("{MAPS}/a")).await.code, 404);
}

#[tokio::test]
async fn orphan_dependents_is_read_from_the_query() {
    let caller = with_short_watches().await;
    let deleted = caller.delete(&format!("{MAPS}/a?orphanDependents=true"), &Value::Null).await;
    assert_eq!(deleted.body["metadata"]["finalizers"], json!(["orphan"]));
}

#[tokio::test]
async fn a_continue_token_is_checked_before_the_resource_version() {
    let caller = with_short_watches().await;
    let first = caller.get(&format!("{MAPS}?limit=1")).await.body;
    for (token, want) in [
        ("x", "continue key is not valid"),
        (
            first["metadata"]["continue"].as_str().unwrap(),
            "resource version is not allowed when using continue",
        ),
        ("", "invalid resource version"),
    ] {
        let refused = caller.get(&format!("{MAPS}?continue={token}&resourceVersion=abc")).await;
        assert!(
            refused.code == 400 && refused.body["message"].as_str().unwrap().contains(want),
            "{}",
            refused.body
        );
    }
}
