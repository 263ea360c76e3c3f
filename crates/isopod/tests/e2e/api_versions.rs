//! `--runtime-config` as seen by kubectl: API versions are enabled and disabled across restarts.

use crate::{binary, sandbox};
use anyhow::{Result, ensure};
use isopod_testkit::{Cluster, ClusterOptions};

const WORKLOAD: &str = "
apiVersion: scheduling.k8s.io/v1alpha2
kind: Workload
metadata: {name: training, namespace: team}
spec:
  podGroupTemplates:
  - name: workers
    schedulingPolicy: {gang: {minCount: 2}}
---
apiVersion: resource.k8s.io/v1beta1
kind: ResourceClaim
metadata: {name: gpu, namespace: team}
spec: {devices: {requests: [{name: gpu, deviceClassName: gpu.example.com}]}}
";

#[test]
fn api_versions_are_enabled_and_disabled_across_restarts() -> Result<()> {
    sandbox!();
    let flags = ["--disable-agent", "--runtime-config=api/beta=true,api/alpha=true,batch/v1/cronjobs=false"];
    let mut cluster = Cluster::start(binary(), &ClusterOptions { flags: flags.map(str::to_owned).to_vec() })?;
    cluster.kubectl(&["create", "namespace", "team"])?;
    cluster.apply(WORKLOAD)?;
    cluster.apply(WORKLOAD)?;
    let listed =
        cluster.kubectl(&["get", "workloads,resourceclaims.v1beta1.resource.k8s.io", "-n", "team"])?;
    ensure!(listed.contains("workload.scheduling.k8s.io/training") && listed.contains("gpu"), "{listed}");
    let explained = cluster.kubectl(&["explain", "workload.spec.podGroupTemplates.schedulingPolicy.gang"])?;
    ensure!(explained.contains("minCount") && explained.contains("-required-"), "{explained}");

    cluster.terminate()?;
    cluster.add_flag("--runtime-config=api/beta=false,api/alpha=false");
    cluster.launch()?;
    cluster.wait_ready()?;
    let gone = cluster.kubectl_try(&["get", "workloads", "-n", "team"])?;
    ensure!(!gone.ok && gone.err.contains("NotFound"), "{gone:?}");
    let path = "jsonpath={.apiVersion} {.spec.devices.requests[0].exactly.deviceClassName}";
    let claim = cluster.kubectl(&["get", "resourceclaim", "gpu", "-n", "team", "-o", path])?;
    ensure!(claim == "resource.k8s.io/v1 gpu.example.com", "{claim}");
    // What is not served hinders no namespace, and stays where it is.
    cluster.kubectl(&["delete", "namespace", "team", "--timeout=60s"])?;

    cluster.terminate()?;
    cluster.add_flag("--runtime-config=api/beta=true,api/alpha=true");
    cluster.launch()?;
    cluster.wait_ready()?;
    let back = cluster.kubectl(&["get", "workloads,resourceclaims", "-n", "team", "-o", "name"])?;
    ensure!(back.trim() == "workload.scheduling.k8s.io/training", "{back}");
    Ok(())
}
