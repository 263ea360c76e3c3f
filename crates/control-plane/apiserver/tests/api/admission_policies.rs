//! ValidatingAdmissionPolicies, MutatingAdmissionPolicies and their bindings: upstream's conformance cases and more.
#![allow(clippy::unwrap_used, reason = "a failed step fails the test")]

use std::sync::Arc;

use crate::custom_resources::established;
use crate::support::{ApiResponse, Caller, guarded_server, guarded_server_with};
use isopod_api::{Value, json};
use isopod_apiserver::{ApiServer, audit};

const GROUP: &str = "/apis/admissionregistration.k8s.io/v1";
const DEPLOYMENTS: &str = "/apis/apps/v1/namespaces/shop/deployments";
const MAPS: &str = "/api/v1/namespaces/shop/configmaps";

/// A server with a namespace that is labelled `policed=yes`.
async fn server_with_namespace() -> (Arc<ApiServer>, Caller) {
    let server = guarded_server().await;
    let caller = Caller::new(&server);
    namespaces(&caller).await;
    (server, caller)
}

async fn namespaces(caller: &Caller) {
    create(
        caller,
        "/api/v1/namespaces",
        &json!({"metadata": {"name": "shop", "labels": {"policed": "yes"}}}),
    )
    .await;
    create(caller, "/api/v1/namespaces", &json!({"metadata": {"name": "free"}})).await;
}

async fn create(caller: &Caller, uri: &str, object: &Value) -> Value {
    let answer = caller.post(uri, object).await;
    assert_eq!(answer.code, 201, "{uri}: {}", answer.body["message"]);
    answer.body
}

fn rule(group: &str, resource: &str) -> Value {
    json!({"operations": ["CREATE", "UPDATE"], "apiGroups": [group], "apiVersions": ["v1"], "resources": [resource]})
}

/// Makes a policy of the sort (`validating` or `mutating`) for one resource, and a binding for the namespace `shop`.
async fn create_bound_policy(
    caller: &Caller,
    sort: &str,
    name: &str,
    (group, resource): (&str, &str),
    spec: Value,
    binding: Value,
) {
    let mut policy = json!({"matchConstraints": {"resourceRules": [rule(group, resource)]}});
    let mut bound = json!({"policyName": name,
        "matchResources": {"namespaceSelector": {"matchLabels": {"policed": "yes"}}}});
    if sort == "validating" {
        bound["validationActions"] = json!(["Deny"]);
    } else {
        policy["reinvocationPolicy"] = "Never".into();
    }
    for (into, from) in [(&mut policy, spec), (&mut bound, binding)] {
        from.as_object().into_iter().flatten().for_each(|(key, value)| into[key] = value.clone());
    }
    let named = |spec: Value| json!({"metadata": {"name": name}, "spec": spec});
    create(caller, &format!("{GROUP}/{sort}admissionpolicies"), &named(policy)).await;
    create(caller, &format!("{GROUP}/{sort}admissionpolicybindings"), &named(bound)).await;
    // A binding is enforced as soon as it is visible.
    assert_eq!(caller.get(&format!("{GROUP}/{sort}admissionpolicybindings")).await.code, 200);
}

fn workload(name: &str, replicas: i64) -> Value {
    json!({"metadata": {"name": name}, "spec": {"replicas": replicas, "selector": {"matchLabels": {"app": "nginx"}},
        "template": {"metadata": {"labels": {"app": "nginx"}},
            "spec": {"containers": [{"name": "nginx", "image": "nginx:1"}]}}}})
}

fn warnings(answer: &ApiResponse) -> Vec<String> {
    let warnings = answer.headers.get_all("warning").iter();
    warnings.map(|value| value.to_str().unwrap().to_owned()).collect()
}

#[tokio::test]
async fn validating_policy_denies_matching_deployments() {
    let (server, caller) = server_with_namespace().await;
    let validation = json!({"expression": "object.spec.replicas > 1",
        "messageExpression": "'wants replicas > 1, got ' + string(object.spec.replicas)"});
    create_bound_policy(
        &caller,
        "validating",
        "many",
        ("apps", "deployments"),
        json!({"validations": [validation]}),
        json!({}),
    )
    .await;
    let refused = caller.post(DEPLOYMENTS, &workload("one", 1)).await;
    let denied =
        "ValidatingAdmissionPolicy 'many' with binding 'many' denied request: wants replicas > 1, got 1";
    assert_eq!((refused.code, &refused.body["reason"]), (422, &json!("Invalid")));
    assert_eq!(refused.body["message"], format!("deployments.apps \"one\" is forbidden: {denied}"));
    assert_eq!(refused.body["details"]["causes"], json!([{"message": denied}]));
    create(&caller, DEPLOYMENTS, &workload("two", 2)).await;
    // Neither other resources nor other namespaces are concerned.
    create(&caller, "/apis/apps/v1/namespaces/shop/replicasets", &workload("one", 1)).await;
    create(&caller, "/apis/apps/v1/namespaces/free/deployments", &workload("one", 1)).await;

    let fewer = json!({"spec": {"replicas": 1}});
    assert_eq!(caller.patch(&format!("{DEPLOYMENTS}/two"), "merge-patch+json", &fewer).await.code, 422);
    let gone = caller.delete(&format!("{GROUP}/validatingadmissionpolicybindings/many"), &Value::Null).await;
    assert_eq!(gone.code, 200);
    caller.get(&format!("{GROUP}/validatingadmissionpolicybindings")).await;
    assert_eq!(caller.patch(&format!("{DEPLOYMENTS}/two"), "merge-patch+json", &fewer).await.code, 200);
    server.stop();
}

/// If a `messageExpression` fails, the message quotes the expression.
#[tokio::test]
async fn failing_message_expression_still_denies_the_request() {
    let (server, caller) = server_with_namespace().await;
    let message = "'wants replicas > 1, got ' + object.spec.replicas";
    let spec = json!({"validations": [
        {"expression": "object.spec.replicas > 1", "messageExpression": message},
        {"expression": "namespaceObject.metadata.name == 'shop'"}]});
    create_bound_policy(&caller, "validating", "many", ("apps", "deployments"), spec, json!({})).await;
    let refused = caller.post(DEPLOYMENTS, &workload("one", 1)).await;
    let why = refused.body["message"].as_str().unwrap();
    assert_eq!((refused.code, &refused.body["reason"]), (422, &json!("Invalid")));
    assert!(why.ends_with("denied request: failed expression: object.spec.replicas > 1"), "{why}");
    create(&caller, DEPLOYMENTS, &workload("two", 2)).await;
    server.stop();
}

#[tokio::test]
async fn expressions_refer_to_variables() {
    let (server, caller) = server_with_namespace().await;
    let spec = json!({"variables": [
            {"name": "replicas", "expression": "object.spec.replicas"},
            {"name": "before", "expression": "oldObject == null ? 0 : oldObject.spec.replicas"},
            {"name": "isOdd", "expression": "variables.replicas % 2 == 1"}],
        "validations": [{"expression": "variables.replicas > 1"}, {"expression": "variables.isOdd"},
            {"expression": "variables.before <= variables.replicas", "message": "it shrinks", "reason": "Forbidden"}]});
    create_bound_policy(&caller, "validating", "odd", ("apps", "deployments"), spec, json!({})).await;
    for (replicas, code) in [(1, 422), (2, 422), (5, 201)] {
        assert_eq!(caller.post(DEPLOYMENTS, &workload("d", replicas)).await.code, code, "{replicas}");
    }
    let scaled = json!({"spec": {"replicas": 3}});
    let refused = caller.patch(&format!("{DEPLOYMENTS}/d"), "merge-patch+json", &scaled).await;
    assert_eq!(refused.code, 403);
    assert!(
        refused.body["message"].as_str().unwrap().ends_with("denied request: it shrinks"),
        "{}",
        refused.body
    );
    server.stop();
}

#[tokio::test]
async fn mutating_policy_changes_matching_deployments() {
    let (server, caller) = server_with_namespace().await;
    let apply = |expression: &str| json!({"mutations": [{"patchType": "ApplyConfiguration", "applyConfiguration": {"expression": expression}}]});
    let note = apply("Object{metadata: Object.metadata{annotations: {'mutated-by': 'admission-policy'}}}");
    create_bound_policy(&caller, "mutating", "note", ("apps", "deployments"), note, json!({})).await;
    let mut sent = workload("d", 1);
    sent["metadata"]["annotations"] = json!({"own": "kept"});
    let deployment = create(&caller, DEPLOYMENTS, &sent).await;
    assert_eq!(
        deployment["metadata"]["annotations"],
        json!({"own": "kept", "mutated-by": "admission-policy"})
    );
    let plain = create(&caller, "/apis/apps/v1/namespaces/free/deployments", &workload("d", 1)).await;
    assert_eq!(plain["metadata"]["annotations"], Value::Null);

    // Containers are merged by name, and the new one is defaulted.
    let sidecar = apply(
        "Object{spec: Object.spec{template: Object.spec.template{spec: Object.spec.template.spec{containers: [Object.spec.template.spec.containers{name: 'proxy', image: 'proxy:1'}]}}}}",
    );
    create_bound_policy(&caller, "mutating", "sidecar", ("apps", "deployments"), sidecar, json!({})).await;
    let deployment = create(&caller, DEPLOYMENTS, &workload("e", 1)).await;
    let containers = &deployment["spec"]["template"]["spec"]["containers"];
    assert_eq!((&containers[0]["name"], &containers[1]["name"]), (&json!("nginx"), &json!("proxy")));
    assert_eq!(containers[1]["imagePullPolicy"], "IfNotPresent");
    server.stop();
}

#[tokio::test]
async fn mutating_policies_are_reinvoked_and_follow_the_failure_policy() {
    let (server, caller) = server_with_namespace().await;
    let patch = |expression: &str| {
        json!({"reinvocationPolicy": "IfNeeded",
            "mutations": [{"patchType": "JSONPatch", "jsonPatch": {"expression": expression}}]})
    };
    // The first policy counts what the second adds, since it is reinvoked.
    let count = patch("[JSONPatch{op: 'add', path: '/data/count', value: string(object.data.size())}]");
    create_bound_policy(&caller, "mutating", "a-count", ("", "configmaps"), count, json!({})).await;
    let add = patch("[JSONPatch{op: 'add', path: '/data/' + jsonpatch.escapeKey('added'), value: 'x'}]");
    create_bound_policy(&caller, "mutating", "b-add", ("", "configmaps"), add, json!({})).await;
    let map = create(&caller, MAPS, &json!({"metadata": {"name": "m"}, "data": {"own": "x"}})).await;
    assert_eq!(map["data"], json!({"own": "x", "added": "x", "count": "3"}));

    let bad = |failure: &str| {
        let mut bad = patch("[JSONPatch{op: 'remove', path: '/data/nothing'}]");
        bad["failurePolicy"] = failure.into();
        bad
    };
    create_bound_policy(&caller, "mutating", "c-lenient", ("", "configmaps"), bad("Ignore"), json!({})).await;
    create(&caller, MAPS, &json!({"metadata": {"name": "n"}, "data": {"own": "x"}})).await;
    create_bound_policy(&caller, "mutating", "d-strict", ("", "configmaps"), bad("Fail"), json!({})).await;
    let refused = caller.post(MAPS, &json!({"metadata": {"name": "o"}, "data": {"own": "x"}})).await;
    let message = refused.body["message"].as_str().unwrap();
    assert_eq!((refused.code, &refused.body["reason"]), (403, &json!("Invalid")));
    let start = "policy 'd-strict' with binding 'd-strict' denied request: JSON Patch: remove operation does not apply";
    assert!(message.starts_with(start), "{message}");
    server.stop();
}

#[tokio::test]
async fn policy_params_are_resolved_by_name_or_selector() {
    let (server, caller) = server_with_namespace().await;
    let spec = json!({"paramKind": {"apiVersion": "v1", "kind": "ConfigMap"}, "validations": [
        {"expression": "object.spec.replicas <= int(params.data.max)", "messageExpression": "'at most ' + params.data.max"}]});
    let reference = json!({"name": "limit", "parameterNotFoundAction": "Deny"});
    create_bound_policy(
        &caller,
        "validating",
        "limit",
        ("apps", "deployments"),
        spec,
        json!({"paramRef": reference}),
    )
    .await;
    let refused = caller.post(DEPLOYMENTS, &workload("d", 5)).await.body;
    let why =
        "failed to configure binding: no params found for policy binding with `Deny` parameterNotFoundAction";
    assert!(refused["message"].as_str().unwrap().ends_with(why), "{refused}");
    create(
        &caller,
        MAPS,
        &json!({"metadata": {"name": "limit", "labels": {"is": "limit"}}, "data": {"max": "3"}}),
    )
    .await;
    let refused = caller.post(DEPLOYMENTS, &workload("d", 5)).await.body;
    assert!(refused["message"].as_str().unwrap().ends_with("denied request: at most 3"), "{refused}");
    create(&caller, DEPLOYMENTS, &workload("d", 3)).await;

    // With a selector, every matching parameter must pass, and there may be none.
    let selector = json!({"selector": {"matchLabels": {"is": "limit"}}, "parameterNotFoundAction": "Allow"});
    let bindings = format!("{GROUP}/validatingadmissionpolicybindings");
    let patch = json!([{"op": "replace", "path": "/spec/paramRef", "value": selector}]);
    assert_eq!(caller.patch(&format!("{bindings}/limit"), "json-patch+json", &patch).await.code, 200);
    caller.get(&bindings).await;
    create(
        &caller,
        MAPS,
        &json!({"metadata": {"name": "lower", "labels": {"is": "limit"}}, "data": {"max": "2"}}),
    )
    .await;
    assert_eq!(caller.post(DEPLOYMENTS, &workload("e", 3)).await.code, 422);
    for map in ["limit", "lower"] {
        caller.delete(&format!("{MAPS}/{map}"), &Value::Null).await;
    }
    create(&caller, DEPLOYMENTS, &workload("e", 30)).await;
    server.stop();
}

#[tokio::test]
async fn custom_resources_work_as_policy_params_and_targets() {
    let (server, caller) = server_with_namespace().await;
    let spec = json!({"paramKind": {"apiVersion": "rules.example.com/v1", "kind": "ReplicaLimit"},
        "validations": [{"expression": "object.spec.replicas <= params.maxReplicas"}]});
    let reference = json!({"name": "shop", "namespace": "free", "parameterNotFoundAction": "Deny"});
    create_bound_policy(
        &caller,
        "validating",
        "limit",
        ("apps", "deployments"),
        spec,
        json!({"paramRef": reference}),
    )
    .await;
    let refused = caller.post(DEPLOYMENTS, &workload("d", 1)).await.body;
    let why = "ValidatingAdmissionPolicy 'limit' denied request: failed to configure policy: failed to find resource referenced by paramKind: 'rules.example.com/v1, Kind=ReplicaLimit'";
    assert!(refused["message"].as_str().unwrap().ends_with(why), "{refused}");

    let schema = json!({"type": "object", "properties": {"maxReplicas": {"type": "integer"}, "note": {"type": "string"}}});
    let definition = json!({"metadata": {"name": "replicalimits.rules.example.com"}, "spec": {"group": "rules.example.com",
        "scope": "Namespaced", "names": {"plural": "replicalimits", "kind": "ReplicaLimit"},
        "versions": [{"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": schema}}]}});
    create(&caller, "/apis/apiextensions.k8s.io/v1/customresourcedefinitions", &definition).await;
    established(&caller, "replicalimits.rules.example.com").await;
    let limits = |namespace: &str| format!("/apis/rules.example.com/v1/namespaces/{namespace}/replicalimits");
    let limit = json!({"apiVersion": "rules.example.com/v1", "kind": "ReplicaLimit", "metadata": {"name": "shop"},
        "maxReplicas": 3});
    create(&caller, &limits("free"), &limit).await;
    assert_eq!(caller.post(DEPLOYMENTS, &workload("d", 4)).await.code, 422);
    create(&caller, DEPLOYMENTS, &workload("d", 3)).await;

    // Such objects are mutated and validated like any other.
    let apply = json!({"mutations": [{"patchType": "ApplyConfiguration",
        "applyConfiguration": {"expression": "Object{note: 'at most ' + string(object.maxReplicas)}"}}]});
    create_bound_policy(
        &caller,
        "mutating",
        "note",
        ("rules.example.com", "replicalimits"),
        apply,
        json!({}),
    )
    .await;
    assert_eq!(create(&caller, &limits("shop"), &limit).await["note"], "at most 3");
    server.stop();
}

#[tokio::test]
async fn warn_and_audit_actions_add_a_warning_and_audit_annotations() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("audit.log");
    let log = audit::log::Config { path: path.clone(), ..audit::log::Config::default() };
    let audit = audit::Config { policy: Default::default(), log: Some(log), webhook: None };
    let server = guarded_server_with(|config| config.audit = Some(audit)).await;
    let caller = Caller::new(&server);
    namespaces(&caller).await;
    let spec = json!({"validations": [{"expression": "object.spec.replicas > 1", "message": "too few"}],
        "auditAnnotations": [{"key": "replicas", "valueExpression": "string(object.spec.replicas)"}]});
    let actions = json!({"validationActions": ["Warn", "Audit"]});
    create_bound_policy(&caller, "validating", "soft", ("apps", "deployments"), spec, actions).await;
    let answer = caller.post(DEPLOYMENTS, &workload("d", 1)).await;
    assert_eq!(answer.code, 201);
    let warning =
        "299 - \"Validation failed for ValidatingAdmissionPolicy 'soft' with binding 'soft': too few\"";
    assert_eq!(warnings(&answer), [warning]);
    server.flush_audit();
    let text = std::fs::read_to_string(path).unwrap();
    let events = text.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
    let event = events.into_iter().find(|event| event["objectRef"]["resource"] == "deployments").unwrap();
    assert_eq!(event["annotations"]["soft/replicas"], "1");
    let failure =
        event["annotations"]["validation.policy.admission.k8s.io/validation_failure"].as_str().unwrap();
    let failure: Value = serde_json::from_str(failure).unwrap();
    assert_eq!(
        failure,
        json!([{"message": "too few", "policy": "soft", "binding": "soft", "expressionIndex": 0,
            "validationActions": ["Warn", "Audit"]}])
    );
    server.stop();
}

#[tokio::test]
async fn delete_policy_sees_the_old_object_user_and_authorizer() {
    let (server, caller) = server_with_namespace().await;
    let spec = json!({"matchConstraints": {"resourceRules": [{"operations": ["DELETE"], "apiGroups": [""],
            "apiVersions": ["v1"], "resources": ["configmaps"]}]},
        "matchConditions": [{"name": "precious", "expression": "oldObject.metadata.name.startsWith('precious')"}],
        "validations": [{"expression": "authorizer.group('').resource('secrets').namespace('shop').check('delete').allowed()",
            "messageExpression": "request.userInfo.username + ' may not'", "reason": "Forbidden"}]});
    create_bound_policy(&caller, "validating", "keep", ("", "configmaps"), spec, json!({})).await;
    for name in ["precious-1", "precious-2", "cheap"] {
        create(&caller, MAPS, &json!({"metadata": {"name": name}})).await;
    }
    let role = json!({"metadata": {"name": "maps"}, "rules": [{"apiGroups": [""], "resources": ["configmaps"], "verbs": ["*"]}]});
    create(&caller, "/apis/rbac.authorization.k8s.io/v1/namespaces/shop/roles", &role).await;
    let binding = json!({"metadata": {"name": "jane"}, "subjects": [{"kind": "User", "name": "jane", "apiGroup": "rbac.authorization.k8s.io"}],
        "roleRef": {"kind": "Role", "name": "maps", "apiGroup": "rbac.authorization.k8s.io"}});
    create(&caller, "/apis/rbac.authorization.k8s.io/v1/namespaces/shop/rolebindings", &binding).await;
    caller.get("/apis/rbac.authorization.k8s.io/v1/namespaces/shop/rolebindings").await;
    let jane = Caller::of(&server, "jane", &[]);
    assert_eq!(jane.delete(&format!("{MAPS}/cheap"), &Value::Null).await.code, 200);
    let refused = jane.delete(&format!("{MAPS}/precious-1"), &Value::Null).await;
    assert_eq!(refused.code, 403);
    assert!(
        refused.body["message"].as_str().unwrap().ends_with("denied request: jane may not"),
        "{}",
        refused.body
    );
    assert_eq!(caller.delete(&format!("{MAPS}/precious-1"), &Value::Null).await.code, 200);
    server.stop();
}

/// A policy that denies everything can still be fixed, and does not block access reviews.
#[tokio::test]
async fn deny_all_policy_exempts_policies_reviews_and_leases() {
    let (server, caller) = server_with_namespace().await;
    let all = json!({"operations": ["*"], "apiGroups": ["*"], "apiVersions": ["*"], "resources": ["*/*"]});
    let spec =
        json!({"matchConstraints": {"resourceRules": [all]}, "validations": [{"expression": "false"}]});
    create_bound_policy(&caller, "validating", "no", ("", ""), spec, json!({"matchResources": null})).await;
    assert_eq!(caller.post(MAPS, &json!({"metadata": {"name": "m"}})).await.code, 422);
    let review = json!({"spec": {"resourceAttributes": {"verb": "get", "resource": "pods"}}});
    create(&caller, "/apis/authorization.k8s.io/v1/selfsubjectaccessreviews", &review).await;
    // Leases keep cluster components alive, so they are exempt unless a policy names them.
    let leases = "/apis/coordination.k8s.io/v1/namespaces/shop/leases";
    let lease = |name: &str| json!({"metadata": {"name": name}, "spec": {"holderIdentity": "me"}});
    create(&caller, leases, &lease("a")).await;
    let never = json!({"validations": [{"expression": "false"}]});
    create_bound_policy(&caller, "validating", "leases", ("coordination.k8s.io", "leases"), never, json!({}))
        .await;
    assert_eq!(caller.post(leases, &lease("b")).await.code, 422);
    let uri = format!("{GROUP}/validatingadmissionpolicies/no");
    let lenient = json!({"spec": {"failurePolicy": "Ignore"}});
    assert_eq!(caller.patch(&uri, "merge-patch+json", &lenient).await.code, 200);
    assert_eq!(caller.delete(&uri, &Value::Null).await.code, 200);
    caller.get(&format!("{GROUP}/validatingadmissionpolicies")).await;
    create(&caller, MAPS, &json!({"metadata": {"name": "m"}})).await;
    server.stop();
}

/// A user who could bind any object as a parameter could read its content through messages.
#[tokio::test]
async fn policy_params_require_read_permission() {
    let (server, caller) = server_with_namespace().await;
    let role = json!({"metadata": {"name": "policies"}, "rules": [
        {"apiGroups": ["admissionregistration.k8s.io"], "resources": ["*"], "verbs": ["*"]},
        {"apiGroups": [""], "resources": ["configmaps"], "verbs": ["get"]}]});
    create(&caller, "/apis/rbac.authorization.k8s.io/v1/clusterroles", &role).await;
    let binding = json!({"metadata": {"name": "jane"}, "subjects": [{"kind": "User", "name": "jane", "apiGroup": "rbac.authorization.k8s.io"}],
        "roleRef": {"kind": "ClusterRole", "name": "policies", "apiGroup": "rbac.authorization.k8s.io"}});
    create(&caller, "/apis/rbac.authorization.k8s.io/v1/clusterrolebindings", &binding).await;
    caller.get("/apis/rbac.authorization.k8s.io/v1/clusterrolebindings").await;
    let jane = Caller::of(&server, "jane", &[]);
    let policy = |name: &str, kind: &str| {
        json!({"metadata": {"name": name}, "spec": {"paramKind": {"apiVersion": "v1", "kind": kind},
            "matchConstraints": {"resourceRules": [rule("", "pods")]}, "validations": [{"expression": "true"}]}})
    };
    let policies = format!("{GROUP}/validatingadmissionpolicies");
    create(&jane, &policies, &policy("maps", "ConfigMap")).await;
    let refused = jane.post(&policies, &policy("secrets", "Secret")).await;
    assert_eq!(refused.code, 422);
    let why = "spec.paramKind: Forbidden: user \"jane\" must have \"get\" permission on all objects of the referenced paramKind (kind=Secret, apiVersion=v1)";
    assert!(refused.body["message"].as_str().unwrap().ends_with(why), "{}", refused.body);
    create(&caller, &policies, &policy("secrets", "Secret")).await;
    let bound = |policy: &str| {
        json!({"metadata": {"name": policy}, "spec": {"policyName": policy, "validationActions": ["Deny"],
            "paramRef": {"name": "x", "namespace": "shop", "parameterNotFoundAction": "Allow"}}})
    };
    let bindings = format!("{GROUP}/validatingadmissionpolicybindings");
    create(&jane, &bindings, &bound("maps")).await;
    assert_eq!(jane.post(&bindings, &bound("secrets")).await.code, 422);
    server.stop();
}

/// Create, get, list, watch by label, patch, update, delete one and delete all, for each of the four kinds.
#[tokio::test]
async fn policies_and_bindings_support_all_api_verbs() {
    let (server, caller) = server_with_namespace().await;
    let found = caller.get(GROUP).await.body;
    let served: Vec<&str> = found["resources"]
        .as_array()
        .unwrap()
        .iter()
        .map(|resource| resource["name"].as_str().unwrap())
        .collect();
    let constraints = json!({"resourceRules": [rule("apps", "deployments")]});
    let apply = json!({"patchType": "ApplyConfiguration",
        "applyConfiguration": {"expression": "Object{metadata: Object.metadata{annotations: {'a': 'b'}}}"}});
    for (plural, spec) in [
        (
            "validatingadmissionpolicies",
            json!({"matchConstraints": constraints, "validations": [{"expression": "true"}]}),
        ),
        ("validatingadmissionpolicybindings", json!({"policyName": "p", "validationActions": ["Deny"]})),
        (
            "mutatingadmissionpolicies",
            json!({"matchConstraints": constraints, "reinvocationPolicy": "Never", "mutations": [apply]}),
        ),
        ("mutatingadmissionpolicybindings", json!({"policyName": "p"})),
    ] {
        assert!(served.contains(&plural), "{served:?}");
        let uri = format!("{GROUP}/{plural}");
        let template = json!({"metadata": {"generateName": "e2e-", "labels": {"of": "test"}}, "spec": spec});
        create(&caller, &uri, &template).await;
        create(&caller, &uri, &template).await;
        let one = create(&caller, &uri, &template).await;
        let own = format!("{uri}/{}", one["metadata"]["name"].as_str().unwrap());
        assert_eq!(caller.get(&own).await.body["metadata"]["uid"], one["metadata"]["uid"], "{plural}");
        let patch =
            json!({"metadata": {"annotations": {"patched": "true"}}, "spec": {"matchResources": null}});
        let mut patched = caller.patch(&own, "merge-patch+json", &patch).await;
        assert_eq!(
            (patched.code, &patched.body["metadata"]["annotations"]["patched"]),
            (200, &json!("true"))
        );
        patched.body["metadata"]["annotations"]["updated"] = "true".into();
        assert_eq!(caller.put(&own, &patched.body).await.code, 200, "{plural}");
        assert_eq!(caller.delete(&own, &Value::Null).await.code, 200);
        let labelled = format!("{uri}?labelSelector=of%3Dtest");
        assert_eq!(caller.get(&labelled).await.body["items"].as_array().unwrap().len(), 2, "{plural}");
        assert_eq!(caller.delete(&labelled, &Value::Null).await.code, 200);
        assert_eq!(caller.get(&labelled).await.body["items"], json!([]), "{plural}");
    }
    server.stop();
}

/// A controller writes the status through its subresource.
#[tokio::test]
async fn policy_status_is_written_through_its_subresource() {
    let (server, caller) = server_with_namespace().await;
    let spec = json!({"matchConstraints": {"resourceRules": [rule("", "pods")]}, "validations": [{"expression": "true"}]});
    let uri = format!("{GROUP}/validatingadmissionpolicies");
    let checked = json!({"observedGeneration": 1, "typeChecking": {}});
    let sent = json!({"metadata": {"name": "p"}, "spec": spec, "status": checked});
    let mut policy = create(&caller, &uri, &sent).await;
    assert_eq!((&policy["status"], &policy["metadata"]["generation"]), (&json!({}), &json!(1)));
    policy["status"] = checked.clone();
    let written = caller.put(&format!("{uri}/p/status"), &policy).await;
    assert_eq!((written.code, &written.body["status"]), (200, &checked));
    let condition = json!({"type": "PatchStatusFailed", "status": "False", "reason": "e2e", "message": "Set from a test",
        "lastTransitionTime": "2024-01-01T00:00:00Z"});
    let patch = json!({"status": {"conditions": [condition]}});
    let written = caller.patch(&format!("{uri}/p/status"), "merge-patch+json", &patch).await;
    assert_eq!((written.code, &written.body["status"]["conditions"][0]), (200, &condition));
    assert_eq!(
        caller.get(&format!("{uri}/p/status")).await.body["metadata"]["uid"],
        policy["metadata"]["uid"]
    );
    policy["status"] = json!({"typeChecking": {"expressionWarnings": [{"fieldRef": "", "warning": ""}]}});
    policy["metadata"]["resourceVersion"] = written.body["metadata"]["resourceVersion"].clone();
    assert_eq!(caller.put(&format!("{uri}/p/status"), &policy).await.code, 422);
    server.stop();
}

#[tokio::test]
async fn managed_fields_that_a_mutation_breaks_are_restored() {
    let (server, caller) = server_with_namespace().await;
    let expression = "[JSONPatch{op: 'remove', path: '/metadata/managedFields/0/fieldsType'}]";
    let mutations =
        json!({"mutations": [{"patchType": "JSONPatch", "jsonPatch": {"expression": expression}}]});
    create_bound_policy(&caller, "mutating", "outdated", ("", "configmaps"), mutations, json!({})).await;
    let answer = caller.post(MAPS, &json!({"metadata": {"name": "a"}, "data": {"b": "c"}})).await;
    assert_eq!(answer.body["metadata"]["managedFields"][0]["fieldsType"], "FieldsV1", "{}", answer.body);
    assert!(warnings(&answer).iter().any(|warning| warning.contains("invalid state after admission")));
    assert!(warnings(&answer).iter().any(|warning| warning.contains("fix your requests: each entry needs")));
    server.stop();
}
