//! `isopod backup`.

mod addons;
mod bucket;
mod claims;
mod contents;
mod copy;
mod create;
pub mod first_start;
pub(crate) mod helm;
mod location;
mod machine;
mod maintain;
mod namespace;
mod record;
mod recreate;
mod registry;
mod restore;
pub mod schedule;
mod selection;
mod show;
mod skipped;
mod upload;
mod volume_saver;

use std::path::PathBuf;

use anyhow::{Context, Result};
use clap::{Args, Subcommand};
use futures::future::LocalBoxFuture;
use isopod_installation::data_dir;
use isopod_installation::directories::DATA_DIR;

pub use create::Partial;

/// Flags of `isopod backup`.
#[derive(Args, Debug, Clone)]
pub struct BackupArgs {
    /// Data directory of the server
    #[arg(long, global = true, default_value = DATA_DIR, value_name = "DIR")]
    data_dir: PathBuf,
    /// Accepted for consistency with other commands; backups contain no runtime state
    #[arg(long, global = true, hide = true, value_name = "DIR")]
    run_dir: Option<PathBuf>,
    #[command(subcommand)]
    command: BackupCommand,
}

#[derive(Subcommand, Debug, Clone)]
enum BackupCommand {
    /// Back up etcd, the cluster's keys and the local volumes of all nodes; exits with 3 if a volume is missing
    Create(create::Flags),
    /// List the backups in a repository
    #[command(alias = "ls")]
    List(show::ListFlags),
    /// Show a backup, and what it contains for each PersistentVolumeClaim
    Describe(show::DescribeFlags),
    /// Check that a repository contains all the data that its backups need
    Check(maintain::CheckFlags),
    /// Remove old backups and their unshared data; the newest whole backup is always kept
    Prune(maintain::PruneFlags),
    /// Remove backups by name, with the data that no other backup needs
    #[command(alias = "rm")]
    Delete(maintain::DeleteFlags),
    /// Remove the repository's locks, except those of processes that run on this machine
    Unlock(location::RepositoryFlags),
    /// Restore the cluster on a stopped or new server, or a namespace or volumes into a running cluster
    Restore(restore::Flags),
    /// Set, disable or show the cluster's backup schedule
    Schedule(schedule::Flags),
    /// Make the scheduled backup now, and prune
    #[command(hide = true)]
    RunSchedule {
        /// Name of the schedule
        #[arg(long)]
        name: Option<String>,
    },
}

/// Runs the command.
pub fn run(args: BackupArgs) -> LocalBoxFuture<'static, Result<()>> {
    crate::blocking(move || {
        let data_dir = &std::path::absolute(&args.data_dir).context("--data-dir")?;
        if let BackupCommand::Create(_) | BackupCommand::Restore(_) | BackupCommand::Schedule(_) =
            args.command
        {
            data_dir::require_entry(data_dir)?;
        }
        match args.command {
            BackupCommand::Create(flags) => create::run(&flags, data_dir),
            BackupCommand::List(flags) => show::list(&flags, data_dir),
            BackupCommand::Describe(flags) => show::describe(&flags, data_dir),
            BackupCommand::Check(flags) => maintain::check(&flags, data_dir),
            BackupCommand::Prune(flags) => maintain::prune(&flags, data_dir),
            BackupCommand::Delete(flags) => maintain::delete(&flags, data_dir),
            BackupCommand::Unlock(flags) => maintain::unlock(&flags, data_dir),
            BackupCommand::Restore(flags) => restore::run(&flags, data_dir),
            BackupCommand::Schedule(flags) => schedule::set(&flags, data_dir),
            BackupCommand::RunSchedule { name } => schedule::run_once(name.as_deref(), data_dir),
        }
    })
}
