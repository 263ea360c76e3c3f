//! `isopod upgrade`: replaces the binary of every node, one node at a time, and rolls back when one fails.
//!
//! The command runs on a server and publishes an [`order`] for each step. The [`follower`] in each server and agent
//! executes it: the process stops its components, supervises the new binary in a [`trial`], and installs it only if the
//! node is healthy. [`local`] does the same for the machine that the command runs on, also if its process is from a
//! release that has none of this.
//!
//! With `--kubernetes-version` it keeps the binary, and raises the cluster's [`kubernetes`] release instead.
//!
//! Replacing a binary is root on the node, so no API permission grants it. An order is a file in a server's data
//! directory, which a node reads from that server and executes only with a valid [`signature`].

mod binary;
mod coordinator;
mod downgrade;
mod external;
mod flags;
mod follower;
mod health;
mod kubernetes;
mod local;
mod order;
mod plan;
mod quorum;
mod rollout;
mod signature;
mod switch;
mod trial;

pub use binary::served_directory;
pub use flags::RemoteUpgradeFlags;
pub use follower::{Upgrades, prepare};

use anyhow::{Context, Result, bail, ensure};
use binary::{Binaries, Binary, Digest};
use clap::Args;
use futures::future::LocalBoxFuture;
use health::{Limits, LocalNode};
use isopod_api::duration;
use isopod_api::release::Release;
use isopod_installation::directories::Directories;
use isopod_installation::process::Process;
use isopod_installation::{data_dir, role};
use isopod_store_snapshot::{
    Name, Protection, Pruner, SnapshotLocation, control_client, default_directory, finish,
};
use std::fs::File;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Flags of `isopod upgrade`.
#[derive(Args, Debug, Clone)]
pub struct UpgradeArgs {
    #[command(flatten)]
    directories: Directories,
    /// The new isopod binary; one for each CPU architecture in the cluster
    #[arg(required_unless_present = "kubernetes_version", value_name = "BINARY")]
    binaries: Vec<PathBuf>,
    /// Raise the cluster's Kubernetes version to the next minor release, instead of replacing the binary
    #[arg(long, value_parser = Release::parse_served, value_name = "VERSION")]
    #[arg(conflicts_with_all = ["binaries", "sha256", "local", "min_ready"])]
    kubernetes_version: Option<Release>,
    /// Raise the version even if clients recently used APIs that the new version removes
    #[arg(long, requires = "kubernetes_version", conflicts_with = "binaries")]
    ignore_requests: bool,
    /// Refuse a binary unless it has one of these SHA-256 digests
    #[arg(long, value_delimiter = ',', value_parser = Digest::parse, value_name = "LIST")]
    sha256: Vec<Digest>,
    /// Upgrade only the server or agent of this machine
    #[arg(long)]
    local: bool,
    /// Nodes to leave alone, such as those that are down
    #[arg(long, value_delimiter = ',', conflicts_with = "local", value_name = "LIST")]
    skip: Vec<String>,
    /// How long a node may take to become healthy before the upgrade is rolled back
    #[arg(long, default_value = "2m", value_parser = duration::parse, value_name = "DURATION")]
    timeout: Duration,
    /// How long a node must stay healthy with the new binary
    #[arg(long, default_value = "5s", value_parser = duration::parse, value_name = "DURATION")]
    min_ready: Duration,
    /// Do not save a snapshot of the store first
    #[arg(long)]
    no_snapshot: bool,
}

/// Runs the command.
pub fn run(args: UpgradeArgs) -> LocalBoxFuture<'static, Result<()>> {
    Box::pin(async move {
        let data_dir = &args.directories.data_dir;
        let day = Duration::from_secs(24 * 60 * 60);
        ensure!(!args.timeout.is_zero() && args.timeout <= day, "--timeout: must be above 0 and at most 24h");
        ensure!(args.min_ready <= day, "--min-ready: must be at most 24h");
        let limits = Limits { timeout: args.timeout, min_ready: args.min_ready };
        data_dir::require_entry(data_dir)?;
        local::wait_for_earlier_switch(data_dir).await?;
        Process::running(data_dir)?;
        // The process must be able to read what this command writes.
        data_dir::prepare(data_dir)?;
        let node = LocalNode::open(data_dir)?;
        let is_raised = args.kubernetes_version.is_some();
        ensure!(node.is_server() || !is_raised, "{} is an agent: run this command on a server", node.name);
        if !node.is_server() && !args.local {
            bail!(
                "{} is an agent: run this command on a server, or add --local for this node alone",
                node.name
            );
        }
        let store = Binaries::open(data_dir)?;
        let _lock = lock(data_dir)?;
        if let Some(release) = args.kubernetes_version {
            return kubernetes::raise(node, release, &args, limits).await;
        }
        let binaries = import(&store, &args)?;
        let target = store.select(&binaries)?.digest.clone();
        store.check_runs(&target).await?;
        // Once this server ran it, the other nodes could be neither changed nor rolled back.
        ensure!(
            args.local || store.supports_upgrades(&target).await?,
            "{target} is a release without `isopod upgrade`: go back to it with --local on each node, agents first"
        );
        let running = local::running(data_dir)?;
        if running != target {
            let version = store.output(&target, "version").await.unwrap_or_default();
            let refusal = || format!("cannot upgrade to {target}");
            kubernetes::check_binary(&node, &version, limits).await.with_context(refusal)?;
            downgrade::check_volumes(&node, &version, limits).await.with_context(refusal)?;
            store.prune(binaries.iter().map(|binary| &binary.digest).chain([&running]));
        }
        if running != target && node.is_server() && !args.no_snapshot {
            save_snapshot_first(data_dir).await?;
        }
        if !args.local {
            return rollout::run(node, binaries, target, args.skip, limits).await;
        }
        if running != target {
            node.wait_healthy(limits).await.with_context(|| format!("{} is not healthy", node.name))?;
            quorum::wait_until_spare(&node, &node.name, limits).await?;
            println!("{}: upgrading from {running} to {target}", node.name);
            local::switch(&node, &target, node.ready_pods().await?, limits).await?;
        }
        println!("{} runs {target}", node.name);
        Ok(())
    })
}

/// Copies the binaries into the data directory, so that later changes to the files have no effect.
fn import(store: &Binaries, args: &UpgradeArgs) -> Result<Vec<Binary>> {
    let mut binaries: Vec<Binary> = Vec::new();
    for path in &args.binaries {
        let binary = Binary::read(path)?;
        if !args.sha256.is_empty() && !args.sha256.contains(&binary.digest) {
            bail!("{} has the digest {}, which is not in --sha256", path.display(), binary.digest.hex());
        }
        if binaries.iter().any(|other| other.architecture == binary.architecture) {
            bail!("{} is the second binary for {}", path.display(), binary.architecture);
        }
        store.add(path, &binary.digest)?;
        binaries.push(binary);
    }
    Ok(binaries)
}

fn lock(data_dir: &Path) -> Result<File> {
    let path = binary::directory(data_dir).join("lock");
    let file = File::create(&path).with_context(|| format!("failed to create {}", path.display()))?;
    file.try_lock().ok().context("another `isopod upgrade` is running on this machine")?;
    Ok(file)
}

async fn save_snapshot_first(data_dir: &Path) -> Result<()> {
    let saved = save_snapshot(data_dir, "pre-upgrade").await;
    match saved.context("failed to save a snapshot (--no-snapshot upgrades without one)")? {
        Some(name) => println!("saved the snapshot {name}"),
        None => println!("no snapshot was saved, since the cluster is stored in an external etcd"),
    }
    Ok(())
}

/// Has the running server save a snapshot in its default directory, and keeps the newest three with that label. Returns
/// `None` if the server has no embedded store.
async fn save_snapshot(data_dir: &Path, label: &str) -> Result<Option<Name>> {
    const KEEP: usize = 3;
    if role::has_external_store(data_dir) {
        return Ok(None);
    }
    let place = SnapshotLocation::Directory(default_directory(data_dir));
    let taken =
        finish(control_client::begin(data_dir, &Protection::Plain).await?, label, &place, data_dir).await?;
    Pruner::new(data_dir).prune(&place, KEEP, |name| name.label == label).await?;
    Ok(Some(taken.name))
}
