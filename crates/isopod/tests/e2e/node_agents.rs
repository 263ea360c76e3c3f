//! What log collectors, health checkers and debuggers need of a node.

use crate::{BUSYBOX, cluster, sandbox};
use anyhow::{Result, ensure};
use isopod_testkit::{Cluster, run_ok, until};
use serde_json::{Value, json};
use std::time::Duration;

const MINUTE: Duration = Duration::from_secs(60);

fn create(cluster: &Cluster, name: &str, spec: &Value) -> Result<()> {
    let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": spec});
    until("the pod is created", MINUTE, || cluster.apply(&pod.to_string())).map(drop)
}

fn wait(cluster: &Cluster, pod: &str, state: &str) -> Result<()> {
    cluster.kubectl(&["wait", "pod", pod, &format!("--for={state}"), "--timeout=60s"]).map(drop)
}

#[test]
fn health_port_debug_target_sleep_hook_and_logs_of_a_deleted_pod_work_for_agents() -> Result<()> {
    sandbox!();
    let cluster = cluster()?;
    for url in ["http://127.0.0.1:10248", "https://127.0.0.1:10257", "https://127.0.0.1:10259"] {
        let get = || run_ok(cluster.host.command("curl").args(["-ksf", &format!("{url}/healthz?verbose")]));
        let text = until(url, MINUTE, get)?;
        ensure!(
            text.starts_with("[+]ping ok\n") && text.ends_with("healthz check passed\n"),
            "{url}: {text}"
        );
    }

    let script = "echo last words; until [ -e /tmp/done ]; do sleep 0.1; done";
    let containers = json!([
        {"name": "main", "image": BUSYBOX, "command": ["sh", "-c", script], "lifecycle": {"preStop": {"sleep": {"seconds": 3600}}}},
        {"name": "crashed", "image": BUSYBOX, "command": ["false"]},
    ]);
    let spec = json!({"shareProcessNamespace": true, "restartPolicy": "Never", "terminationGracePeriodSeconds": 3600,
        "containers": containers});
    create(&cluster, "job", &spec)?;
    wait(&cluster, "job", "jsonpath={.status.containerStatuses[0].state.terminated.exitCode}=1")?;
    wait(&cluster, "job", "jsonpath={.status.containerStatuses[1].state.running}")?;
    cluster.kubectl(&[
        "debug",
        "job",
        "--image",
        BUSYBOX,
        "--target=crashed",
        "--profile=general",
        "--",
        "true",
    ])?;
    wait(
        &cluster,
        "job",
        "jsonpath={.status.ephemeralContainerStatuses[0].state.terminated.reason}=Completed",
    )?;

    cluster.kubectl(&["delete", "pod", "job", "--wait=false"])?;
    cluster.kubectl(&[
        "exec",
        "job",
        "-c=main",
        "--",
        "sh",
        "-c",
        "(sleep 1; touch /tmp/done) > /dev/null 2>&1 &",
    ])?;
    wait(&cluster, "job", "delete")?;
    until("the pod's directory is removed", MINUTE, || {
        ensure!(
            std::fs::read_dir(cluster.data_dir().join("kubelet/pods"))?.count() == 0,
            "it is still there"
        );
        Ok(())
    })?;
    let log =
        run_ok(cluster.host.command("sh").args(["-c", "cat /var/log/containers/job_default_main-*.log"]))?;
    ensure!(log.contains("last words"), "{log}");
    Ok(())
}
