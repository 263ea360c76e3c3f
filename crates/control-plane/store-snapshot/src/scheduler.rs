//! Runs this server's snapshot schedule. Each server has its own schedule and snapshots, so losing one server and its
//! disk leaves those of the others.

use crate::error::{self, Error, refused};
use crate::keys::Protection;
use crate::name::Name;
use crate::place::{SnapshotLocation, default_directory};
use crate::prune::Pruner;
use crate::schedule::{LABEL, Schedule, ScheduleStatus};
use crate::take::{self, Source};
use isopod_client::{Clock, SystemClock};
use jiff::Timestamp;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

/// File in the data directory with the schedule that was set by command.
const SCHEDULE: &str = "snapshot-schedule.json";
/// File in the data directory with the schedule's latest results.
const LAST: &str = "snapshot-last.json";
/// File in the data directory with the time at which the default schedule began, or `null` once a command has ended it.
/// It names no directory, so that the schedule follows a data directory that is moved or copied.
const DEFAULT: &str = "snapshot-default.json";
/// The interval of the default schedule, as in k3s.
pub const DEFAULT_EVERY: &str = "12h";
/// The number of snapshots that a schedule keeps by default, as in k3s.
pub const DEFAULT_KEEP: usize = 5;
/// Maximum sleep before the clock is read again, since it may have been changed.
const SLEEP_MAX: Duration = Duration::from_secs(60);

isopod_metrics::metrics! {
    target = Etcd;
    SNAPSHOTS: IntCounterVec =
        Unrated("isopod_scheduled_snapshots_total", "Scheduled snapshots, by whether they were taken.", ["result"]);
    LAST_TAKEN: IntGauge = Unrated(
        "isopod_scheduled_snapshot_last_success_timestamp_seconds",
        "When a scheduled snapshot was last taken; 0 if never.");
}

/// This server's schedule and its status, as shown by `isopod snapshot list`.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Report {
    /// The schedule, if there is one.
    pub schedule: Option<Schedule>,
    /// Whether the schedule comes from the server's flags, in which case commands cannot change it.
    pub by_flags: bool,
    /// When the next snapshot is due.
    pub next: Option<Timestamp>,
    /// The latest results.
    pub last: ScheduleStatus,
}

struct State {
    schedule: Option<Schedule>,
    last: ScheduleStatus,
    since: Timestamp,
    /// When the schedule began, if it is the default one.
    default_since: Option<Timestamp>,
}

impl State {
    /// The default schedule does not begin with a snapshot, which would delay the first start to save an empty cluster.
    fn next(&self, now: Timestamp) -> Option<Timestamp> {
        let last = ScheduleStatus { taken: self.last.taken.or(self.default_since), ..self.last.clone() };
        self.schedule.as_ref()?.next(&last, self.since, now)
    }
}

/// Runs the snapshot schedule.
pub struct Scheduler {
    data_dir: PathBuf,
    source: Source,
    by_flags: bool,
    state: Mutex<State>,
    changed: Notify,
    pruner: tokio::sync::Mutex<Pruner>,
}

fn read<T: serde::de::DeserializeOwned>(path: &Path) -> Result<Option<T>, Error> {
    match std::fs::read(path) {
        Ok(text) => {
            let read = serde_json::from_slice(&text);
            read.map_err(error::text(path.display().to_string())).map(Some)
        }
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error::file("read", path)(error)),
    }
}

fn write<T: Serialize>(path: &Path, value: &T) -> Result<(), Error> {
    let text = serde_json::to_vec_pretty(value).map_err(error::text(path.display().to_string()))?;
    Ok(isopod_pki::write_private(path, &text)?)
}

/// Gives a new server the default schedule, unless a command has ended it.
///
/// # Errors
/// The data directory cannot be written.
pub fn begin_default_schedule(data_dir: &Path) -> Result<(), Error> {
    let path = data_dir.join(DEFAULT);
    if path.exists() { Ok(()) } else { write(&path, &Some(SystemClock.now())) }
}

/// When the default schedule began, if it is in effect. If that is lost, it begins again: a snapshot too many does no harm.
fn default_since(data_dir: &Path) -> Option<Timestamp> {
    let path = data_dir.join(DEFAULT);
    read(&path).map(Option::flatten).unwrap_or_else(|error| {
        warn!(
            error = error.report(),
            "failed to read the start time of the default snapshot schedule, restarting the schedule"
        );
        let now = Some(SystemClock.now());
        // Otherwise it begins again at the next start too.
        let _ = write(&path, &now);
        now
    })
}

impl Scheduler {
    /// Uses the schedule from the flags, else the one stored by `isopod snapshot schedule`, else the default one if it
    /// [has begun](begin_default_schedule) and the server `allows_default`.
    ///
    /// A stored schedule that cannot be read is left as it is, and [reported](Self::report) as the last error.
    #[must_use]
    pub fn new(data_dir: &Path, source: Source, flags: Option<Schedule>, allows_default: bool) -> Self {
        let by_flags = flags.is_some();
        let stored = flags.map_or_else(|| read(&data_dir.join(SCHEDULE)), |schedule| Ok(Some(schedule)));
        let default_since = match stored {
            Ok(None) if allows_default => default_since(data_dir),
            _ => None,
        };
        let unreadable = stored.as_ref().err().map(|error| {
            format!("{}: set the schedule again with `isopod snapshot schedule`", error.report())
        });
        let schedule = stored.ok().flatten();
        let schedule = schedule.or(default_since.map(|_| Schedule {
            every: DEFAULT_EVERY.to_owned(),
            keep: DEFAULT_KEEP,
            place: SnapshotLocation::Directory(default_directory(data_dir)),
            protection: Protection::Plain,
        }));
        // It only affects when the next snapshot is due, so a read error is ignored.
        let mut last: ScheduleStatus = read(&data_dir.join(LAST)).unwrap_or_default().unwrap_or_default();
        if let Some(error) = &unreadable {
            tracing::error!("no snapshots are scheduled: {error}");
        }
        if schedule.is_none() {
            last.error = unreadable;
        }
        LAST_TAKEN.set(last.taken.map_or(0, Timestamp::as_second));
        for result in ["success", "failure"] {
            SNAPSHOTS.with_label_values(&[result]);
        }
        Scheduler {
            data_dir: data_dir.to_owned(),
            source,
            by_flags,
            state: Mutex::new(State { schedule, last, since: SystemClock.now(), default_since }),
            changed: Notify::new(),
            pruner: Pruner::new(data_dir).into(),
        }
    }

    /// The store that snapshots are taken of.
    pub(crate) fn source(&self) -> &Source {
        &self.source
    }

    /// The schedule and its status.
    #[must_use]
    pub fn report(&self) -> Report {
        let state = self.state.lock();
        let now = SystemClock.now();
        Report {
            schedule: state.schedule.clone(),
            by_flags: self.by_flags,
            next: state.next(now),
            last: state.last.clone(),
        }
    }

    /// Replaces or removes the schedule, and persists the change.
    ///
    /// # Errors
    /// The schedule is invalid or cannot be written, or the server's flags define one.
    pub fn set(&self, schedule: Option<Schedule>) -> Result<(), Error> {
        if self.by_flags {
            return refused("the server was started with --snapshot-schedule: change that flag instead");
        }
        let path = self.data_dir.join(SCHEDULE);
        match &schedule {
            Some(schedule) => {
                schedule.check()?;
                write(&path, schedule)?;
            }
            None => match std::fs::remove_file(&path) {
                Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
                    return Err(error::file("remove", &path)(error));
                }
                _ => {}
            },
        }
        write(&self.data_dir.join(DEFAULT), &None::<Timestamp>)?;
        let mut state = self.state.lock();
        *state = State {
            schedule,
            last: ScheduleStatus::default(),
            since: SystemClock.now(),
            default_since: None,
        };
        drop(state);
        self.changed.notify_one();
        Ok(())
    }

    /// Takes snapshots when they are due.
    pub async fn run(&self, shutdown: &CancellationToken) {
        loop {
            let wait = {
                let state = self.state.lock();
                let now = SystemClock.now();
                state.next(now).map(|next| Duration::try_from(next.duration_since(now)).unwrap_or_default())
            };
            match wait {
                Some(Duration::ZERO) => {
                    tokio::select! {
                        () = shutdown.cancelled() => return,
                        () = self.once() => {}
                    }
                }
                // A server without a schedule does not wake for it.
                None => {
                    tokio::select! {
                        () = shutdown.cancelled() => return,
                        () = self.changed.notified() => {}
                    }
                }
                Some(wait) => {
                    tokio::select! {
                        () = shutdown.cancelled() => return,
                        () = self.changed.notified() => {}
                        () = tokio::time::sleep(wait.min(SLEEP_MAX)) => {}
                    }
                }
            }
        }
    }

    async fn once(&self) {
        let Some(schedule) = self.state.lock().schedule.clone() else { return };
        let outcome = self.take(&schedule).await;
        let now = SystemClock.now();
        let result = if outcome.is_ok() { "success" } else { "failure" };
        SNAPSHOTS.with_label_values(&[result]).inc();
        let mut state = self.state.lock();
        if state.schedule.as_ref() != Some(&schedule) {
            // The schedule was replaced meanwhile, so this result no longer applies.
            return;
        }
        state.last.tried = Some(now);
        match outcome {
            Ok(name) => {
                LAST_TAKEN.set(now.as_second());
                state.last =
                    ScheduleStatus { taken: Some(now), tried: Some(now), name: Some(name), error: None };
            }
            Err(failure) => {
                let failure = failure.report();
                tracing::error!(place = %schedule.place, "failed to take a scheduled snapshot: {failure}");
                state.last.error = Some(failure);
            }
        }
        let last = state.last.clone();
        drop(state);
        // Without it the next one after a restart comes early.
        if let Err(failure) = write(&self.data_dir.join(LAST), &last) {
            warn!(error = failure.report(), "failed to record the result of the scheduled snapshot");
        }
    }

    /// Takes a snapshot and prunes old ones.
    async fn take(&self, schedule: &Schedule) -> Result<String, Error> {
        let begun = self.source.begin(&schedule.protection).await?;
        let taken = take::finish(begun, LABEL, &schedule.place, &self.data_dir).await?;
        if taken.stale {
            warn!(name = %taken.name, "failed to reach etcd quorum: the snapshot may lack the latest writes");
        }
        info!(name = %taken.name, bytes = taken.bytes, place = %schedule.place, "snapshot taken");
        let node = &self.source.owner.node;
        let own = |name: &Name| name.label == LABEL && name.node == *node;
        let pruned = self.pruner.lock().await.prune(&schedule.place, schedule.keep, own).await;
        let pruned =
            pruned.map_err(|error| Error::Old { name: taken.name.to_string(), source: Box::new(error) })?;
        for file in pruned.damaged {
            warn!(file, place = %schedule.place, "a snapshot is damaged, and an older one is kept in its place");
        }
        Ok(taken.name.to_string())
    }
}
