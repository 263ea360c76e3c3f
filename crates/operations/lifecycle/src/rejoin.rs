//! `isopod rejoin`: checks that the cluster accepts this machine, leaves a [request](rejoin), and restarts the
//! server or agent. Containers keep running.

use crate::background::{Background, step};
use crate::down::STOP_TIME_MAX;
use anyhow::{Context, Result, bail, ensure};
use clap::Args;
use futures::future::LocalBoxFuture;
use isopod_cli::flag_file;
use isopod_installation::daemon::systemd;
use isopod_installation::default_file::DefaultFile;
use isopod_installation::directories::Directories;
use isopod_installation::node::hostname;
use isopod_installation::node_record::NodeRecord;
use isopod_installation::process::Process;
use isopod_installation::rejoin::{self, Request, SERVER_IDENTITY, Step};
use isopod_installation::saved_flags::SavedFlags;
use isopod_installation::service::{self, Init, Service};
use isopod_installation::{data_dir, last_start, role};
use isopod_membership::{Joined, TargetCluster, check_node_token};
use std::ffi::OsString;
use std::path::Path;
use std::time::{Duration, Instant};

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Flags of `isopod rejoin`.
#[derive(Args, Debug, Clone)]
pub struct RejoinArgs {
    #[command(flatten)]
    directories: Directories,
    /// URL of another server of the cluster, e.g. https://HOST:6443
    #[arg(long, value_name = "URL")]
    server: String,
    /// Join token from `isopod token create`, with --node for an agent; @FILE reads it from a file
    #[arg(long, value_name = "TOKEN")]
    token: String,
    /// Name of the node; after a rename, existing volumes stay tied to the old name [default: the current name]
    #[arg(long, value_name = "NAME")]
    node_name: Option<String>,
    /// Seconds to wait for the node to join and become Ready
    #[arg(long, default_value_t = 180, value_name = "N")]
    timeout_seconds: u64,
}

/// What remains of a rejoin: `isopod up`, which starts a server that has no service, and waits for the node.
#[derive(Debug)]
pub struct Rejoined {
    /// The flags that select the data directory.
    pub flags: Vec<OsString>,
    /// How long to wait for the node.
    pub timeout_seconds: u64,
    /// The lines to print once it is Ready.
    pub summary: String,
}

/// Runs the command, up to the point where `isopod up` takes over.
pub fn run(args: RejoinArgs) -> LocalBoxFuture<'static, Result<Rejoined>> {
    Box::pin(async move {
        let (data_dir, begin) = (&args.directories.data_dir, Instant::now());
        data_dir::require_entry(data_dir)?;
        let token = match args.token.strip_prefix('@') {
            Some(file) => flag_file::text("token", Path::new(file))?,
            None => args.token.clone(),
        };
        let is_server = is_server(data_dir)?;
        let name = node_name(&args, is_server)?;
        let first = if is_server { Step::SetServerAside } else { Step::JoinAsAgent(name.clone()) };
        let request = Request { server: args.server.clone(), token, step: first };
        let installed = Service::of_role(data_dir, is_server);
        let unit = unit(data_dir, installed).await?;
        let openrc = installed.filter(|service| service.init == Init::OpenRc);
        if is_server {
            leave_as_server(data_dir, &request, &name, begin).await?;
        } else {
            check_node_token(&request.target()?).await.with_context(|| unchanged(&request))?;
            request.write(data_dir)?;
            step(
                begin,
                &format!(
                    "the key of the Node {name} is not available, so getting a certificate takes up to a minute"
                ),
            );
        }
        let mut agent = None;
        if let Some(unit) = &unit {
            systemd::restart(unit).await?;
            step(begin, &format!("{unit} restarted"));
        } else if let Some(service) = openrc {
            isopod_installation::daemon::service::restart(service).await?;
            step(begin, &format!("{service} restarted"));
        } else {
            if let Some(process) = Process::of(data_dir) {
                process.stop(STOP_TIME_MAX);
            }
            if !is_server {
                let mut flags = SavedFlags::load(data_dir)?;
                flags.0.remove("node-name");
                let mut arguments = flags.arguments();
                arguments.extend(data_dir_flag(data_dir));
                agent = Some(Background::start("agent", arguments, data_dir, begin)?);
            }
        }
        // `up` starts a server that has no service.
        while (unit.is_some() || openrc.is_some() || !is_server) && rejoin::path(data_dir).exists() {
            agent.as_mut().map_or(Ok(()), Background::check_running)?;
            ensure!(
                begin.elapsed().as_secs() < args.timeout_seconds,
                "not joined after {} s, and still trying: see {}",
                args.timeout_seconds,
                unit.map_or_else(|| service::log_hint(data_dir), |unit| format!("`journalctl -u {unit}`"))
            );
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        let mut summary = format!("{name} has joined {} again, with its volumes and images\n", args.server);
        if is_server {
            let aside = data_dir.join("before-rejoin-*");
            summary += &format!("its previous store and keys are in {}\n", aside.display());
        }
        Ok(Rejoined { flags: data_dir_flag(data_dir), timeout_seconds: args.timeout_seconds, summary })
    })
}

/// `--data-dir`, unless it is implied: with that flag, the default configuration file might not be read.
fn data_dir_flag(data_dir: &Path) -> Vec<OsString> {
    if DefaultFile::default().data_dir() == data_dir {
        Vec::new()
    } else {
        vec!["--data-dir".into(), data_dir.into()]
    }
}

fn unchanged(request: &Request) -> String {
    format!("cannot join {}; nothing was changed", request.server)
}

/// Whether the directory is a server's or an agent's, even if its files are damaged.
fn is_server(data_dir: &Path) -> Result<bool> {
    if let Ok(Some(earlier)) = Request::read(data_dir) {
        return Ok(!matches!(earlier.step, Step::JoinAsAgent(_)));
    }
    if SERVER_IDENTITY.iter().any(|name| data_dir.join(name).exists()) {
        return Ok(true);
    }
    if matches!(Joined::read(data_dir), Ok(None)) {
        bail!(
            "{} belongs to no cluster: pass --server and --token to `isopod up` or `isopod agent`, which keep its volumes",
            data_dir.display()
        );
    }
    Ok(false)
}

fn node_name(args: &RejoinArgs, is_server: bool) -> Result<String> {
    let data_dir = &args.directories.data_dir;
    let known = match Joined::read(data_dir) {
        _ if is_server => NodeRecord::node_name(data_dir)?,
        Ok(Some(joined)) => Some(joined.node),
        _ => SavedFlags::load(data_dir)?.0.remove("node-name").and_then(|mut names| names.pop()),
    };
    let name = args.node_name.clone().or(known).map_or_else(hostname, Ok)?;
    let faults = isopod_api::names::is_dns1123_subdomain(&name);
    ensure!(faults.is_empty(), "--node-name {name:?}: {}", faults.join("; "));
    Ok(name)
}

/// The systemd service that runs the server or agent, or would after a reboot.
async fn unit(data_dir: &Path, installed: Option<Service>) -> Result<Option<String>> {
    if let Some(process) = Process::of(data_dir) {
        return systemd::unit_of(process).await;
    }
    let installed = installed.filter(|service| service.init == Init::Systemd);
    let Some(unit) = installed.map(|service| service.to_string()) else { return Ok(None) };
    Ok(systemd::is_enabled(&unit).await.then_some(unit))
}

/// Removes the server's old etcd member, and takes over the cluster's settings.
async fn leave_as_server(data_dir: &Path, request: &Request, name: &str, begin: Instant) -> Result<()> {
    ensure!(
        !role::has_external_store(data_dir),
        "a server with an external etcd has no store of its own to replace"
    );
    data_dir::require_movable(data_dir, &SERVER_IDENTITY)?;
    let scratch = tempfile::tempdir_in(data_dir).context("failed to create a temporary directory")?;
    let (target, keys) = (request.target()?, scratch.path().join("pki"));
    let cluster = TargetCluster::inspect(&target, name, &keys).await.with_context(|| unchanged(request))?;
    drop(scratch);
    // The request comes first: a running server exits when its member is removed, and so does a container around it.
    let earlier = Request::read(data_dir).unwrap_or_default();
    request.write(data_dir)?;
    match cluster.remove_old_member(&target).await {
        Ok(true) => step(begin, &format!("the old etcd member of {name} is removed")),
        Ok(false) => {}
        Err(error) => {
            earlier.map_or_else(|| rejoin::finish(data_dir), |earlier| earlier.write(data_dir))?;
            return Err(error).with_context(|| unchanged(request));
        }
    }
    NodeRecord::adopt(data_dir, name, &cluster.settings, false)?;
    last_start::adopt_domain(data_dir, &cluster.settings.cluster_domain)
}
