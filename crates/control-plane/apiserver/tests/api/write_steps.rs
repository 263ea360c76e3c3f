//! The steps of create, update and delete, and their order, as in upstream's handlers and generic registry.
#![allow(clippy::unwrap_used, reason = "a failed step fails the test")]

use std::sync::Arc;

use async_trait::async_trait;
use isopod_api::status::Status;
use isopod_api::{Value, json};
use isopod_apiserver::ApiServer;
use isopod_apiserver::layers::{Admission, AdmissionRequest, Operation, Rollbacks};

use crate::support::{Caller, server, server_with};

const PODS: &str = "/api/v1/namespaces/default/pods";
const POD: &str = "/api/v1/namespaces/default/pods/p";
const MERGE: &str = "merge-patch+json";

async fn with_pod(server: &Arc<ApiServer>, node: &str) -> (Caller, Value) {
    let caller = Caller::new(server);
    let pod = json!({"metadata": {"name": "p"},
        "spec": {"nodeName": node, "containers": [{"name": "c", "image": "i"}]}});
    let created = caller.post(PODS, &pod).await;
    assert_eq!(created.code, 201, "{}", created.body);
    (caller, created.body)
}

/// Changes the first container's image in every update, and denies every binding.
struct ImageMutator;

#[async_trait]
impl Admission for ImageMutator {
    fn name(&self) -> &'static str {
        "Meddler"
    }

    fn handles(&self, _: Operation, _: &str, resource: &str, subresource: &str) -> bool {
        resource == "pods" && !subresource.is_empty()
    }

    async fn admit(&self, request: &mut AdmissionRequest<'_>, _: &mut Rollbacks) -> Result<(), Status> {
        if request.operation == Operation::Update {
            request.object["spec"]["containers"][0]["image"] = "mutated".into();
        }
        Ok(())
    }

    async fn validate(&self, request: &mut AdmissionRequest<'_>, _: &mut Rollbacks) -> Result<(), Status> {
        match request.subresource {
            "binding" => Err(Status::forbidden("", "pods", request.name, "denied")),
            _ => Ok(()),
        }
    }
}

#[tokio::test]
async fn a_subresource_writes_its_own_fields_only() {
    let debug = json!([{"name": "debug", "image": "i"}]);
    let uri = format!("{POD}/ephemeralcontainers");
    let check = |pod: Value| {
        assert_eq!(pod["spec"]["ephemeralContainers"][0]["name"], "debug", "{pod}");
        assert_eq!(pod["spec"]["containers"][0]["image"], "i");
        assert!(pod["metadata"]["labels"].is_null());
    };
    let plain = server().await;
    let (caller, _) = with_pod(&plain, "n").await;
    let applied = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "p", "labels": {"a": "b"}},
        "spec": {"ephemeralContainers": debug, "containers": [{"name": "c", "image": "applied"}]}});
    check(caller.apply(&format!("{uri}?force=true"), "test", &applied).await.body);

    let meddling = server_with(|layers| layers.admission.push(Arc::new(ImageMutator))).await;
    let (caller, _) = with_pod(&meddling, "n").await;
    check(caller.patch(&uri, MERGE, &json!({"spec": {"ephemeralContainers": debug}})).await.body);
}

#[tokio::test]
async fn a_binding_is_validated_before_validating_admission() {
    let server = server_with(|layers| layers.admission.push(Arc::new(ImageMutator))).await;
    let (caller, _) = with_pod(&server, "").await;
    for (node, code) in [("", 422), ("n", 403)] {
        let binding = json!({"metadata": {"name": "p"}, "target": {"name": node}});
        assert_eq!(caller.post(&format!("{POD}/binding"), &binding).await.code, code);
    }
}

#[tokio::test]
async fn a_binding_honours_its_resource_version_and_clears_the_nomination() {
    let server = server().await;
    let (caller, created) = with_pod(&server, "").await;
    let nominate = json!({"status": {"nominatedNodeName": "other"}});
    let nominated = caller.patch(&format!("{POD}/status"), MERGE, &nominate).await.body;
    for (pod, code) in [(created, 409), (nominated, 201)] {
        let binding = json!({"target": {"name": "n"},
            "metadata": {"name": "p", "resourceVersion": pod["metadata"]["resourceVersion"]}});
        assert_eq!(caller.post(&format!("{POD}/binding"), &binding).await.code, code);
    }
    assert!(caller.get(POD).await.body["status"]["nominatedNodeName"].is_null());
}

#[tokio::test]
async fn an_eviction_checks_its_preconditions_before_it_marks_the_pod() {
    let server = server().await;
    let (caller, pod) = with_pod(&server, "n").await;
    let evict = async |preconditions: Value| {
        let eviction = json!({"metadata": {"name": "p"}, "deleteOptions": {"preconditions": preconditions}});
        caller.post(&format!("{POD}/eviction"), &eviction).await.code
    };
    assert_eq!(evict(json!({"uid": "another"})).await, 409);
    assert_eq!(caller.get(POD).await.body, pod);
    assert_eq!(evict(json!({"resourceVersion": pod["metadata"]["resourceVersion"]})).await, 201);
    assert!(caller.get(POD).await.body["metadata"]["deletionTimestamp"].is_string());
}

#[tokio::test]
async fn only_an_explicit_grace_period_shortens_a_deletion() {
    let server = server().await;
    let (caller, _) = with_pod(&server, "n").await;
    let delete = async |options: Value| {
        let meta = caller.delete(POD, &options).await.body["metadata"].clone();
        let at: jiff::Timestamp = meta["deletionTimestamp"].as_str().unwrap().parse().unwrap();
        (meta["deletionGracePeriodSeconds"].as_i64().unwrap(), at.as_second())
    };
    let (_, end) = delete(json!({"gracePeriodSeconds": 3000})).await;
    assert_eq!(delete(Value::Null).await, (3000, end));
    assert_eq!(delete(json!({"gracePeriodSeconds": 2000})).await, (2000, end - 1000));
}

#[tokio::test]
async fn metadata_is_normalised() {
    let server = server().await;
    let caller = Caller::new(&server);
    let maps = "/api/v1/namespaces/default/configmaps";
    let owner = json!({"apiVersion": "v1", "kind": "Pod", "name": "p", "uid": "1"});
    let created =
        caller.post(maps, &json!({"metadata": {"name": "a", "ownerReferences": [owner, owner]}})).await;
    assert_eq!(created.body["metadata"]["ownerReferences"], json!([owner]));
    assert!(created.headers["warning"].to_str().unwrap().contains("duplicate UID(s) observed: 1"));
    let twice = json!({"metadata": {"ownerReferences": [owner, owner]}});
    let patched = caller.patch(&format!("{maps}/a"), "merge-patch+json", &twice).await;
    assert!(patched.headers["warning"].to_str().unwrap().contains("entries after mutating admission"));
    let restored = json!({"metadata": {"name": "a", "creationTimestamp": "2020-01-01T00:00:00Z"}});
    let updated = caller.put(&format!("{maps}/a"), &restored).await.body;
    assert_eq!(updated["metadata"]["creationTimestamp"], created.body["metadata"]["creationTimestamp"]);
    let gone = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "b", "uid": "1"}});
    assert_eq!(caller.apply(&format!("{maps}/b"), "test", &gone).await.code, 409);
}
