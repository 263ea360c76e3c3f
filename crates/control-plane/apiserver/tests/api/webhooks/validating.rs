//! Validating webhooks: denial of each operation, and exempt requests.

use isopod_api::json;

use super::server::{Hook, Reply, allow, deny};
use super::{GROUP, MAPS, VALIDATING, cluster, configure, created, map, message, rule, webhook};
use crate::support::Caller;
use crate::support::extension::{ADDRESS, in_network_namespace};

const PODS: &str = "/api/v1/namespaces/default/pods";

fn validate(path: &str, request: &isopod_api::Value) -> Reply {
    let object = &request["object"];
    match path {
        "/configmaps" if object["data"]["webhook-e2e-test"] == "webhook-disallow" => {
            deny("the configmap contains unwanted key and value")
        }
        "/attach" if object["kind"] == "PodAttachOptions" && object["stdin"] == true => {
            deny("attaching is not allowed")
        }
        "/crd" if object["metadata"]["labels"]["unwanted"] == "yes" => {
            deny("the crd contains unwanted label")
        }
        "/deny" => deny("never"),
        "/pays" => {
            Reply::Review(json!({"allowed": false, "warnings": ["dear"], "auditAnnotations": {"a": "b"},
            "status": {"code": 402, "reason": "Own", "message": "pay", "details": {"name": "x"}}}))
        }
        "/warns" => Reply::Review(json!({"allowed": true, "warnings": ["careful"]})),
        _ => allow(),
    }
}

async fn hook() -> Hook {
    Hook::start(&["127.0.0.1", "hook.default.svc"], validate).await
}

#[tokio::test]
async fn webhook_denial_applies_to_create_update_patch_and_apply() {
    let ((_server, caller), hook) = (cluster().await, hook().await);
    let unless = json!({"namespaceSelector":
        {"matchExpressions": [{"key": "skip-webhook-admission", "operator": "NotIn", "values": ["yes"]}]}});
    let maps = rule(&["CREATE", "UPDATE"], "/configmaps");
    let webhooks = json!([webhook("maps", &hook.client("/configmaps"), &maps, unless)]);
    configure(&caller, VALIDATING, "judge", webhooks).await;

    let (bad, good) = (map("bad", "webhook-e2e-test", "webhook-disallow"), map("good", "admit", "this"));
    let refused = caller.post(MAPS, &bad).await;
    let want = "admission webhook \"maps.example.com\" denied the request: the configmap contains unwanted key and value";
    assert_eq!((refused.code, message(&refused)), (400, want));
    let stored = created(&caller, MAPS, &good).await;

    let good_uri = format!("{MAPS}/good");
    let mut changed = stored.clone();
    changed["data"] = bad["data"].clone();
    assert_eq!(message(&caller.put(&good_uri, &changed).await), want);
    for kind in ["merge-patch+json", "strategic-merge-patch+json"] {
        let patched = caller.patch(&good_uri, kind, &json!({"data": bad["data"]})).await;
        assert_eq!(message(&patched), want, "{kind}");
    }
    let applied =
        json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "good"}, "data": bad["data"]});
    assert_eq!(message(&caller.apply(&good_uri, "me", &applied).await), want);

    let namespace = json!({"metadata": {"name": "exempt", "labels": {"skip-webhook-admission": "yes"}}});
    created(&caller, "/api/v1/namespaces", &namespace).await;
    created(&caller, "/api/v1/namespaces/exempt/configmaps", &bad).await;
}

#[tokio::test]
async fn admission_request_carries_user_operation_options_and_objects() {
    let ((server, _), hook) = (cluster().await, hook().await);
    let caller = Caller::of(&server, "jane", &["system:masters"]);
    let all = rule(&["*"], "/configmaps");
    configure(&caller, VALIDATING, "judge", json!([webhook("maps", &hook.client("/all"), &all, json!({}))]))
        .await;
    created(&caller, &format!("{MAPS}?fieldManager=me&dryRun=All"), &map("a", "k", "v")).await;
    let asked = hook.take("/all").remove(0);
    let kind = json!({"group": "", "version": "v1", "kind": "ConfigMap"});
    let resource = json!({"group": "", "version": "v1", "resource": "configmaps"});
    for (field, want) in [
        ("kind", &kind),
        ("requestKind", &kind),
        ("resource", &resource),
        ("requestResource", &resource),
        ("name", &json!("a")),
        ("namespace", &json!("default")),
        ("operation", &json!("CREATE")),
        ("oldObject", &json!(null)),
        ("dryRun", &json!(true)),
        (
            "options",
            &json!({"kind": "CreateOptions", "apiVersion": "meta.k8s.io/v1", "dryRun": ["All"], "fieldManager": "me"}),
        ),
    ] {
        assert_eq!(&asked[field], want, "{field}");
    }
    assert_eq!(asked["userInfo"]["username"], "jane");
    assert_eq!((&asked["object"]["kind"], &asked["object"]["data"]["k"]), (&json!("ConfigMap"), &json!("v")));

    created(&caller, MAPS, &map("a", "k", "v")).await;
    created(&caller, MAPS, &map("b", "k", "v")).await;
    hook.take("/all");
    caller.delete(&format!("{MAPS}/a"), &json!({"propagationPolicy": "Background"})).await;
    caller.delete(MAPS, &json!(null)).await;
    let deleted = hook.take("/all");
    let names: Vec<_> = deleted.iter().map(|asked| &asked["oldObject"]["metadata"]["name"]).collect();
    assert_eq!(names, ["a", "b"]);
    assert_eq!(
        (&deleted[0]["object"], &deleted[0]["options"]["propagationPolicy"]),
        (&json!(null), &json!("Background"))
    );
}

#[tokio::test]
async fn subresource_requests_are_reviewed_with_their_own_kinds() {
    let ((_server, caller), hook) = (cluster().await, hook().await);
    let webhooks = json!([
        webhook("attach", &hook.client("/attach"), &rule(&["CONNECT"], "/pods/attach"), json!({})),
        webhook("subresources", &hook.client("/sub"), &rule(&["*"], "*/*/*"), json!({"objectSelector": {}})),
    ]);
    configure(&caller, VALIDATING, "judge", webhooks).await;
    let pod = json!({"metadata": {"name": "p"}, "spec": {"containers": [{"name": "c", "image": "i"}]}});
    created(&caller, PODS, &pod).await;
    let binding = json!({"metadata": {"name": "p"}, "target": {"kind": "Node", "name": "n"}});
    created(&caller, &format!("{PODS}/p/binding"), &binding).await;
    let refused = caller.post(&format!("{PODS}/p/attach?stdin=true&stdout=true"), &json!(null)).await;
    assert_eq!(
        message(&refused),
        "admission webhook \"attach.example.com\" denied the request: attaching is not allowed"
    );
    created(&caller, &format!("{PODS}/p/eviction"), &json!({"metadata": {"name": "p"}})).await;

    let template = json!({"metadata": {"labels": {"a": "b"}}, "spec": pod["spec"]});
    let deployment = json!({"metadata": {"name": "d"}, "spec": {"replicas": 1,
        "selector": {"matchLabels": {"a": "b"}}, "template": template}});
    created(&caller, "/apis/apps/v1/namespaces/default/deployments", &deployment).await;
    let scale = "/apis/apps/v1/namespaces/default/deployments/d/scale";
    assert_eq!(caller.patch(scale, "merge-patch+json", &json!({"spec": {"replicas": 3}})).await.code, 200);

    let asked = hook.take("/sub");
    let of =
        |sub: &str| asked.iter().find(|asked| asked["subResource"] == sub).unwrap_or_else(|| panic!("{sub}"));
    for (sub, kind, operation) in [
        ("binding", "Binding", "CREATE"),
        ("attach", "PodAttachOptions", "CONNECT"),
        ("eviction", "Eviction", "CREATE"),
        ("scale", "Scale", "UPDATE"),
    ] {
        let asked = of(sub);
        assert_eq!((&asked["kind"]["kind"], &asked["object"]["kind"]), (&json!(kind), &json!(kind)), "{sub}");
        assert_eq!(asked["operation"], operation, "{sub}");
    }
    let scaled = of("scale");
    let replicas = |object: &str| scaled[object]["spec"]["replicas"].clone();
    assert_eq!((replicas("oldObject"), replicas("object")), (json!(1), json!(3)));
}

#[tokio::test]
async fn wildcard_rules_skip_webhook_configurations_and_critical_resources() {
    let ((_server, caller), hook) = (cluster().await, hook().await);
    let everything = rule(&["*"], "*/*/*");
    configure(
        &caller,
        VALIDATING,
        "deny",
        json!([webhook("all", &hook.client("/deny"), &everything, json!({}))]),
    )
    .await;
    assert_eq!(caller.post(MAPS, &map("a", "k", "v")).await.code, 400);

    // Resources that are critical to the cluster are exempt, unless named explicitly.
    let leases = "/apis/coordination.k8s.io/v1/namespaces/default/leases";
    let lease = |name: &str| json!({"metadata": {"name": name}, "spec": {"holderIdentity": "me"}});
    created(&caller, leases, &lease("a")).await;
    let review = json!({"spec": {"token": "x"}});
    created(&caller, "/apis/authentication.k8s.io/v1/tokenreviews", &review).await;
    let named = rule(&["CREATE"], "coordination.k8s.io/leases");
    configure(
        &caller,
        VALIDATING,
        "leases",
        json!([webhook("leases", &hook.client("/deny"), &named, json!({}))]),
    )
    .await;
    assert_eq!(caller.post(leases, &lease("b")).await.code, 400);

    for name in ["leases", "deny"] {
        let deleted = caller.delete(&format!("{GROUP}/{VALIDATING}/{name}"), &json!(null)).await;
        assert_eq!(deleted.code, 200, "{}", deleted.body);
    }
    created(&caller, MAPS, &map("a", "k", "v")).await;
}

#[tokio::test]
async fn webhook_status_code_and_warnings_reach_the_client() {
    let ((_server, caller), hook) = (cluster().await, hook().await);
    let maps = rule(&["CREATE"], "/configmaps");
    let webhooks = json!([
        webhook(
            "warns",
            &hook.client("/warns"),
            &maps,
            json!({"admissionReviewVersions": ["v2", "v1beta1", "v1"]})
        ),
        webhook("pays", &hook.client("/pays"), &maps, json!({"objectSelector": {"matchLabels": {"a": "b"}}})),
    ]);
    configure(&caller, VALIDATING, "judge", webhooks).await;
    let mut map = map("a", "k", "v");
    let passed = caller.post(MAPS, &map).await;
    assert_eq!((passed.code, &passed.headers["warning"]), (201, &"299 - \"careful\"".parse().unwrap()));
    map["metadata"] = json!({"name": "b", "labels": {"a": "b"}});
    let refused = caller.post(MAPS, &map).await;
    let warnings: Vec<_> = refused.headers.get_all("warning").iter().collect();
    assert_eq!((refused.code, warnings.len()), (402, 2));
    assert_eq!((&refused.body["reason"], &refused.body["details"]["name"]), (&json!("Own"), &json!("x")));
}

#[tokio::test]
async fn configuration_updates_and_deletions_take_effect() {
    let ((_server, caller), hook) = (cluster().await, hook().await);
    let (creates, updates) = (rule(&["CREATE"], "/configmaps"), rule(&["UPDATE"], "/configmaps"));
    let webhooks = |rule| json!([webhook("maps", &hook.client("/deny"), rule, json!({}))]);
    let mut stored = configure(&caller, VALIDATING, "judge", webhooks(&creates)).await;
    assert_eq!(caller.post(MAPS, &map("a", "k", "v")).await.code, 400);
    let uri = format!("{GROUP}/{VALIDATING}");
    stored["webhooks"][0]["rules"][0] = updates;
    assert_eq!(caller.put(&format!("{uri}/judge"), &stored).await.code, 200);
    created(&caller, MAPS, &map("a", "k", "v")).await;
    let patch = json!({"webhooks": webhooks(&creates)});
    assert_eq!(caller.patch(&format!("{uri}/judge"), "merge-patch+json", &patch).await.code, 200);
    assert_eq!(caller.post(MAPS, &map("b", "k", "v")).await.code, 400);

    let listed = caller.get(&uri).await.body;
    assert_eq!(listed["items"][0]["webhooks"][0]["timeoutSeconds"], 10);
    assert_eq!(caller.delete(&uri, &json!(null)).await.code, 200);
    created(&caller, MAPS, &map("b", "k", "v")).await;
    let found = caller.get(GROUP).await.body;
    let names: Vec<_> = found["resources"].as_array().unwrap().iter().map(|r| r["name"].clone()).collect();
    assert!(names.contains(&json!("mutatingwebhookconfigurations")) && names.contains(&json!(VALIDATING)));
}

#[tokio::test]
async fn webhook_can_deny_a_crd() {
    let ((_server, caller), hook) = (cluster().await, hook().await);
    let definitions = rule(&["CREATE"], "apiextensions.k8s.io/customresourcedefinitions");
    configure(
        &caller,
        VALIDATING,
        "crd",
        json!([webhook("crd", &hook.client("/crd"), &definitions, json!({}))]),
    )
    .await;
    let definition = json!({"metadata": {"name": "as.example.com", "labels": {"unwanted": "yes"}}, "spec": {
        "group": "example.com", "scope": "Cluster", "names": {"plural": "as", "kind": "A"},
        "versions": [{"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": {"type": "object"}}}]}});
    let refused = caller.post("/apis/apiextensions.k8s.io/v1/customresourcedefinitions", &definition).await;
    assert!(message(&refused).ends_with("the crd contains unwanted label"), "{}", refused.body);
}

#[test]
fn webhook_is_called_through_its_service_reference() {
    in_network_namespace(|| async {
        let (_server, caller) = cluster().await;
        let hook = Hook::start_at(ADDRESS, &["hook.default.svc"], validate).await;
        let service =
            json!({"metadata": {"name": "hook"}, "spec": {"type": "ExternalName", "externalName": ADDRESS}});
        created(&caller, "/api/v1/namespaces/default/services", &service).await;
        let maps = rule(&["CREATE"], "/configmaps");
        let client = |name: &str| {
            let service =
                json!({"namespace": "default", "name": name, "path": "/configmaps", "port": hook.port});
            json!({"service": service, "caBundle": hook.bundle})
        };
        configure(&caller, VALIDATING, "judge", json!([webhook("maps", &client("hook"), &maps, json!({}))]))
            .await;
        let refused = caller.post(MAPS, &map("a", "webhook-e2e-test", "webhook-disallow")).await;
        assert!(message(&refused).ends_with("unwanted key and value"), "{}", refused.body);
        created(&caller, MAPS, &map("a", "k", "v")).await;

        configure(&caller, VALIDATING, "lost", json!([webhook("lost", &client("lost"), &maps, json!({}))]))
            .await;
        let failed = caller.post(MAPS, &map("b", "k", "v")).await;
        let why = format!(
            "Post \"https://lost.default.svc:{}/configmaps?timeout=10s\": service \"lost\" not found",
            hook.port
        );
        let want = format!(
            "Internal error occurred: failed calling webhook \"lost.example.com\": failed to call webhook: {why}"
        );
        assert_eq!((failed.code, message(&failed)), (500, want.as_str()));
    });
}
