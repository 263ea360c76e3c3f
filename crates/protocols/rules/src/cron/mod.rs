//! Cron schedules: five fields, a descriptor such as `@hourly`, or `@every DURATION`.
//!
//! Syntax and semantics follow robfig/cron, the library that upstream uses. If both day of month and day of week are
//! restricted, either may match. A local time that a daylight saving change skips never fires; one that occurs twice
//! fires twice. The caller supplies the time; only a `TZ=` or `CRON_TZ=` prefix consults the time zone database.

mod error;
mod parse;

use std::time::Duration;

use jiff::civil::{Date, DateTime};
use jiff::tz::{AmbiguousOffset, TimeZone};
use jiff::{Timestamp, ToSpan};

pub use error::ParseError;

/// How far ahead [`Schedule::next`] searches: five years, like upstream.
const SEARCH_DAYS: i32 = 5 * 366;

/// A parsed schedule.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Schedule {
    rule: Rule,
    /// The zone of a `TZ=` or `CRON_TZ=` prefix, which overrides the caller's.
    zone: Option<TimeZone>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Rule {
    /// Fires when the local time matches.
    Fields(Fields),
    /// Fires at a constant interval.
    Every(Duration),
}

/// Bit sets of the five fields.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Fields {
    minute: u64,
    hour: u64,
    day: u64,
    month: u64,
    weekday: u64,
    /// Both `day` and `weekday` are restricted, so matching one of them is enough.
    either_day: bool,
}

impl Schedule {
    /// The first scheduled time after `after`, or `None` if there is none within five years.
    pub fn next(&self, after: Timestamp, zone: &TimeZone) -> Option<Timestamp> {
        let zone = self.zone.as_ref().unwrap_or(zone);
        match &self.rule {
            Rule::Every(interval) => {
                let whole = Timestamp::from_second(after.as_second()).ok()?;
                whole.checked_add(*interval).ok()
            }
            Rule::Fields(fields) => {
                let start = zone.to_datetime(after);
                let mut date = start.date();
                for _ in 0..SEARCH_DAYS {
                    if fields.on(date) {
                        let hit = fields.instants(date, zone).filter(|at| *at > after).min();
                        if hit.is_some() {
                            return hit;
                        }
                    }
                    date = date.checked_add(1.day()).ok()?;
                }
                None
            }
        }
    }

    /// The last scheduled time at or before `now` and after `earliest`.
    pub fn latest(&self, earliest: Timestamp, now: Timestamp, zone: &TimeZone) -> Option<Timestamp> {
        let zone = self.zone.as_ref().unwrap_or(zone);
        match &self.rule {
            Rule::Every(interval) => {
                let step = i64::try_from(interval.as_secs()).ok().filter(|step| *step > 0)?;
                let count = (now.as_second() - earliest.as_second()) / step;
                (count > 0)
                    .then(|| Timestamp::from_second(earliest.as_second() + count * step).ok())
                    .flatten()
            }
            Rule::Fields(fields) => {
                let mut date = zone.to_datetime(now).date();
                let first = zone.to_datetime(earliest).date();
                while date >= first {
                    if fields.on(date)
                        && let Some(at) = fields.instants(date, zone).filter(|at| *at <= now).max()
                    {
                        return (at > earliest).then_some(at);
                    }
                    date = date.checked_sub(1.day()).ok()?;
                }
                None
            }
        }
    }
}

/// The instants at which the clocks of a zone show this time: none, one or two.
fn resolve(at: DateTime, zone: &TimeZone) -> impl Iterator<Item = Timestamp> + use<> {
    let offsets = match zone.to_ambiguous_timestamp(at).offset() {
        AmbiguousOffset::Unambiguous { offset } => [Some(offset), None],
        AmbiguousOffset::Fold { before, after } => [Some(before), Some(after)],
        AmbiguousOffset::Gap { .. } => [None, None],
    };
    offsets.into_iter().flatten().filter_map(move |offset| offset.to_timestamp(at).ok())
}

impl Fields {
    fn on(&self, date: Date) -> bool {
        let bit = |set: u64, at: i8| set >> at & 1 == 1;
        if !bit(self.month, date.month()) {
            return false;
        }
        let day = bit(self.day, date.day());
        let weekday = bit(self.weekday, date.weekday().to_sunday_zero_offset());
        if self.either_day { day || weekday } else { day && weekday }
    }

    /// The scheduled instants of a day; not in order if the clocks go back.
    fn instants(&self, date: Date, zone: &TimeZone) -> impl Iterator<Item = Timestamp> {
        self.times(date).flat_map(move |at| resolve(at, zone))
    }

    fn times(&self, date: Date) -> impl Iterator<Item = DateTime> + '_ {
        (0..24i8).filter(|hour| self.hour >> hour & 1 == 1).flat_map(move |hour| {
            (0..60i8)
                .filter(|minute| self.minute >> minute & 1 == 1)
                .map(move |minute| date.at(hour, minute, 0, 0))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn next(schedule: &str, after: &str, zone: &TimeZone) -> String {
        let schedule = Schedule::parse(schedule).unwrap();
        schedule.next(after.parse().unwrap(), zone).map_or("never".to_owned(), |at| at.to_string())
    }

    #[test]
    fn next_returns_the_first_matching_time() {
        for (schedule, after, want) in [
            ("*/15 * * * *", "2026-01-01T00:00:00Z", "2026-01-01T00:15:00Z"),
            ("0 9-17/4 * * mon-fri", "2026-01-02T17:00:00Z", "2026-01-05T09:00:00Z"),
            ("30 4 1,15 * 5", "2026-01-03T00:00:00Z", "2026-01-09T04:30:00Z"),
            ("0 0 29 feb *", "2026-01-01T00:00:00Z", "2028-02-29T00:00:00Z"),
            ("0 0 31 2 *", "2026-01-01T00:00:00Z", "never"),
            ("0 0 * * 0", "2026-01-01T00:00:00Z", "2026-01-04T00:00:00Z"),
            ("@hourly", "2026-01-01T00:59:59Z", "2026-01-01T01:00:00Z"),
            ("@every 1h30m", "2026-01-01T00:00:00.5Z", "2026-01-01T01:30:00Z"),
            ("5/20 * * * *", "2026-01-01T00:06:00Z", "2026-01-01T00:25:00Z"),
        ] {
            assert_eq!(next(schedule, after, &TimeZone::UTC), want, "{schedule}");
        }
    }

    #[test]
    fn schedules_handle_daylight_saving_transitions() {
        let zone = TimeZone::posix("CET-1CEST,M3.5.0,M10.5.0/3").unwrap();
        assert_eq!(next("TZ=UTC 30 2 * * *", "2026-03-28T12:00:00Z", &zone), "2026-03-29T02:30:00Z");
        // 02:30 does not exist on 2026-03-29 and exists twice on 2026-10-25.
        assert_eq!(next("30 2 * * *", "2026-03-28T12:00:00Z", &zone), "2026-03-30T00:30:00Z");
        assert_eq!(next("30 2 * * *", "2026-10-24T12:00:00Z", &zone), "2026-10-25T00:30:00Z");
        assert_eq!(next("30 2 * * *", "2026-10-25T00:30:00Z", &zone), "2026-10-25T01:30:00Z");
        assert_eq!(next("30 2 * * *", "2026-10-25T01:30:00Z", &zone), "2026-10-26T01:30:00Z");
        assert_eq!(next("*/5 * * * *", "2026-10-25T00:00:00Z", &zone), "2026-10-25T00:05:00Z");
        assert_eq!(next("*/5 * * * *", "2026-10-25T00:55:00Z", &zone), "2026-10-25T01:00:00Z");
        let now = "2026-10-25T01:07:00Z".parse().unwrap();
        let latest = Schedule::parse("*/5 * * * *").unwrap().latest(Timestamp::UNIX_EPOCH, now, &zone);
        assert_eq!(latest.unwrap().to_string(), "2026-10-25T01:05:00Z");
    }

    #[test]
    fn parse_errors_name_their_cause() {
        for (schedule, want) in [
            ("* * * *", "expected exactly 5 fields, found 4: [* * * *]"),
            ("60 * * * *", "end of range (60) above maximum (59): 60"),
            ("* * 0 * *", "beginning of range (0) below minimum (1): 0"),
            ("*/0 * * * *", "step of range should be a positive number: */0"),
            ("@often", "unrecognized descriptor: @often"),
        ] {
            assert_eq!(Schedule::parse(schedule).unwrap_err().to_string(), want);
        }
    }

    #[test]
    fn latest_equals_the_last_time_reached_by_next() {
        let schedule = Schedule::parse("*/20 3,4 * * *").unwrap();
        let (from, to): (Timestamp, Timestamp) =
            ("2026-01-01T00:00:00Z".parse().unwrap(), "2026-01-02T03:50:00Z".parse().unwrap());
        let (mut at, mut last) = (from, None);
        while let Some(next) = schedule.next(at, &TimeZone::UTC).filter(|next| *next <= to) {
            (at, last) = (next, Some(next));
        }
        assert_eq!(schedule.latest(from, to, &TimeZone::UTC), last);
        assert_eq!(schedule.latest(to, to, &TimeZone::UTC), None);
    }
}
