//! The time from `cluster create --from` until all pods of the copy are Ready.

use crate::{Machine, RUNS, median};
use anyhow::{Context, Result, bail};
use isopod_figures::{Table, Unit};
use isopod_testkit::{busybox, run_ok};
use std::collections::BTreeSet;
use std::io::{BufRead, BufReader};
use std::process::Stdio;
use std::time::Instant;

const IMAGE: &str = "bench.local/busybox:1";
const PODS: usize = 20;
/// One line for each pod: its name, its container's ID, and whether it is Ready.
const STATES: &str = concat!(
    "get pods -o jsonpath={.metadata.name},{.status.containerStatuses[0].containerID},",
    r#"{.status.conditions[?(@.type=="Ready")].status}{"\n"} --watch --request-timeout=120s"#
);

/// A pod that is Ready once its volume holds 1 GB, and the other pods.
fn manifests() -> String {
    let replicas = PODS - 1;
    format!(
        r#"
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {{name: data}}
spec: {{accessModes: [ReadWriteOnce], resources: {{requests: {{storage: 2G}}}}}}
---
apiVersion: v1
kind: Pod
metadata: {{name: database}}
spec:
  volumes: [{{name: data, persistentVolumeClaim: {{claimName: data}}}}]
  initContainers:
  - name: fill
    image: {IMAGE}
    command: [sh, -c, "test -s /data/file || dd if=/dev/urandom of=/data/file bs=1000000 count=1000"]
    volumeMounts: [{{name: data, mountPath: /data}}]
  containers:
  - {{name: main, image: "{IMAGE}", command: [sleep, "36000"], volumeMounts: [{{name: data, mountPath: /data}}]}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {{name: web}}
spec:
  replicas: {replicas}
  selector: {{matchLabels: {{app: web}}}}
  template:
    metadata: {{labels: {{app: web}}}}
    spec: {{containers: [{{name: main, image: "{IMAGE}", command: [sleep, "36000"]}}]}}
"#
    )
}

/// Waits until all pods are Ready with containers other than `old`, and returns those. A copy begins with the saved
/// status of each pod, which says Ready too.
fn wait_for_pods(machine: &Machine, cluster: &str, old: &BTreeSet<String>) -> Result<BTreeSet<String>> {
    let mut watch = machine.kubectl(cluster, STATES).stdout(Stdio::piped()).spawn()?;
    let (mut pods, mut containers) = (BTreeSet::new(), BTreeSet::new());
    for line in BufReader::new(watch.stdout.take().context("kubectl's output")?).lines() {
        if let [pod, container, "True"] = line?.split(',').collect::<Vec<_>>()[..]
            && !old.contains(container)
        {
            pods.insert(pod.to_owned());
            containers.insert(container.to_owned());
        }
        if pods.len() == PODS {
            break;
        }
    }
    watch.kill()?;
    watch.wait()?;
    if pods.len() < PODS {
        bail!("only these pods of {cluster} became Ready: {pods:?}");
    }
    Ok(containers)
}

pub(crate) fn measure(machine: &Machine) -> Result<()> {
    let directory = machine.directory.path();
    machine.isopod("cluster create original")?;
    machine.isopod(&format!("image import {}", busybox(IMAGE)?.write(directory)?.display()))?;
    std::fs::write(directory.join("pods.yaml"), manifests())?;
    run_ok(machine.kubectl("original", "apply -f").arg(directory.join("pods.yaml")))?;
    let saved = wait_for_pods(machine, "original", &BTreeSet::new())?;
    let begin = Instant::now();
    machine.isopod("cluster save original prepared")?;
    let row = Table::LocalCopy
        .row(format!("saving a cluster with {PODS} running pods and a 1 GB volume (one run)"));
    row.result(begin.elapsed().as_secs_f64() * 1e3, Unit::Milliseconds).report();
    machine.isopod("cluster delete original")?;
    let time = median(|| {
        let begin = Instant::now();
        machine.isopod("cluster create copy --from prepared")?;
        wait_for_pods(machine, "copy", &saved)?;
        let time = begin.elapsed();
        machine.isopod("cluster delete copy")?;
        Ok(time)
    })?;
    let row = Table::LocalCopy.row(format!("a copy of it, until all pods are Ready (median of {RUNS})"));
    row.result(time, Unit::Milliseconds).at_most(3_000.0).report();
    Ok(())
}
