//! Discovery, using the requests of the Kubernetes conformance tests.
#![allow(clippy::unwrap_used, reason = "a failed step fails the test")]

use crate::custom_resources::established;
use crate::support::{Caller, server};
use base64::Engine as _;
use isopod_api::object::api_version;
use isopod_api::{Value, json};
use sha2::Digest as _;

const AGGREGATED: &str = "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList";

/// A resource of each group that every cluster has.
const EXPECTED: [(&str, &str, &str); 19] = [
    ("", "v1", "namespaces"),
    ("admissionregistration.k8s.io", "v1", "validatingwebhookconfigurations"),
    ("apiextensions.k8s.io", "v1", "customresourcedefinitions"),
    ("apiregistration.k8s.io", "v1", "apiservices"),
    ("apps", "v1", "deployments"),
    ("authentication.k8s.io", "v1", "tokenreviews"),
    ("authorization.k8s.io", "v1", "selfsubjectaccessreviews"),
    ("autoscaling", "v1", "horizontalpodautoscalers"),
    ("autoscaling", "v2", "horizontalpodautoscalers"),
    ("batch", "v1", "jobs"),
    ("certificates.k8s.io", "v1", "certificatesigningrequests"),
    ("coordination.k8s.io", "v1", "leases"),
    ("discovery.k8s.io", "v1", "endpointslices"),
    ("events.k8s.io", "v1", "events"),
    ("networking.k8s.io", "v1", "ingresses"),
    ("node.k8s.io", "v1", "runtimeclasses"),
    ("policy", "v1", "poddisruptionbudgets"),
    ("scheduling.k8s.io", "v1", "priorityclasses"),
    ("storage.k8s.io", "v1", "csinodes"),
];

fn named<'v>(list: &'v Value, key: &str, name: &str) -> Option<&'v Value> {
    list.as_array()?.iter().find(|item| item.pointer(key).is_some_and(|found| found == name))
}

#[tokio::test]
async fn discovery_lists_groups_versions_and_resources() {
    let server = server().await;
    let caller = Caller::new(&server);
    for (group, version, resource) in EXPECTED {
        let place =
            if group.is_empty() { format!("/api/{version}") } else { format!("/apis/{group}/{version}") };
        let list = caller.get(&place).await.body;
        assert_eq!(list["groupVersion"], api_version(group, version));
        assert!(named(&list["resources"], "/name", resource).is_some(), "{place}: {resource}");
    }
    assert_eq!(caller.get("/apis/not-these-apps/v1").await.code, 404);

    let groups = caller.get("/apis/").await.body;
    for group in groups["groups"].as_array().unwrap() {
        let name = group["name"].as_str().unwrap();
        let found = caller.get(&format!("/apis/{name}/")).await;
        assert_eq!(found.code, 200, "{name}");
        let preferred = &found.body["preferredVersion"]["groupVersion"];
        let versions = found.body["versions"].as_array().unwrap();
        assert!(versions.iter().any(|version| version["groupVersion"] == *preferred), "{name}: {preferred}");
    }
    server.stop();
}

#[tokio::test]
async fn aggregated_discovery_lists_built_in_and_custom_resources() {
    let server = server().await;
    let caller = Caller::new(&server);
    let definition = json!({"metadata": {"name": "testcrds.group.example.com"}, "spec": {"group": "group.example.com",
        "scope": "Namespaced", "names": {"plural": "testcrds", "singular": "testcrd", "kind": "testcrd", "listKind": "testcrdList"},
        "versions": [{"name": "v1", "served": true, "storage": true,
            "schema": {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": true}}}]}});
    assert_eq!(
        caller.post("/apis/apiextensions.k8s.io/v1/customresourcedefinitions", &definition).await.code,
        201
    );
    established(&caller, "testcrds.group.example.com").await;

    let accept = [("accept", AGGREGATED)];
    let core = caller.send("GET", "/api", &accept, Vec::new()).await;
    let others = caller.send("GET", "/apis", &accept, Vec::new()).await;
    assert_eq!(others.headers["content-type"], AGGREGATED);
    for (group, version, resource) in EXPECTED.into_iter().chain([("group.example.com", "v1", "testcrds")]) {
        let found = if group.is_empty() {
            core.body["items"].get(0)
        } else {
            named(&others.body["items"], "/metadata/name", group)
        };
        let found = found.and_then(|group| named(&group["versions"], "/version", version));
        let found = found.and_then(|version| named(&version["resources"], "/resource", resource));
        assert!(found.is_some(), "{group}/{version}/{resource}");
    }

    // The same hash as of built-in kinds tells when the stored version changes.
    let list = caller.get("/apis/group.example.com/v1").await.body;
    let hash = &sha2::Sha256::digest(b"group.example.com/v1/testcrd")[..8];
    let hash = base64::engine::general_purpose::STANDARD.encode(hash);
    assert_eq!(list["resources"][0]["storageVersionHash"], hash);
    server.stop();
}

#[tokio::test]
async fn openapi_describes_operations_with_their_parameters_and_status_codes() {
    let server = server().await;
    let document = Caller::new(&server).get("/openapi/v2").await.body;
    let pods = |rest: &str| &document["paths"][format!("/api/v1/namespaces/{{namespace}}/pods{rest}")];
    for (rest, method, id, parameter, codes) in [
        ("", "get", "listCoreV1NamespacedPod", "watch", "200 401"),
        ("", "post", "createCoreV1NamespacedPod", "dryRun", "200 201 202 401"),
        ("", "delete", "deleteCoreV1CollectionNamespacedPod", "propagationPolicy", "200 401"),
        ("/{name}", "patch", "patchCoreV1NamespacedPod", "force", "200 201 401"),
        ("/{name}/log", "get", "readCoreV1NamespacedPodLog", "tailLines", "200 401"),
        ("/{name}/exec", "post", "connectCoreV1PostNamespacedPodExec", "command", "200 401"),
    ] {
        let operation = &pods(rest)[method];
        assert_eq!(operation["operationId"], id);
        let found = operation["parameters"].as_array().unwrap().iter().find(|one| one["name"] == parameter);
        assert!(operation["description"].is_string() && found.unwrap()["description"].is_string(), "{id}");
        let responses = operation["responses"].as_object().unwrap().keys();
        assert_eq!(responses.map(|code| code.as_str()).collect::<Vec<_>>().join(" "), codes, "{id}");
    }
    assert_eq!(
        pods("/{name}/proxy/{path}")["get"]["operationId"],
        "connectCoreV1GetNamespacedPodProxyWithPath"
    );
    server.stop();
}
