//! `isopod kubelet` without an API server: in standalone mode, and before it can bootstrap.

use crate::other_runtimes::Node;
use crate::{BUSYBOX, binary, sandbox};
use anyhow::{Context, Result, ensure};
use isopod_testkit::{Cluster, ClusterOptions, Host, eventually, run, run_ok, until};
use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

const MINUTE: Duration = Duration::from_secs(60);

/// Writes the manifest of a pod that serves its name on a host port.
fn write_manifest(directory: &Path, name: &str, port: u16, host_network: bool) -> Result<()> {
    let serve = format!("mkdir /www; echo {name} > /www/index.html; exec httpd -f -h /www -p {port}");
    let container = serde_json::json!({
        "name": "c", "image": BUSYBOX, "command": ["sh", "-c", serve],
        "ports": [{"containerPort": port, "hostPort": port}],
    });
    let spec = serde_json::json!({"hostNetwork": host_network, "terminationGracePeriodSeconds": 0, "containers": [container]});
    let pod =
        serde_json::json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": spec});
    fs::create_dir_all(directory.join("manifests"))?;
    Ok(fs::write(directory.join("manifests").join(name), pod.to_string())?)
}

fn get(host: &Host, url: &str) -> Result<String> {
    run_ok(host.command("curl").args(["--silent", "--fail", "--max-time", "2", "--noproxy", "*", url]))
}

fn served(host: &Host, port: u16) -> Result<String> {
    until("the static pod answers", MINUTE, || get(host, &format!("http://{}:{port}", host.address)))
}

fn kubelet(host: &Host, node: &Node) -> Command {
    let mut kubelet = host.command(&binary().to_string_lossy());
    kubelet.current_dir(&node.directory).args([
        "kubelet",
        "--hostname-override=n",
        "--pod-cidr=10.42.7.0/24",
    ]);
    kubelet.arg("--run-dir").arg(node.directory.join("run"));
    kubelet.arg("--pod-manifest-path").arg(node.directory.join("manifests"));
    kubelet
}

#[test]
fn a_standalone_kubelet_runs_static_pods_on_the_runtime_service() -> Result<()> {
    sandbox!();
    let cluster = Cluster::prepare(binary(), &ClusterOptions::default())?;
    let host = &cluster.host;
    let mut node = Node::with_isopod_runtime(host, cluster.directory.path().join("node"))?;
    let forgotten = run(kubelet(host, &node).arg("--root-dir=data"), None)?;
    ensure!(!forgotten.ok && forgotten.err.contains("`isopod runtime` is running"), "{forgotten:?}");

    write_manifest(&node.directory, "kept", 8001, false)?;
    write_manifest(&node.directory, "removed", 8002, false)?;
    let start = |node: &mut Node| {
        let mut kubelet = kubelet(host, node);
        kubelet.args(["--root-dir=/var/lib/kubelet", "--container-runtime-endpoint", &node.endpoint()]);
        node.start(kubelet, "kubelet.log")
    };
    let result = (|| {
        start(&mut node)?;
        ensure!([served(host, 8001)?, served(host, 8002)?] == ["kept\n", "removed\n"]);
        let before = node.containers()?;
        node.stop_kubelet();
        fs::remove_file(node.directory.join("manifests/removed"))?;
        start(&mut node)?;
        eventually("the orphan is removed", MINUTE, || node.containers().is_ok_and(|ids| ids.len() == 1))?;
        ensure!(node.containers()?.is_subset(&before) && served(host, 8001)? == "kept\n");
        ensure!(!node.log("kubelet.log").contains("credentials"), "it tries to reach an API server");
        Ok(())
    })();
    result.with_context(|| node.log("kubelet.log"))
}

#[test]
fn a_kubelet_runs_static_pods_until_it_can_bootstrap() -> Result<()> {
    sandbox!();
    let mut cluster = Cluster::start(binary(), &ClusterOptions { flags: vec!["--disable-agent".into()] })?;
    let host = cluster.lan.host()?;
    let mut node = Node::with_isopod_runtime(&host, cluster.directory.path().join("node"))?;
    let (id, secret) = ("abcdef", "0123456789abcdef");
    let token = serde_json::json!({
        "apiVersion": "v1", "kind": "Secret", "type": "bootstrap.kubernetes.io/token",
        "metadata": {"name": format!("bootstrap-token-{id}"), "namespace": "kube-system"},
        "stringData": {"token-id": id, "token-secret": secret, "usage-bootstrap-authentication": "true"},
    });
    cluster.apply(&token.to_string())?;
    for role in
        ["system:node-bootstrapper", "system:certificates.k8s.io:certificatesigningrequests:nodeclient"]
    {
        let (name, role) = (format!("test:{role}"), format!("--clusterrole={role}"));
        cluster.kubectl(&["create", "clusterrolebinding", &name, &role, "--group=system:bootstrappers"])?;
    }
    let pki = cluster.data_dir().join("pki");
    let server = format!("https://{}:6443", cluster.host.address);
    let kubeconfig = serde_json::json!({
        "apiVersion": "v1", "kind": "Config", "current-context": "c",
        "clusters": [{"name": "c", "cluster": {"server": server, "certificate-authority": pki.join("serving-ca.crt")}}],
        "users": [{"name": "u", "user": {"token": format!("{id}.{secret}")}}],
        "contexts": [{"name": "c", "context": {"cluster": "c", "user": "u"}}],
    });
    fs::write(node.directory.join("bootstrap.conf"), kubeconfig.to_string())?;
    write_manifest(&node.directory, "early", 8001, true)?;
    cluster.terminate()?;

    let mut kubelet = kubelet(&host, &node);
    kubelet.args(["--kubeconfig=kubelet.conf", "--bootstrap-kubeconfig=bootstrap.conf"]);
    kubelet.args(["--root-dir=/var/lib/kubelet", "--container-runtime-endpoint", &node.endpoint()]);
    kubelet.arg("--client-ca-file").arg(pki.join("client-ca.crt"));
    node.start(kubelet, "kubelet.log")?;
    let result = (|| {
        ensure!(served(&host, 8001)? == "early\n" && get(&host, "http://127.0.0.1:10248/healthz")? == "ok");
        ensure!(!node.directory.join("kubelet.conf").exists());
        cluster.launch()?;
        let exec = ["exec", "early-n", "--", "cat", "/www/index.html"];
        ensure!(until("the API server reaches the pod", MINUTE, || cluster.kubectl(&exec))? == "early\n");
        Ok(())
    })();
    result.with_context(|| node.log("kubelet.log"))
}
