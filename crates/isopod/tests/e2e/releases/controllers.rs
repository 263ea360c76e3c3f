//! The controllers that v1.37 adds or extends, through kubectl, on a control plane without nodes.

use crate::sandbox;
use anyhow::{Result, ensure};
use isopod_testkit::{Cluster, ClusterOptions, until};
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(60);

fn control_plane() -> Result<Cluster> {
    let flags = vec!["--disable-agent".into(), "--kubernetes-version=1.37".into()];
    Cluster::start(crate::binary(), &ClusterOptions { flags })
}

/// Waits until a JSONPath template prints `wanted` for an object or a list.
fn wait_for(cluster: &Cluster, object: &str, template: &str, wanted: &str) -> Result<()> {
    until(&format!("{template} of {object} is {wanted:?}"), TIMEOUT, || {
        let found = cluster.kubectl(&["get", object, "-o", &format!("jsonpath={template}")])?;
        ensure!(found.trim() == wanted.trim(), "it is {found:?}");
        Ok(())
    })
}

/// The template for a field of a condition.
fn condition(kind: &str, field: &str) -> String {
    format!(r#"{{.status.conditions[?(@.type=="{kind}")].{field}}}"#)
}

fn widgets(storage: &str) -> String {
    let version = |name: &str| {
        let schema = "{openAPIV3Schema: {type: object}}";
        format!("{{name: {name}, served: true, storage: {}, schema: {schema}}}", name == storage)
    };
    format!(
        "apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {{name: widgets.example.com}}
spec:
  group: example.com
  scope: Namespaced
  names: {{plural: widgets, kind: Widget}}
  versions: [{}, {}]
",
        version("v1"),
        version("v2")
    )
}

#[test]
fn a_migration_rewrites_custom_resources_and_shortens_the_stored_versions() -> Result<()> {
    sandbox!();
    let cluster = control_plane()?;
    let crd = "crd/widgets.example.com";
    cluster.apply(&widgets("v1"))?;
    wait_for(&cluster, crd, &condition("Established", "status"), "True")?;
    until("a widget is created", TIMEOUT, || {
        cluster.apply("{apiVersion: example.com/v1, kind: Widget, metadata: {name: w}}")
    })?;
    let version = || cluster.kubectl(&["get", "widget/w", "-o", "jsonpath={.metadata.resourceVersion}"]);
    let before = version()?;
    cluster.apply(&widgets("v2"))?;
    wait_for(&cluster, crd, "{.status.storedVersions[*]}", "v1 v2")?;

    cluster.apply(
        "apiVersion: storagemigration.k8s.io/v1
kind: StorageVersionMigration
metadata: {name: widgets}
spec: {resource: {group: example.com, resource: widgets}}
",
    )?;
    let migration = "storageversionmigration/widgets";
    wait_for(&cluster, migration, &condition("Running", "reason"), "MigrationCompleted")?;
    wait_for(&cluster, migration, &condition("Succeeded", "status"), "True")?;
    wait_for(&cluster, crd, &condition("StorageMigrating", "reason"), "MigrationSucceeded")?;
    wait_for(&cluster, crd, "{.status.storedVersions[*]}", "v2")?;
    ensure!(version()? != before, "the widget was not written again");
    Ok(())
}

#[test]
fn the_root_ca_is_published_as_a_trust_bundle_and_restored() -> Result<()> {
    sandbox!();
    let cluster = control_plane()?;
    let ca = until("the root CA is published", TIMEOUT, || {
        cluster.kubectl(&["get", "configmap/kube-root-ca.crt", "-o", r"jsonpath={.data.ca\.crt}"])
    })?;
    let bundle = r#"{.items[?(@.spec.signerName=="kubernetes.io/kube-apiserver-serving")].spec.trustBundle}"#;
    wait_for(&cluster, "clustertrustbundles", bundle, &ca)?;
    cluster.kubectl(&["delete", "clustertrustbundles", "--all", "--wait=false"])?;
    wait_for(&cluster, "clustertrustbundles", bundle, &ca)
}

/// A pod with a PVC and a ResourceClaim, on a node without a kubelet.
const WORKLOAD: &str = "apiVersion: v1
kind: PersistentVolume
metadata: {name: data}
spec: {capacity: {storage: 1Gi}, accessModes: [ReadWriteOnce], hostPath: {path: /data}}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data}
spec: {storageClassName: '', volumeName: data, accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
---
apiVersion: v1
kind: Node
metadata: {name: worker}
---
apiVersion: resource.k8s.io/v1
kind: ResourceClaim
metadata: {name: gpu}
spec: {devices: {requests: [{name: gpu, exactly: {deviceClassName: gpu}}]}}
---
apiVersion: v1
kind: Pod
metadata: {name: user}
spec:
  nodeName: worker
  terminationGracePeriodSeconds: 0
  tolerations: [{operator: Exists}]
  containers: [{name: main, image: none}]
  resourceClaims: [{name: gpu, resourceClaimName: gpu}]
  volumes: [{name: data, persistentVolumeClaim: {claimName: data}}]
";

#[test]
fn a_device_taint_rule_evicts_a_pod_whose_pvc_then_is_unused() -> Result<()> {
    sandbox!();
    let cluster = control_plane()?;
    wait_for(&cluster, "serviceaccount/default", "{.metadata.name}", "default")?;
    cluster.apply(WORKLOAD)?;
    wait_for(&cluster, "pvc/data", &condition("Unused", "reason"), "PodUsingPVC")?;

    let uid = cluster.kubectl(&["get", "pod/user", "-o", "jsonpath={.metadata.uid}"])?;
    let result = r#"{"request": "gpu", "driver": "gpu.example.com", "pool": "worker", "device": "first"}"#;
    let status = format!(
        r#"{{"status": {{"allocation": {{"devices": {{"results": [{result}]}}}},
            "reservedFor": [{{"resource": "pods", "name": "user", "uid": "{}"}}]}}}}"#,
        uid.trim()
    );
    cluster.kubectl(&[
        "patch",
        "resourceclaim/gpu",
        "--subresource=status",
        "--type=merge",
        "-p",
        &status,
    ])?;
    let apply_rule = |effect: &str| {
        cluster.apply(&format!(
            "apiVersion: resource.k8s.io/v1
kind: DeviceTaintRule
metadata: {{name: broken}}
spec: {{deviceSelector: {{driver: gpu.example.com}}, taint: {{key: example.com/broken, effect: {effect}}}}}
"
        ))
    };
    let rule = "devicetaintrule/broken";
    apply_rule("None")?;
    wait_for(&cluster, rule, &condition("EvictionInProgress", "reason"), "NoEffect")?;
    cluster.kubectl(&["get", "pod/user"])?;

    apply_rule("NoExecute")?;
    wait_for(&cluster, "pods", "{.items[*].metadata.name}", "")?;
    wait_for(&cluster, "pvc/data", &condition("Unused", "reason"), "NoPodsUsingPVC")?;
    let evicted = "1 pod evicted since starting the controller.";
    wait_for(&cluster, rule, &condition("EvictionInProgress", "message"), evicted)
}
