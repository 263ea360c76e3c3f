//! A node with a standalone kubelet and kube-proxy, and a node that sends no heartbeats.

use crate::addons::wait_for_output;
use crate::{BUSYBOX, binary, sandbox};
use anyhow::{Result, ensure};
use isopod_testkit::{Cluster, ClusterOptions, Host, Process, busybox, eventually};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// A kubelet and kube-proxy of their own on another host.
struct Node {
    host: Host,
    directory: PathBuf,
    kubelet: Process,
    proxy: Process,
}

fn start_node(cluster: &mut Cluster, name: &str) -> Result<Node> {
    start_node_with(cluster, name, |_, _, _, _| Ok(()))
}

/// The same, with a change of its files: gets the host, the directory and the server's URL.
fn start_node_with(
    cluster: &mut Cluster,
    name: &str,
    change: impl FnOnce(&Cluster, &Host, &Path, &str) -> Result<()>,
) -> Result<Node> {
    let host = cluster.lan.host()?;
    let directory = cluster.directory.path().join(name);
    let server = format!("https://{}:6443", cluster.host.address);
    cluster.isopod(
        &["node-files"],
        &[
            "--node-name",
            name,
            "--node-ip",
            &host.address.to_string(),
            "--server",
            &server,
            "--out",
            &directory.to_string_lossy(),
        ],
    )?;
    change(cluster, &host, &directory, &server)?;
    let file = |f: &str| directory.join(f).to_string_lossy().into_owned();
    let mut image = host.command(&binary().to_string_lossy());
    image.args(["image", "--data-dir", &file("data"), "--run-dir", &file("run"), "import"]);
    let archive = busybox(BUSYBOX)?.write(cluster.directory.path())?;
    isopod_testkit::run_ok(image.arg(&archive))?;
    let mut kubelet = host.command(&binary().to_string_lossy());
    kubelet
        .args(["kubelet", "--kubeconfig", &file("kubelet.kubeconfig"), "--hostname-override", name])
        .args([
            "--root-dir",
            &file("data"),
            "--run-dir",
            &file("run"),
            "--node-ip",
            &host.address.to_string(),
        ])
        .args(["--tls-cert-file", &file("kubelet.crt"), "--tls-private-key-file", &file("kubelet.key")])
        .args(["--client-ca-file", &file("client-ca.crt"), "--cluster-dns", "10.43.0.10"]);
    let kubelet = Process::start_logged(&mut kubelet, &directory.join("kubelet.log"))?;
    let mut proxy = host.command(&binary().to_string_lossy());
    proxy
        .args(["kube-proxy", "--kubeconfig", &file("kube-proxy.kubeconfig"), "--hostname-override", name])
        .args(["--cluster-cidr", "10.42.0.0/16"]);
    let proxy = Process::start_logged(&mut proxy, &directory.join("kube-proxy.log"))?;
    Ok(Node { host, directory, kubelet, proxy })
}

impl Drop for Node {
    fn drop(&mut self) {
        if isopod_testkit::sandbox::wants_logs() {
            eprintln!("{}", isopod_testkit::sandbox::log_tail(&self.directory.join("kubelet.log")));
        }
        self.kubelet.stop();
        self.proxy.stop();
        let mut down = self.host.isopod(binary(), "down", &self.directory);
        if let Err(error) = isopod_testkit::run_ok(down.arg("--purge")) {
            eprintln!("purge of a test node failed: {error:#}");
        }
    }
}

#[test]
fn pods_of_a_standalone_kubelet_answer_through_a_service() -> Result<()> {
    sandbox!();
    let mut cluster = Cluster::start(binary(), &ClusterOptions::default())?;
    cluster.import(&busybox(BUSYBOX)?.write(cluster.directory.path())?)?;
    let _node = start_node(&mut cluster, "node-2")?;
    let k = |cluster: &Cluster, arguments: &[&str]| cluster.kubectl(arguments);
    eventually("node-2 registers", Duration::from_secs(30), || {
        k(&cluster, &["get", "node", "node-2"]).is_ok()
    })?;
    k(&cluster, &["wait", "--for=condition=Ready", "node/node-2", "--timeout=60s"])?;
    k(&cluster, &["cordon", "node-1"])?;
    let manifest = include_str!("manifests/spread.yaml").replace("BUSYBOX", BUSYBOX);
    cluster.apply(&manifest)?;
    k(&cluster, &["rollout", "status", "deployment/spread", "--timeout=60s"])?;
    let nodes =
        || k(&cluster, &["get", "pods", "-l", "app=spread", "-o", "jsonpath={.items[*].spec.nodeName}"]);
    ensure!(nodes()? == "node-2 node-2", "both on the second node: {}", nodes()?);
    // From the first node through the Service to pods on the second.
    let address = k(&cluster, &["get", "service", "spread", "-o", "jsonpath={.spec.clusterIP}"])?;
    eventually("pods on another node answer", Duration::from_secs(30), || {
        let url = format!("http://{address}/");
        isopod_testkit::run_ok(cluster.host.command("curl").args(["-sf", "--max-time", "2", &url])).is_ok()
    })
}

#[test]
fn a_node_without_heartbeats_is_unreachable_after_the_grace_period() -> Result<()> {
    sandbox!();
    let flags = [
        "--disable-agent",
        "--node-monitor-grace-period=1s",
        "--kube-controller-manager-arg=node-monitor-period=200ms",
    ];
    let cluster = Cluster::start(binary(), &ClusterOptions { flags: flags.map(str::to_owned).into() })?;
    cluster.apply(
        "{apiVersion: v1, kind: Node, metadata: {name: silent}, status: {conditions: [{type: Ready, status: 'True'}]}}",
    )?;
    // The default grace period is 50 s.
    cluster.kubectl(&["wait", "--for=condition=Ready=Unknown", "node/silent", "--timeout=45s"])?;
    wait_for_output(&cluster, "get node silent -o jsonpath={.spec.taints[*].key}", |taints| {
        taints.contains("node.kubernetes.io/unreachable")
    })
}

/// A kubelet whose certificates are about to expire has others by then, and goes on without a restart.
#[test]
fn a_kubelet_renews_its_certificates() -> Result<()> {
    const CERTIFICATE_LIFETIME: Duration = Duration::from_secs(40);
    /// How long the API server remembers a certificate as good.
    const AUTHENTICATION_CACHE_TTL: Duration = Duration::from_secs(60);
    sandbox!();
    let mut cluster = Cluster::start(binary(), &ClusterOptions { flags: vec!["--disable-agent".into()] })?;
    let start = isopod_client::Clock::now(&isopod_client::SystemClock);
    let node = start_node_with(&mut cluster, "node-2", |cluster, host, directory, server| {
        let pki = cluster.data_dir().join("pki");
        let clients =
            isopod_pki::Authority::from_files(&pki.join("client-ca.crt"), &pki.join("client-ca.key"))?;
        let user = "system:node:node-2";
        let leaf = clients.issue(
            &isopod_pki::Identity::client(user, Some("system:nodes")),
            CERTIFICATE_LIFETIME,
            start,
        )?;
        let ca = std::fs::read_to_string(pki.join("serving-ca.crt"))?;
        let servers =
            isopod_pki::Authority::from_files(&pki.join("serving-ca.crt"), &pki.join("serving-ca.key"))?;
        let own = isopod_pki::Identity::server(user, [], [host.address.into()]);
        let serving = servers.issue(&own, CERTIFICATE_LIFETIME, start)?;
        isopod_pki::write_private(&directory.join("kubelet.crt"), serving.certificate_pem.as_bytes())?;
        isopod_pki::write_private(&directory.join("kubelet.key"), serving.key_pem.as_bytes())?;
        let credentials = isopod_pki::Credentials::Certificate(&leaf);
        let text = isopod_pki::kubeconfig("isopod", server, &ca, user, &credentials);
        Ok(isopod_pki::write_private(&directory.join("kubelet.kubeconfig"), text.as_bytes())?)
    })?;
    for file in ["kubelet-client-current.pem", "kubelet-server-current.pem"] {
        let kept = node.directory.join("data/kubelet").join(file);
        eventually("the certificate is renewed", CERTIFICATE_LIFETIME, || kept.exists())?;
    }
    let until = start + CERTIFICATE_LIFETIME + AUTHENTICATION_CACHE_TTL;
    eventually(
        "the node's lease is renewed after the first certificate's end",
        Duration::from_secs(180),
        || {
            let path = "jsonpath={.spec.renewTime}";
            let renewed = cluster.kubectl(&["-n", "kube-node-lease", "get", "lease", "node-2", "-o", path]);
            renewed.is_ok_and(|time| time.parse::<jiff::Timestamp>().is_ok_and(|time| time > until))
        },
    )?;
    // The API server reaches no kubelet whose certificate it cannot verify.
    let health = cluster.kubectl(&["get", "--raw", "/api/v1/nodes/node-2/proxy/healthz"])?;
    ensure!(health == "ok", "{health}");
    Ok(())
}
