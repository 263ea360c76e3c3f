//! A request that a bootstrap token made is signed only while that token exists, and not for a node that is in use.

use std::sync::Arc;
use std::time::Duration;

use isopod_api::identity::UserInfo;
use isopod_apiserver_core::bootstrap_token::{EXTRA_KEY, credential_id};
use isopod_controller_manager::Config;
use isopod_controller_manager::certificate::KUBELET_CLIENT;
use k8s_openapi::ByteString;
use k8s_openapi::api::certificates::v1::CertificateSigningRequest;
use kube::Api;
use kube::api::{DynamicObject, Patch};
use serde_json::{Value, json};

use super::serving_certificates::{CSR_OF_NODE_A, CSR_OF_NODE_B, Signer};
use super::{get, patch, wait_for};
use crate::support::Cluster;

const SECRET: &str = "0123456789abcdef";
const GROUP: &str = "system:bootstrappers:kubeadm:default-node-token";

fn with_signer(config: &mut Config) {
    config.certificate_signer = Some(Arc::new(Signer::Client));
    config.node_monitor_grace_period = Duration::from_secs(3600);
}

fn requests(cluster: &Cluster) -> Api<DynamicObject> {
    cluster.api("certificates.k8s.io/v1", "CertificateSigningRequest", "certificatesigningrequests", None)
}

fn secrets(cluster: &Cluster) -> Api<DynamicObject> {
    cluster.api("v1", "Secret", "secrets", Some("kube-system"))
}

/// Creates a token, and returns the user that the API server makes of it.
async fn token(cluster: &Cluster, id: &str) -> UserInfo {
    let metadata = json!({"name": format!("bootstrap-token-{id}"), "namespace": "kube-system"});
    let data = json!({"token-id": id, "token-secret": SECRET, "usage-bootstrap-authentication": "true"});
    let secret = json!({"apiVersion": "v1", "kind": "Secret", "type": "bootstrap.kubernetes.io/token",
        "metadata": metadata, "stringData": data});
    let uid = cluster.create("secrets", secret).await.metadata.uid.unwrap();
    let mut user = UserInfo::authenticated(format!("system:bootstrap:{id}"), &[GROUP]);
    user.extra.insert(EXTRA_KEY.to_owned(), vec![credential_id(&uid, SECRET.as_bytes())]);
    user
}

async fn request(cluster: &Cluster, user: &UserInfo, name: &str, pem: &str) {
    let spec = json!({"request": ByteString(pem.into()), "signerName": KUBELET_CLIENT,
        "usages": ["digital signature", "client auth"]});
    let request = serde_json::from_value(json!({"metadata": {"name": name}, "spec": spec})).unwrap();
    let api = Api::<CertificateSigningRequest>::all(cluster.client_as(user.clone()).into());
    api.create(&Default::default(), &request).await.unwrap();
}

async fn approve(cluster: &Cluster, name: &str, reason: &str) {
    let status =
        json!({"status": {"conditions": [{"type": "Approved", "status": "True", "reason": reason}]}});
    requests(cluster)
        .patch_subresource("approval", name, &Default::default(), &Patch::Merge(status))
        .await
        .unwrap();
}

/// Waits for the end of a request: `signed`, or the type and message of its last condition.
async fn outcome(cluster: &Cluster, name: &str) -> String {
    let outcome = |request: &Value| {
        if request["status"]["certificate"].is_string() {
            return Some("signed".to_owned());
        }
        let last = request["status"]["conditions"].as_array()?.last().filter(|c| c["type"] != "Approved")?;
        Some(format!("{}: {}", last["type"].as_str()?, last["message"].as_str()?))
    };
    wait_for(&requests(cluster), name, |request| outcome(request).is_some()).await;
    outcome(&get(&requests(cluster), name).await).unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_request_is_not_signed_after_its_token_is_deleted_or_replaced() {
    let mut cluster = Cluster::start(|_| {}).await;
    for id in ["intact", "delete", "remade", "edited"] {
        let user = token(&cluster, id).await;
        request(&cluster, &user, id, CSR_OF_NODE_A).await;
        request(&cluster, &user, &format!("{id}-approved"), CSR_OF_NODE_A).await;
        approve(&cluster, &format!("{id}-approved"), "KubectlApprove").await;
    }
    for name in ["bootstrap-token-delete", "bootstrap-token-remade"] {
        secrets(&cluster).delete(name, &Default::default()).await.unwrap();
    }
    token(&cluster, "remade").await;
    let other_secret = json!({"stringData": {"token-secret": "fedcba9876543210"}});
    patch(&secrets(&cluster), "bootstrap-token-edited", other_secret).await;
    cluster.restart_controllers(with_signer, async |_| {}).await;

    assert_eq!(outcome(&cluster, "intact").await, "signed");
    assert_eq!(outcome(&cluster, "intact-approved").await, "signed");
    for (id, end) in [("delete", "deleted or disabled"), ("remade", "replaced"), ("edited", "replaced")] {
        let why = format!("the bootstrap token that made this request was {end}");
        assert_eq!(outcome(&cluster, id).await, format!("Denied: {why}"));
        assert_eq!(outcome(&cluster, &format!("{id}-approved")).await, format!("Failed: {why}"));
    }
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_control_plane_node_that_is_down_is_replaced_only_by_an_administrator() {
    let mut cluster = Cluster::start(|_| {}).await;
    let metadata = json!({"name": "a", "labels": {"node-role.kubernetes.io/control-plane": ""}});
    let status = json!({"conditions": [{"type": "Ready", "status": "Unknown"}]});
    cluster
        .create("nodes", json!({"apiVersion": "v1", "kind": "Node", "metadata": metadata, "status": status}))
        .await;
    let user = token(&cluster, "abcdef").await;
    for name in ["pending", "automatic", "manual"] {
        request(&cluster, &user, name, CSR_OF_NODE_A).await;
    }
    approve(&cluster, "automatic", "AutoApproved").await;
    approve(&cluster, "manual", "KubectlApprove").await;
    cluster.restart_controllers(with_signer, async |_| {}).await;

    assert!(outcome(&cluster, "automatic").await.starts_with("Failed: the node is a control plane node"));
    assert_eq!(outcome(&cluster, "manual").await, "signed");
    // The approver takes requests in order.
    request(&cluster, &user, "new-node", CSR_OF_NODE_B).await;
    assert_eq!(outcome(&cluster, "new-node").await, "signed");
    assert!(get(&requests(&cluster), "pending").await["status"]["conditions"].is_null());

    cluster.api("v1", "Node", "nodes", None).delete("a", &Default::default()).await.unwrap();
    assert_eq!(outcome(&cluster, "pending").await, "signed");
    cluster.end().await;
}
