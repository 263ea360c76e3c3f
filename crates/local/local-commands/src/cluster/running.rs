//! Starts the nodes of a cluster, joins the new ones, and waits until they are usable.
//!
//! All nodes start at once. One that has to join waits for its token, which is created when the API server is ready and
//! revoked when the node has registered. Until then the node is marked as joining, so that a later start completes an
//! interrupted join instead of running a server that founds a cluster of its own.

use super::arguments::FlagParser;
use super::kubeconfig::{self, Credentials};
use super::progress::Progress;
use super::{arguments, ready};
use anyhow::{Context, Result, anyhow, bail, ensure};
use clap::Args;
use isopod_cli::output::format_error;
use isopod_client::{Clock, SystemClock};
use isopod_http_connection::client::Proxies;
use isopod_installation::directories::DATA_DIR;
use isopod_installation::{admin, server_log};
use isopod_local_cluster::network::HOST_NAMES;
use isopod_local_cluster::{Client, ClusterDir, ClusterSpec, ClusterStatus, Name, NodeSpec, Role};
use isopod_membership::{Token, tokens};
use jiff::Timestamp;
use std::net::IpAddr;
use std::path::PathBuf;
use std::time::{Duration, Instant};
use tokio::signal::unix::{SignalKind, signal};

/// Polls come quickly at first, when a cluster usually gets ready, and then leave the CPU to the nodes.
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(5);
const POLL_INTERVAL_MAX: Duration = Duration::from_millis(250);
/// A server without quorum accepts requests and does not answer.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// How often a long wait says what it is waiting for.
const REPORT_INTERVAL: Duration = Duration::from_secs(3);
const TOKEN_TTL: Duration = Duration::from_secs(60 * 60);

/// Flags of the commands that start nodes.
#[derive(Args, Debug, Clone, Copy)]
pub(super) struct WaitFlags {
    /// How long to wait for the nodes
    #[arg(long, default_value = "2m", value_parser = isopod_api::duration::parse, value_name = "DURATION")]
    pub(super) timeout: Duration,
    /// Wait only until the nodes have registered, not until they are Ready, e.g. to install a CNI plugin
    #[arg(long)]
    pub(super) no_wait: bool,
}

/// A cluster that has a supervisor. The caller holds its lock.
pub(super) struct Running<'a> {
    pub(super) cluster: &'a ClusterDir,
    pub(super) spec: ClusterSpec,
    pub(super) supervisor: Client,
    pub(super) parser: FlagParser,
}

/// Nodes get the proxy variables of the command that starts the cluster, and have a loopback of their own.
fn warn_of_loopback_proxy() {
    let proxy = "https://registry.invalid".parse().ok().and_then(|url| Proxies::of_process().of(&url));
    let is_loopback = |host: &str| {
        host == "localhost" || host.trim_matches(['[', ']']).parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
    };
    if let Some(port) = proxy
        .filter(|url| url.host_str().is_some_and(is_loopback))
        .and_then(|url| url.port_or_known_default())
    {
        eprintln!(
            "warning: nodes cannot pull through the proxy on the host's loopback: name it {}:{port} in the proxy \
             variables, and pass --allow-host-port {port} to `isopod cluster create` or `edit`",
            HOST_NAMES[0]
        );
    }
}

/// A node that a command waits for.
struct AwaitedNode {
    spec: NodeSpec,
    /// When the command started it, if it ran before.
    restarted: Option<Timestamp>,
    is_joining: bool,
    /// Whether it has never run.
    is_new: bool,
    /// Its exits, and the length of its log, before the command.
    exits: u32,
    log_offset: u64,
}

impl<'a> Running<'a> {
    /// Connects to the supervisor. Fails if the cluster is stopped.
    pub(super) fn connect(cluster: &'a ClusterDir, parser: FlagParser) -> Result<Self> {
        Ok(Self { cluster, spec: cluster.read_spec()?, supervisor: Client::connect(cluster)?, parser })
    }

    /// Starts the supervisor for the stored `spec`, and records the ports that it got.
    pub(super) fn launch(cluster: &'a ClusterDir, spec: ClusterSpec, parser: FlagParser) -> Result<Self> {
        let mut supervisor = cluster.launch(&super::binary()?)?;
        let ClusterStatus { api_port, ports, warnings, .. } = supervisor.status()?;
        warnings.iter().for_each(|warning| eprintln!("warning: {warning}"));
        warn_of_loopback_proxy();
        super::registry::forget_tags(cluster, &spec)?;
        let launched = ClusterSpec { api_port: Some(api_port), ports, is_stopped: false, ..spec.clone() };
        if launched != spec {
            cluster.write_spec(&launched)?;
        }
        Ok(Self { cluster, spec: launched, supervisor, parser })
    }

    /// The nodes that the user has not stopped.
    pub(super) fn enabled_nodes(&self) -> Vec<NodeSpec> {
        self.spec.nodes.iter().filter(|node| !node.is_stopped).cloned().collect()
    }

    /// The servers that are running and not partitioned.
    pub(super) fn reachable_servers(&mut self) -> Result<Vec<NodeSpec>> {
        let status = self.supervisor.status()?;
        let is_reachable =
            |node: &&NodeSpec| status.node(&node.name).is_some_and(|node| !node.is_partitioned);
        Ok(arguments::servers(&self.spec).filter(is_reachable).cloned().collect())
    }

    /// A server that has joined, if a majority of the servers is reachable.
    fn serving_node(&mut self) -> Result<Option<NodeSpec>> {
        let servers = self.reachable_servers()?;
        let has_quorum = servers.len() > arguments::servers(&self.spec).count() / 2;
        Ok(servers.into_iter().find(|node| has_quorum && !is_joining(self.cluster, &node.name)))
    }

    /// A server that has joined. Fails unless a majority of the servers is reachable.
    pub(super) fn require_quorum(&mut self) -> Result<NodeSpec> {
        self.serving_node()?.with_context(|| no_quorum(self.cluster))
    }

    /// The admin's client. Fails if the cluster has no quorum.
    pub(super) fn client(&mut self) -> Result<isopod_client::Client> {
        let server = self.require_quorum()?;
        Credentials::read(&self.cluster.node(&server.name))?.client(self.supervisor.status()?.api_port)
    }

    /// Starts those of `nodes` that are not running, and waits for all. Returns no client, and at once, if too many
    /// servers are stopped or partitioned for that.
    pub(super) async fn start(
        &mut self,
        nodes: Vec<NodeSpec>,
        flags: WaitFlags,
        progress: &Progress,
    ) -> Result<Option<isopod_client::Client>> {
        let nodes = self.start_processes(nodes)?;
        let Some(server) = self.serving_node()? else {
            eprintln!("warning: {}", no_quorum(self.cluster));
            return Ok(None);
        };
        let (cluster, port) = (self.cluster, self.supervisor.status()?.api_port);
        let (begin, server) = (Instant::now(), cluster.node(&server.name));
        // Generated while the nodes start, so that the kubeconfig need not wait for the server's.
        let has_rsa_key = Credentials::read(&server).is_ok_and(|known| known.have_rsa_key());
        let rsa_key =
            (!has_rsa_key).then(|| tokio::task::spawn_blocking(isopod_pki::key::PrivateKey::generate_rsa));
        let mut wait = Wait { running: self, nodes: &nodes, begin, reported: begin, flags, progress };
        let connect = async |_: &ClusterStatus| {
            let credentials = Credentials::read(&server)?;
            let client = credentials.client(port)?;
            ready::api(&client).await.map(|()| (credentials, client))
        };
        let (credentials, client) = wait.until("the API server", connect).await?;
        let tokens = wait.hand_out_tokens(&client, kubeconfig::data_dir(&server)?).await?;
        credentials.write(cluster, port)?;
        progress.step(&format!("API server is ready at {}", kubeconfig::server_url(port)));
        wait.for_nodes(&client).await?;
        if let Some(key) = rsa_key {
            let key = key.await??;
            credentials.with_key(&server, &key)?.write(cluster, port)?;
        }
        for node in nodes.iter().filter(|node| node.is_joining) {
            self.finish_join(&node.spec)?;
        }
        for token in tokens {
            // It expires anyway.
            let _ = tokio::time::timeout(REQUEST_TIMEOUT, tokens::delete(&client, &token.id)).await;
        }
        Ok(Some(client))
    }

    fn start_processes(&mut self, nodes: Vec<NodeSpec>) -> Result<Vec<AwaitedNode>> {
        let (before, reachable) = (self.supervisor.status()?, self.reachable_servers()?);
        let mut servers = reachable.iter().chain(&nodes).filter(|node| node.role == Role::Server);
        let join = servers.find(|node| !is_joining(self.cluster, &node.name)).map(NodeSpec::ip);
        let mut awaited = Vec::new();
        for spec in nodes {
            let (status, directory) = (before.node(&spec.name), self.cluster.node(&spec.name));
            if status.is_some_and(|status| status.is_partitioned) {
                continue;
            }
            let is_joining = is_joining(self.cluster, &spec.name);
            let is_new = !directory.host_path(DATA_DIR).exists();
            let restarted = (status.is_none() && !is_new).then(|| SystemClock.now());
            let log_offset = directory.log().metadata().map_or(0, |log| log.len());
            ensure!(!is_joining || join.is_some(), "{} cannot join while no server is running", spec.name);
            let arguments = arguments::of_node(&self.spec, &spec, join.filter(|_| is_joining), self.parser);
            self.supervisor.start_node(&spec.name, arguments)?;
            let exits = status.map_or(0, |status| status.exits);
            awaited.push(AwaitedNode { spec, restarted, is_joining, is_new, exits, log_offset });
        }
        Ok(awaited)
    }

    fn finish_join(&mut self, node: &NodeSpec) -> Result<()> {
        // For its next restart.
        self.supervisor.start_node(&node.name, arguments::of_node(&self.spec, node, None, self.parser))?;
        let token = self.cluster.node(&node.name).host_path(arguments::TOKEN_FILE);
        [joining_marker(self.cluster, &node.name), token].iter().try_for_each(|path| {
            std::fs::remove_file(path).with_context(|| format!("failed to remove {}", path.display()))
        })
    }
}

/// Polls conditions until one deadline, and fails as soon as a node exits.
struct Wait<'a, 'b> {
    running: &'a mut Running<'b>,
    nodes: &'a [AwaitedNode],
    begin: Instant,
    reported: Instant,
    flags: WaitFlags,
    progress: &'a Progress,
}

impl Wait<'_, '_> {
    async fn until<T>(&mut self, what: &str, check: impl AsyncFn(&ClusterStatus) -> Result<T>) -> Result<T> {
        loop {
            let status = self.check_exits()?;
            let limit = self.flags.timeout.saturating_sub(self.begin.elapsed());
            let checked =
                tokio::time::timeout(limit.clamp(POLL_INTERVAL_MAX, REQUEST_TIMEOUT), check(&status));
            match checked.await.context("the API server is not responding").flatten() {
                Ok(value) => return Ok(value),
                Err(reason) => self.pause(what, &reason).await?,
            }
        }
    }

    async fn pause(&mut self, what: &str, reason: &anyhow::Error) -> Result<()> {
        let elapsed = self.begin.elapsed();
        if elapsed >= self.flags.timeout {
            let timeout = isopod_api::duration::format(self.flags.timeout);
            bail!("timed out after {timeout} waiting for {what}: {}", format_error(reason));
        }
        if self.reported.elapsed() >= REPORT_INTERVAL {
            self.reported = Instant::now();
            self.progress.step(&format!("waiting for {what}: {}", format_error(reason)));
        }
        tokio::time::sleep((elapsed / 50).clamp(POLL_INTERVAL_MIN, POLL_INTERVAL_MAX)).await;
        Ok(())
    }

    fn check_exits(&mut self) -> Result<ClusterStatus> {
        let status = self.running.supervisor.status()?;
        for AwaitedNode { spec: NodeSpec { name, .. }, exits, log_offset, .. } in self.nodes {
            if status.node(name).is_none_or(|node| node.exits > *exits) {
                let log = server_log::tail(&self.running.cluster.node(name).log(), *log_offset);
                bail!("node {name} exited during startup:\n{log}");
            }
        }
        Ok(status)
    }

    /// Creates a token for each role that joins, and gives it to the nodes. `data_dir` is that of a server.
    async fn hand_out_tokens(
        &mut self,
        client: &isopod_client::Client,
        data_dir: PathBuf,
    ) -> Result<Vec<Token>> {
        let mut created = Vec::new();
        for role in [Role::Server, Role::Agent] {
            let joining: Vec<_> =
                self.nodes.iter().filter(|node| node.is_joining && node.spec.role == role).collect();
            if joining.is_empty() {
                continue;
            }
            let create = async |_: &ClusterStatus| {
                let now = SystemClock.now();
                Ok(match role {
                    Role::Server => tokens::create_for_server(client, &data_dir, now, TOKEN_TTL).await?,
                    Role::Agent => tokens::create_for_node(client, &data_dir, now, TOKEN_TTL).await?,
                })
            };
            let token = self.until("a join token", create).await?;
            for node in joining {
                let file = self.running.cluster.node(&node.spec.name).host_path(arguments::TOKEN_FILE);
                isopod_pki::write_private(&file, token.to_string().as_bytes())?;
            }
            created.push(token);
        }
        Ok(created)
    }

    async fn for_nodes(&mut self, client: &isopod_client::Client) -> Result<()> {
        let (cluster, spec, no_wait) = (self.running.cluster, self.running.spec.clone(), self.flags.no_wait);
        let mut has_dns_service = false;
        let mut has_default_controllers = false;
        // Otherwise a person may have to approve the certificates of agents.
        let mut servers =
            spec.nodes.iter().filter_map(|node| arguments::server_flags(&spec, node, self.running.parser));
        let approves_certificates = servers.all(|flags| flags.has_default_controllers);
        for AwaitedNode { spec: node, restarted, is_joining, .. } in self.nodes {
            let (name, server) = (&node.name, arguments::server_flags(&spec, node, self.running.parser));
            let what = format!("node {name}");
            has_default_controllers |= server.as_ref().is_some_and(|flags| flags.has_default_controllers);
            if server.as_ref().is_some_and(|flags| !flags.has_node) {
                // It has no Node, and writes its kubeconfig once it serves the API.
                let file = admin::kubeconfig(&cluster.node(name).host_path(DATA_DIR));
                let has_joined = || (!is_joining || file.exists()).then_some(()).context("it has not joined");
                self.until(&what, async |_: &ClusterStatus| has_joined()).await?;
            } else if no_wait {
                self.until(&what, async |_: &ClusterStatus| ready::registered(client, name).await).await?;
            } else {
                self.until(&what, async |_: &ClusterStatus| ready::node(client, name, *restarted).await)
                    .await?;
                let dns =
                    async |status: &ClusterStatus| ready::dns(status.node(name).and_then(|node| node.pid));
                self.until(&format!("DNS on {name}"), dns).await?;
                if server.is_none() && approves_certificates {
                    let kubelet = async |_: &ClusterStatus| ready::kubelet(client, name).await;
                    self.until(&format!("the kubelet of {name}"), kubelet).await?;
                }
                self.progress.step(&format!("node {name} is Ready"));
                has_dns_service |= server.is_some();
            }
        }
        for (is_expected, what, path) in [
            (has_dns_service, "the DNS Service", "kube-system/services/kube-dns"),
            // Pods are refused without it.
            (has_default_controllers, "the default ServiceAccount", "default/serviceaccounts/default"),
        ] {
            if is_expected {
                let path = format!("/api/v1/namespaces/{path}");
                self.until(what, async |_: &ClusterStatus| ready::object(client, &path).await).await?;
            }
        }
        // Later, the user may have changed or deleted them.
        let is_first_start = self.nodes.first().is_some_and(|node| node.is_new && !node.is_joining);
        if spec.fake_nodes > 0 && is_first_start && !no_wait {
            let check = async |_: &ClusterStatus| ready::fake_nodes(client, spec.fake_nodes).await;
            self.until("the fake nodes", check).await?;
            self.progress.step(&format!("{} fake nodes are Ready", spec.fake_nodes));
        }
        Ok(())
    }
}

/// Marks a node that is not in the stored spec yet as one that has to join.
pub(super) fn mark_joining(cluster: &ClusterDir, node: &Name) -> Result<()> {
    let marker = joining_marker(cluster, node);
    let written =
        std::fs::create_dir_all(cluster.node(node).path()).and_then(|()| std::fs::write(&marker, ""));
    written.with_context(|| format!("failed to create {}", marker.display()))
}

/// Fails when a signal asks the command to stop, so that it can undo its work. Those signals have no effect afterwards.
pub(super) async fn unless_interrupted<T>(work: impl Future<Output = Result<T>>) -> Result<T> {
    let kinds = [SignalKind::interrupt(), SignalKind::terminate(), SignalKind::hangup(), SignalKind::quit()];
    let mut signals = kinds.into_iter().map(signal).collect::<Result<Vec<_>, _>>()?;
    let interrupted = std::future::poll_fn(|context| {
        let has_arrived = signals.iter_mut().any(|signal| signal.poll_recv(context).is_ready());
        if has_arrived { std::task::Poll::Ready(()) } else { std::task::Poll::Pending }
    });
    tokio::select! {
        done = work => done,
        () = interrupted => Err(anyhow!("interrupted")),
    }
}

/// Whether the node has yet to join.
pub(super) fn is_joining(cluster: &ClusterDir, node: &Name) -> bool {
    joining_marker(cluster, node).exists()
}

fn joining_marker(cluster: &ClusterDir, node: &Name) -> PathBuf {
    cluster.node(node).path().join("joining")
}

fn no_quorum(cluster: &ClusterDir) -> String {
    format!(
        "cluster {} has no quorum: too many of its servers are stopped or partitioned (`isopod cluster node list`)",
        cluster.name()
    )
}
