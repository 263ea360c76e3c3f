//! Controllers neither delete nor restart what must stay, even when their caches are unsynced or stale.

mod adoption;
mod disruption;
mod endpoints;
mod garbage_collection;
mod jobs;
mod join_requests;
mod live_reads;
mod namespaces;
mod selectors;
mod serving_certificates;
mod status;
mod triggers;
mod workloads;

use kube::Api;
use kube::api::{DynamicObject, Patch, PatchParams};
use serde_json::{Value, json};

use crate::support::{eventually, list};

/// An object in the default namespace; `rest` holds the fields other than type and name.
fn object(api_version: &str, kind: &str, name: &str, mut rest: Value) -> Value {
    rest["apiVersion"] = json!(api_version);
    rest["kind"] = json!(kind);
    rest["metadata"]["name"] = json!(name);
    rest["metadata"]["namespace"] = json!("default");
    rest
}

fn template(app: &str) -> Value {
    json!({"metadata": {"labels": {"app": app}},
        "spec": {"tolerations": [{"operator": "Exists"}], "containers": [{"name": "c", "image": "i"}]}})
}

fn controller_ref(owner: &DynamicObject) -> Value {
    let types = owner.types.as_ref().unwrap();
    json!({"apiVersion": types.api_version, "kind": types.kind, "name": owner.metadata.name,
        "uid": owner.metadata.uid, "controller": true, "blockOwnerDeletion": true})
}

/// The object as JSON, or null if it does not exist.
async fn get(api: &Api<DynamicObject>, name: &str) -> Value {
    serde_json::to_value(api.get_opt(name).await.unwrap()).unwrap()
}

async fn patch(api: &Api<DynamicObject>, name: &str, patch: Value) {
    api.patch(name, &PatchParams::default(), &Patch::Merge(patch)).await.unwrap();
}

/// Waits until the object, which is null if it does not exist, passes `test`.
async fn wait_for(api: &Api<DynamicObject>, name: &str, test: impl Fn(&Value) -> bool) {
    eventually(name, || async {
        let found = get(api, name).await;
        if test(&found) { Ok(()) } else { Err(found.to_string()) }
    })
    .await;
}

async fn wait_for_all(api: &Api<DynamicObject>, test: impl Fn(&[Value]) -> bool) {
    eventually(api.resource_url(), || async {
        let found = list(api).await;
        if test(&found) { Ok(()) } else { Err(json!(found).to_string()) }
    })
    .await;
}

/// Creates a CRD `Widget` with a scale subresource, and waits until it is served.
async fn define_widgets(cluster: &crate::support::Cluster) -> Api<DynamicObject> {
    let version = json!({"name": "v1", "served": true, "storage": true,
        "schema": {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": true}},
        "subresources": {"scale": {"specReplicasPath": ".spec.size", "statusReplicasPath": ".status.size"}}});
    let definition = json!({"apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "metadata": {"name": "widgets.example.com"}, "spec": {"group": "example.com", "scope": "Namespaced",
            "names": {"plural": "widgets", "kind": "Widget"}, "versions": [version]}});
    cluster.create("customresourcedefinitions", definition).await;
    let widgets = cluster.api("example.com/v1", "Widget", "widgets", Some("default"));
    eventually("widgets are served", || async {
        widgets.list(&Default::default()).await.map(drop).map_err(|error| error.to_string())
    })
    .await;
    widgets
}
