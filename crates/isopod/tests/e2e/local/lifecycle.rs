//! Creating, stopping, starting and deleting clusters.

use super::{LIMIT, Machine};
use crate::{BUSYBOX, binary, sandbox};
use anyhow::{Context, Result, ensure};
use isopod_testkit::{run_ok, until};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

const CONFIG: &str = r#"
agents: "1"
node-cpus: 1
node-memory: 512Mi
zones: [a, b]
mount: ["site:/site:ro"]
publish: ["0:8080"]
nodes:
  agent-1: {cpus: 500m, labels: {disk: ssd}}
"#;

/// Serves the host's directory on the agent.
fn pod() -> String {
    format!(
        "apiVersion: v1
kind: Pod
metadata: {{name: web}}
spec:
  nodeSelector: {{disk: ssd}}
  terminationGracePeriodSeconds: 0
  volumes: [{{name: site, hostPath: {{path: /site}}}}]
  containers:
  - name: web
    image: {BUSYBOX}
    command: [sh, -c, 'trap exit TERM; httpd -f -p 80 -h /site & wait']
    # More than the node has.
    resources: {{requests: {{cpu: 10m}}, limits: {{cpu: 2}}}}
    ports: [{{containerPort: 80, hostPort: 8080}}]
    volumeMounts: [{{name: site, mountPath: /site}}]
"
    )
}

#[test]
fn a_cluster_follows_its_config_and_restarts_after_a_stop() -> Result<()> {
    sandbox!();
    let machine = Machine::new()?;
    std::fs::create_dir(machine.path("site"))?;
    for (name, text) in [("site/index.html", "hello"), ("cluster.yaml", CONFIG), ("pod.yaml", &pod())] {
        std::fs::write(machine.path(name), text)?;
    }
    let created = machine.json("create dev --config cluster.yaml --fake-nodes 2")?;
    let columns = "custom-columns=:.metadata.name,:.status.capacity.cpu,:.status.capacity.memory,\
                   :.metadata.labels.topology\\.kubernetes\\.io/zone,:.status.conditions[?(@.type==\"Ready\")].status";
    let nodes = machine.kubectl("dev", &format!("get nodes -l !type --no-headers -o {columns}"))?;
    let nodes = nodes.split_whitespace().collect::<Vec<_>>().join(" ");
    ensure!(nodes == "agent-1 500m 512Mi b True server-1 1 512Mi a True", "{nodes}");
    ensure!(machine.kubectl("dev", "get nodes -l type=kwok -o name")?.lines().count() == 2);
    let tokens = machine.kubectl("dev", "get secrets -n kube-system -o name")?;
    ensure!(!tokens.contains("bootstrap-token"), "{tokens}");
    // The mount hides a server that the machine may have.
    let hidden = r#"mount -t tmpfs tmpfs /var/lib && exec "$0" status"#;
    let status =
        isopod_testkit::run(machine.command("unshare").args(["-m", "sh", "-c", hidden]).arg(binary()), None)?;
    ensure!(!status.ok && status.err.contains("only local clusters (dev)"), "{status:?}");

    machine.import_busybox()?;
    machine.kubectl("dev", "create -f pod.yaml")?;
    let url = format!("http://{}/", created["ports"][0]["host"].as_str().unwrap_or_default());
    let is_served = || {
        until("the pod serves the host's file", LIMIT, || {
            let page = run_ok(machine.command("curl").args(["-sf", "--noproxy", "*", "-m", "2", &url]))?;
            ensure!(page == "hello", "{page}");
            Ok(())
        })
    };
    is_served()?;
    let address =
        machine.kubectl("dev", "exec web -- nslookup -type=a kubernetes.default.svc.cluster.local")?;
    ensure!(address.contains("10.43.0.1\n"), "{address}");

    machine.cluster("stop dev")?;
    ensure!(machine.json("list")?[0]["status"] == "Stopped" && machine.kubectl("dev", "get nodes").is_err());
    machine.cluster("start dev")?;
    ensure!(machine.json("list")?[0]["server"] == created["server"]);
    is_served()?;

    machine.cluster("delete dev")?;
    let config = std::fs::read_to_string(machine.path(".kube/config"))?;
    ensure!(!config.contains("isopod-dev"), "{config}");
    machine.check_clean()
}

#[test]
fn clusters_run_side_by_side_and_those_that_ran_resume_after_a_reboot() -> Result<()> {
    sandbox!();
    let machine = Machine::new()?;
    std::thread::scope(|scope| {
        let creations = ["create a", "create b"].map(|line| scope.spawn(|| machine.cluster(line)));
        creations.into_iter().try_for_each(|creation| creation.join().expect("no panic").map(drop))
    })?;
    machine.kubectl("a", "create configmap mine")?;
    ensure!(!machine.kubectl("b", "get configmaps")?.contains("mine"));
    machine.cluster("stop b")?;

    // Like a power failure: the supervisor is the parent of a node, and takes all processes with it.
    let node = std::fs::read_to_string(format!("/proc/{}/status", machine.json("node list a")?[0]["pid"]))?;
    let supervisor = node.lines().find_map(|line| line.strip_prefix("PPid:")).context("a parent")?;
    kill(Pid::from_raw(supervisor.trim().parse()?), Signal::SIGKILL)?;
    let stopped = until("the cluster is gone", LIMIT, || {
        let clusters = machine.json("list")?;
        ensure!(clusters[0]["status"] == "Stopped", "{clusters}");
        Ok(clusters)
    })?;
    let old_address = stopped[0]["server"].as_str().unwrap_or_default().trim_start_matches("https://");
    let _other_program = until("the port is free", LIMIT, || machine.host.listen(old_address))?;

    machine.cluster("start --resume")?;
    machine.kubectl("a", "get configmap mine")?;
    ensure!(machine.json("list")?[1]["status"] == "Stopped");
    machine.cluster("delete --all")?;
    machine.check_clean()
}
