//! The kubelet's guarantees to pods.

use crate::{BUSYBOX, cluster, sandbox};
use anyhow::{Context, Result, bail, ensure};
use isopod_testkit::{Cluster, eventually, until};
use std::time::Duration;

const MINUTE: Duration = Duration::from_secs(60);

fn get(cluster: &Cluster, pod: &str, path: &str) -> Result<String> {
    cluster.kubectl(&["get", "pod", pod, "-o", &format!("jsonpath={{{path}}}")])
}

fn pod(cluster: &Cluster, name: &str, spec: &str) -> Result<()> {
    let spec = spec.replace("BUSYBOX", BUSYBOX);
    let body = format!("apiVersion: v1\nkind: Pod\nmetadata: {{name: {name}}}\nspec: {spec}\n");
    cluster.apply(&body).map(drop)
}

fn phase(cluster: &Cluster, name: &str, wanted: &str) -> Result<()> {
    until(&format!("pod {name} is {wanted}"), MINUTE, || {
        let phase = get(cluster, name, ".status.phase")?;
        ensure!(phase == wanted, "{phase}: {}", get(cluster, name, ".status")?);
        Ok(())
    })
}

#[test]
fn containers_start_terminate_and_restart_per_the_pod_spec() -> Result<()> {
    sandbox!();
    let cluster = cluster()?;
    order_of_init_and_sidecar(&cluster)?;
    exit_code_and_message(&cluster)?;
    probes(&cluster)?;
    termination(&cluster)?;
    limits_and_security(&cluster)?;
    static_pod(&cluster)?;
    previous_logs(&cluster)?;
    user_namespace(&cluster)?;
    Ok(())
}

fn order_of_init_and_sidecar(cluster: &Cluster) -> Result<()> {
    pod(cluster, "ordered", "{restartPolicy: Never, terminationGracePeriodSeconds: 2, volumes: [{name: v, emptyDir: {}}],
        initContainers: [
          {name: first, image: BUSYBOX, command: [sh, -c, 'echo 1 >> /v/log'], volumeMounts: [{name: v, mountPath: /v}]},
          {name: side, image: BUSYBOX, restartPolicy: Always, command: [sh, -c, 'echo side >> /v/log; touch /v/up; sleep 3600'],
           startupProbe: {exec: {command: [test, -f, /v/up]}, periodSeconds: 1}, volumeMounts: [{name: v, mountPath: /v}]},
          {name: second, image: BUSYBOX, command: [sh, -c, 'echo 2 >> /v/log'], volumeMounts: [{name: v, mountPath: /v}]}],
        containers: [{name: main, image: BUSYBOX, command: [cat, /v/log], volumeMounts: [{name: v, mountPath: /v}]}]}")?;
    phase(cluster, "ordered", "Succeeded")?;
    let log = cluster.kubectl(&["logs", "ordered", "-c", "main"])?;
    ensure!(log == "1\nside\n2\n", "{log:?}");
    cluster.kubectl(&["delete", "pod", "ordered", "--timeout=30s"]).map(drop)
}

fn exit_code_and_message(cluster: &Cluster) -> Result<()> {
    pod(
        cluster,
        "fails",
        "{restartPolicy: Never, containers: [{name: c, image: BUSYBOX, command: [sh, -c, 'echo gone > /dev/termination-log; exit 3']}]}",
    )?;
    phase(cluster, "fails", "Failed")?;
    let ended = ".status.containerStatuses[0].state.terminated";
    ensure!(get(cluster, "fails", &format!("{ended}.exitCode"))? == "3");
    ensure!(get(cluster, "fails", &format!("{ended}.message"))?.contains("gone"));
    cluster.kubectl(&["delete", "pod", "fails", "--grace-period=1", "--timeout=30s"]).map(drop)
}

fn probes(cluster: &Cluster) -> Result<()> {
    pod(
        cluster,
        "probed",
        "{terminationGracePeriodSeconds: 1, containers: [{name: c, image: BUSYBOX,
        command: [sh, -c, 'touch /tmp/ready; sleep 3600'],
        readinessProbe: {exec: {command: [cat, /tmp/ready]}, periodSeconds: 1},
        livenessProbe: {exec: {command: [test, '!', -e, /tmp/dead]}, periodSeconds: 1, timeoutSeconds: 30,
            failureThreshold: 1}}]}",
    )?;
    cluster.kubectl(&["wait", "--for=condition=Ready", "pod/probed", "--timeout=60s"])?;
    cluster.kubectl(&["exec", "probed", "--", "rm", "/tmp/ready"])?;
    cluster.kubectl(&["wait", "--for=condition=Ready=false", "pod/probed", "--timeout=60s"])?;
    cluster.kubectl(&["exec", "probed", "--", "touch", "/tmp/dead"])?;
    eventually("liveness restarts it", MINUTE, || {
        get(cluster, "probed", ".status.containerStatuses[0].restartCount").is_ok_and(|c| c == "1")
    })?;
    crate::addons::wait_for_output(
        cluster,
        "get events --field-selector involvedObject.name=probed",
        |events| events.contains("Liveness probe failed") && events.contains("Readiness probe failed"),
    )?;
    cluster.kubectl(&["delete", "pod", "probed", "--timeout=30s"]).map(drop)
}

fn termination(cluster: &Cluster) -> Result<()> {
    let path = cluster.directory.path().join("hooks");
    std::fs::create_dir_all(&path)?;
    let host = path.to_string_lossy();
    pod(cluster, "hooked", &format!("{{terminationGracePeriodSeconds: 600, volumes: [{{name: h, hostPath: {{path: {host}}}}}],
        containers: [{{name: c, image: BUSYBOX, volumeMounts: [{{name: h, mountPath: /h}}],
        command: [sh, -c, 'trap \"echo term >> /h/log; exit 0\" TERM; touch /h/trap; while true; do sleep 0.1; done'],
        lifecycle: {{postStart: {{exec: {{command: [sh, -c, 'until [ -e /h/trap ]; do sleep 0.1; done; echo post >> /h/log']}}}},
            preStop: {{exec: {{command: [sh, -c, 'echo pre >> /h/log']}}}}}}}}]}}"))?;
    cluster.kubectl(&["wait", "--for=condition=Ready", "pod/hooked", "--timeout=60s"])?;
    // The grace period is longer than the timeout, so this passes only if the container's exit ends the wait.
    cluster.kubectl(&["delete", "pod", "hooked", "--timeout=60s"])?;
    let log = std::fs::read_to_string(path.join("log"))?;
    ensure!(log == "post\npre\nterm\n", "{log:?}");
    Ok(())
}

fn limits_and_security(cluster: &Cluster) -> Result<()> {
    pod(cluster, "limited", "{restartPolicy: Never, containers: [{name: c, image: BUSYBOX,
        command: [sh, -c, 'dd if=/dev/zero of=/dev/null bs=200M count=1'], resources: {limits: {memory: 32Mi, cpu: 500m}}}]}")?;
    phase(cluster, "limited", "Failed")?;
    let reason = get(cluster, "limited", ".status.containerStatuses[0].state.terminated.reason")?;
    ensure!(reason == "OOMKilled", "{reason}");
    pod(cluster, "confined", "{securityContext: {runAsUser: 1000, runAsGroup: 2000, fsGroup: 3000, seccompProfile: {type: RuntimeDefault}},
        hostname: named, containers: [{name: c, image: BUSYBOX, command: [sleep, '3600'], workingDir: /tmp,
        securityContext: {readOnlyRootFilesystem: true, allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}}]}")?;
    cluster.kubectl(&["wait", "--for=condition=Ready", "pod/confined", "--timeout=60s"])?;
    let run = |script: &str| cluster.kubectl(&["exec", "confined", "--", "sh", "-c", script]);
    ensure!(
        run("id")?.contains("uid=1000 gid=2000 groups=2000,3000") || run("id")?.contains("3000"),
        "{}",
        run("id")?
    );
    ensure!(
        run("grep -E 'CapEff|NoNewPrivs|Seccomp:' /proc/self/status")?.contains("CapEff:\t0000000000000000")
    );
    ensure!(run("grep NoNewPrivs /proc/self/status")?.contains('1'));
    ensure!(run("grep Seccomp: /proc/self/status")?.contains('2'));
    // The server does without huge pages, and its containers do not.
    ensure!(run("grep THP_enabled /proc/self/status")?.contains('1'));
    ensure!(run("touch /etc/x 2>&1 || true")?.contains("Read-only"));
    ensure!(run("hostname; pwd; cat /etc/hosts")?.contains("named"));
    ensure!(run("cat /etc/resolv.conf")?.contains("nameserver 10.43.0.10"));
    ensure!(run("cat /proc/1/cmdline | tr '\\0' ' '")?.contains("sleep"), "its own PID namespace");
    ensure!(
        run("cat /proc/sysrq-trigger 2>&1 || true; echo x > /proc/sysrq-trigger 2>&1 || echo refused")?
            .contains("refused")
    );
    cluster.kubectl(&["delete", "pod", "limited", "confined", "--grace-period=1", "--timeout=30s"]).map(drop)
}

fn static_pod(cluster: &Cluster) -> Result<()> {
    let file = cluster.data_dir().join("manifests/still.yaml");
    let text = format!(
        "apiVersion: v1\nkind: Pod\nmetadata: {{name: still}}\nspec: {{terminationGracePeriodSeconds: 1, containers: [{{name: c, image: {BUSYBOX}, command: [sleep, '3600']}}]}}\n"
    );
    std::fs::write(&file, text)?;
    eventually("the static pod's mirror runs", MINUTE, || {
        get(cluster, "still-node-1", ".status.phase").is_ok_and(|p| p == "Running")
    })?;
    std::fs::remove_file(&file)?;
    eventually("the mirror is gone", MINUTE, || get(cluster, "still-node-1", ".status.phase").is_err())
}

fn previous_logs(cluster: &Cluster) -> Result<()> {
    pod(cluster, "twice", "{terminationGracePeriodSeconds: 1, volumes: [{name: v, emptyDir: {}}], containers: [{name: c, image: BUSYBOX, volumeMounts: [{name: v, mountPath: /v}],
        command: [sh, -c, 'if [ -f /v/once ]; then echo second life; sleep 3600; fi; touch /v/once; echo first life; exit 1']}]}")?;
    eventually("it restarted", MINUTE, || {
        cluster.kubectl(&["logs", "twice"]).is_ok_and(|l| l.contains("second life"))
    })?;
    ensure!(cluster.kubectl(&["logs", "twice", "--previous"])?.contains("first life"));
    let stamped = cluster.kubectl(&["logs", "twice", "--timestamps", "--tail=1"])?;
    ensure!(stamped.starts_with("20") && stamped.contains("second life"), "{stamped}");
    let tty = isopod_testkit::run(
        cluster.host.command("script").env("KUBECONFIG", cluster.kubeconfig()).args([
            "-qec",
            "kubectl exec -it twice -- tty",
            "/dev/null",
        ]),
        None,
    )?;
    ensure!(tty.out.contains("/dev/pts/") || tty.out.contains("/dev/console"), "{tty:?}");
    cluster.kubectl(&["delete", "pod", "twice", "--timeout=30s"]).map(drop)
}

/// Root of the pod is nobody on the node, and nobody who uses the pod sees a difference.
fn user_namespace(cluster: &Cluster) -> Result<()> {
    pod(
        cluster,
        "own",
        "{hostUsers: false, terminationGracePeriodSeconds: 1, volumes: [{name: v, emptyDir: {}}],
        containers: [{name: c, image: BUSYBOX, volumeMounts: [{name: v, mountPath: /v}], ports: [{containerPort: 80}],
        command: [sh, -c, 'echo hello > /v/index.html; httpd -f -p 80 -h /v'],
        readinessProbe: {httpGet: {port: 80, path: /index.html}, periodSeconds: 1}}]}",
    )?;
    cluster.kubectl(&["wait", "--for=condition=Ready", "pod/own", "--timeout=60s"])?;
    let run = |script: &str| cluster.kubectl(&["exec", "own", "--", "sh", "-c", script]);
    let seen = run(
        "id -u; hostname; stat -c %u /v/index.html /etc/resolv.conf; nslookup kubernetes.default.svc.cluster.local",
    )?;
    ensure!(seen.starts_with("0\nown\n0\n0\n"), "{seen}");
    ensure!(seen.split_whitespace().any(|word| word == "10.43.0.1"), "{seen}");
    let map = run("cat /proc/self/uid_map")?;
    let first: u32 = map.split_whitespace().nth(1).unwrap_or_default().parse()?;
    ensure!(first >= 65536, "{map}");
    let tty = isopod_testkit::run(
        cluster.host.command("script").env("KUBECONFIG", cluster.kubeconfig()).args([
            "-qec",
            "kubectl exec -it own -- tty",
            "/dev/null",
        ]),
        None,
    )?;
    ensure!(tty.out.contains("/dev/pts/"), "{tty:?}");
    let mut forward = cluster.kubectl_command(&["port-forward", "pod/own", "18081:80"]).spawn()?;
    let answered = until("the forwarded port answers", MINUTE, || {
        let page =
            isopod_testkit::run(cluster.host.command("curl").args(["-sf", "http://127.0.0.1:18081/"]), None)?;
        ensure!(page.out == "hello\n", "{page:?}");
        Ok(())
    });
    forward.kill()?;
    forward.wait()?;
    answered?;
    let refused = cluster.apply(&format!(
        "apiVersion: v1\nkind: Pod\nmetadata: {{name: both}}\nspec: {{hostUsers: false, hostNetwork: true, containers: [{{name: c, image: {BUSYBOX}}}]}}\n"
    ));
    let message = format!("{:?}", refused.err());
    ensure!(message.contains("spec.hostNetwork: Forbidden: when `hostUsers` is false"), "{message}");
    cluster.kubectl(&["delete", "pod", "own", "--timeout=30s"]).map(drop)
}

/// `kubectl top`, by who may only view a namespace.
#[test]
fn kubectl_top_reports_cpu_and_memory_usage() -> Result<()> {
    sandbox!();
    let cluster = cluster()?;
    let busy = "{terminationGracePeriodSeconds: 1, containers: [{name: main, image: BUSYBOX, command: [sh, -c, 'while :; do :; done']}]}";
    pod(&cluster, "busy", busy)?;
    phase(&cluster, "busy", "Running")?;
    cluster.kubectl(&["create", "rolebinding", "reader", "--clusterrole=view", "--user=reader"])?;
    until("the pod is busy", MINUTE, || {
        let output = cluster.kubectl(&["top", "pods", "--containers", "--no-headers", "--as=reader"])?;
        let words: Vec<&str> = output.split_whitespace().collect();
        let ["busy", "main", cpu, memory] = words[..] else { bail!("{output}") };
        let milli: u32 = cpu.strip_suffix('m').context("thousandths of a core")?.parse()?;
        ensure!(milli >= 100 && memory.ends_with("Mi"), "{output}");
        Ok(())
    })?;
    let nodes = cluster.kubectl(&["top", "nodes", "--no-headers"])?;
    let words: Vec<&str> = nodes.split_whitespace().collect();
    ensure!(words.len() == 5 && words[2].ends_with('%') && words[3].ends_with("Mi"), "{nodes}");
    let refused = cluster.kubectl(&["top", "nodes", "--as=reader"]);
    ensure!(refused.is_err_and(|error| error.to_string().contains("metrics.k8s.io")));
    Ok(())
}
