//! `isopod server --fake-nodes`: workloads on simulated nodes, with and without a real node beside them.

use super::{BUSYBOX, binary, cluster_with};
use anyhow::{Result, ensure};
use isopod_testkit::{Cluster, ClusterOptions, sandbox, until};
use std::collections::BTreeSet;
use std::time::Duration;

const WORKLOADS: &str = r#"
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: db}
spec:
  replicas: 2
  selector: {matchLabels: {app: db}}
  template:
    metadata: {labels: {app: db}}
    spec:
      initContainers: [{name: init, image: absent}]
      containers: [{name: main, image: absent, volumeMounts: [{name: data, mountPath: /data}]}]
  volumeClaimTemplates:
  - metadata: {name: data}
    spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
---
apiVersion: batch/v1
kind: Job
metadata: {name: work}
spec:
  completions: 3
  template:
    spec: {restartPolicy: Never, containers: [{name: main, image: absent}]}
"#;

fn kubectl(cluster: &Cluster, line: &str) -> Result<String> {
    cluster.kubectl(&line.split(' ').collect::<Vec<_>>())
}

/// Waits until kubectl prints these words.
fn expect(cluster: &Cluster, line: &str, wanted: &[&str]) -> Result<()> {
    until(line, Duration::from_secs(60), || {
        let output = kubectl(cluster, line)?;
        ensure!(output.split_whitespace().eq(wanted.iter().copied()), "it is {output:?}");
        Ok(())
    })
}

#[test]
fn workloads_run_and_end_without_containers() -> Result<()> {
    sandbox!();
    let flags = ["--disable-agent", "--fake-nodes=3"].map(str::to_owned).into();
    let mut cluster = Cluster::start(binary(), &ClusterOptions { flags })?;
    let leases = "get leases -n kube-node-lease -o jsonpath={..holderIdentity}";
    expect(&cluster, leases, &["fake-node-0", "fake-node-1", "fake-node-2"])?;
    cluster.apply(WORKLOADS)?;
    expect(&cluster, "get statefulset db -o jsonpath={.status.readyReplicas}", &["2"])?;
    expect(&cluster, "get job work -o jsonpath={.status.succeeded}", &["3"])?;

    // A restarted server hands out no address again.
    cluster.terminate()?;
    cluster.launch()?;
    cluster.wait_ready()?;
    kubectl(&cluster, "scale statefulset db --replicas=3")?;
    expect(&cluster, "get statefulset db -o jsonpath={.status.readyReplicas}", &["3"])?;
    let ips = kubectl(&cluster, "get pods -o jsonpath={.items[*].status.podIP}")?;
    assert_eq!(ips.split_whitespace().collect::<BTreeSet<_>>().len(), 6, "{ips}");

    kubectl(&cluster, "delete statefulsets,jobs,pvc --all --wait=false")?;
    expect(&cluster, "get pods,pvc,pv -o name", &[])
}

#[test]
fn only_pods_that_opt_in_are_scheduled_to_fake_nodes() -> Result<()> {
    sandbox!();
    let cluster = cluster_with(&["--fake-nodes=2"])?;
    cluster.apply(
        r#"{"apiVersion": "v1", "kind": "Node",
            "metadata": {"name": "gpu", "annotations": {"kwok.x-k8s.io/node": "fake"}},
            "spec": {"taints": [{"key": "kwok.x-k8s.io/node", "value": "fake", "effect": "NoSchedule"}]},
            "status": {"allocatable": {"example.com/gpu": "1"}}}"#,
    )?;
    let ready = r#"get nodes -o jsonpath={..conditions[?(@.type=="Ready")].status}"#;
    expect(&cluster, ready, &["True"; 4])?;
    cluster.apply(&format!(
        r#"
apiVersion: v1
kind: Pod
metadata: {{name: real}}
spec:
  containers: [{{name: main, image: {BUSYBOX}, command: [sleep, "600"]}}]
---
apiVersion: v1
kind: Pod
metadata: {{name: simulated}}
spec:
  tolerations: [{{key: kwok.x-k8s.io/node, operator: Exists}}]
  containers: [{{name: main, image: absent, resources: {{limits: {{example.com/gpu: 1}}}}}}]
"#
    ))?;
    expect(&cluster, "get pods -o jsonpath={.items[*].status.phase}", &["Running"; 2])?;
    expect(&cluster, "get pods -o jsonpath={.items[*].spec.nodeName}", &["node-1", "gpu"])?;
    assert_eq!(kubectl(&cluster, "exec real -- echo hello")?.trim(), "hello");
    let log = std::fs::read_to_string(cluster.log())?;
    assert!(!log.contains("not routing"), "{log}");
    Ok(())
}
