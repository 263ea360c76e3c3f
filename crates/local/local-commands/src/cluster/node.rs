//! `isopod cluster node`: changes the nodes of a running cluster, to test failover.

use super::arguments::FlagParser;
use super::lifecycle::warn;
use super::list::{self, OutputFlag};
use super::progress::Progress;
use super::running::{self, Running, WaitFlags};
use super::settings::{self, NodeSettings};
use super::{arguments, resources};
use anyhow::{Context, Result, ensure};
use clap::{Args, Subcommand};
use isopod_api::names::url_segment;
use isopod_installation::directories::DATA_DIR;
use isopod_local_cluster::{Client, NODE_BINARY, Name, NodeSpec, Role, StateDir, StopMode};
use isopod_rootless::enter_for_local_clusters;
use std::ffi::OsString;
use std::os::unix::process::CommandExt;
use std::time::Duration;

/// How long the deletion of a Node is tried, which may have to wait for an etcd election.
const DELETE_TIMEOUT: Duration = Duration::from_secs(30);
const DELETE_RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// Subcommands of `isopod cluster node`.
#[derive(Subcommand, Debug)]
pub(super) enum NodeCommand {
    /// List a cluster's nodes
    List {
        /// Name of the cluster
        #[arg(default_value = super::create::DEFAULT_NAME)]
        cluster: Name,
        #[command(flatten)]
        output: OutputFlag,
    },
    /// Add a node, wait until it is Ready and print its name
    Add(AddArgs),
    /// Stop a node without draining it, and delete its Node object, its etcd member and its data
    Remove(Target),
    /// Stop a node and its pods; it stays stopped when the cluster restarts
    Stop {
        #[command(flatten)]
        target: Target,
        /// Kill its processes at once, as in a power failure
        #[arg(long)]
        kill: bool,
    },
    /// Start a stopped node, and wait until it is Ready
    Start {
        #[command(flatten)]
        target: Target,
        #[command(flatten)]
        wait: WaitFlags,
    },
    /// Cut a node off from the network; its pods keep running
    Partition(Target),
    /// Connect a partitioned node again
    Heal(Target),
    /// Run a program in a node's namespaces
    Exec {
        #[command(flatten)]
        target: Target,
        /// Program to run, and its arguments
        #[arg(last = true, required = true, num_args = 1.., value_name = "COMMAND")]
        command: Vec<OsString>,
    },
}

/// A node of a cluster.
#[derive(Args, Debug)]
pub(super) struct Target {
    /// Name of the cluster
    cluster: Name,
    /// Name of the node
    node: Name,
}

/// Flags of `isopod cluster node add`.
#[derive(Args, Debug)]
pub(super) struct AddArgs {
    /// Name of the cluster
    cluster: Name,
    /// Name of the node [default: the next agent-N or server-N]
    node: Option<Name>,
    /// Add a server instead of an agent; if the cluster has only one server, that server is restarted
    #[arg(long)]
    server: bool,
    #[command(flatten)]
    wait: WaitFlags,
    #[command(flatten)]
    settings: NodeSettings,
    /// Zone of the node, as the label topology.kubernetes.io/zone
    #[arg(long, value_parser = settings::parse_zone, help_heading = "Nodes")]
    zone: Option<String>,
}

/// Runs the command.
pub(super) fn run(
    command: NodeCommand,
    state: &StateDir,
    parser: FlagParser,
    progress: &Progress,
) -> Result<()> {
    let change = |target: &Target, done: &str, change: &dyn Fn(&mut Running, NodeSpec) -> Result<()>| {
        let cluster = state.cluster(&target.cluster);
        let _lock = super::lock(&cluster, progress)?;
        let mut running = Running::connect(&cluster, parser)?;
        let node = running.spec.node(&target.node)?.clone();
        change(&mut running, node).map(|()| progress.step(&format!("node {} {done}", target.node)))
    };
    let partition = |running: &mut Running, node: NodeSpec, is_partitioned| {
        Ok(running.supervisor.set_partitioned(&node.name, is_partitioned).map(drop)?)
    };
    match command {
        NodeCommand::List { cluster, output } => list::nodes(&state.cluster(&cluster), output),
        NodeCommand::Add(args) => add(args, state, parser, progress),
        NodeCommand::Remove(target) => change(&target, "removed", &remove),
        NodeCommand::Stop { target, kill } => change(&target, "stopped", &|running, node| {
            set_stopped(running, &node.name, true)?;
            let mode = if kill { StopMode::Kill } else { StopMode::Graceful };
            Ok(running.supervisor.stop_node(&node.name, mode).map(drop)?)
        }),
        NodeCommand::Start { target, wait } => change(&target, "is running", &|running, node| {
            resources::require_memory(1)?;
            set_stopped(running, &node.name, false)?;
            let node = running.spec.node(&node.name)?.clone();
            super::block_on(running.start(vec![node], wait, progress)).map(drop)
        }),
        NodeCommand::Partition(target) => {
            change(&target, "partitioned", &|running, node| partition(running, node, true))
        }
        NodeCommand::Heal(target) => {
            change(&target, "connected", &|running, node| partition(running, node, false))
        }
        NodeCommand::Exec { target, command } => {
            let cluster = state.cluster(&target.cluster);
            cluster.read_spec()?.node(&target.node)?;
            let mut inside = Client::connect(&cluster)?.node_command(&super::binary()?, &target.node)?;
            Err(inside.args(command).exec()).context("failed to start this binary")
        }
    }
}

fn set_stopped(running: &mut Running, name: &Name, is_stopped: bool) -> Result<()> {
    let nodes = running.spec.nodes.iter_mut().filter(|node| node.name == *name);
    nodes.for_each(|node| node.is_stopped = is_stopped);
    Ok(running.cluster.write_spec(&running.spec)?)
}

fn add(args: AddArgs, state: &StateDir, parser: FlagParser, progress: &Progress) -> Result<()> {
    let cluster = state.cluster(&args.cluster);
    let _lock = super::lock(&cluster, progress)?;
    let mut running = Running::connect(&cluster, parser)?;
    let node = new_node(&args, &running)?;
    resources::require_size(&node)?;
    resources::require_room(cluster.path(), 1)?;
    let server = running.require_quorum()?;
    let is_ha = isopod_membership::settings_path(&cluster.node(&server.name).host_path(DATA_DIR)).exists();

    running::mark_joining(&cluster, &node.name)?;
    running.spec.nodes.push(node.clone());
    let joined = super::block_on(running::unless_interrupted(async {
        cluster.write_spec(&running.spec)?;
        let mut nodes = vec![node.clone()];
        if args.server && !is_ha {
            progress.step(&format!("restarting {} so that servers can join it", server.name));
            running.supervisor.stop_node(&server.name, StopMode::Graceful)?;
            nodes.insert(0, server);
        }
        running.start(nodes, args.wait, progress).await
    }));
    if let Err(error) = joined {
        warn(&format!("failed to remove node {} again", node.name), remove(&mut running, node.clone()));
        return Err(error.context(format!("failed to add node {}", node.name)));
    }
    println!("{}", node.name);
    Ok(())
}

/// Unless the flags say otherwise, it has the size of the newest node of its role, or else of the first server.
fn new_node(args: &AddArgs, Running { spec, cluster, .. }: &Running) -> Result<NodeSpec> {
    let role = if args.server { Role::Server } else { Role::Agent };
    let name = args.node.clone().map_or_else(|| settings::free_name(spec, role), Ok)?;
    ensure!(spec.node(&name).is_err(), "cluster {} already has a node {name}", cluster.name());
    let mut node = NodeSpec::new(name, role, spec.free_index()?);
    let model = spec.nodes.iter().rfind(|node| node.role == role).or(spec.nodes.first());
    node.size = model.map(|model| model.size).unwrap_or_default();
    args.settings.apply(&mut node);
    settings::set_zone(&mut node, args.zone.clone());
    Ok(node)
}

/// The node is in the spec until it is out of the cluster, so a removal that fails can be repeated.
fn remove(running: &mut Running, node: NodeSpec) -> Result<()> {
    let name = &node.name;
    if node.role == Role::Server {
        ensure!(arguments::servers(&running.spec).count() > 1, "{name} is the cluster's only server");
        let token = running.cluster.node(name).host_path(arguments::TOKEN_FILE);
        // A joining server that has no token yet has no member either.
        if !running::is_joining(running.cluster, name) || token.exists() {
            remove_member(running, &node)?;
        }
    }
    running.spec.nodes.retain(|other| other.name != *name);
    running.require_quorum()?;
    // Not earlier: a node's namespaces cannot be entered from another user namespace.
    enter_for_local_clusters(false)?;
    running.supervisor.stop_node(name, StopMode::Kill)?;
    super::block_on(async { delete_node_object(&running.client()?, name).await })?;
    running.cluster.write_spec(&running.spec)?;
    Ok(running.cluster.delete_node(name)?)
}

/// Removes a server's etcd member, if it has one. Another server does it, which refuses to lose quorum.
fn remove_member(running: &mut Running, node: &NodeSpec) -> Result<()> {
    let other = running.reachable_servers()?.into_iter().find(|server| server.name != node.name);
    let other = other.context("no other server is running")?;
    let mut member = |arguments: &[&str]| {
        let mut command = running.supervisor.node_command(&super::binary()?, &other.name)?;
        let output = command.args([NODE_BINARY, "member"]).args(arguments).output()?;
        let error = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "{}", error.trim().trim_start_matches("isopod: "));
        Ok(String::from_utf8_lossy(&output.stdout).into_owned())
    };
    // A member has no name until it has started, so it is found by its address.
    let (table, address) = (member(&["list"])?, node.ip().to_string());
    let row = table.lines().find(|row| row.split_whitespace().any(|cell| cell == address));
    let label = row.and_then(|row| row.split_whitespace().next());
    label.map_or(Ok(()), |label| member(&["remove", label]).map(drop))
}

async fn delete_node_object(client: &isopod_client::Client, name: &Name) -> Result<()> {
    let mut last = None;
    let retried = async {
        loop {
            match client
                .request_text(
                    http::Request::delete(format!("/api/v1/nodes/{}", url_segment(&name.to_string())))
                        .body(Vec::new())?,
                )
                .await
            {
                Err(kube::Error::Api(status)) if status.code == 404 => return Ok(()),
                Err(error) => last = Some(error),
                Ok(_) => return Ok(()),
            }
            tokio::time::sleep(DELETE_RETRY_INTERVAL).await;
        }
    };
    let deleted = tokio::time::timeout(DELETE_TIMEOUT, retried).await;
    let deleted = deleted.unwrap_or_else(|elapsed| Err(last.map_or(elapsed.into(), anyhow::Error::from)));
    deleted.with_context(|| format!("failed to delete the Node {name}"))
}
