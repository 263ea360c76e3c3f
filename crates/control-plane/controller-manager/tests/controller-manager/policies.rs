//! Type-checking warnings reach the status of admission policies, with the controller limited to its usual RBAC role.

use crate::support::{Cluster, eventually, list};
use serde_json::{Value, json};

const GROUP: &str = "admissionregistration.k8s.io/v1";

fn policy(name: &str, group: &str, resource: &str, expression: &str) -> Value {
    let rule = json!({"operations": ["CREATE"], "apiGroups": [group], "apiVersions": ["v1"], "resources": [resource]});
    json!({"apiVersion": GROUP, "kind": "ValidatingAdmissionPolicy", "metadata": {"name": name},
        "spec": {"matchConstraints": {"resourceRules": [rule]}, "validations": [{"expression": expression}]}})
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn policy_expressions_are_type_checked_against_resource_schemas() {
    let cluster = Cluster::start(|_| {}).await;
    let schema = json!({"type": "object", "properties": {"spec": {"type": "object", "properties": {"size": {"type": "integer"}}}}});
    let definition = json!({"apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "metadata": {"name": "widgets.a.com"}, "spec": {"group": "a.com", "scope": "Namespaced",
            "names": {"plural": "widgets", "kind": "Widget"},
            "versions": [{"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": schema}}]}});
    cluster.create("customresourcedefinitions", definition).await;
    let widgets = cluster.api("a.com/v1", "Widget", "widgets", None);
    eventually("widgets are served", || async {
        widgets.list(&Default::default()).await.map(drop).map_err(|error| error.to_string())
    })
    .await;

    for (name, group, resource, expression) in [
        ("fits", "apps", "deployments", "object.spec.replicas > 1"),
        ("text", "apps", "deployments", "object.spec.replicas > '1'"),
        ("widget-fits", "a.com", "widgets", "object.spec.size > 1"),
        ("widget-text", "a.com", "widgets", "object.spec.size > '1'"),
        ("unknown", "b.com", "gadgets", "object.spec.size > '1'"),
    ] {
        cluster.create("validatingadmissionpolicies", policy(name, group, resource, expression)).await;
    }
    let policies = cluster.api(GROUP, "ValidatingAdmissionPolicy", "validatingadmissionpolicies", None);
    eventually("all are checked", || async {
        let found = list(&policies).await;
        let is_checked = |policy: &Value| policy["status"]["observedGeneration"] == 1;
        if found.iter().all(is_checked) { Ok(()) } else { Err(format!("{found:?}")) }
    })
    .await;
    for policy in list(&policies).await {
        let warnings = &policy["status"]["typeChecking"]["expressionWarnings"];
        let kind = match policy["metadata"]["name"].as_str().unwrap() {
            "text" => "apps/v1, Kind=Deployment",
            "widget-text" => "a.com/v1, Kind=Widget",
            _ => {
                assert!(warnings.is_null(), "{policy}");
                continue;
            }
        };
        assert_eq!(warnings[0]["fieldRef"], "spec.validations[0].expression");
        let text = warnings[0]["warning"].as_str().unwrap();
        assert!(text.starts_with(&format!("{kind}: ERROR: <input>:1:")), "{text}");
        assert!(text.contains("found no matching overload for '_>_' applied to '(int, string)'"), "{text}");
    }
    cluster.end().await;
}
