//! Computes when the next scheduled snapshot is due. Does no IO; `scheduler.rs` runs the schedule.

use crate::error::{Error, refused};
use crate::keys::Protection;
use crate::place::SnapshotLocation;
use isopod_api::duration;
use isopod_rules::cron::Schedule as Cron;
use jiff::Timestamp;
use jiff::tz::TimeZone;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// Shortest interval: each snapshot is the whole store.
const INTERVAL_MIN: Duration = Duration::from_secs(60);
/// Delay before retrying a failed snapshot, unless the next regular one is sooner.
const RETRY: Duration = Duration::from_secs(600);
/// Snapshots of a schedule have this label.
pub(crate) const LABEL: &str = "scheduled";

/// A schedule of recurring snapshots.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Schedule {
    /// An interval such as `6h`, or a cron schedule in UTC.
    pub every: String,
    /// The number of snapshots to retain; at least one.
    pub keep: usize,
    /// Where the snapshots are stored.
    pub place: SnapshotLocation,
    /// How the cluster's keys are stored in the snapshots.
    pub protection: Protection,
}

/// The latest results of a schedule.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ScheduleStatus {
    /// When a snapshot was last tried.
    pub tried: Option<Timestamp>,
    /// When one was last taken.
    pub taken: Option<Timestamp>,
    /// Its name.
    pub name: Option<String>,
    /// Why the last try failed, if it did.
    pub error: Option<String>,
}

enum Recurrence {
    Interval(Duration),
    Cron(Cron),
}

fn parse(text: &str) -> Result<Recurrence, Error> {
    if let Ok(interval) = duration::parse(text) {
        if interval < INTERVAL_MIN {
            return refused("--every: the interval must be at least 1m");
        }
        return Ok(Recurrence::Interval(interval));
    }
    match Cron::parse_crontab(text) {
        Ok(cron) => Ok(Recurrence::Cron(cron)),
        Err(error) => refused(format!(
            "--every: {text:?} is neither a duration such as 6h nor a cron schedule such as \"0 */6 * * *\": {error}"
        )),
    }
}

impl Schedule {
    /// Validates the schedule.
    ///
    /// # Errors
    /// The error names the invalid flag.
    pub fn check(&self) -> Result<(), Error> {
        Self::check_flags(&self.every, self.keep)
    }

    /// Validates the values of `--every` and `--keep`.
    ///
    /// # Errors
    /// The error names the invalid flag.
    pub fn check_flags(every: &str, keep: usize) -> Result<(), Error> {
        parse(every)?;
        if keep == 0 {
            return refused("--keep: must be at least 1");
        }
        Ok(())
    }

    /// When the next snapshot is due, possibly in the past; `None` if never. `since` is when the schedule started
    /// running.
    ///
    /// An interval counts from the last snapshot, across restarts, and starts with a snapshot. A cron time that was
    /// missed while the server was down is caught up once.
    pub(crate) fn next(&self, last: &ScheduleStatus, since: Timestamp, now: Timestamp) -> Option<Timestamp> {
        last.next(&self.every, since, now)
    }
}

impl ScheduleStatus {
    /// When the next run of a schedule with these results is due, by the rules of snapshots.
    #[must_use]
    pub fn next(&self, every: &str, since: Timestamp, now: Timestamp) -> Option<Timestamp> {
        // The clock may have been set back.
        let past = |time: Option<Timestamp>| time.filter(|time| *time <= now);
        let regular = match parse(every).ok()? {
            Recurrence::Interval(interval) => {
                past(self.taken).map_or(Some(since), |taken| taken.checked_add(interval).ok())
            }
            Recurrence::Cron(cron) => cron.next(past(self.tried).unwrap_or(since), &TimeZone::UTC),
        };
        let again = match (&self.error, past(self.tried)) {
            (Some(_), Some(tried)) => tried.checked_add(RETRY).ok(),
            _ => None,
        };
        match (regular, again, &self.error) {
            // It was already due before the failure: wait for the retry delay.
            (Some(regular), Some(again), Some(_))
                if past(self.tried).is_some_and(|tried| regular <= tried) =>
            {
                Some(again)
            }
            (Some(regular), Some(again), _) => Some(regular.min(again)),
            (regular, again, _) => regular.or(again),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn schedule(every: &str) -> Schedule {
        let place = SnapshotLocation::Directory("/snapshots".into());
        Schedule { every: every.into(), keep: 5, place, protection: Protection::Plain }
    }

    fn at(text: &str) -> Timestamp {
        format!("2026-11-25T{text}:00Z").parse().expect("a time")
    }

    fn check(every: &str, last: &ScheduleStatus, since: &str, now: &str, want: &str) {
        let next = schedule(every).next(last, at(since), at(now)).expect("some time");
        assert_eq!(next, at(want), "{every} {last:?}");
    }

    #[test]
    fn intervals_count_from_the_last_snapshot() {
        let none = ScheduleStatus::default();
        check("6h", &none, "10:00", "10:05", "10:00");
        let last = ScheduleStatus {
            tried: Some(at("08:00")),
            taken: Some(at("08:00")),
            ..ScheduleStatus::default()
        };
        check("6h", &last, "10:00", "10:00", "14:00");
        check("1h", &last, "10:00", "10:00", "09:00");
        // The clock was set back.
        check("6h", &last, "07:00", "07:30", "07:00");
    }

    #[test]
    fn cron_schedules_are_due_at_the_next_or_missed_time() {
        let none = ScheduleStatus::default();
        check("0 */6 * * *", &none, "10:00", "10:05", "12:00");
        let last = ScheduleStatus {
            tried: Some(at("06:00")),
            taken: Some(at("06:00")),
            ..ScheduleStatus::default()
        };
        check("0 */6 * * *", &last, "10:00", "10:05", "12:00");
        check("0 */6 * * *", &last, "13:00", "13:05", "12:00");
        check("@hourly", &last, "06:30", "06:30", "07:00");
    }

    #[test]
    fn failed_snapshots_are_retried() {
        let failed = ScheduleStatus {
            tried: Some(at("08:00")),
            error: Some("no space".into()),
            ..ScheduleStatus::default()
        };
        check("6h", &failed, "07:00", "08:01", "08:10");
        check("0 */6 * * *", &failed, "07:00", "08:01", "08:10");
        let taken = ScheduleStatus { taken: Some(at("02:00")), ..failed.clone() };
        check("6h", &taken, "01:00", "08:01", "08:10");
        // Unless the next regular one comes sooner.
        let soon = ScheduleStatus { tried: Some(at("08:58")), ..failed };
        check("@hourly", &soon, "07:00", "08:59", "09:00");
    }

    #[test]
    fn invalid_schedules_are_refused() {
        for bad in ["", "6", "1s", "* * * *", "61 * * * *", "daily"] {
            let error = schedule(bad).check().expect_err(bad);
            assert!(error.to_string().contains("--every"), "{error}");
        }
        Schedule { keep: 0, ..schedule("6h") }.check().expect_err("none stays");
        schedule("0 3 * * 7").check().expect("7 is Sunday");
        schedule("@daily").check().expect("fine");
        schedule("1h30m").check().expect("fine");
    }

    #[test]
    fn a_schedule_round_trips_through_json() {
        let schedule = schedule("6h");
        let text = serde_json::to_string(&schedule).expect("written");
        assert_eq!(serde_json::from_str::<Schedule>(&text).expect("read"), schedule);
    }
}
