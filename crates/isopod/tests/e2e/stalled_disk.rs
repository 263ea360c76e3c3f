//! A server whose disk stops answering, or that runs out of descriptors.

use crate::{BUSYBOX, binary, cluster_with, sandbox};
use anyhow::{Result, ensure};
use isopod_testkit::{Cluster, ClusterOptions, busybox, run, run_ok, until};
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(120);

/// A web server behind a Service and an Ingress, which one failed probe restarts, and more pods than a small machine has cores.
const WORKLOAD: &str = r#"
apiVersion: v1
kind: Pod
metadata: {name: web, labels: {app: web}}
spec:
  containers:
  - name: c
    image: IMAGE
    command: [sh, -c, "echo hello > /dev/shm/index.html; exec httpd -f -p 8080 -h /dev/shm"]
    startupProbe: {httpGet: {port: 8080}, periodSeconds: 1, failureThreshold: 100}
    livenessProbe: {httpGet: {port: 8080}, periodSeconds: 1, timeoutSeconds: 60, failureThreshold: 1}
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec: {clusterIP: 10.43.0.80, selector: {app: web}, ports: [{port: 80, targetPort: 8080}]}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: web}
spec: {ingressClassName: isopod, defaultBackend: {service: {name: web, port: {number: 80}}}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: sleepers}
spec:
  replicas: 4
  selector: {matchLabels: {app: sleepers}}
  template:
    metadata: {labels: {app: sleepers}}
    spec:
      terminationGracePeriodSeconds: 0
      containers: [{name: c, image: IMAGE, command: [sleep, "4321"]}]
"#;

fn shell(cluster: &Cluster, script: &str) -> Result<String> {
    run_ok(cluster.host.command("sh").args(["-ec", script]).current_dir(cluster.directory.path()))
}

/// Waits until DNS, the Service, the Ingress and the API server's cache answer.
fn answers(cluster: &Cluster) -> Result<()> {
    let script = format!(
        "busybox timeout 5 busybox nslookup -type=a web.default.svc.cluster.local. 10.43.0.10 | grep 10.43.0.80
         curl -sfm5 http://10.43.0.80/ | grep hello; curl -sfm5 http://{}/ | grep hello",
        cluster.host.address
    );
    until("requests are answered", TIMEOUT, || {
        shell(cluster, &script)?;
        cluster.kubectl(&["get", "--request-timeout=5s", "--raw", "/api/v1/pods?resourceVersion=0"]).map(drop)
    })
}

fn start_workload(cluster: &Cluster) -> Result<()> {
    until("the workload is admitted", TIMEOUT, || cluster.apply(&WORKLOAD.replace("IMAGE", BUSYBOX)))?;
    cluster.kubectl(&["wait", "--for=condition=Available", "--timeout=120s", "deployment/sleepers"])?;
    answers(cluster)
}

/// Waits until the pods of an app are Ready, and their containers have restarted this often.
fn wait_for_restarts(cluster: &Cluster, app: &str, want: &str) -> Result<()> {
    let path = "-ojsonpath={.items[*].status.containerStatuses[?(@.ready==true)].restartCount}";
    until("the containers run", TIMEOUT, || {
        let found = cluster.kubectl(&["get", "pods", &format!("--selector=app={app}"), path])?;
        ensure!(found == want, "{app} has restarted {found} times");
        Ok(())
    })
}

/// Thaws a file system when it is dropped. Until then, not even SIGKILL ends a process that writes to it.
struct Frozen(PathBuf);

impl Drop for Frozen {
    fn drop(&mut self) {
        let _ = run(Command::new("fsfreeze").arg("--unfreeze").arg(&self.0), None);
    }
}

#[test]
fn dns_services_the_ingress_and_cached_reads_work_while_the_disk_is_frozen() -> Result<()> {
    sandbox!();
    let mut cluster = Cluster::prepare(binary(), &ClusterOptions::default())?;
    // The log is on that disk too.
    shell(
        &cluster,
        "truncate -s 2G disk; mkfs.ext4 -qF disk; mount --mkdir -o loop disk data; chmod 700 data
         ln -s data/server.log server.log",
    )?;
    cluster.import(&busybox(BUSYBOX)?.write(cluster.directory.path())?)?;
    cluster.launch()?;
    cluster.wait_ready()?;
    start_workload(&cluster)?;
    let sleepers = shell(&cluster, "grep -als '^sleep.4321' /proc/[0-9]*/cmdline | cut -d/ -f3 | xargs")?;

    let frozen = Frozen(cluster.data_dir());
    shell(&cluster, &format!("fsfreeze --freeze data; kill -KILL {sleepers}"))?;
    ensure!(!cluster.kubectl_try(&["create", "--request-timeout=2s", "configmap", "stalled"])?.ok);
    until("the server says that it is not ready", TIMEOUT, || {
        let ready = cluster.kubectl_try(&["get", "--request-timeout=20s", "--raw", "/readyz"])?;
        ensure!(!ready.ok && ready.err.contains("[-]etcd"), "{ready:?}");
        Ok(())
    })?;
    answers(&cluster)?;
    let status = run(&mut cluster.isopod_command(&["status"], &["--timeout-seconds=20"]), None)?;
    ensure!(!status.ok && status.out.contains("disk"), "{status:?}");

    drop(frozen);
    until("the server is ready again", TIMEOUT, || cluster.kubectl(&["get", "--raw", "/readyz"]))?;
    wait_for_restarts(&cluster, "sleepers", "1 1 1 1")?;
    wait_for_restarts(&cluster, "web", "0")?;
    cluster.terminate()?;
    cluster.isopod(&["down"], &[])?;
    shell(&cluster, "umount --lazy --recursive data").map(drop)
}

#[test]
fn a_server_without_free_descriptors_restarts_no_container_and_recovers() -> Result<()> {
    sandbox!();
    let cluster = cluster_with(&["--log-level=info,isopod_kubelet::probes=debug"])?;
    start_workload(&cluster)?;
    let sleepers = shell(&cluster, "grep -als '^sleep.4321' /proc/[0-9]*/cmdline | cut -d/ -f3 | xargs")?;
    let prlimit = format!("prlimit --pid {}", cluster.pid()?);
    let limit = shell(&cluster, &format!("{prlimit} --nofile --output=SOFT --noheadings"))?;

    shell(&cluster, &format!("{prlimit} --nofile=3:; kill -KILL {sleepers}"))?;
    // Neither can be accepted now.
    ensure!(!cluster.kubectl_try(&["get", "--request-timeout=1s", "--raw", "/readyz"])?.ok);
    shell(&cluster, &format!("! curl -sm1 http://{}/", cluster.host.address))?;
    until("several probes could not be sent", TIMEOUT, || {
        let count = std::fs::read_to_string(cluster.log())?.matches("probe errored").count();
        ensure!(count >= 6, "{count}");
        Ok(())
    })?;

    shell(&cluster, &format!("{prlimit} --nofile={}:", limit.trim()))?;
    answers(&cluster)?;
    wait_for_restarts(&cluster, "sleepers", "1 1 1 1")?;
    wait_for_restarts(&cluster, "web", "0")
}
