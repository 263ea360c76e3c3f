//! What a node shares with the host: well-known paths, cgroups and the open file limit.

use crate::agents::join;
use crate::ingress::serve_ingress;
use crate::{BUSYBOX, binary, sandbox};
use anyhow::{Context, Result, ensure};
use isopod_testkit::{Cluster, ClusterOptions, busybox, run, run_ok, until};
use nix::sched::{CloneFlags, setns};
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

const MINUTE: Duration = Duration::from_secs(60);
/// The log of another kubelet's pod.
const FOREIGN_LOG: &str = "/var/log/pods/default_foreign_1/c/0.log";
/// Created by upstream's kubelet at its first start.
const UPSTREAM_STATE: &str = "/var/lib/kubelet/cpu_manager_state";

/// It mounts only `/var/log`, and receives no later mounts.
const COLLECTOR: &str = r#"
apiVersion: v1
kind: Pod
metadata: {name: collector}
spec:
  nodeName: node-1
  terminationGracePeriodSeconds: 0
  containers:
  - {name: c, image: BUSYBOX, command: [sleep, "9999"], volumeMounts: [{name: logs, mountPath: /var/log, readOnly: true}]}
  volumes: [{name: logs, hostPath: {path: /var/log}}]
"#;

const DATABASE: &str = r#"
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}
---
apiVersion: v1
kind: Pod
metadata: {name: database}
spec:
  nodeSelector: {kubernetes.io/hostname: node-1}
  terminationGracePeriodSeconds: 0
  containers:
  - name: c
    image: BUSYBOX
    command: [sh, -c, "echo rows > /data/table; echo from database; exec sleep 9999"]
    volumeMounts: [{name: data, mountPath: /data}]
  volumes: [{name: data, persistentVolumeClaim: {claimName: data}}]
"#;

/// Creates a pod that logs `from NAME`.
fn run_pod(cluster: &Cluster, name: &str, node: &str) -> Result<String> {
    let command = ["sh", "-c", &format!("echo from {name}; exec sleep 9999")];
    let pod = serde_json::json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": {
        "nodeName": node, "terminationGracePeriodSeconds": 0,
        "containers": [{"name": "c", "image": BUSYBOX, "command": command}]}});
    cluster.apply(&pod.to_string())
}

fn wait_for_pods(cluster: &Cluster) -> Result<String> {
    cluster.kubectl(&["wait", "--for=condition=Ready", "pods", "--all", "--timeout=60s"])
}

fn field(cluster: &Cluster, object: &str, path: &str) -> Result<String> {
    cluster.kubectl(&["get", object, "-o", &format!("jsonpath={{{path}}}")])
}

/// The paths below `roots` whose names match a shell pattern.
fn find(roots: &[&str], pattern: &str) -> Result<String> {
    run_ok(Command::new("find").args(roots).args(["-mindepth", "1", "-name", pattern]))
}

/// Checks that the collector, the host and kubectl see a pod's log, under upstream's names.
fn log_is_collected(cluster: &Cluster, name: &str) -> Result<()> {
    let pod = format!("pod/{name}");
    let id = field(cluster, &pod, ".status.containerStatuses[0].containerID")?;
    let link = format!("/var/log/containers/{name}_default_c-{}.log", id.rsplit('/').next().context("ID")?);
    let file = format!("/var/log/pods/default_{name}_{}/c/0.log", field(cluster, &pod, ".metadata.uid")?);
    until(&format!("the collector reads {link}"), MINUTE, || {
        let text = cluster.kubectl(&["exec", "collector", "--", "cat", &link])?;
        ensure!(text.ends_with(&format!(" stdout F from {name}\n")), "{text}");
        Ok(())
    })?;
    ensure!(fs::read_link(&link)? == Path::new(&file), "{link} does not point to {file}");
    ensure!(cluster.kubectl(&["logs", name])? == format!("from {name}\n"));
    Ok(())
}

#[test]
fn logs_volumes_and_network_namespaces_are_at_well_known_paths() -> Result<()> {
    sandbox!();
    // Beside upstream's kubelet, the first pod's log is in the data directory, as with earlier releases.
    fs::write(UPSTREAM_STATE, "")?;
    fs::write("/var/lib/kubelet/config.yaml", "")?;
    let mut cluster = Cluster::start(binary(), &ClusterOptions::default())?;
    cluster.import(&busybox(BUSYBOX)?.write(cluster.directory.path())?)?;
    until("the default service account exists", MINUTE, || run_pod(&cluster, "early", "node-1"))?;
    wait_for_pods(&cluster)?;
    cluster.terminate()?;
    ensure!(!Path::new("/var/log/pods").exists() && !Path::new("/var/lib/kubelet/pods").exists());
    fs::remove_file(UPSTREAM_STATE)?;
    fs::create_dir_all(Path::new(FOREIGN_LOG).parent().context("directory")?)?;
    fs::write(FOREIGN_LOG, "")?;
    cluster.launch()?;
    cluster.wait_ready()?;
    cluster.apply(&COLLECTOR.replace("BUSYBOX", BUSYBOX))?;
    let agent = join(&mut cluster, "node-2")?;
    until("node-2 registers", MINUTE, || cluster.kubectl(&["get", "node", "node-2"]))?;
    wait_for_pods(&cluster)?;
    cluster.apply(&DATABASE.replace("BUSYBOX", BUSYBOX))?;
    run_pod(&cluster, "second", "node-2")?;
    wait_for_pods(&cluster)?;
    for name in ["early", "database", "second"] {
        log_is_collected(&cluster, name)?;
    }
    let namespaces = find(&["/var/run/netns"], "cni-*")?;
    ensure!(namespaces.lines().count() == 4, "{namespaces}");
    for path in namespaces.lines() {
        run_ok(Command::new("nsenter").arg(format!("--net={path}")).args(["ip", "link", "show", "eth0"]))?;
    }

    // The second node on the host removes what is its own, and nothing else.
    drop(agent);
    ensure!(find(&["/var/log"], "*second*")?.is_empty());
    ensure!(find(&["/var/run/netns"], "cni-*")?.lines().count() == 3);
    let uid = field(&cluster, "pod/database", ".metadata.uid")?;
    let volume = field(&cluster, "pvc/data", ".spec.volumeName")?;
    let table = format!("/var/lib/kubelet/pods/{uid}/volumes/kubernetes.io~local-volume/{volume}/table");
    ensure!(fs::read_to_string(&table).context(table)? == "rows\n");

    // A backup of the data directory has the same symlinks to logs.
    let backup = cluster.directory.path().join("backup");
    fs::create_dir(&backup)?;
    let entries = ["log", "run-dir.path"].map(|name| cluster.data_dir().join(name));
    run_ok(Command::new("cp").arg("-a").args(entries).arg(&backup))?;
    let mut purge = cluster.host.command(&binary().to_string_lossy());
    purge.args(["down", "--purge", "--data-dir"]).arg(&backup);
    run_ok(purge.env("HOME", cluster.directory.path()).env_remove("KUBECONFIG"))?;
    ensure!(!backup.exists());
    log_is_collected(&cluster, "database")?;

    // Upstream's kubelet has started since, so its pods are in the data directory too.
    fs::write(UPSTREAM_STATE, "")?;
    let refused = run(&mut cluster.isopod_command(&["down"], &["--purge"]), None)?;
    ensure!(!refused.ok && refused.err.contains(UPSTREAM_STATE), "{refused:?}");
    fs::remove_file(UPSTREAM_STATE)?;

    let (roots, pattern) = (["/var/log", "/sys/fs/cgroup"], format!("*{uid}*"));
    ensure!(find(&roots, &pattern)?.lines().count() >= 2);
    cluster.kubectl(&["delete", "pod", "database", "--timeout=60s"])?;
    // Its logs stay for a minute.
    until("nothing is left of the pod, in any cgroup hierarchy", 3 * MINUTE, || {
        let left = find(&roots, &pattern)? + &find(&["/var/log"], "database_*")?;
        ensure!(left.is_empty(), "{left}");
        Ok(())
    })?;

    drop(cluster);
    let left = find(&["/var/log/pods", "/var/lib/kubelet"], "*")?;
    let others = ["/var/log/pods/default_foreign_1", "/var/log/pods/default_foreign_1/c", FOREIGN_LOG];
    ensure!(left.lines().eq(others.into_iter().chain(["/var/lib/kubelet/config.yaml"])), "{left}");
    ensure!(!Path::new("/var/log/containers").exists() && find(&["/var/run/netns"], "cni-*")?.is_empty());
    Ok(())
}

#[test]
fn ingress_clients_do_not_lock_out_kubectl() -> Result<()> {
    sandbox!();
    let (_, hard) = getrlimit(Resource::RLIMIT_NOFILE)?;
    setrlimit(Resource::RLIMIT_NOFILE, 1024, hard)?;
    let (cluster, _) = serve_ingress()?;
    setrlimit(Resource::RLIMIT_NOFILE, hard, hard)?;
    let server = format!("/proc/{}", cluster.pid()?);
    setns(fs::File::open(format!("{server}/ns/net"))?, CloneFlags::CLONE_NEWNET)?;
    let connect = |_| {
        let mut stream = TcpStream::connect((cluster.host.address, 80))?;
        stream.set_read_timeout(Some(MINUTE))?;
        // The Ingress answers this itself, and keeps the connection.
        stream.write_all(b"GET / HTTP/1.1\r\nHost: other.example.com\r\n\r\n")?;
        stream.read_exact(&mut [0; 12])?;
        Ok(stream)
    };
    let clients = (0..1100).map(connect).collect::<Result<Vec<_>>>()?;
    ensure!(fs::read_dir(format!("{server}/fd"))?.count() > clients.len(), "connections were closed");
    wait_for_pods(&cluster)?;
    let limits = cluster.kubectl(&["exec", "hosted", "--", "sh", "-c", "ulimit -Sn; ulimit -Hn"])?;
    ensure!(limits == format!("1024\n{hard}\n"), "a container's limits are {limits}");
    Ok(())
}
