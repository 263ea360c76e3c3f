//! Built-in objects come back when they are deleted.
#![allow(clippy::unwrap_used, reason = "a failed step fails the test")]

use std::time::Duration;

use isopod_api::{Value, json};

use crate::support::memory_store::MemoryStore;
use crate::support::{Caller, server_on};

const LEASES: &str = "/api/v1/namespaces/kube-node-lease";

#[tokio::test]
async fn the_kubernetes_service_and_the_system_namespaces_are_recreated() {
    let server = server_on(MemoryStore::new(), |_| {}).await;
    let caller = Caller::new(&server);
    tokio::time::pause();
    for uri in [
        "/api/v1/namespaces/default/services/kubernetes",
        "/api/v1/namespaces/kube-system/configmaps/kube-apiserver-legacy-service-account-token-tracking",
        LEASES,
    ] {
        let before = caller.get(uri).await.body;
        assert_eq!(caller.delete(uri, &Value::Null).await.code, 200, "{uri}");
        if uri == LEASES {
            let mut namespace = caller.get(uri).await.body;
            namespace["spec"]["finalizers"] = json!([]);
            assert_eq!(caller.put(&format!("{uri}/finalize"), &namespace).await.code, 200);
        }
        tokio::time::sleep(Duration::from_secs(60)).await;
        let after = caller.get(uri).await;
        assert_eq!((after.code, &after.body["spec"]), (200, &before["spec"]), "{uri}");
        assert_ne!(after.body["metadata"]["uid"], before["metadata"]["uid"], "{uri}");
    }
    server.stop();
}
