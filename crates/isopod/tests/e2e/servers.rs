//! High availability: a control plane of three servers survives the loss of any one.

mod acme;
mod ca_rotation;
mod expired_certificates;
mod members;
mod no_quorum;
mod stale_agents;
mod virtual_ip;

use crate::{BUSYBOX, agents, binary, sandbox};
use anyhow::{Context, Result, ensure};
use isopod_testkit::{Cluster, ClusterOptions, Host, Process, busybox, eventually, run_ok, until};
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

/// Time in which an event of the cluster must show: leases last 15 s, and the machine may be busy.
const TIMEOUT: Duration = Duration::from_secs(90);

/// A server beside the first one.
pub(crate) struct Server {
    name: &'static str,
    host: Host,
    pub(crate) directory: PathBuf,
    process: Option<Process>,
}

impl Server {
    fn new(cluster: &mut Cluster, name: &'static str) -> Result<Self> {
        let host = cluster.lan.host()?;
        let directory = cluster.directory.path().join(name);
        std::fs::create_dir(&directory)?;
        Ok(Server { name, host, directory, process: None })
    }

    pub(crate) fn join(cluster: &mut Cluster, name: &'static str, token: &str) -> Result<Self> {
        let mut server = Server::new(cluster, name)?;
        let archive = busybox(BUSYBOX)?.write(cluster.directory.path())?;
        isopod_testkit::run_ok(server.isopod("image").arg("import").arg(archive))?;
        let first = format!("https://{}:6443", cluster.host.address);
        server.launch(&["--server", &first, "--token", token])?;
        Ok(server)
    }

    /// The binary with a subcommand, on this server's host and directories.
    pub(crate) fn isopod(&self, subcommand: &str) -> Command {
        self.host.isopod(binary(), subcommand, &self.directory)
    }

    pub(crate) fn launch(&mut self, flags: &[&str]) -> Result<()> {
        let log = std::fs::File::options().create(true).append(true).open(self.directory.join("log"))?;
        let mut command = self.isopod("server");
        command.args(["--node-name", self.name]).args(flags).stdout(log.try_clone()?).stderr(log);
        self.process = Some(Process::start(&mut command)?);
        Ok(())
    }

    pub(crate) fn kubectl(&self, arguments: &[&str]) -> Result<String> {
        let mut command = self.host.command("kubectl");
        command.env("KUBECONFIG", self.directory.join("data/admin.kubeconfig")).env("HOME", &self.directory);
        isopod_testkit::run_ok(command.arg("--request-timeout=5s").args(arguments))
    }

    /// Creates a ConfigMap once the cluster takes writes. A request that timed out may have been committed.
    pub(crate) fn wait_for_write(&self, name: &str) -> Result<()> {
        until(&format!("ConfigMap {name} is written"), TIMEOUT, || {
            let created = self.kubectl(&["create", "configmap", name, "--from-literal=key=value"]);
            created.or_else(|error| self.kubectl(&["get", "configmap", name]).map_err(|_| error)).map(drop)
        })
    }

    fn url(&self) -> String {
        format!("https://{}:6443", self.host.address)
    }

    fn token(&self) -> Result<String> {
        Ok(run_ok(self.isopod("token").arg("create"))?.trim().to_owned())
    }

    fn wait_ready(&self) -> Result<()> {
        until("the server is ready", TIMEOUT, || self.kubectl(&["get", "--raw", "/readyz"]).map(drop))
            .with_context(|| self.log_tail())
    }

    fn log_tail(&self) -> String {
        format!("--- {}\n{}", self.name, isopod_testkit::sandbox::log_tail(&self.directory.join("log")))
    }

    /// Waits until `isopod member list` shows `NAME=STATUS ...`.
    fn wait_for_members(&self, want: &str) -> Result<()> {
        until(want, TIMEOUT, || {
            let table = run_ok(self.isopod("member").arg("list"))?;
            let rows = table.lines().skip(1).map(|line| line.split_whitespace().collect::<Vec<_>>());
            let members: Vec<String> = rows.map(|row| format!("{}={}", row[0], row[4..].join(" "))).collect();
            ensure!(members.join(" ") == want && table.contains(" leader "), "{table}");
            Ok(())
        })
    }

    /// Waits until the process has exited, and returns the last line of its log.
    fn wait_for_exit(&mut self) -> Result<String> {
        let process = self.process.as_mut().context("the server does not run")?;
        let status = until("the server exits", TIMEOUT, || process.try_wait()?.context("it runs"))?;
        self.process = None;
        let log = std::fs::read_to_string(self.directory.join("log"))?;
        Ok(format!("{status}: {}", log.lines().last().unwrap_or_default()))
    }

    /// Starts the server, which must refuse to run, and returns its error.
    pub(crate) fn refused_start(&mut self, flags: &[&str]) -> Result<String> {
        self.launch(flags)?;
        self.wait_for_exit()
    }

    fn terminate(&mut self) -> Result<()> {
        let process = self.process.as_ref().context("the server does not run")?;
        run_ok(Command::new("kill").arg(process.id().to_string()))?;
        self.wait_for_exit().map(drop)
    }

    pub(crate) fn kill(&mut self) {
        self.process = None;
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        if isopod_testkit::sandbox::wants_logs() {
            eprintln!("{}", self.log_tail());
        }
        self.kill();
        if let Err(error) = isopod_testkit::run_ok(self.isopod("down").arg("--purge")) {
            eprintln!("purge of a test server failed: {error:#}");
        }
    }
}

/// Three ready servers with the same flags, in the network of a cluster whose own host runs nothing. The second and
/// third join through `address`, or else through the first.
fn three_servers(flags: &[&str], address: Option<IpAddr>) -> Result<(Cluster, [Server; 3])> {
    let mut cluster = Cluster::prepare(binary(), &ClusterOptions::default())?;
    let mut new = |name| Server::new(&mut cluster, name);
    let mut servers = [new("node-1")?, new("node-2")?, new("node-3")?];
    let [first, others @ ..] = &mut servers;
    first.launch(&[flags, &["--cluster-init"]].concat())?;
    first.wait_ready()?;
    let url = format!("https://{}", SocketAddr::new(address.unwrap_or(first.host.address.into()), 6443));
    until("the address answers", TIMEOUT, || first.kubectl(&["--server", &url, "get", "--raw", "/readyz"]))?;
    let token = first.token()?;
    for server in others {
        server.launch(&[flags, &["--server", &url, "--token", &token]].concat())?;
    }
    servers.iter().try_for_each(Server::wait_ready)?;
    Ok((cluster, servers))
}

const NODES_READY: &str =
    "jsonpath={range .items[*]}{.metadata.name}={.status.conditions[?(@.type==\"Ready\")].status} {end}";
const CONTAINERS: &str = "jsonpath={range .items[*]}{.metadata.name} {.status.containerStatuses[*].containerID} \
                          {.status.containerStatuses[*].restartCount}{\"\\n\"}{end}";

#[test]
fn an_ha_cluster_survives_the_loss_of_any_one_server() -> Result<()> {
    sandbox!();
    // Alone at first, with data that must outlast everything.
    let mut cluster = Cluster::start(binary(), &ClusterOptions::default())?;
    cluster.import(&busybox(BUSYBOX)?.write(cluster.directory.path())?)?;
    cluster.kubectl(&["create", "configmap", "early", "--from-literal=key=value"])?;
    let refused =
        cluster.isopod(&["token"], &["create"]).expect_err("nobody can join a server that is alone");
    ensure!(format!("{refused:#}").contains("--cluster-init"), "{refused:#}");
    cluster.terminate()?;
    cluster.add_flag("--cluster-init");
    cluster.launch()?;
    cluster.wait_ready()?;

    let token = cluster.isopod(&["token"], &["create"])?;
    let mut second = Server::join(&mut cluster, "node-2", token.trim())?;
    let third = Server::join(&mut cluster, "node-3", token.trim())?;
    // A node that is no server; it has joined by the first one and uses that.
    let _agent = agents::join(&mut cluster, "node-4")?;
    let all = "node-1=True node-2=True node-3=True node-4=True ";
    eventually("four nodes are Ready", TIMEOUT, || {
        cluster.kubectl(&["get", "nodes", "-o", NODES_READY]).is_ok_and(|nodes| nodes == all)
    })?;
    for server in [&second, &third] {
        let value = server.kubectl(&["get", "configmap", "early", "-o", "jsonpath={.data.key}"])?;
        ensure!(value == "value", "{}: {value}", server.name);
    }
    cluster.apply(
        &include_str!("manifests/spread.yaml")
            .replace("BUSYBOX", BUSYBOX)
            .replace("replicas: 2", "replicas: 3"),
    )?;
    cluster.kubectl(&["rollout", "status", "deployment/spread", "--timeout=60s"])?;
    let slice = ["get", "endpointslice", "kubernetes", "-o", "jsonpath={.endpoints[*].addresses[0]}"];
    eventually("all three serve the kubernetes Service", TIMEOUT, || {
        cluster.kubectl(&slice).is_ok_and(|addresses| addresses.split(' ').count() == 3)
    })?;
    let before = cluster.kubectl(&["get", "pods", "-l", "app=spread", "-o", CONTAINERS])?;
    eventually("a purge warns that the member stays", TIMEOUT, || {
        let purge = isopod_testkit::run(second.isopod("down").args(["--purge", "--dry-run"]), None);
        purge.is_ok_and(|purge| purge.err.contains("run `isopod member remove node-2` on another server"))
    })?;

    // The first server, which led all there is to lead, is gone. The others go on with what was stored, and with
    // scheduling and controllers once the leases have run out.
    let renewed = |server: &Server| {
        let path = "jsonpath={.spec.renewTime}";
        server.kubectl(&["-n", "kube-node-lease", "get", "lease", "node-4", "-o", path])
    };
    let last = renewed(&second)?;
    cluster.kill()?;
    second.wait_for_write("late")?;
    eventually("the node without a server has found another", TIMEOUT, || {
        renewed(&second).is_ok_and(|new| new != last)
    })?;
    // It passes for Ready for a while, and a pod that is scheduled to it would wait for minutes.
    second.kubectl(&["cordon", "node-1"])?;
    second.kubectl(&[
        "create",
        "deployment",
        "later",
        &format!("--image={BUSYBOX}"),
        "--",
        "sleep",
        "3600",
    ])?;
    eventually("pods are made and scheduled", TIMEOUT, || {
        let ready = ["get", "deployment", "later", "-o", "jsonpath={.status.readyReplicas}"];
        third.kubectl(&ready).is_ok_and(|ready| ready == "1")
    })?;

    cluster.launch()?;
    cluster.wait_ready()?;
    let value = cluster.kubectl(&["get", "configmap", "late", "-o", "jsonpath={.data.key}"])?;
    ensure!(value == "value", "the first server has what it missed: {value}");
    cluster.kubectl(&["uncordon", "node-1"])?;

    // Now the second one; the first must be a full member again, or nothing could be written.
    second.kill();
    third.wait_for_write("latest")?;
    second.launch(&[])?;
    eventually("four nodes are Ready again", TIMEOUT, || {
        third.kubectl(&["get", "nodes", "-o", NODES_READY]).is_ok_and(|nodes| nodes == all)
    })?;
    // Pods tolerate the loss of a node for five seconds here; those whose node came back in time are the same.
    let after = cluster.kubectl(&["get", "pods", "-l", "app=spread", "-o", CONTAINERS])?;
    for line in before.lines() {
        let name = line.split(' ').next().unwrap_or_default();
        if let Some(now) = after.lines().find(|now| now.starts_with(name)) {
            ensure!(now == line, "a container restarted: {line} is now {now}");
        }
    }
    let etcdctl = |arguments: &[&str]| {
        let pki = cluster.data_dir().join("pki");
        let mut command = cluster.host.command("etcdctl");
        command.env("ETCDCTL_API", "3").args(["--endpoints", "https://127.0.0.1:2379", "--cacert"]);
        command.arg(pki.join("etcd/ca.crt")).arg("--cert").arg(pki.join("apiserver-etcd-client.crt"));
        command.arg("--key").arg(pki.join("apiserver-etcd-client.key")).args(arguments);
        isopod_testkit::run_ok(&mut command)
    };
    let members = etcdctl(&["member", "list"])?;
    ensure!(members.lines().filter(|line| line.contains("started")).count() == 3, "{members}");
    Ok(())
}
