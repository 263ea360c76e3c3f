//! A cluster whose store exceeds its quota.

use crate::{BUSYBOX, cluster_with, sandbox};
use anyhow::{Result, ensure};
use isopod_testkit::run;

#[test]
fn a_full_cluster_restarts_deletes_a_namespace_and_recovers() -> Result<()> {
    sandbox!();
    let mut cluster = cluster_with(&["--quota-backend-bytes=32Mi"])?;
    cluster.kubectl(&["create", "namespace", "big"])?;
    cluster.kubectl(&["-n", "big", "wait", "--for=create", "serviceaccount/default", "--timeout=120s"])?;
    cluster.apply(&format!(
        "apiVersion: v1\nkind: Pod\nmetadata: {{name: p, namespace: big}}\nspec:\n  terminationGracePeriodSeconds: 1\n  \
         containers: [{{name: c, image: '{BUSYBOX}', command: [sleep, '3600']}}]\n"
    ))?;
    cluster.kubectl(&["-n", "big", "wait", "--for=condition=Ready", "pod/p", "--timeout=120s"])?;
    let file = cluster.directory.path().join("megabyte");
    std::fs::write(&file, "x".repeat(1_000_000))?;
    let from_file = format!("--from-file={}", file.display());
    for n in 0..40 {
        if !cluster.kubectl_try(&["-n", "big", "create", "configmap", &format!("m{n}"), &from_file])?.ok {
            break;
        }
    }

    cluster.terminate()?;
    cluster.launch()?;
    cluster.wait_ready()?;
    let refused = cluster.kubectl_try(&["create", "configmap", "small"])?;
    ensure!(refused.err.contains("database space exceeded"), "{refused:?}");
    let status = run(&mut cluster.isopod_command(&["status"], &["--timeout-seconds=30"]), None)?;
    ensure!(!status.ok && status.out.contains("of 32 MiB") && status.out.contains("FULL"), "{status:?}");

    // The ConfigMaps stay, so the kubelet has to finish this delete while the store is full.
    cluster.kubectl(&["-n", "big", "delete", "pod", "p", "--timeout=120s"])?;
    cluster.kubectl(&["delete", "namespace", "big", "--timeout=120s"])?;
    cluster.kubectl(&["create", "configmap", "small"])?;
    ensure!(cluster.kubectl(&["get", "--raw", "/readyz/etcd-space"])? == "ok");
    Ok(())
}
