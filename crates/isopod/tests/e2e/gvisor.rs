//! Pods under Debian's gVisor, selected by a RuntimeClass.

use crate::configuration::overlay;
use crate::{BUSYBOX, cluster, sandbox};
use anyhow::{Context, Result, ensure};
use isopod_testkit::{Packages, eventually, run, until};
use std::path::Path;
use std::time::Duration;

const MINUTE: Duration = Duration::from_secs(60);

const POD: &str = r#"
apiVersion: node.k8s.io/v1
kind: RuntimeClass
metadata: {name: gvisor}
handler: gvisor
---
apiVersion: v1
kind: Pod
metadata: {name: guest}
spec:
  runtimeClassName: gvisor
  restartPolicy: Never
  securityContext: {runAsUser: 1000}
  volumes: [{name: shared, emptyDir: {}}]
  containers:
  - name: web
    image: BUSYBOX
    command: [sh, -c, "echo hello > /shared/index.html; exec httpd -f -p 8080 -h /shared"]
    volumeMounts: [{name: shared, mountPath: /shared}]
    readinessProbe: {tcpSocket: {port: 8080}, periodSeconds: 1}
  - name: reader
    image: BUSYBOX
    command: [sh, -c, "until cat /shared/index.html; do sleep 0.1; done 2> /dev/null; exit 3"]
    volumeMounts: [{name: shared, mountPath: /shared}]
"#;

#[test]
fn containers_and_exec_run_inside_gvisor() -> Result<()> {
    sandbox!();
    let cache = Path::new(env!("CARGO_TARGET_TMPDIR")).join("debian");
    let runsc = Packages::unpack(&cache, "runsc", &["runsc"])?.root().join("usr/bin/runsc");
    let scratch = tempfile::tempdir()?;
    overlay("/etc", scratch.path())?;
    std::fs::create_dir_all("/etc/isopod/runtime-handlers")?;
    std::os::unix::fs::symlink(runsc, "/etc/isopod/runtime-handlers/gvisor")?;
    let cluster = cluster()?;
    until("the pod is created", MINUTE, || cluster.apply(&POD.replace("BUSYBOX", BUSYBOX)))?;
    let state = "jsonpath={.status.containerStatuses[?(@.name==\"web\")].ready} \
                 {.status.containerStatuses[?(@.name==\"reader\")].state.terminated.exitCode}";
    let started = eventually("one container serves and the other has exited", MINUTE, || {
        cluster.kubectl(&["get", "pod", "guest", "-o", state]).is_ok_and(|state| state == "true 3")
    });
    started.with_context(|| cluster.kubectl(&["describe", "pod", "guest"]).unwrap_or_default())?;
    ensure!(cluster.kubectl(&["logs", "guest", "-c", "reader"])? == "hello\n");

    let script = "cat; hostname; id -u; busybox dmesg | grep -o gVisor | head -n 1; exit 7";
    let mut exec = cluster.kubectl_command(&["exec", "-i", "guest", "-c", "web", "--", "sh", "-c", script]);
    let exec = run(&mut exec, Some("in\n"))?;
    ensure!(exec.out == "in\nguest\n1000\ngVisor\n" && exec.code == Some(7), "{exec:?}");
    cluster.kubectl(&["delete", "pod", "guest", "--grace-period=1", "--timeout=60s"])?;
    Ok(())
}
