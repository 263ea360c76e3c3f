//! Configuration of servers and agents: `KubeletConfiguration`, configuration files, what the data directory
//! remembers, and components that are switched off.

use crate::{BUSYBOX, binary, cluster_with, sandbox};
use anyhow::{Result, ensure};
use isopod_testkit::{Agent, Cluster, ClusterOptions, Host, eventually, run, run_ok, until};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

const MINUTE: Duration = Duration::from_secs(60);

const KUBELET: &str = "apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
tlsCertFile: /nowhere
maxPods: 17
kubeReserved: {cpu: 100m}
evictionHard: {memory.available: 77Mi}
allowedUnsafeSysctls: [net.ipv4.conf.*]
seccompDefault: false
podPidsLimit: 321
";

const PODS: &str = "
apiVersion: v1
kind: Pod
metadata: {name: sysctl}
spec:
  nodeName: node-1
  securityContext: {sysctls: [{name: net.ipv4.conf.all.src_valid_mark, value: '1'}]}
  containers: [{name: c, image: BUSYBOX, command: [sleep, '9999']}]
---
apiVersion: v1
kind: Pod
metadata: {name: seccomp}
spec:
  nodeName: node-1
  securityContext: {seccompProfile: {type: Localhost, localhostProfile: profiles/audit.json}}
  containers: [{name: c, image: BUSYBOX, command: [sleep, '9999']}]
---
apiVersion: v1
kind: Pod
metadata: {name: pull}
spec:
  nodeName: node-1
  containers: [{name: c, image: registry.invalid/none:1}]
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: deny}
spec: {podSelector: {}, policyTypes: [Ingress]}
";

/// Makes changes below a directory visible only in the test's sandbox.
pub(crate) fn overlay(directory: &str, scratch: &Path) -> Result<()> {
    let [upper, work] =
        ["upper", "work"].map(|name| scratch.join(name).join(directory.trim_start_matches('/')));
    std::fs::create_dir_all(&upper)?;
    std::fs::create_dir_all(&work)?;
    let options = format!("lowerdir={directory},upperdir={},workdir={}", upper.display(), work.display());
    run_ok(Command::new("mount").args(["-t", "overlay", "overlay", "-o", &options, directory])).map(drop)
}

/// Whether the host has nftables tables of kube-proxy and of NetworkPolicies.
fn tables(host: &Host) -> Result<[bool; 2]> {
    let tables = run_ok(host.command("nft").args(["list", "tables"]))?;
    Ok(["isopod-proxy", "isopod-policy"].map(|name| tables.contains(name)))
}

fn refused(command: &mut Command, want: &[&str]) -> Result<()> {
    let finished = run(command, None)?;
    ensure!(!finished.ok && want.iter().all(|part| finished.err.contains(part)), "{want:?}: {finished:?}");
    Ok(())
}

/// Checks that a node has the settings of [`KUBELET`], a label and a taint.
fn is_configured(cluster: &Cluster, node: &str) -> Result<()> {
    let path =
        "jsonpath={.status.capacity.pods} {.metadata.labels.disk} {.spec.taints[?(@.key==\"slow\")].effect}";
    until("the node is registered", MINUTE, || {
        let found = cluster.kubectl(&["get", "node", node, "-o", path])?;
        ensure!(found == "17 ssd PreferNoSchedule", "{found}");
        Ok(())
    })?;
    let path = format!("/api/v1/nodes/{node}/proxy/configz");
    let config = until("the kubelet answers", MINUTE, || cluster.kubectl(&["get", "--raw", &path]))?;
    let config = &serde_json::from_str::<serde_json::Value>(&config)?["kubeletconfig"];
    ensure!(
        config["podPidsLimit"] == 321 && config["evictionHard"]["memory.available"] == "77Mi",
        "{config}"
    );
    ensure!(config["kind"] == "KubeletConfiguration" && config["cpuManagerPolicy"] == "none", "{config}");
    let cpu = cluster.kubectl(&["get", "node", node, "-o", "jsonpath={.status.allocatable.cpu}"])?;
    ensure!(cpu.ends_with("900m"), "{cpu}");
    Ok(())
}

#[test]
fn servers_and_agents_take_kubelet_settings_and_switch_components_off() -> Result<()> {
    sandbox!();
    let files = tempfile::tempdir()?;
    let kubelet = files.path().join("kubelet.yaml");
    std::fs::write(&kubelet, KUBELET)?;
    let mut cluster = cluster_with(&[
        &format!("--kubelet-config={}", kubelet.display()),
        "--node-labels=disk=ssd",
        "--register-with-taints=slow=yes:PreferNoSchedule",
        "--private-registry=/dev/zero",
    ])?;
    is_configured(&cluster, "node-1")?;
    let log = std::fs::read_to_string(cluster.log())?;
    ensure!(log.contains("kubelet.yaml: line 3: tlsCertFile has no effect"), "{log}");
    let label = "--node-labels=node-role.kubernetes.io/worker=";
    refused(&mut cluster.isopod_command(&["server"], &[label]), &["may not set the label"])?;

    let profiles = cluster.data_dir().join("kubelet/seccomp/profiles");
    std::fs::create_dir_all(&profiles)?;
    let profile =
        r#"{"defaultAction":"SCMP_ACT_ALLOW","syscalls":[{"names":["acct"],"action":"SCMP_ACT_ERRNO"}]}"#;
    std::fs::write(profiles.join("audit.json"), profile)?;
    until("the pods are created", MINUTE, || cluster.apply(&PODS.replace("BUSYBOX", BUSYBOX)))?;
    cluster.kubectl(&["wait", "--for=condition=Ready", "pod/sysctl", "pod/seccomp", "--timeout=60s"])?;
    let read = |pod: &str, file: &str| cluster.kubectl(&["exec", pod, "--", "cat", file]);
    ensure!(read("sysctl", "/proc/sys/net/ipv4/conf/all/src_valid_mark")? == "1\n");
    ensure!(read("sysctl", "/proc/1/status")?.contains("Seccomp:\t0"), "seccompDefault is off");
    ensure!(read("seccomp", "/proc/1/status")?.contains("Seccomp:\t2"), "the profile is loaded");
    eventually("an endless registries.yaml fails the pull", MINUTE, || {
        cluster.kubectl(&["describe", "pod", "pull"]).is_ok_and(|text| text.contains("larger than 4 MiB"))
    })?;

    let host = cluster.lan.host()?;
    let image = isopod_testkit::busybox(BUSYBOX)?.write(files.path())?;
    let mut agent = Agent::new(&cluster, host.clone(), "node-2", &image)?;
    let token = cluster.isopod(&["token"], &["create", "--node"])?;
    let settings = format!(
        "server: https://{}:6443\ntoken: {}\nnode-name: node-2\nnode-ip: {}\nnode-labels: [disk=ssd]\n\
         register-with-taints: ['slow:PreferNoSchedule']\nkubelet-config: {}\ndisable-kube-proxy: true\n",
        cluster.host.address,
        token.trim(),
        host.address,
        kubelet.display()
    );
    let config = files.path().join("agent.yaml");
    std::fs::write(&config, settings)?;
    agent.launch(&["--config", &config.to_string_lossy()])?;
    is_configured(&cluster, "node-2")?;
    ensure!(!tables(&host)?[0], "the agent runs no kube-proxy");
    agent.kill();
    refused(agent.isopod("agent").arg("--node-name=node-3"), &["node-3", "node-2"])?;

    eventually("both have rules", MINUTE, || tables(&cluster.host).is_ok_and(|found| found == [true; 2]))?;
    cluster.terminate()?;
    cluster.add_flag("--disable-kube-proxy");
    cluster.add_flag("--disable-network-policy");
    cluster.launch()?;
    cluster.wait_ready()?;
    eventually("their rules are gone", MINUTE, || {
        tables(&cluster.host).is_ok_and(|found| found == [false; 2])
    })?;
    let on_server = r#"--overrides={"spec":{"nodeName":"node-1"}}"#;
    cluster.kubectl(&["run", "later", on_server, "--image", BUSYBOX, "--", "sleep", "1000"])?;
    cluster.kubectl(&["wait", "--for=condition=Ready", "pod/later", "--timeout=60s"])?;
    ensure!(tables(&cluster.host)? == [false; 2]);
    Ok(())
}

#[test]
fn the_default_config_file_is_read_and_settings_are_remembered() -> Result<()> {
    sandbox!();
    let scratch = tempfile::tempdir()?;
    let cluster = Cluster::prepare(binary(), &ClusterOptions::default())?;
    overlay("/etc", scratch.path())?;
    overlay("/var/lib", scratch.path())?;
    std::fs::create_dir_all("/var/lib/isopod")?;
    std::fs::create_dir(cluster.data_dir())?;
    run_ok(Command::new("mount").arg("--bind").arg(cluster.data_dir()).arg("/var/lib/isopod"))?;
    // With the default directories, on a machine with this hostname.
    let isopod = |hostname: &str, arguments: &[&str]| {
        let mut command = cluster.host.command("unshare");
        command.args(["--uts", "sh", "-c", "echo $0 > /proc/sys/kernel/hostname && exec \"$@\"", hostname]);
        command.arg(binary()).args(arguments).env("HOME", scratch.path()).env_remove("KUBECONFIG");
        command
    };
    let nodes = ["get", "nodes", "-o", "jsonpath={.items[*].metadata.name} {.items[*].spec.podCIDR}"];

    std::fs::write("/etc/isopod.yaml", "cluster-cidr: 10.9.0.0/16\n")?;
    run_ok(&mut isopod("first", &["up", "--no-context"]))?;
    ensure!(cluster.kubectl(&nodes)? == "first 10.9.0.0/24");
    run_ok(&mut isopod("first", &["down"]))?;

    std::fs::write("/etc/isopod.yaml", "\ncluster-cidr: 10.7.0.0/16\n")?;
    let both = ["/etc/isopod.yaml: line 2: cluster-cidr is 10.7.0.0/16", "10.9.0.0/16"];
    refused(&mut isopod("first", &["up", "--no-context"]), &both)?;
    refused(
        &mut isopod("first", &["server", "--config=/dev/null", "--node-name=other"]),
        &["other", "first"],
    )?;

    // Neither `up` nor the server that it starts reads the default file now.
    run_ok(&mut isopod("second", &["up", "--no-context", "--config=/dev/null"]))?;
    ensure!(cluster.kubectl(&nodes)? == "first 10.9.0.0/24");
    run_ok(&mut isopod("second", &["down"]))?;

    // An agent reads it too, and tolerates the keys of servers.
    std::fs::write("/etc/isopod.yaml", "tls-san: [a]\nmax-pods: 0\n")?;
    let both = ["line 1: tls-san has no effect", "line 2: max-pods must be positive"];
    refused(&mut isopod("second", &["agent"]), &both)
}
