//! The Node authorizer follows the stored pods and volumes, and NodeRestriction limits a node's tokens.
#![allow(clippy::unwrap_used, reason = "a failed step fails the test")]

use isopod_api::{Value, json};

use crate::support::{Caller, guarded_server, guarded_server_with};

const DEFAULT: &str = "/api/v1/namespaces/default";

async fn create(admin: &Caller, uri: &str, object: Value) -> Value {
    let answer = admin.post(uri, &object).await;
    assert_eq!(answer.code, 201, "{uri}: {}", answer.body);
    answer.body
}

/// Creates the default service account, and the pod `p` on the node `n1`.
async fn create_pod(admin: &Caller, volumes: Value) {
    create(admin, &format!("{DEFAULT}/serviceaccounts"), json!({"metadata": {"name": "default"}})).await;
    let spec =
        json!({"nodeName": "n1", "containers": [{"name": "c", "image": "unrelated"}], "volumes": volumes});
    create(admin, &format!("{DEFAULT}/pods"), json!({"metadata": {"name": "p"}, "spec": spec})).await;
}

#[tokio::test]
async fn node_access_to_related_objects_ends_when_the_pod_is_deleted() {
    let server = guarded_server().await;
    let admin = Caller::new(&server);
    let [own, other] =
        ["system:node:n1", "system:node:n2"].map(|name| Caller::of(&server, name, &["system:nodes"]));
    let claim = json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1"}}});
    let volumes = json!([{"name": "s", "secret": {"secretName": "mounted"}},
        {"name": "my-data", "ephemeral": {"volumeClaimTemplate": {"spec": claim}}}]);
    create_pod(&admin, volumes).await;
    let csi = json!({"driver": "d", "volumeHandle": "h", "nodeStageSecretRef": {"namespace": "csi", "name": "stage"}});
    let spec = json!({"accessModes": ["ReadWriteOnce"], "capacity": {"storage": "1"}, "csi": csi,
        "claimRef": {"namespace": "default", "name": "p-my-data"}});
    create(&admin, "/api/v1/persistentvolumes", json!({"metadata": {"name": "pv"}, "spec": spec})).await;
    let related = [
        format!("{DEFAULT}/pods/p"),
        format!("{DEFAULT}/pods?fieldSelector=metadata.name%3Dp"),
        format!("{DEFAULT}/secrets/mounted"),
        format!("{DEFAULT}/configmaps/kube-root-ca.crt"),
        format!("{DEFAULT}/serviceaccounts/default"),
        format!("{DEFAULT}/persistentvolumeclaims/p-my-data"),
        "/api/v1/persistentvolumes/pv".to_owned(),
        "/api/v1/namespaces/csi/secrets/stage".to_owned(),
    ];
    for uri in &related {
        assert!(matches!(own.get(uri).await.code, 200 | 404), "{uri}");
    }
    for uri in &related {
        assert_eq!(other.get(uri).await.code, 403, "{uri}");
    }
    for uri in ["default/secrets/unrelated", "default/secrets/stage", "csi/secrets/mounted"] {
        assert_eq!(own.get(&format!("/api/v1/namespaces/{uri}")).await.code, 403, "{uri}");
    }
    assert_eq!(admin.delete(&related[0], &json!({"gracePeriodSeconds": 0})).await.code, 200);
    for uri in &related {
        assert_eq!(own.get(uri).await.code, 403, "{uri}");
    }
    server.stop();
}

#[tokio::test]
async fn only_node_restriction_requires_a_bound_token() {
    for (disabled, code) in [(vec![], 403), (vec!["NodeRestriction".to_owned()], 201)] {
        let server = guarded_server_with(|config| config.admission.disabled = disabled).await;
        create_pod(&Caller::new(&server), json!([])).await;
        let (uri, unbound) = (format!("{DEFAULT}/serviceaccounts/default/token"), json!({"spec": {}}));
        let node = Caller::of(&server, "system:node:n1", &["system:nodes"]);
        assert_eq!(node.post(&uri, &unbound).await.code, code);
        let not_a_node = Caller::of(&server, "jane", &["system:nodes", "system:masters"]);
        assert_eq!(not_a_node.post(&uri, &unbound).await.code, 201);
        server.stop();
    }
}

#[tokio::test]
async fn a_token_request_can_name_the_accounts_uid() {
    let server = guarded_server().await;
    let admin = Caller::new(&server);
    let account =
        create(&admin, &format!("{DEFAULT}/serviceaccounts"), json!({"metadata": {"name": "a"}})).await;
    let uri = format!("{DEFAULT}/serviceaccounts/a/token");
    let uid = &account["metadata"]["uid"];
    assert_eq!(create(&admin, &uri, json!({"spec": {}})).await["metadata"]["uid"], *uid);
    for (metadata, code) in
        [(json!({"uid": uid}), 201), (json!({"uid": "stale"}), 409), (json!({"name": "b"}), 422)]
    {
        let answer = admin.post(&uri, &json!({"metadata": metadata, "spec": {}})).await;
        assert_eq!(answer.code, code, "{}", answer.body);
    }
    server.stop();
}

#[tokio::test]
async fn a_mirror_pod_cannot_reference_a_resource_claim() {
    let server = guarded_server().await;
    let node = Caller::new(&server).post("/api/v1/nodes", &json!({"metadata": {"name": "n1"}})).await.body;
    let kubelet = Caller::of(&server, "system:node:n1", &["system:nodes"]);
    let owner = json!({"apiVersion": "v1", "kind": "Node", "name": "n1", "uid": node["metadata"]["uid"], "controller": true});
    for (claims, code) in [(json!([{"name": "gpu", "resourceClaimName": "theirs"}]), 422), (json!([]), 201)] {
        let pod = json!({
            "metadata": {"name": "p", "annotations": {"kubernetes.io/config.mirror": "x"}, "ownerReferences": [owner]},
            "spec": {"nodeName": "n1", "containers": [{"name": "c", "image": "i"}], "resourceClaims": claims}});
        let answer = kubelet.post(&format!("{DEFAULT}/pods"), &pod).await;
        assert_eq!(answer.code, code, "{}", answer.body);
    }
    server.stop();
}
