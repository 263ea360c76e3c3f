//! Bound pairs of a PVC `NAME` and a PV `pv-NAME`, and pods that use them.

use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use kube::Api;
use serde_json::{Value, json};

use crate::csi::{bind, create};
use crate::support::Cluster;

/// Creates a pair. `spec` has the PV's source.
pub async fn bound_claim(c: &Cluster, name: &str, annotations: Value, mut spec: Value) {
    spec["capacity"] = json!({"storage": "1Gi"});
    spec["accessModes"] = json!(["ReadWriteOnce"]);
    let volume =
        json!({"metadata": {"name": format!("pv-{name}"), "annotations": annotations}, "spec": spec});
    create(Api::<PersistentVolume>::all(c.client.clone().into()), volume).await;
    let claim = json!({"metadata": {"name": name}, "spec": {"accessModes": ["ReadWriteOnce"], "storageClassName": "",
        "volumeName": format!("pv-{name}"), "resources": {"requests": {"storage": "1Gi"}}}});
    create(Api::<PersistentVolumeClaim>::namespaced(c.client.clone().into(), "default"), claim).await;
    bind(c, name).await;
}

/// The spec of a pod that mounts each PVC at `/NAME`.
pub fn pod_with_claims(claims: &[&str]) -> Value {
    let mounts: Vec<_> =
        claims.iter().map(|name| json!({"name": name, "mountPath": format!("/{name}")})).collect();
    let volumes: Vec<_> = claims
        .iter()
        .map(|name| json!({"name": name, "persistentVolumeClaim": {"claimName": name}}))
        .collect();
    json!({"terminationGracePeriodSeconds": 1, "volumes": volumes,
        "containers": [{"name": "c", "command": ["sleep", "1000"], "volumeMounts": mounts}]})
}

/// The output of a script in a running pod.
pub async fn output(c: &Cluster, pod: &str, script: &str) -> String {
    let pod = c.phase(pod, "Running").await;
    String::from_utf8_lossy(&c.exec(&pod, script).await.unwrap().stdout).trim().to_owned()
}

/// Waits until a field of a PVC's status has a value.
pub async fn wait_for_claim_status(c: &Cluster, name: &str, pointer: &str, want: &str) {
    let claims: Api<PersistentVolumeClaim> = Api::namespaced(c.client.clone().into(), "default");
    c.eventually(&format!("{pointer} of {name} is {want}"), || async {
        let status = serde_json::to_value(claims.get(name).await.unwrap().status).unwrap();
        if status.pointer(pointer).is_some_and(|found| found == want) {
            Ok(())
        } else {
            Err(format!("{status:#}"))
        }
    })
    .await;
}
