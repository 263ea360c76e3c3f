//! `isopod cluster create`, and the part of it that `isopod cluster run` shares.
//!
//! What can be checked is checked before anything is created. From then on the cluster is tied to the process: a failure
//! or a signal deletes it here, and after `kill -9` the guard does.

use super::arguments::FlagParser;
use super::list::{self, OutputFlag};
use super::progress::Progress;
use super::running::{self, Running, WaitFlags};
use super::settings::{Description, Settings};
use super::{kubeconfig, lifecycle, resources, save};
use anyhow::{Context, Result, ensure};
use clap::Args;
use isopod_cli::flags::ParsedFlags;
use isopod_cli::output::format_error;
use isopod_local_cluster::{ClusterDir, ClusterLock, ClusterSpec, DeletionGuard, Error, Name, StateDir};
use isopod_rootless::enter_for_local_clusters;
use std::path::PathBuf;
use std::time::Instant;

/// The cluster that a command is about if it names none.
pub(super) const DEFAULT_NAME: &str = "default";

/// Flags of `isopod cluster create`.
#[derive(Args, Debug)]
pub(super) struct CreateArgs {
    /// Name of the cluster [default: the name in a kind or k3d config file, else "default"]
    name: Option<Name>,
    /// Kubeconfig to add the context to [default: $KUBECONFIG, else ~/.kube/config]
    #[arg(long, value_name = "FILE")]
    kubeconfig: Option<PathBuf>,
    /// Add no context to any kubeconfig
    #[arg(long, conflicts_with = "kubeconfig")]
    no_context: bool,
    #[command(flatten)]
    output: OutputFlag,
    #[command(flatten)]
    wait: ParsedFlags<WaitFlags>,
    #[command(flatten)]
    settings: ParsedFlags<Settings>,
}

/// Runs `isopod cluster create`.
pub(super) fn run(args: CreateArgs, state: &StateDir, parser: FlagParser, progress: &Progress) -> Result<()> {
    let description = Description::load(args.settings)?;
    let in_file = description.translation.name.as_deref().unwrap_or(DEFAULT_NAME);
    let name: Name = args.name.map_or_else(|| in_file.parse(), Ok).context("--config: name")?;
    let cluster = state.cluster(&name);
    let usual = kubeconfig::default_file(&cluster).filter(|_| !description.translation.no_context);
    let file = args.kubeconfig.or(usual).filter(|_| !args.no_context);
    let context_file = file.map(std::path::absolute).transpose().context("--kubeconfig")?;
    let wait = wait_flags(&args.wait, &description);
    let request = NewCluster { description, wait, context_file, is_temporary: false, parser };
    let (guard, _lock) = request.create(&cluster, progress)?;
    guard.release();
    list::created(&cluster, args.output)
}

/// The flags for waiting, with the file's settings where the command line has none.
pub(super) fn wait_flags(command_line: &ParsedFlags<WaitFlags>, description: &Description) -> WaitFlags {
    let timeout = description.translation.timeout.filter(|_| !command_line.values.0.contains_key("timeout"));
    WaitFlags {
        timeout: timeout.unwrap_or(command_line.args.timeout),
        no_wait: command_line.args.no_wait || description.translation.no_wait,
    }
}

/// A cluster to create.
pub(super) struct NewCluster {
    pub(super) description: Description,
    pub(super) wait: WaitFlags,
    /// The kubeconfig that gets its context.
    pub(super) context_file: Option<PathBuf>,
    pub(super) is_temporary: bool,
    pub(super) parser: FlagParser,
}

impl NewCluster {
    /// Returns when the cluster is ready. Dropping the guard deletes it.
    pub(super) fn create(
        &self,
        cluster: &ClusterDir,
        progress: &Progress,
    ) -> Result<(DeletionGuard, ClusterLock)> {
        let (state, name) = (cluster.state(), cluster.name());
        let description = &self.description;
        description.translation.warnings.iter().for_each(|warning| eprintln!("warning: {warning}"));
        enter_for_local_clusters(true)?;
        let from = description.flags.args.from.as_ref();
        let source = from.map(|snapshot| save::Source::open(state, snapshot, self.parser)).transpose()?;
        let spec = ClusterSpec {
            contexts: self.context_file.iter().cloned().collect(),
            is_temporary: self.is_temporary,
            ..description.spec(source.as_ref().map(save::Source::spec), self.parser)?
        };
        lifecycle::delete_abandoned(state, progress);
        ensure!(!cluster.path().exists(), Error::Exists(name.clone()));
        spec.nodes.iter().try_for_each(resources::require_size)?;
        resources::require_room(state.path(), spec.nodes.len())?;

        let (_, lock) = state.create_cluster(name)?;
        let roll_back = |_: &anyhow::Error| {
            if let Err(error) = cluster.delete() {
                eprintln!("warning: failed to delete cluster {name}: {}", format_error(&error.into()));
            }
        };
        let guard =
            super::binary().and_then(|binary| Ok(cluster.deletion_guard(&binary)?)).inspect_err(roll_back)?;
        match self.start(cluster, spec, source, progress).inspect_err(roll_back) {
            Ok(()) => Ok((guard, lock)),
            Err(error) => {
                guard.release();
                Err(error.context(format!("failed to create cluster {name}")))
            }
        }
    }

    fn start(
        &self,
        cluster: &ClusterDir,
        spec: ClusterSpec,
        source: Option<save::Source>,
        progress: &Progress,
    ) -> Result<()> {
        let had_registry = source.as_ref().is_some_and(|source| super::registry::is_in(&source.spec()));
        let restored = source.map(|source| source.restore(cluster, progress)).transpose()?;
        if restored.is_none() {
            spec.nodes.iter().skip(1).try_for_each(|node| running::mark_joining(cluster, &node.name))?;
        }
        super::block_on(running::unless_interrupted(async {
            cluster.write_spec(&spec)?;
            let api_port = spec.api_port;
            let mut running = Running::launch(cluster, spec, self.parser)?;
            if let Some(port) = api_port {
                ensure!(running.spec.api_port == api_port, "--api-port: port {port} is not available");
            }
            let begin = Instant::now();
            let client = running.start(running.enabled_nodes(), self.wait, progress).await?;
            let client = client.context("the snapshot was saved with too many of its servers stopped")?;
            if had_registry
                && let Err(error) = super::registry::announce_copy(client.clone(), &running.spec).await
            {
                eprintln!("warning: {}", format_error(&error));
            }
            if let Some(restored) = restored.filter(|_| !self.wait.no_wait) {
                restored
                    .wait_for_pods(client, self.wait.timeout.saturating_sub(begin.elapsed()), progress)
                    .await?;
            }
            running.spec.ports.iter().for_each(|port| progress.step(&format!("published {port}")));
            Ok(())
        }))?;
        if let Some(file) = &self.context_file {
            kubeconfig::add_context(cluster, file).context("failed to add the context (see --no-context)")?;
            let context = kubeconfig::context_name(cluster);
            progress.step(&format!("context \"{context}\" is in {}", file.display()));
            if let Some(hint) = kubeconfig::other_context_hint(&context, file) {
                progress.step(&hint);
            }
        }
        Ok(())
    }
}
