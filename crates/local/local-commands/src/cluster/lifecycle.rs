//! `isopod cluster stop`, `start` and `delete`. Each can be repeated, and goes on to the next cluster if one fails.

use super::arguments::FlagParser;
use super::progress::Progress;
use super::running::{Running, WaitFlags};
use super::{kubeconfig, resources};
use anyhow::{Context, Result, ensure};
use clap::Args;
use isopod_cli::output::format_error;
use isopod_local_cluster::{Client, ClusterDir, ClusterSpec, Error, Name, StateDir, StopMode};
use isopod_rootless::enter_for_local_clusters;

/// The clusters that a command is about.
#[derive(Args, Debug)]
pub(super) struct Selection {
    /// Names of the clusters
    #[arg(default_value = super::create::DEFAULT_NAME, num_args = 1.., value_name = "NAME")]
    names: Vec<Name>,
    /// Select all clusters
    #[arg(long, conflicts_with = "names")]
    all: bool,
}

/// Flags of `isopod cluster start`.
#[derive(Args, Debug)]
pub(super) struct StartArgs {
    #[command(flatten)]
    selection: Selection,
    /// Select the clusters that were running when the machine was shut down
    #[arg(long, conflicts_with_all = ["names", "all"])]
    resume: bool,
    #[command(flatten)]
    wait: WaitFlags,
}

/// Flags of `isopod cluster delete`.
#[derive(Args, Debug)]
pub(super) struct DeleteArgs {
    #[command(flatten)]
    selection: Selection,
    /// Succeed if a cluster does not exist
    #[arg(long)]
    ignore_not_found: bool,
}

impl Selection {
    fn clusters(&self, state: &StateDir) -> Result<Vec<ClusterDir>> {
        Ok(if self.all {
            state.clusters()?
        } else {
            self.names.iter().map(|name| state.cluster(name)).collect()
        })
    }
}

/// Runs `isopod cluster stop`.
pub(super) fn stop(selection: &Selection, state: &StateDir, progress: &Progress) -> Result<()> {
    enter_for_local_clusters(false)?;
    for_each(&selection.clusters(state)?, selection.all, progress, &|cluster| {
        if is_incomplete(cluster) {
            return Ok(());
        }
        let spec = cluster
            .read_spec()
            .and_then(|spec| cluster.write_spec(&ClusterSpec { is_stopped: true, ..spec }));
        // Also with a full disk or a damaged spec.
        cluster.stop(StopMode::Graceful)?;
        progress.step(&format!("cluster {} stopped", cluster.name()));
        Ok(spec?)
    })
}

/// Runs `isopod cluster start`.
pub(super) fn start(
    args: &StartArgs,
    state: &StateDir,
    parser: FlagParser,
    progress: &Progress,
) -> Result<()> {
    enter_for_local_clusters(true)?;
    delete_abandoned(state, progress);
    let clusters = if args.resume { state.clusters()? } else { args.selection.clusters(state)? };
    let is_named = !args.resume && !args.selection.all;
    for_each(&clusters, !is_named, progress, &|cluster| {
        if is_incomplete(cluster) {
            ensure!(!is_named, "cluster {} is incomplete: delete it", cluster.name());
            return Ok(());
        }
        let spec = cluster.read_spec()?;
        if args.resume && spec.is_stopped {
            return Ok(());
        }
        let started = start_cluster(cluster, spec, args.wait, parser, progress);
        started.with_context(|| format!("failed to start cluster {}", cluster.name()))
    })
}

/// A cluster that fails to get ready keeps running, so that it can be examined.
fn start_cluster(
    cluster: &ClusterDir,
    spec: ClusterSpec,
    wait: WaitFlags,
    parser: FlagParser,
    progress: &Progress,
) -> Result<()> {
    let mut running = match Client::connect(cluster) {
        Err(Error::NotRunning(_)) => {
            // After a supervisor has died, its processes and cgroups take a moment to go.
            cluster.stop(StopMode::Kill)?;
            resources::require_memory(spec.nodes.iter().filter(|node| !node.is_stopped).count())?;
            Running::launch(cluster, spec, parser)?
        }
        connected => Running { cluster, spec, supervisor: connected?, parser },
    };
    super::block_on(running.start(running.enabled_nodes(), wait, progress))?;
    // The port or the certificates may be new.
    for file in running.spec.contexts.iter().filter(|file| file.exists()) {
        warn("failed to update the context", kubeconfig::add_context(cluster, file));
    }
    progress.step(&format!("cluster {} is running", cluster.name()));
    Ok(())
}

/// Runs `isopod cluster delete`.
pub(super) fn delete(args: &DeleteArgs, state: &StateDir, progress: &Progress) -> Result<()> {
    enter_for_local_clusters(false)?;
    let may_be_gone = args.ignore_not_found || args.selection.all;
    for_each(&args.selection.clusters(state)?, may_be_gone, progress, &|cluster| {
        for file in cluster.read_spec().map(|spec| spec.contexts).unwrap_or_default() {
            warn("failed to remove the context", kubeconfig::remove_context(cluster, &file));
        }
        remove(cluster)?;
        progress.step(&format!("cluster {} deleted", cluster.name()));
        Ok(())
    })
}

/// Deletes a cluster whose lock the caller holds.
pub(super) fn remove(cluster: &ClusterDir) -> Result<()> {
    let spec = cluster.read_spec().unwrap_or_default();
    cluster.delete()?;
    warn(
        "an image from the cluster's registry may be left behind",
        super::registry::forget_tags(cluster, &spec),
    );
    Ok(())
}

/// Deletes the clusters of `isopod cluster run` that a reboot has left behind.
pub(super) fn delete_abandoned(state: &StateDir, progress: &Progress) {
    let is_abandoned = |cluster: &ClusterDir| {
        // One that is stopped may belong to a command that is going to start it again.
        cluster.read_spec().is_ok_and(|spec| spec.is_temporary && !spec.is_stopped) && !cluster.is_running()
    };
    for cluster in state.clusters().unwrap_or_default().into_iter().filter(is_abandoned) {
        if let Ok(_lock) = cluster.try_lock()
            && is_abandoned(&cluster)
        {
            progress.step(&format!("deleting cluster {}, whose command has ended", cluster.name()));
            warn("failed to delete it", remove(&cluster));
        }
    }
}

/// Whether the creation or deletion of a cluster was cut short. The caller holds its lock.
fn is_incomplete(cluster: &ClusterDir) -> bool {
    !cluster.spec_file().exists()
}

/// Calls `change` with the lock of each cluster. Returns the last error, and prints the others.
fn for_each(
    clusters: &[ClusterDir],
    may_be_gone: bool,
    progress: &Progress,
    change: &dyn Fn(&ClusterDir) -> Result<()>,
) -> Result<()> {
    let mut last = None;
    for cluster in clusters {
        let changed = match super::lock(cluster, progress) {
            Ok(_lock) => change(cluster),
            Err(Error::NotFound(_)) if may_be_gone => Ok(()),
            Err(error) => Err(error.into()),
        };
        if let Some(earlier) = changed.err().and_then(|error| last.replace(error)) {
            eprintln!("isopod: {}", format_error(&earlier));
        }
    }
    last.map_or(Ok(()), Err)
}

/// Reports a failure that does not fail the command.
pub(super) fn warn(what: &str, result: Result<()>) {
    if let Err(error) = result {
        eprintln!("warning: {what}: {}", format_error(&error));
    }
}
