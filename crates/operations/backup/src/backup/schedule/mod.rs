//! The cluster's backup schedules: the command that sets them, and the process of one scheduled backup.
//!
//! Each backup is a process of its own, so the server never has a repository's index in memory.

pub(super) mod storage;
mod task;
mod timing;

use std::os::unix::fs::MetadataExt;
use std::path::Path;

use anyhow::{Context, Result, bail, ensure};
use clap::Args;
use isopod_backup_repository::{Access, Error, Retention};
use isopod_cli::output::format_error;
use isopod_installation::node::hostname;
use isopod_installation::node_record::NodeRecord;
use isopod_installation::process::Process;
use isopod_local_volume::backups::Record;
use isopod_store_snapshot::SnapshotLocation;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use super::create::{Settings, create, require_whole};
use super::location::{Location, RepositoryFlags};
use super::maintain::{self, RetentionFlags};
use super::record;
use crate::cluster::Cluster;
use crate::{now, wait};
use storage::Schedules;
pub use task::run;

/// The schedule that has no other name. Its repository is the default of all commands.
const DEFAULT: &str = "default";
const DEFAULT_KEEP: usize = 7;
const DEFAULT_VERIFY_PERCENT: u8 = 5;

#[derive(Args, Debug, Clone)]
pub(super) struct Flags {
    /// Interval such as 6h, or cron schedule in UTC such as "0 3 * * *"; omit it to show the schedules. Without a
    /// retention flag, a new schedule keeps 7 backups
    #[arg(long, value_name = "SCHEDULE")]
    every: Option<String>,
    /// Name of the schedule, to keep several, e.g. one for a second repository [default: "default"; with --off or
    /// --resume, all schedules]
    #[arg(long, value_name = "NAME", value_parser = crate::subdomain_name)]
    name: Option<String>,
    /// Percentage of the repository that each backup reads back and verifies, at least 256 MiB; 0 disables verification
    /// [default: 5]
    #[arg(long, requires = "every", value_name = "N", value_parser = clap::value_parser!(u8).range(..=100))]
    verify_percent: Option<u8>,
    /// Disable scheduled backups
    #[arg(long, conflicts_with = "every")]
    off: bool,
    /// Resume a schedule that a restore has paused
    #[arg(long, conflicts_with_all = ["every", "off"])]
    resume: bool,
    #[command(flatten)]
    settings: Settings,
    #[command(flatten)]
    repository: RepositoryFlags,
    #[command(flatten)]
    retention: RetentionFlags,
}

/// Earlier releases read the first five fields of a server's copy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Schedule {
    every: String,
    /// With a `retention`, so many that an earlier release removes none.
    keep: usize,
    /// When it was set.
    since: Timestamp,
    settings: Settings,
    pub(super) location: Location,
    /// Only if it counts days, weeks or months.
    retention: Option<RetentionFlags>,
    verify_percent: Option<u8>,
    /// `None` in the file of an earlier release, whose schedules belonged to their servers.
    name: Option<String>,
    /// The server on which it was set. The others wait for it.
    #[serde(default)]
    server: String,
    #[serde(default)]
    is_paused: bool,
    /// The ID of the cluster for which it was set.
    cluster: Option<String>,
}

impl Schedule {
    /// Whether it makes backups of the same kind in the same repository, which a prune cannot tell from its own.
    fn shares_backups(&self, other: &Self) -> bool {
        let [own, others] = [self, other].map(|schedule| schedule.location.place.to_string());
        Path::new(&own) == Path::new(&others) && self.settings.namespace == other.settings.namespace
    }

    /// The same through a symlink or a bind mount. It waits for both disks.
    fn shares_backups_on_disk(&self, other: &Self) -> bool {
        let inode = |schedule: &Self| match &schedule.location.place {
            SnapshotLocation::Directory(path) => {
                path.join("config").metadata().ok().map(|file| (file.dev(), file.ino()))
            }
            SnapshotLocation::S3(_) => None,
        };
        self.settings.namespace == other.settings.namespace
            && inode(self).is_some_and(|own| Some(own) == inode(other))
    }

    /// Whether the cluster with that ID may run it without being asked.
    pub(super) fn belongs_to(&self, cluster: &str) -> bool {
        self.cluster.as_deref().is_none_or(|own| own == cluster)
    }

    fn retention(&self) -> Retention {
        self.retention
            .map_or(Retention { last: self.keep, ..Retention::default() }, |flags| flags.retention())
    }
}

pub(super) fn set(flags: &Flags, data_dir: &Path) -> Result<()> {
    let (server, cluster) = (Process::running_server(data_dir)?, Cluster::connect(data_dir)?);
    let has_others = flags.settings != Settings::default()
        || flags.repository != RepositoryFlags::default()
        || flags.retention != RetentionFlags::default();
    ensure!(flags.every.is_some() || !has_others, "pass --every to change the schedule");
    let node = NodeRecord::node_name(data_dir)?.map_or_else(hostname, Ok)?;
    let is_named = |name: &String| flags.name.as_ref().is_none_or(|named| named == name);
    let mut schedules = wait(storage::synchronize(&cluster.api, &node, data_dir, now()))?.unwrap_or_default();
    if let Some(name) = flags.name.as_ref().filter(|_| flags.every.is_none()) {
        ensure!(schedules.contains_key(name), "--name: there is no schedule {name}");
    }
    let mut changed = Schedules::new();
    if let Some(every) = flags.every.clone() {
        isopod_store_snapshot::Schedule::check_flags(&every, 1)?;
        let name = flags.name.clone().unwrap_or_else(|| DEFAULT.to_owned());
        let own = schedules.get(&name).filter(|_| flags.repository == RepositoryFlags::default());
        let location =
            own.map_or_else(|| flags.repository.location(data_dir), |own| Ok(own.location.clone()))?;
        require_repository(&location, flags.repository != RepositoryFlags::default())?;
        location.place.expiry_warning().inspect(|warning| eprintln!("warning: {warning}"));
        let has_periods = Retention { last: 0, ..flags.retention.retention() } != Retention::default();
        let keep = flags.retention.keep.map_or(DEFAULT_KEEP, |count| count as usize);
        // A change of the time must not prune what the rules have kept.
        let (keep, retention) = match schedules.get(&name) {
            Some(earlier) if flags.retention == RetentionFlags::default() => {
                (earlier.keep, earlier.retention)
            }
            _ if has_periods => (u32::MAX as usize, Some(flags.retention)),
            _ => (keep, None),
        };
        let schedule = Schedule {
            every,
            keep,
            since: now(),
            settings: own
                .filter(|_| flags.settings == Settings::default())
                .map_or(&flags.settings, |own| &own.settings)
                .clone(),
            location,
            retention,
            verify_percent: flags.verify_percent.or(own.and_then(|own| own.verify_percent)),
            cluster: Some(cluster.id()?),
            name: Some(name.clone()),
            server: node.clone(),
            is_paused: false,
        };
        let is_rival =
            |other: &Schedule| other.shares_backups(&schedule) || schedule.shares_backups_on_disk(other);
        if let Some((other, _)) = schedules.iter().find(|(other, own)| **other != name && is_rival(own)) {
            bail!(
                "the schedule {other} makes and prunes the same backups: give one schedule several rules, such as --keep and --keep-daily"
            );
        }
        changed.insert(name, schedule);
    }
    for (name, paused) in
        schedules.iter().filter(|(name, schedule)| flags.resume && schedule.is_paused && is_named(name))
    {
        require_repository(&paused.location, false)
            .with_context(|| format!("the schedule {name} cannot continue (--name resumes another one)"))?;
        changed.insert(
            name.clone(),
            Schedule {
                is_paused: false,
                since: now(),
                server: node.clone(),
                cluster: Some(cluster.id()?),
                ..paused.clone()
            },
        );
    }
    if flags.off || !changed.is_empty() {
        schedules = wait(storage::edit(&cluster.api, &|schedules| {
            schedules.retain(|name, _| !flags.off || !is_named(name));
            schedules.extend(changed.clone());
        }))?;
        storage::keep_copy(data_dir, &schedules, true)?;
    }
    let record = wait(record::update(&cluster.api, &|record| timing::reconcile(record, &schedules)))?;
    if !changed.is_empty() {
        server.hang_up();
    }
    schedules.retain(|name, _| flags.off || is_named(name));
    show(&schedules, &record);
    Ok(())
}

/// A wrong passphrase shows now, not at night. A lock only delays the first backup.
fn require_repository(location: &Location, creates: bool) -> Result<()> {
    match location.open(if creates { Access::Create } else { Access::Add }) {
        Err(error) if matches!(error.downcast_ref(), Some(Error::Locked(_))) => eprintln!("warning: {error}"),
        opened => drop(opened?),
    }
    Ok(())
}

fn show(schedules: &Schedules, record: &Record) {
    if schedules.is_empty() {
        println!("no schedule");
    }
    for (name, schedule) in schedules {
        let Retention { last, daily, weekly, monthly } = schedule.retention();
        let rules = [(last, ""), (daily, " daily"), (weekly, " weekly"), (monthly, " monthly")];
        let kept: Vec<String> = rules
            .iter()
            .filter(|(count, _)| *count > 0)
            .map(|(count, period)| format!("{count}{period}"))
            .collect();
        let only = schedule
            .settings
            .namespace
            .as_ref()
            .map(|name| format!(", of namespace {name}"))
            .unwrap_or_default();
        let title = if name == DEFAULT { "schedule".to_owned() } else { format!("schedule {name}") };
        println!(
            "{title}: every {}, to {}, keeping {}{only}",
            schedule.every,
            schedule.location.place,
            kept.join(", ")
        );
        let Some(state) = record.schedules.get(name) else { continue };
        state.taken.inspect(|time| println!("last made: {time:.0}"));
        state
            .tried
            .zip(state.error.as_ref())
            .inspect(|(time, error)| println!("last failed: {time:.0} on {}: {error}", state.server));
        if let Some(health) = record.repositories.get(&state.repository) {
            let damaged = (!health.damaged_backups.is_empty()).then(|| health.damaged_backups.join(" "));
            damaged.inspect(|names| println!("damaged: {names}"));
            health
                .check_error
                .iter()
                .chain(&health.verify_error)
                .for_each(|error| println!("check failed: {error}"));
            health.prune_error.iter().for_each(|error| println!("prune failed: {error}"));
        }
        match (state.running_since(now()), timing::next(schedule, state, now())) {
            (Some(begun), _) => println!("running: since {begun:.0} on {}", state.server),
            (_, Some(time)) => println!("next: {time:.0}"),
            _ if schedule.is_paused => {
                println!("paused by a restore: continue with `isopod backup schedule --resume`")
            }
            _ => {}
        }
    }
}

/// The process of one scheduled backup.
pub(super) fn run_once(name: Option<&str>, data_dir: &Path) -> Result<()> {
    let schedules = wait(storage::read(&Cluster::connect(data_dir)?.api))?;
    let schedule = schedules.get(name.unwrap_or(DEFAULT)).cloned();
    // The server may still be of an earlier release, whose file was replaced.
    let schedule = schedule
        .or(storage::own_copy(data_dir).ok().flatten().filter(|_| name.is_none()))
        .context("there is no schedule")?;
    let location = Location { waits_for_locks: true, was_used: true, ..schedule.location.clone() };
    let verify_percent = schedule.verify_percent.unwrap_or(DEFAULT_VERIFY_PERCENT);
    let (scope, run) = create(&location, &schedule.settings, verify_percent, data_dir)?;
    // Servers of an earlier release may have had such schedules.
    let siblings =
        schedules.values().filter(|other| other.shares_backups(&schedule)).map(Schedule::retention);
    let retention = siblings.fold(schedule.retention(), |one, other| Retention {
        last: one.last.max(other.last),
        daily: one.daily.max(other.daily),
        weekly: one.weekly.max(other.weekly),
        monthly: one.monthly.max(other.monthly),
    });
    if let Err(error) = maintain::prune_to(&location, retention, Some(&scope), data_dir) {
        eprintln!("warning: failed to prune: {}", format_error(&error));
        if !matches!(error.downcast_ref(), Some(Error::DamagedBackups(_))) {
            record::health(data_dir, &location, &|health| health.prune_error = Some(format_error(&error)));
        }
    }
    require_whole(&run)
}
