//! The metadata that the server sets or keeps: generations, deletion marks and field managers.
#![allow(clippy::unwrap_used, reason = "a failed step fails the test")]

use isopod_api::{Value, json};

use crate::custom_resources::established;
use crate::support::watch::Watch;
use crate::support::{Caller, server};

const PODS: &str = "/api/v1/namespaces/default/pods";

fn pod(name: &str, image: &str, cpu: &str) -> Value {
    let container = json!({"name": "c", "image": image, "resources": {"requests": {"cpu": cpu}}});
    json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": {"containers": [container]}})
}

#[tokio::test]
async fn watchers_see_a_grace_period_of_zero_before_a_pod_is_removed() {
    let server = server().await;
    let caller = Caller::new(&server);
    let mut watch = Watch::open(&caller, PODS, "").await;
    let mut bound = pod("bound", "i", "1");
    bound["spec"]["nodeName"] = "n".into();
    for (pod, deletes, want) in [
        (pod("unbound", "i", "1"), &["unbound"][..], &["ADDED null 1", "MODIFIED 0 2", "DELETED 0 2"][..]),
        (
            bound,
            &["bound", "bound?gracePeriodSeconds=0"][..],
            &["ADDED null 1", "MODIFIED 30 2", "MODIFIED 0 2", "DELETED 0 2"][..],
        ),
    ] {
        assert_eq!(caller.post(PODS, &pod).await.code, 201);
        for path in deletes {
            assert_eq!(caller.delete(&format!("{PODS}/{path}"), &Value::Null).await.code, 200);
        }
        for want in want {
            let event = watch.event().await;
            let (kind, metadata) = (event["type"].as_str().unwrap(), &event["object"]["metadata"]);
            assert_eq!(
                format!("{kind} {} {}", metadata["deletionGracePeriodSeconds"], metadata["generation"]),
                *want
            );
        }
    }
    server.stop();
}

#[tokio::test]
async fn a_kind_without_generations_keeps_that_of_its_creator() {
    let server = server().await;
    let caller = Caller::new(&server);
    let maps = "/api/v1/namespaces/default/configmaps";
    let map = |generation: i64| json!({"metadata": {"name": "a", "generation": generation}});
    assert_eq!(caller.post(maps, &map(-1)).await.code, 422);
    assert_eq!(caller.post(maps, &map(7)).await.body["metadata"]["generation"], 7);
    assert_eq!(caller.put(&format!("{maps}/a"), &map(9)).await.body["metadata"]["generation"], 7);
    let mut counted = pod("a", "i", "1");
    counted["metadata"]["generation"] = 7.into();
    assert_eq!(caller.post(PODS, &counted).await.body["metadata"]["generation"], 1);
    server.stop();
}

#[tokio::test]
async fn an_apply_to_a_subresource_neither_owns_nor_disputes_what_it_ignores() {
    let server = server().await;
    let caller = Caller::new(&server);
    assert_eq!(caller.apply(&format!("{PODS}/p"), "author", &pod("p", "i", "1")).await.code, 201);
    let mut sent = pod("p", "other", "1");
    sent["metadata"]["ownerReferences"] =
        json!([{"apiVersion": "v1", "kind": "Node", "name": "n", "uid": "1"}]);
    sent["metadata"]["deletionTimestamp"] = "2020-01-01T00:00:00Z".into();
    sent["spec"]["ephemeralContainers"] = json!([{"name": "e", "image": "i"}]);
    sent["status"] = json!({"message": "m"});
    let resized = json!({".": {}, "f:name": {}, "f:resources": {"f:requests": {"f:cpu": {}}}});
    let added = json!({".": {}, "f:image": {}, "f:name": {}});
    for (subresource, want) in [
        ("status", json!({"f:status": {"f:message": {}}})),
        ("resize", json!({"f:spec": {"f:containers": {"k:{\"name\":\"c\"}": resized}}})),
        ("ephemeralcontainers", json!({"f:spec": {"f:ephemeralContainers": {"k:{\"name\":\"e\"}": added}}})),
    ] {
        let stored = caller.apply(&format!("{PODS}/p/{subresource}"), subresource, &sent).await.body;
        assert_eq!(stored["spec"]["containers"][0]["image"], "i", "{stored}");
        assert!(stored["metadata"]["deletionTimestamp"].is_null(), "{stored}");
        let managers = stored["metadata"]["managedFields"].as_array().unwrap();
        let own = managers.iter().find(|entry| entry["manager"] == subresource).unwrap();
        assert_eq!(own["fieldsV1"], want);
    }
    server.stop();
}

#[tokio::test]
async fn cluster_scoped_custom_resources_cannot_be_selected_by_namespace() {
    let server = server().await;
    let caller = Caller::new(&server);
    let version = json!({"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": {"type": "object"}}});
    let definition = json!({"metadata": {"name": "zones.example.com"}, "spec": {"group": "example.com", "scope": "Cluster",
        "names": {"plural": "zones", "kind": "Zone"}, "versions": [version]}});
    assert_eq!(
        caller.post("/apis/apiextensions.k8s.io/v1/customresourcedefinitions", &definition).await.code,
        201
    );
    established(&caller, "zones.example.com").await;
    for (label, code) in [("metadata.name", 200), ("metadata.namespace", 400)] {
        assert_eq!(
            caller.get(&format!("/apis/example.com/v1/zones?fieldSelector={label}%3Da")).await.code,
            code
        );
    }
    server.stop();
}

#[tokio::test]
async fn the_creator_of_a_daemon_set_owns_its_template_generation_and_may_choose_it() {
    const GENERATION: &str = "deprecated.daemonset.template.generation";
    let server = server().await;
    let (caller, labels) = (Caller::new(&server), json!({"a": "b"}));
    for (sent, want) in [(None, "1"), (Some("-1"), "1"), (Some("7"), "7")] {
        let mut set = json!({"metadata": {"generateName": "a"}, "spec": {"selector": {"matchLabels": labels},
            "template": {"metadata": {"labels": labels}, "spec": {"containers": [{"name": "c", "image": "i"}]}}}});
        if let Some(sent) = sent {
            set["metadata"]["annotations"][GENERATION] = sent.into();
        }
        let created = caller.post("/apis/apps/v1/namespaces/default/daemonsets", &set).await.body;
        assert_eq!(created["metadata"]["annotations"][GENERATION], want, "{created}");
        let owned = &created["metadata"]["managedFields"][0]["fieldsV1"]["f:metadata"]["f:annotations"];
        assert!(owned[format!("f:{GENERATION}")].is_object(), "{created}");
    }
    server.stop();
}
