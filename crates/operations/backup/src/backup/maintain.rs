//! `isopod backup check`, `prune`, `delete` and `unlock`, which need only the repository.

use std::path::Path;

use anyhow::{Context, Result, bail, ensure};
use clap::Args;
use isopod_backup_repository::{Access, Backup, Error, Findings, Repository, Retention, Scope};
use isopod_cli::output::{format_error, list, size};
use serde::{Deserialize, Serialize};

use super::location::{Location, RepositoryFlags};
use super::record;

/// One damaged pack may affect any number of files.
const FAULTS_SHOWN: usize = 20;

#[derive(Args, Debug, Clone)]
pub(super) struct CheckFlags {
    /// Also read and verify all data
    #[arg(long)]
    read_data: bool,
    #[command(flatten)]
    repository: RepositoryFlags,
}

/// The backups to keep of each cluster, and of each namespace that is backed up on its own.
#[derive(Args, Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
#[command(next_help_heading = "Retention")]
pub(super) struct RetentionFlags {
    /// Keep the newest N whole backups
    #[arg(long, visible_alias = "keep-last", value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    pub(super) keep: Option<u32>,
    /// Keep the newest backup of each of the last N days that have one
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    keep_daily: Option<u32>,
    /// Keep the newest backup of each of the last N weeks that have one
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    keep_weekly: Option<u32>,
    /// Keep the newest backup of each of the last N months that have one
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    keep_monthly: Option<u32>,
}

impl RetentionFlags {
    pub(super) fn retention(&self) -> Retention {
        let [last, daily, weekly, monthly] =
            [self.keep, self.keep_daily, self.keep_weekly, self.keep_monthly]
                .map(|count| count.unwrap_or(0) as usize);
        Retention { last, daily, weekly, monthly }
    }
}

#[derive(Args, Debug, Clone)]
pub(super) struct PruneFlags {
    /// Only list the backups that would be removed
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    repository: RepositoryFlags,
    #[command(flatten)]
    retention: RetentionFlags,
}

#[derive(Args, Debug, Clone)]
pub(super) struct DeleteFlags {
    /// Backup names, as shown by `isopod backup list`
    #[arg(required = true, value_name = "NAME")]
    names: Vec<String>,
    #[command(flatten)]
    repository: RepositoryFlags,
}

pub(super) fn check(flags: &CheckFlags, data_dir: &Path) -> Result<()> {
    let location = flags.repository.location(data_dir)?;
    let opened = location.open(Access::Exclusive).or_else(|error| match error.downcast_ref() {
        Some(Error::Store { action: "write", .. }) => {
            eprintln!("warning: nothing is repaired, since the repository cannot be written: {error}");
            location.open(Access::Read)
        }
        _ => Err(error),
    });
    let checked = opened
        .and_then(|mut repository| Ok((repository.check(flags.read_data)?, repository.listed_backups())));
    let (Findings { repairs, damaged_backups, mut faults }, backups) = checked.inspect_err(|error| {
        // A wrong passphrase or a lock says nothing about the repository.
        if let Some(Error::Missing(_) | Error::Damaged(_) | Error::Store { action: "read", .. }) =
            error.downcast_ref()
        {
            record::health(data_dir, &location, &|health| health.check_error = Some(format_error(error)));
        }
    })?;
    let (place, vanished) = (location.place.to_string(), std::sync::OnceLock::new());
    record::if_running(data_dir, &|record| {
        drop(record::note_vanished(record, &place, &backups).map(|fault| vanished.set(fault)))
    });
    faults.extend(vanished.get().cloned());
    repairs.iter().chain(faults.iter().take(FAULTS_SHOWN)).for_each(|line| println!("{line}"));
    for Backup { name, damaged, lost_volumes, .. } in &damaged_backups {
        let paths = damaged.iter().map(|place| place.path().display().to_string());
        let lost: Vec<String> =
            paths.chain((*lost_volumes > 0).then(|| format!("{lost_volumes} whole volumes"))).collect();
        println!("{name} has lost data of {}", list(&lost));
    }
    let names: Vec<String> = damaged_backups.into_iter().map(|backup| backup.name).collect();
    record::health(data_dir, &location, &|health| {
        (health.damaged_backups, health.check_error) = (names.clone(), faults.first().cloned());
        health.missed = vanished.get().cloned();
        health.verify_error.take_if(|_| flags.read_data);
    });
    if !names.is_empty() {
        bail!(Error::DamagedBackups(names));
    }
    ensure!(
        faults.is_empty(),
        "the repository is damaged, with {} errors: if the next check fails too, see `restic repair`",
        faults.len()
    );
    let what = if flags.read_data { "intact" } else { "there; --read-data also verifies it" };
    println!("all data of the {} backups is {what}", backups.len());
    Ok(())
}

pub(super) fn prune(flags: &PruneFlags, data_dir: &Path) -> Result<()> {
    ensure!(
        flags.retention != RetentionFlags::default(),
        "pass --keep, --keep-daily, --keep-weekly or --keep-monthly"
    );
    let (location, retention) = (flags.repository.location(data_dir)?, flags.retention.retention());
    if !flags.dry_run {
        return prune_to(&location, retention, None, data_dir);
    }
    let backups = location.open(Access::Read)?.backups()?;
    let surplus = retention.surplus(&backups);
    surplus.iter().for_each(|backup| println!("would delete {}", backup.name));
    println!("would keep {} of {} backups", backups.len() - surplus.len(), backups.len());
    Ok(())
}

/// Removes the surplus backups of one scope, or of all.
pub(super) fn prune_to(
    location: &Location,
    retention: Retention,
    scope: Option<&Scope>,
    data_dir: &Path,
) -> Result<()> {
    let mut repository = location.open(Access::Exclusive)?;
    let backups = repository.backups()?;
    let mut removed = retention.surplus(&backups);
    removed.retain(|backup| scope.is_none_or(|scope| *scope == backup.scope));
    remove(&mut repository, &removed, location, data_dir)
}

pub(super) fn delete(flags: &DeleteFlags, data_dir: &Path) -> Result<()> {
    let location = flags.repository.location(data_dir)?;
    let mut repository = location.open(Access::Exclusive)?;
    let backups = repository.listed_backups();
    let find = |name: &String| {
        backups
            .iter()
            .find(|backup| backup.name == *name)
            .with_context(|| format!("the repository has no backup {name:?}"))
    };
    let removed = flags.names.iter().map(find).collect::<Result<Vec<_>>>()?;
    remove(&mut repository, &removed, &location, data_dir)
}

fn remove(
    repository: &mut Repository,
    removed: &[&Backup],
    location: &Location,
    data_dir: &Path,
) -> Result<()> {
    record::require_newest(data_dir, location, &repository.listed_backups())
        .context("nothing was removed")?;
    repository.forget(removed).context("failed to remove the backups")?;
    removed.iter().for_each(|backup| println!("deleted {}", backup.name));
    record::if_running(data_dir, &|record| {
        let place = location.place.to_string();
        record
            .runs
            .retain(|run| run.repository != place || removed.iter().all(|backup| backup.name != run.name))
    });
    if let Err(error) = record::unmark_volumes(data_dir, location, repository, removed) {
        eprintln!("warning: failed to update the last backup of the volumes: {}", format_error(&error));
    }
    record::require_none_missed(data_dir, location).context("no space was freed")?;
    let freed = repository.prune();
    let damaged = match &freed {
        Ok(_) => Some(Vec::new()),
        Err(Error::DamagedBackups(names)) => Some(names.clone()),
        Err(_) => None,
    };
    if let Some(names) = damaged {
        record::health(data_dir, location, &|health| {
            (health.damaged_backups, health.prune_error) = (names.clone(), None)
        });
    }
    println!("freed {}", size(freed.context("no space was freed")?));
    Ok(())
}

pub(super) fn unlock(flags: &RepositoryFlags, data_dir: &Path) -> Result<()> {
    let (removed, kept) = flags.location(data_dir)?.unlock()?;
    removed.iter().for_each(|owner| println!("removed the lock of {owner}"));
    kept.iter().for_each(|owner| println!("kept the lock of {owner}, which is running"));
    if removed.is_empty() && kept.is_empty() {
        println!("the repository has no locks");
    }
    Ok(())
}
