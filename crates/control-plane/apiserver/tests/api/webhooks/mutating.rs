//! Mutating webhooks: ordering and reinvocation.

use isopod_api::{Value, json};

use super::server::{Hook, Reply, allow, patch};
use super::{GROUP, MAPS, MUTATING, VALIDATING, cluster, configure, created, map, message, rule, webhook};

fn add(path: &str, value: impl Into<Value>) -> Value {
    json!({"op": "add", "path": path, "value": value.into()})
}

fn change(path: &str, request: &Value) -> Reply {
    let (object, data) = (&request["object"], &request["object"]["data"]);
    match path {
        // In two stages, of which the second needs the first.
        "/configmaps" if data["mutation-stage-1"] == "yes" => {
            patch(&json!([add("/data/mutation-stage-2", "yes")]))
        }
        "/configmaps" if data["mutation-start"] == "yes" => {
            patch(&json!([add("/data/mutation-stage-1", "yes")]))
        }
        "/pods" => patch(&json!([add(
            "/spec/initContainers",
            json!([{"name": "webhook-added-init-container", "image": "i", "resources": {}}])
        )])),
        "/count" => {
            let count = data["count"].as_str().map_or(0, str::len);
            patch(&json!([add("/data/count", "+".repeat(count + 1))]))
        }
        "/once" if data["once"].is_null() => patch(&json!([add("/data/once", "yes")])),
        "/move" => patch(&json!([add("/metadata/namespace", "kube-system")])),
        "/unknown" => patch(&json!([add("/unknown", "x"), add("/data/known", "x")])),
        "/wrong" => patch(&json!([add("/data", "x")])),
        "/nowhere" => patch(&json!([{"op": "remove", "path": "/data/nowhere"}])),
        "/any" => patch(&json!([add("/metadata/labels", json!({"any": "yes"}))])),
        _ if object.is_null() => allow(),
        _ => allow(),
    }
}

async fn hook() -> Hook {
    Hook::start(&["127.0.0.1"], change).await
}

#[tokio::test]
async fn mutating_webhooks_run_in_order() {
    let ((_server, caller), hook) = (cluster().await, hook().await);
    let maps = rule(&["CREATE"], "/configmaps");
    let unless =
        json!({"objectSelector": {"matchExpressions": [{"key": "skip-me", "operator": "DoesNotExist"}]}});
    let stage = |name: &str| webhook(name, &hook.client("/configmaps"), &maps, unless.clone());
    configure(&caller, MUTATING, "stages", json!([stage("stage-1"), stage("stage-2")])).await;
    let changed = created(&caller, MAPS, &map("a", "mutation-start", "yes")).await;
    let want = json!({"mutation-start": "yes", "mutation-stage-1": "yes", "mutation-stage-2": "yes"});
    assert_eq!(changed["data"], want);
    let mut skipped = map("b", "mutation-start", "yes");
    skipped["metadata"]["labels"] = json!({"skip-me": "true"});
    assert_eq!(created(&caller, MAPS, &skipped).await["data"], json!({"mutation-start": "yes"}));
    // A name that is generated is no reason to ask twice.
    hook.take("/configmaps");
    let unnamed = json!({"metadata": {"generateName": "x-"}, "data": {}});
    assert!(created(&caller, MAPS, &unnamed).await["metadata"]["name"].as_str().unwrap().starts_with("x-"));
    let asked = hook.take("/configmaps");
    assert_eq!(
        (asked.len(), &asked[0]["name"], &asked[0]["object"]["metadata"]["uid"]),
        (2, &json!(null), &json!(null))
    );
}

#[tokio::test]
async fn fields_added_by_a_webhook_are_defaulted() {
    let ((_server, caller), hook) = (cluster().await, hook().await);
    let pods = rule(&["CREATE"], "/pods");
    configure(&caller, MUTATING, "pods", json!([webhook("pods", &hook.client("/pods"), &pods, json!({}))]))
        .await;
    let pod = json!({"metadata": {"name": "p"}, "spec": {"containers": [{"name": "c", "image": "i"}]}});
    let pod = created(&caller, "/api/v1/namespaces/default/pods", &pod).await;
    let added = &pod["spec"]["initContainers"][0];
    assert_eq!(added["name"], "webhook-added-init-container");
    assert_eq!(
        (&added["terminationMessagePolicy"], &added["imagePullPolicy"]),
        (&json!("File"), &json!("Always"))
    );
}

#[tokio::test]
async fn if_needed_webhook_is_reinvoked_after_later_mutations() {
    let ((_server, caller), hook) = (cluster().await, hook().await);
    let maps = rule(&["CREATE"], "/configmaps");
    let one = |name: &str, path: &str, policy: &str| {
        webhook(name, &hook.client(path), &maps, json!({"reinvocationPolicy": policy}))
    };
    let webhooks = json!([
        one("eager", "/count", "IfNeeded"),
        one("lazy", "/count", "Never"),
        one("last", "/once", "Never")
    ]);
    configure(&caller, MUTATING, "counts", webhooks).await;
    let changed = created(&caller, MAPS, &map("a", "k", "v")).await;
    assert_eq!(changed["data"], json!({"k": "v", "count": "+++", "once": "yes"}));
}

#[tokio::test]
async fn invalid_or_forbidden_mutations_do_not_take_effect() {
    let ((_server, caller), hook) = (cluster().await, hook().await);
    let all = rule(&["*"], "/configmaps");
    let configured = async |path: &str| {
        let _ = caller.delete(&format!("{GROUP}/{MUTATING}"), &json!(null)).await;
        let more = json!({"sideEffects": "NoneOnDryRun"});
        configure(&caller, MUTATING, "one", json!([webhook("one", &hook.client(path), &all, more)])).await;
    };
    created(&caller, MAPS, &map("old", "k", "v")).await;
    for (path, want) in [
        ("/move", "the namespace of the provided object does not match the namespace sent on the request"),
        ("/wrong", "Internal error occurred: "),
        ("/nowhere", "Internal error occurred: "),
    ] {
        configured(path).await;
        let answer = caller.post(MAPS, &map("a", "k", "v")).await;
        assert!(answer.code >= 400 && message(&answer).starts_with(want), "{path}: {}", answer.body);
    }
    configured("/unknown").await;
    let pruned = created(&caller, MAPS, &map("a", "k", "v")).await;
    assert_eq!((&pruned["unknown"], &pruned["data"]["known"]), (&json!(null), &json!("x")));
    configured("/any").await;
    let refused = caller.delete(&format!("{MAPS}/old"), &json!(null)).await;
    let why = "admission webhook \"one.example.com\" attempted to modify the object, which is not supported for this operation";
    assert_eq!(message(&refused), format!("Internal error occurred: {why}"));

    // Configurations of webhooks are not changed by webhooks.
    let everything = rule(&["*"], "*/*");
    configure(
        &caller,
        MUTATING,
        "two",
        json!([webhook("two", &hook.client("/any"), &everything, json!({}))]),
    )
    .await;
    let own = configure(&caller, VALIDATING, "own", json!([])).await;
    assert_eq!(own["metadata"]["labels"], json!(null));
}
