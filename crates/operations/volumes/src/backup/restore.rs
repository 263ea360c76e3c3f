//! `isopod backup restore`: its flags, and which backup they mean.

use std::collections::BTreeSet;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use clap::Args;
use isopod_cli::output::list;
use isopod_repository::{Access, Backup};

use super::contents::Entry;
use super::create::cluster_id;
use super::location::RepositoryFlags;
use super::{machine, namespace};
use crate::cluster::Cluster;
use crate::namespace_name;

const LATEST: &str = "latest";

#[derive(Args, Debug, Clone)]
pub(super) struct Flags {
    /// Backup name, as shown by `isopod backup list`, or "latest"
    backup: String,
    /// Restore a backup even if it lacks volumes; their pods then wait
    #[arg(long)]
    pub(super) allow_partial: bool,
    /// Move this server's store and volumes aside, if it has any
    #[arg(long, conflicts_with = "namespace", help_heading = "The whole cluster")]
    pub(super) overwrite: bool,
    /// The other nodes still have their volumes: leave both as they are [default: remove those nodes, and restore their
    /// volumes on this server]
    #[arg(long, conflicts_with = "namespace", help_heading = "The whole cluster")]
    pub(super) keep_nodes: bool,
    /// Restore only this namespace, into the running cluster
    #[arg(short, long, value_name = "NAME", value_parser = namespace_name, help_heading = "One namespace")]
    namespace: Option<String>,
    /// Give the namespace another name
    #[arg(long = "as", requires = "namespace", value_name = "NAME", value_parser = namespace_name)]
    #[arg(help_heading = "One namespace")]
    pub(super) new_name: Option<String>,
    /// Node for its volumes [default: their old node, or another if that is gone]
    #[arg(long, requires = "namespace", value_name = "NODE", help_heading = "One namespace")]
    pub(super) to: Option<String>,
    /// Leave the claims that exist as they are, and restore the others [default: refuse]
    #[arg(long, requires = "namespace", help_heading = "One namespace")]
    pub(super) skip_existing: bool,
    #[command(flatten)]
    repository: RepositoryFlags,
}

pub(super) fn run(flags: &Flags, data_dir: &Path) -> Result<()> {
    let cluster = match flags.namespace {
        Some(_) => Some(Cluster::connect(data_dir)?),
        None => isopod_backup::restored::require_stopped(data_dir).map(|()| None)?,
    };
    let repository = flags.repository.location(data_dir)?.open(Access::Read)?;
    let (backups, own) = (repository.backups(), cluster.as_ref().map(cluster_id).transpose()?);
    let backup = select(&backups, &flags.backup, flags.namespace.as_deref(), own.as_deref())?;
    match cluster.zip(flags.namespace.as_ref()) {
        Some((cluster, name)) => namespace::restore(&cluster, &repository, backup, name, flags, data_dir),
        None => machine::restore(&repository, backup, flags, data_dir),
    }
}

/// The backup of this name, or the newest that has the namespace or the whole cluster. `own` is the running cluster.
fn select<'a>(
    backups: &'a [Backup],
    name: &str,
    namespace: Option<&str>,
    own: Option<&str>,
) -> Result<&'a Backup> {
    let covers =
        |backup: &&Backup| backup.scope.namespace.is_none() || backup.scope.namespace.as_deref() == namespace;
    if name != LATEST {
        let backup = backups.iter().find(|backup| backup.name == name);
        let backup = backup.with_context(|| format!("the repository has no backup {name:?}"))?;
        let only = backup.scope.namespace.as_deref().unwrap_or_default();
        ensure!(covers(&backup), "backup {name} has only the namespace {only}: pass --namespace {only}");
        return Ok(backup);
    }
    let mut candidates: Vec<&Backup> = backups.iter().filter(covers).collect();
    let is_own = |backup: &&Backup| Some(backup.scope.cluster.as_str()) == own;
    if candidates.iter().any(is_own) {
        candidates.retain(is_own);
    }
    let clusters: BTreeSet<&str> = candidates.iter().map(|backup| backup.scope.cluster.as_str()).collect();
    ensure!(
        clusters.len() < 2,
        "the repository has backups of several clusters: name one from `isopod backup list`"
    );
    candidates.pop().with_context(|| {
        format!("the repository has no backup of {}", namespace.unwrap_or("a whole cluster"))
    })
}

impl Flags {
    /// Fails if the backup lacks one of these volumes, unless that is allowed.
    pub(super) fn require_volumes(&self, backup: &Backup, entries: &[&Entry]) -> Result<()> {
        let missing = entries.iter().filter(|entry| !entry.is_unused && entry.saved(backup).is_none());
        let missing: Vec<String> = missing.map(|entry| entry.label()).collect();
        ensure!(
            missing.is_empty() || self.allow_partial,
            "backup {} lacks {}: name a whole one from `isopod backup list`, or pass --allow-partial",
            backup.name,
            list(&missing)
        );
        missing.iter().for_each(|label| eprintln!("warning: the backup lacks {label}, whose pods will wait"));
        Ok(())
    }
}
