//! A server's backup schedule: the command that stores it, and the task that follows it.
//!
//! Each backup is a process of its own, so the server never has a repository's index in memory. Without a schedule, the
//! task only waits for the SIGHUP with which the command announces one.

use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use clap::Args;
use futures::future::BoxFuture;
use isopod_cli::output::format_error;
use isopod_installation::process::Process;
use isopod_repository::Access;
use isopod_snapshot::ScheduleStatus;
use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};
use tokio::signal::unix::{SignalKind, signal};

use super::create::{Partial, Settings, create, require_whole};
use super::location::{Location, RepositoryFlags};
use super::{first_start, maintain};
use crate::now;

/// Files in the data directory. The schedule has the passphrase and the bucket's credentials.
const SCHEDULE: &str = "backup-schedule.json";
const LAST: &str = "backup-last.json";
/// After a server's start, the other nodes get this long to come back.
const START_DELAY: SignedDuration = SignedDuration::from_mins(2);
/// The clock may be changed meanwhile.
const SLEEP_MAX: Duration = Duration::from_secs(60);

#[derive(Args, Debug, Clone)]
pub(super) struct Flags {
    /// Interval such as 6h, or cron schedule in UTC such as "0 3 * * *"; omit it to show the current schedule
    #[arg(long, value_name = "SCHEDULE")]
    every: Option<String>,
    /// Number of whole backups to keep
    #[arg(long, default_value_t = 7, requires = "every", value_name = "N")]
    keep: usize,
    /// Disable scheduled backups
    #[arg(long, conflicts_with = "every")]
    off: bool,
    #[command(flatten)]
    settings: Settings,
    #[command(flatten)]
    repository: RepositoryFlags,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Schedule {
    every: String,
    keep: usize,
    /// When it was set.
    since: Timestamp,
    settings: Settings,
    pub(super) location: Location,
}

pub(super) fn read(data_dir: &Path) -> Result<Option<Schedule>> {
    first_start::read(&data_dir.join(SCHEDULE))
        .context("set the backup schedule again with `isopod backup schedule`")
}

/// It only decides when the next backup is due, so an unreadable one counts as none.
fn last(data_dir: &Path) -> ScheduleStatus {
    first_start::read(&data_dir.join(LAST)).unwrap_or_default().unwrap_or_default()
}

fn write(path: &Path, value: &impl Serialize) -> Result<()> {
    Ok(isopod_pki::write_private(path, &serde_json::to_vec_pretty(value)?)?)
}

pub(super) fn set(flags: &Flags, data_dir: &Path) -> Result<()> {
    let server = Process::running_server(data_dir)?;
    let has_others = flags.settings != Settings::default() || flags.repository != RepositoryFlags::default();
    ensure!(flags.every.is_some() || !has_others, "pass --every to change the schedule");
    if let Some(every) = flags.every.clone() {
        isopod_snapshot::Schedule::check_flags(&every, flags.keep)?;
        let location = flags.repository.location(data_dir)?;
        // A wrong passphrase shows now, not at night.
        location.open(Access::Add)?;
        write(&data_dir.join(LAST), &ScheduleStatus::default())?;
        write(
            &data_dir.join(SCHEDULE),
            &Schedule { every, keep: flags.keep, since: now(), settings: flags.settings.clone(), location },
        )?;
        server.hang_up();
    } else if flags.off && data_dir.join(SCHEDULE).exists() {
        std::fs::remove_file(data_dir.join(SCHEDULE)).context("failed to remove the schedule")?;
    }
    let Some(Schedule { every, keep, since, settings, location }) = read(data_dir)? else {
        println!("no schedule");
        return Ok(());
    };
    let (last, only) = (last(data_dir), settings.namespace.map(|name| format!(", of namespace {name}")));
    println!("schedule: every {every}, to {}, keeping {keep}{}", location.place, only.unwrap_or_default());
    last.taken.inspect(|time| println!("last made: {time:.0}"));
    last.tried.zip(last.error.as_ref()).inspect(|(time, error)| println!("last failed: {time:.0} {error}"));
    last.next(&every, since, now()).inspect(|time| println!("next: {time:.0}"));
    Ok(())
}

/// The process of one scheduled backup.
pub(super) fn run_once(data_dir: &Path) -> Result<()> {
    let schedule = read(data_dir)?.context("there is no schedule")?;
    let (scope, run) = create(&schedule.location, &schedule.settings, data_dir)?;
    // Another server may be using the repository, and the next backup prunes too.
    if let Err(error) = maintain::prune_to(&schedule.location, schedule.keep, Some(&scope)) {
        eprintln!("warning: failed to prune: {}", format_error(&error));
    }
    require_whole(&run)
}

/// Makes backups when they are due. It never returns, and dropping it ends a backup that is running.
pub fn run(data_dir: PathBuf) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let (mut hang_ups, started) = (signal(SignalKind::hangup()).ok(), now());
        loop {
            let schedule = read(&data_dir).unwrap_or_else(|error| {
                tracing::error!(error = format_error(&error), "failed to load the backup schedule");
                None
            });
            let pause = schedule.and_then(|Schedule { every, since, .. }| {
                let next = last(&data_dir).next(&every, since, now())?;
                let next = if since < started { next.max(started + START_DELAY) } else { next };
                Some(Duration::try_from(next.duration_since(now())).unwrap_or_default())
            });
            if pause == Some(Duration::ZERO) {
                back_up(&data_dir).await;
                continue;
            }
            tokio::select! {
                Some(()) = async { hang_ups.as_mut()?.recv().await } => {}
                () = tokio::time::sleep(pause.unwrap_or_default().min(SLEEP_MAX)), if pause.is_some() => {}
                else => tokio::time::sleep(SLEEP_MAX).await,
            }
        }
    })
}

async fn back_up(data_dir: &Path) {
    let (begun, mut status) = (now(), last(data_dir));
    status.error = run_process(data_dir).await.err().map(|error| format_error(&error));
    status.tried = Some(now());
    match &status.error {
        None => status.taken = Some(begun),
        Some(error) => tracing::error!(error, "failed to make a scheduled backup"),
    }
    if let Err(error) = write(&data_dir.join(LAST), &status) {
        tracing::warn!(error = format_error(&error), "failed to record the result of a scheduled backup");
        // The next one would be due at once.
        tokio::time::sleep(10 * SLEEP_MAX).await;
    }
}

/// A partial backup counts as made: the cluster has its record, and a node may be down for long.
async fn run_process(data_dir: &Path) -> Result<()> {
    let mut command = tokio::process::Command::new("/proc/self/exe");
    command.arg0("isopod").args(["backup", "run-schedule", "--data-dir"]).arg(data_dir);
    let output =
        command.stdin(Stdio::null()).kill_on_drop(true).output().await.context("failed to start it")?;
    let [out, errors] = [&output.stdout, &output.stderr].map(|text| String::from_utf8_lossy(text));
    out.lines().for_each(|line| tracing::info!("scheduled backup: {line}"));
    errors
        .lines()
        .filter_map(|line| line.strip_prefix("warning: "))
        .for_each(|line| tracing::warn!("scheduled backup: {line}"));
    if !output.status.success() && output.status.code() != Some(Partial::EXIT_CODE.into()) {
        let error = errors.lines().rev().find_map(|line| line.strip_prefix("isopod: "));
        bail!("{}", error.map_or_else(|| output.status.to_string(), str::to_owned));
    }
    Ok(())
}
