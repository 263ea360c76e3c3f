//! `isopod backup list`, `check` and `prune`, which need only the repository.

use std::path::Path;

use anyhow::{Result, ensure};
use clap::Args;
use isopod_cli::output::{size, table};
use isopod_repository::{Access, Backup, Saved, Scope, surplus};
use serde_json::json;

use super::location::{Location, RepositoryFlags};
use crate::Output;

/// How much of a cluster's ID tells it from the others in a table.
const CLUSTER_CHARACTERS: usize = 8;
/// One damaged pack may affect any number of files.
const FAULTS_SHOWN: usize = 20;

#[derive(Args, Debug, Clone)]
pub(super) struct ListFlags {
    /// Output format
    #[arg(short, long, default_value = "table", value_name = "FORMAT")]
    output: Output,
    #[command(flatten)]
    repository: RepositoryFlags,
}

#[derive(Args, Debug, Clone)]
pub(super) struct CheckFlags {
    /// Also read and verify all data
    #[arg(long)]
    read_data: bool,
    #[command(flatten)]
    repository: RepositoryFlags,
}

#[derive(Args, Debug, Clone)]
pub(super) struct PruneFlags {
    /// Number of whole backups to keep of each cluster, and of each namespace that is backed up on its own
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    keep: u32,
    #[command(flatten)]
    repository: RepositoryFlags,
}

pub(super) fn list(flags: &ListFlags, data_dir: &Path) -> Result<()> {
    let backups = flags.repository.location(data_dir)?.open(Access::Read)?.backups();
    if flags.output == Output::Json {
        let volume =
            |saved: &Saved| json!({"path": saved.place.path(), "node": saved.node(), "bytes": saved.bytes()});
        let row = |backup: &Backup| {
            json!({"name": backup.name, "time": backup.time, "cluster": backup.scope.cluster,
                "namespace": backup.scope.namespace, "missing": backup.missing,
                "volumes": backup.volumes.iter().map(volume).collect::<Vec<_>>()})
        };
        println!("{}", serde_json::to_string_pretty(&backups.iter().map(row).collect::<Vec<_>>())?);
        return Ok(());
    }
    let row = |backup: &Backup| {
        [
            backup.name.clone(),
            format!("{:.0}", backup.time),
            backup.scope.cluster.chars().take(CLUSTER_CHARACTERS).collect(),
            backup.scope.namespace.clone().unwrap_or_else(|| "<all>".to_owned()),
            backup.volumes.len().to_string(),
            size(backup.volumes.iter().chain([&backup.cluster]).map(Saved::bytes).sum()),
            if backup.is_whole() {
                "whole".to_owned()
            } else {
                format!("partial, {} missing", backup.missing)
            },
        ]
    };
    print!(
        "{}",
        table(["NAME", "TIME", "CLUSTER", "NAMESPACE", "VOLUMES", "SIZE", "STATUS"], backups.iter().map(row))
    );
    Ok(())
}

pub(super) fn check(flags: &CheckFlags, data_dir: &Path) -> Result<()> {
    let repository = flags.repository.location(data_dir)?.open(Access::Exclusive)?;
    let faults = repository.check(flags.read_data)?;
    faults.iter().take(FAULTS_SHOWN).for_each(|fault| println!("{fault}"));
    ensure!(
        faults.is_empty(),
        "the repository is damaged, with {} errors: see `restic repair`",
        faults.len()
    );
    let what = if flags.read_data { "intact" } else { "there; --read-data also verifies it" };
    println!("all data of the {} backups is {what}", repository.backups().len());
    Ok(())
}

pub(super) fn prune(flags: &PruneFlags, data_dir: &Path) -> Result<()> {
    prune_to(&flags.repository.location(data_dir)?, flags.keep as usize, None)
}

/// Removes the surplus backups of one scope, or of all.
pub(super) fn prune_to(location: &Location, keep: usize, scope: Option<&Scope>) -> Result<()> {
    let mut repository = location.open(Access::Exclusive)?;
    let backups = repository.backups();
    let mut removed = surplus(&backups, keep);
    removed.retain(|backup| scope.is_none_or(|scope| *scope == backup.scope));
    let freed = repository.prune(&removed)?;
    removed.iter().for_each(|backup| println!("deleted {}", backup.name));
    println!("freed {}", size(freed));
    Ok(())
}
