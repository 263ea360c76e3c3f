//! Which backup a command line means. Pure.

use std::collections::BTreeSet;

use anyhow::{Context, Result, ensure};
use clap::Args;
use isopod_backup_repository::Backup;
use isopod_cli::output::list;

const LATEST: &str = "latest";
/// How much of a cluster's ID tells it from another of the same name.
const ID_CHARACTERS: usize = 8;

#[derive(Args, Debug, Clone)]
pub(super) struct Selection {
    /// Backup name, as shown by `isopod backup list`, or "latest"
    backup: String,
    /// Cluster to select, if the repository has backups of several clusters
    #[arg(long, value_name = "NAME")]
    cluster: Option<String>,
}

/// The name of a backup's cluster, with a part of its ID if another cluster has the same.
pub(super) fn cluster_label(backup: &Backup, all: &[Backup]) -> String {
    let is_namesake = |other: &Backup| {
        other.cluster_name == backup.cluster_name && other.scope.cluster != backup.scope.cluster
    };
    match all.iter().any(is_namesake) {
        true => format!("{}-{:.ID_CHARACTERS$}", backup.cluster_name, backup.scope.cluster),
        false => backup.cluster_name.clone(),
    }
}

impl Selection {
    pub(super) fn is_latest(&self) -> bool {
        self.backup == LATEST
    }

    /// The backup of this name, or those that are suitable, the newest first; at least one. `own` is the ID of the running
    /// cluster.
    pub(super) fn find<'a>(
        &self,
        backups: &'a [Backup],
        is_suitable: &dyn Fn(&Backup) -> bool,
        own: Option<&str>,
    ) -> Result<Vec<&'a Backup>> {
        let mut candidates: Vec<&Backup> = backups.iter().rev().collect();
        if let Some(name) = &self.cluster {
            candidates.retain(|backup| cluster_label(backup, backups) == *name);
            ensure!(!candidates.is_empty(), "--cluster: the repository has no backup of a cluster {name:?}");
        }
        if !self.is_latest() {
            let name = &self.backup;
            let backup = candidates.into_iter().find(|backup| backup.name == *name);
            let backup = backup.with_context(|| format!("the repository has no backup {name:?}"))?;
            let only = backup.scope.namespace.as_deref().unwrap_or_default();
            ensure!(
                is_suitable(backup),
                "backup {name} has only the namespace {only}: pass --namespace {only}"
            );
            return Ok(vec![backup]);
        }
        candidates.retain(|backup| is_suitable(backup));
        let is_own = |backup: &&Backup| Some(backup.scope.cluster.as_str()) == own;
        if candidates.iter().any(is_own) {
            candidates.retain(is_own);
        }
        let clusters: BTreeSet<String> =
            candidates.iter().map(|backup| cluster_label(backup, backups)).collect();
        ensure!(
            clusters.len() < 2,
            "the repository has backups of several clusters ({}): name one with --cluster",
            list(&Vec::from_iter(clusters))
        );
        ensure!(!candidates.is_empty(), "the repository has no matching backup: see `isopod backup list`");
        Ok(candidates)
    }
}
