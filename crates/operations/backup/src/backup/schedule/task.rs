//! The task of each server that follows the schedules.
//!
//! A server claims a backup in the cluster's record, so that only one makes it. Without a schedule, a single server
//! only waits for the SIGHUP with which the command announces one.
#![allow(clippy::disallowed_types, reason = "runs programs for a command, not for a component")]

use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use futures::future::BoxFuture;
use isopod_cli::output::format_error;
use isopod_installation::role::has_external_store;
use isopod_local_volume::backups::{Record, ScheduleState};
use isopod_snapshot_commands::restored::{BACKUP_SCHEDULE, RESTORE_MARK};
use isopod_store_snapshot::SnapshotLocation;
use jiff::{SignedDuration, Timestamp};
use tokio::signal::unix::{SignalKind, signal};

use super::storage::{self, Schedules};
use super::{Schedule, timing};
use crate::backup::create::Partial;
use crate::backup::record;
use crate::now;

/// After a server's start, the other nodes get this long to come back.
const START_DELAY: Duration = Duration::from_secs(120);
/// How often the schedules are read, since another server or the clock may change them, and a claim is renewed.
const PERIOD: Duration = Duration::from_secs(60);
/// The API server may not be ready at the first attempts.
const QUIET_RETRY: Duration = Duration::from_secs(2);

struct Task {
    api: isopod_client::Client,
    node: String,
    data_dir: PathBuf,
    started: Timestamp,
}

/// Makes backups when they are due. It never returns, and dropping it ends a backup that is running.
pub fn run(api: isopod_client::Client, node: String, data_dir: PathBuf) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let has_files = [BACKUP_SCHEDULE, RESTORE_MARK].iter().any(|name| data_dir.join(name).exists());
        let (mut hang_ups, mut pause) =
            (signal(SignalKind::hangup()).ok(), Some(if has_files { Duration::ZERO } else { START_DELAY }));
        let task = Task { api, node, data_dir, started: now() };
        loop {
            tokio::select! {
                Some(()) = async { hang_ups.as_mut()?.recv().await } => {}
                () = tokio::time::sleep(pause.unwrap_or_default()), if pause.is_some() => {}
                else => tokio::time::sleep(PERIOD).await,
            }
            pause = task.step().await.unwrap_or_else(|error| {
                if now().duration_since(task.started) < SignedDuration::from_secs(30) {
                    return Some(QUIET_RETRY);
                }
                tracing::warn!(error = format_error(&error), "failed to follow the backup schedule");
                Some(PERIOD)
            });
        }
    })
}

impl Task {
    fn has_peers(&self) -> bool {
        isopod_membership::settings_path(&self.data_dir).exists() || has_external_store(&self.data_dir)
    }

    /// Makes a backup if one is due, and returns how long to wait.
    async fn step(&self) -> Result<Option<Duration>> {
        let schedules = storage::synchronize(&self.api, &self.node, &self.data_dir, self.started).await?;
        let Some(schedules) = schedules.filter(|all| !all.is_empty()) else {
            return Ok(self.has_peers().then_some(PERIOD));
        };
        let record = record::update(&self.api, &|record| timing::reconcile(record, &schedules)).await?;
        let turn =
            |name: &String| Some((self.next(&schedules[name], record.schedules.get(name)?)?, name.clone()));
        let Some((time, name)) = schedules.keys().filter_map(turn).min() else { return Ok(Some(PERIOD)) };
        let pause = Duration::try_from(time.duration_since(now())).unwrap_or_default();
        if pause.is_zero() {
            self.back_up(&name, &schedules, &record.schedules[&name]).await?;
        }
        Ok(Some(pause.min(PERIOD)))
    }

    /// When this server should make the next attempt.
    fn next(&self, schedule: &Schedule, state: &ScheduleState) -> Option<Timestamp> {
        let has_repository = || match &schedule.location.place {
            SnapshotLocation::Directory(path) => schedule.server == self.node || path.join("config").exists(),
            SnapshotLocation::S3(_) => true,
        };
        let next = match self.has_peers() {
            false => timing::next(schedule, state, now())?,
            true if state.server != self.node && state.running_since(now()).is_some() => return None,
            true => timing::next_on(&self.node, schedule, state, now())?,
        };
        // The directory may be a network mount that hangs, so it is only looked at when it is needed.
        if next <= now() && self.has_peers() && !has_repository() {
            return None;
        }
        Some(if schedule.since <= self.started { next.max(self.started + START_DELAY) } else { next })
    }

    /// Changes the state of a schedule, unless that was set again meanwhile.
    async fn update(
        &self,
        name: &str,
        schedules: &Schedules,
        change: &(dyn Fn(&mut ScheduleState) + Sync),
    ) -> Result<Record> {
        let change = |record: &mut Record| {
            if let Some(state) =
                record.schedules.get_mut(name).filter(|state| state.since == schedules[name].since)
            {
                change(state);
                state.deadline = timing::deadline(&schedules[name], state.taken);
            }
        };
        record::update(&self.api, &change).await
    }

    async fn back_up(&self, name: &str, schedules: &Schedules, seen: &ScheduleState) -> Result<()> {
        let begun = now();
        let is_own = |state: &ScheduleState| {
            state.server == self.node && state.running.is_some_and(|(time, _)| time == begun)
        };
        let claim = |state: &mut ScheduleState| {
            if state == seen {
                (state.server, state.running) = (self.node.clone(), Some((begun, begun)));
            }
        };
        if !self.update(name, schedules, &claim).await?.schedules.get(name).is_some_and(is_own) {
            return Ok(());
        }
        if let Err(error) = storage::keep_copy(&self.data_dir, schedules, true) {
            tracing::warn!(error = format_error(&error), "failed to store the copy of the backup schedule");
        }
        let renew = |state: &mut ScheduleState| {
            if is_own(state) {
                state.running = Some((begun, now()));
            }
        };
        let heartbeat = async {
            loop {
                tokio::time::sleep(PERIOD).await;
                // If the claim lapses, another server makes a second backup.
                let _ = self.update(name, schedules, &renew).await;
            }
        };
        let error = tokio::select! {
            result = run_process(name, &self.data_dir) => result.err().map(|error| format_error(&error)),
            () = heartbeat => unreachable!("it never ends"),
        };
        if let Some(error) = &error {
            tracing::error!(error, "failed to make a scheduled backup");
        }
        let end = |state: &mut ScheduleState| {
            state.taken = if error.is_none() { Some(begun) } else { state.taken };
            if is_own(state) {
                (state.tried, state.error, state.running) = (Some(now()), error.clone(), None);
            }
        };
        self.update(name, schedules, &end).await.map(drop)
    }
}

/// A partial backup counts as made: the cluster has its record, and a node may be down for long.
async fn run_process(name: &str, data_dir: &Path) -> Result<()> {
    let mut command = tokio::process::Command::new("/proc/self/exe");
    command.arg0("isopod").args(["backup", "run-schedule", "--name", name, "--data-dir"]).arg(data_dir);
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
