//! `/healthz`, `/livez` and `/readyz`, check by check.
#![allow(clippy::unwrap_used, reason = "a failed step fails the test")]

use isopod_apiserver::ApiServer;

use crate::support::memory_store::MemoryStore;
use crate::support::{Caller, guarded_config, server};

/// The names on the lines of an answer.
async fn checks(caller: &Caller, path: &str) -> Vec<String> {
    let answer = String::from_utf8(caller.get(path).await.bytes).unwrap();
    let names = answer.lines().filter_map(|line| line.strip_prefix("[+]")?.strip_suffix(" ok"));
    names.map(str::to_owned).collect()
}

#[tokio::test]
async fn checks_have_the_names_of_upstream() {
    let server = server().await;
    let caller = Caller::new(&server);
    let (live, ready) = (checks(&caller, "/livez?verbose").await, checks(&caller, "/readyz?verbose").await);
    assert_eq!(checks(&caller, "/healthz?verbose").await, live);
    for name in [
        "ping",
        "etcd",
        "poststarthook/start-apiserver-admission-initializer",
        "poststarthook/crd-informer-synced",
        "poststarthook/rbac/bootstrap-roles",
        "poststarthook/scheduling/bootstrap-system-priority-classes",
        "poststarthook/storage-readiness",
        "autoregister-completion",
    ] {
        assert!(live.iter().any(|known| known == name), "{name}");
        assert_eq!(caller.get(&format!("/livez/{name}")).await.bytes, b"ok", "{name}");
    }
    let more: Vec<&String> = ready.iter().filter(|name| !live.contains(name)).collect();
    assert_eq!(more, ["etcd-readiness", "informer-sync", "shutdown"]);
    assert_eq!(caller.get("/livez/shutdown").await.code, 404);
}

#[tokio::test]
async fn checks_can_be_excluded_by_query_parameter() {
    let server = server().await;
    let answer = Caller::new(&server).get("/livez?verbose&exclude=etcd&exclude=x").await;
    let text = String::from_utf8(answer.bytes).unwrap();
    assert!(text.contains("[+]etcd excluded: ok\n"), "{text}");
    assert!(text.contains("warn: some health checks cannot be excluded: no matches for \"x\"\n"), "{text}");
}

#[tokio::test]
async fn results_are_published_as_slis() {
    let server = server().await;
    let caller = Caller::new(&server);
    assert_eq!(caller.get("/livez").await.code, 200);
    let text = String::from_utf8(caller.get("/metrics/slis").await.bytes).unwrap();
    for line in [
        "kubernetes_healthcheck{name=\"ping\",type=\"livez\"} 1\n",
        "kubernetes_healthchecks_total{name=\"ping\",status=\"success\",type=\"livez\"} ",
        "\nprocess_start_time_seconds ",
    ] {
        assert!(text.contains(line), "{line} in {text}");
    }
}

#[tokio::test]
async fn unknown_apis_are_unavailable_until_the_server_has_started() {
    let server = ApiServer::new(guarded_config(), MemoryStore::new()).await.unwrap();
    let caller = Caller::new(&server);
    let paths = ["/apis/example.com", "/apis/example.com/v1", "/apis/example.com/v1/widgets/a"];
    for path in paths {
        assert_eq!(caller.get(path).await.code, 503, "{path}");
    }
    server.start().await.unwrap();
    for path in paths {
        assert_eq!(caller.get(path).await.code, 404, "{path}");
    }
}
