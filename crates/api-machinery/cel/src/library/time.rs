//! Parsing, formatting and calendar arithmetic of timestamps and durations.
//!
//! Matches Go's `time` as far as cel-go uses it.

use std::fmt::Write as _;

use isopod_api::duration::parse_nanos;
use jiff::tz::TimeZone;

pub(crate) const SECOND: i64 = 1_000_000_000;
const DAY: i64 = 86_400;
/// The range of valid timestamps in Unix seconds: years 1 to 9999.
const RANGE: std::ops::RangeInclusive<i64> = -62_135_596_800..=253_402_300_799;

/// A point in time, with the offset from UTC that it was written with.
#[derive(Clone, Copy, Debug)]
pub struct Time {
    pub(crate) second: i64,
    pub(crate) nano: i32,
    pub(crate) offset: i32,
}

impl PartialEq for Time {
    fn eq(&self, other: &Time) -> bool {
        (self.second, self.nano) == (other.second, other.nano)
    }
}

/// The calendar fields of a time at some UTC offset.
pub(super) struct Civil {
    pub(super) year: i64,
    /// From 1.
    pub(super) month: i64,
    /// From 1.
    pub(super) day: i64,
    pub(super) day_of_year: i64,
    pub(super) day_of_week: i64,
    pub(super) second_of_day: i64,
}

/// Days since 1970 of a date; the algorithm counts years from March, so that leap days come last.
fn days(year: i64, month: i64, day: i64) -> i64 {
    let year = if month <= 2 { year - 1 } else { year };
    let era = year.div_euclid(400);
    let of_era = year.rem_euclid(400);
    let of_year = (153 * ((month + 9) % 12) + 2) / 5 + day - 1;
    era * 146_097 + of_era * 365 + of_era / 4 - of_era / 100 + of_year - 719_468
}

fn month_length(year: i64, month: i64) -> i64 {
    match month {
        2 if year % 4 == 0 && (year % 100 != 0 || year % 400 == 0) => 29,
        2 => 28,
        4 | 6 | 9 | 11 => 30,
        _ => 31,
    }
}

impl Time {
    /// A time from Unix seconds; `None` if it is out of range.
    pub(crate) fn at(second: i64, nano: i32, offset: i32) -> Option<Time> {
        RANGE.contains(&second).then_some(Time { second, nano, offset })
    }

    /// Whether it is Go's zero time.
    pub(super) fn is_first(self) -> bool {
        self.second == *RANGE.start() && self.nano == 0
    }

    pub(super) fn civil(self, offset: i64) -> Civil {
        let local = self.second + offset;
        let day_number = local.div_euclid(DAY);
        let shifted = day_number + 719_468;
        let era = shifted.div_euclid(146_097);
        let of_era = shifted.rem_euclid(146_097);
        let year_of_era = (of_era - of_era / 1460 + of_era / 36_524 - of_era / 146_096) / 365;
        let of_year = of_era - (365 * year_of_era + year_of_era / 4 - year_of_era / 100);
        let month = (5 * of_year + 2) / 153;
        let day = of_year - (153 * month + 2) / 5 + 1;
        let month = if month < 10 { month + 3 } else { month - 9 };
        let year = year_of_era + era * 400 + i64::from(month <= 2);
        Civil {
            year,
            month,
            day,
            day_of_year: day_number - days(year, 1, 1),
            day_of_week: (day_number + 4).rem_euclid(7),
            second_of_day: local.rem_euclid(DAY),
        }
    }

    pub(super) fn plus(self, nanos: i64) -> Option<Time> {
        let total = i64::from(self.nano) + nanos % SECOND;
        let second = self.second.checked_add(nanos / SECOND)?.checked_add(total.div_euclid(SECOND))?;
        Time::at(second, total.rem_euclid(SECOND) as i32, self.offset)
    }

    pub(super) fn minus(self, other: Time) -> Option<i64> {
        let seconds = self.second.checked_sub(other.second)?.checked_mul(SECOND)?;
        seconds.checked_add(i64::from(self.nano - other.nano))
    }

    /// Formats as RFC 3339, without trailing zeros in the fraction.
    pub(crate) fn text(self) -> String {
        let civil = self.civil(i64::from(self.offset));
        let of_day = civil.second_of_day;
        let (hour, minute, second) = (of_day / 3600, of_day / 60 % 60, of_day % 60);
        let mut text = format!(
            "{:04}-{:02}-{:02}T{hour:02}:{minute:02}:{second:02}",
            civil.year, civil.month, civil.day
        );
        if self.nano > 0 {
            let digits = format!("{:09}", self.nano);
            let _ = write!(text, ".{}", digits.trim_end_matches('0'));
        }
        match self.offset {
            0 => text.push('Z'),
            offset => {
                let sign = if offset < 0 { '-' } else { '+' };
                let minutes = offset.abs() / 60;
                let _ = write!(text, "{sign}{:02}:{:02}", minutes / 60, minutes % 60);
            }
        }
        text
    }
}

fn digits(text: &str, from: usize, count: usize) -> Option<i64> {
    let part = text.get(from..from + count)?;
    part.bytes().all(|byte| byte.is_ascii_digit()).then(|| part.parse().ok())?
}

/// Parses a date of the form `2006-01-02` as midnight UTC.
pub(crate) fn parse_date(text: &str) -> Option<Time> {
    let (year, month, day) = (digits(text, 0, 4)?, digits(text, 5, 2)?, digits(text, 8, 2)?);
    let separated = text.len() == 10 && text.as_bytes()[4] == b'-' && text.as_bytes()[7] == b'-';
    let is_date = (1..=12).contains(&month) && (1..=month_length(year, month)).contains(&day);
    (separated && is_date).then(|| Time::at(days(year, month, day) * DAY, 0, 0))?
}

/// Parses an RFC 3339 timestamp.
pub(crate) fn parse_timestamp(text: &str) -> Option<Time> {
    let date = parse_date(text.get(..10)?)?;
    let (hour, minute, second) = (digits(text, 11, 2)?, digits(text, 14, 2)?, digits(text, 17, 2)?);
    let bytes = text.as_bytes();
    if bytes[10] != b'T' || bytes[13] != b':' || bytes[16] != b':' || hour > 23 || minute > 59 || second > 59
    {
        return None;
    }
    let mut rest = text.get(19..)?;
    let mut nano = 0;
    if let Some(fraction) = rest.strip_prefix(['.', ',']) {
        let count = fraction.bytes().take_while(u8::is_ascii_digit).count();
        let kept = count.min(9);
        nano = digits(fraction, 0, kept).filter(|_| count > 0)? * 10_i64.pow(9 - kept as u32);
        rest = &fraction[count..];
    }
    let offset = match rest {
        "Z" => 0,
        _ => {
            let sign = if rest.starts_with('-') { -1 } else { 1 };
            let (hours, minutes) = (digits(rest, 1, 2)?, digits(rest, 4, 2)?);
            let is_offset = rest.len() == 6 && rest.starts_with(['+', '-']) && rest.as_bytes()[3] == b':';
            (is_offset && hours <= 24 && minutes < 60).then_some(sign * (hours * 3600 + minutes * 60))?
        }
    };
    Time::at(date.second + hour * 3600 + minute * 60 + second - offset, nano as i32, offset as i32)
}

/// Parses the OpenAPI format `duration`: a Go duration, or `3 days`.
pub(crate) fn parse_loose_duration(text: &str) -> Option<i64> {
    parse_nanos(text).ok().or_else(|| {
        let text = text.to_lowercase();
        let mut rest = text.trim_start_matches(|c: char| !c.is_ascii_digit());
        let mut total: i64 = 0;
        while !rest.is_empty() {
            let count = rest.bytes().take_while(u8::is_ascii_digit).count();
            let number: i64 = rest[..count].parse().ok()?;
            let unit = rest[count..].trim_start();
            let length = unit.find(|c: char| !c.is_alphabetic()).unwrap_or(unit.len());
            let size = match &unit[..length] {
                word if word.starts_with("ns") || word.starts_with("nano") => 1,
                word if word.starts_with("us") || word.starts_with("µs") || word.starts_with("micro") => {
                    1_000
                }
                word if word.starts_with("ms") || word.starts_with("milli") => 1_000_000,
                word if word.starts_with('s') => SECOND,
                word if word.starts_with('m') => 60 * SECOND,
                word if word.starts_with('h') => 3600 * SECOND,
                word if word.starts_with('d') => DAY * SECOND,
                word if word.starts_with('w') => 7 * DAY * SECOND,
                _ => return None,
            };
            total = total.checked_add(number.checked_mul(size)?)?;
            rest = unit[length..].trim_start_matches(|c: char| !c.is_ascii_digit());
        }
        Some(total)
    })
}

/// Formats a duration in seconds.
pub(crate) fn duration_text(nanos: i64) -> String {
    let seconds = (nanos / SECOND) as f64 + (nanos % SECOND) as f64 / 1e9;
    format!("{seconds}s")
}

/// Why a time zone argument is invalid.
#[derive(Debug, thiserror::Error)]
pub(super) enum ZoneError {
    #[error("strconv.Atoi: parsing {0:?}: invalid syntax")]
    Offset(String),
    #[error("unknown time zone {0}")]
    Unknown(String),
}

/// Seconds by which a time zone is ahead of UTC at a time: `01:00`, `-08:00` or a name.
pub(super) fn offset(zone: &str, at: Time) -> Result<i64, ZoneError> {
    if let Some((hours, minutes)) = zone.split_once(':') {
        let number = |text: &str| {
            let parsed = text.parse::<i64>().ok().filter(|number| number.abs() <= 24 * 60);
            parsed.ok_or_else(|| ZoneError::Offset(text.to_owned()))
        };
        let (hours, minutes) = (number(hours)?, number(minutes)?);
        let minutes = if zone.starts_with('-') { hours * 60 - minutes } else { hours * 60 + minutes };
        return Ok(minutes * 60);
    }
    if matches!(zone, "" | "UTC") {
        return Ok(0);
    }
    let found = TimeZone::get(zone).map_err(|_| ZoneError::Unknown(zone.to_owned()))?;
    let at = jiff::Timestamp::from_second(at.second).unwrap_or(jiff::Timestamp::MAX);
    Ok(i64::from(found.to_offset(at).seconds()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timestamps_round_trip_and_invalid_ones_are_refused() {
        for (text, written) in [
            ("2011-08-18T19:03:37.010000000+01:00", "2011-08-18T19:03:37.01+01:00"),
            ("2024-02-29T00:00:00Z", "2024-02-29T00:00:00Z"),
            ("0001-01-01T00:00:00Z", "0001-01-01T00:00:00Z"),
            ("9999-12-31T23:59:59.999999999Z", "9999-12-31T23:59:59.999999999Z"),
        ] {
            assert_eq!(parse_timestamp(text).expect(text).text(), written);
        }
        for text in
            ["2023-02-29T00:00:00Z", "2023-02-28", "2023-02-28T24:00:00Z", "2023-02-28T00:00:00", "", "é"]
        {
            assert!(parse_timestamp(text).is_none(), "{text}");
        }
        let civil = parse_timestamp("2024-03-01T12:00:00Z").expect("a time").civil(0);
        assert_eq!((civil.day_of_year, civil.day_of_week, civil.second_of_day), (60, 5, 43_200));
    }

    #[test]
    fn durations_parse_and_format_as_seconds() {
        for (text, nanos) in [
            ("1h2m3s4ms", Some(3_723_004_000_000)),
            ("-1.5s", Some(-1_500_000_000)),
            ("0", Some(0)),
            (".5s", Some(500_000_000)),
            ("3723.004s", Some(3_723_004_000_000)),
            ("", None),
            ("1", None),
            ("s", None),
            ("9223372037s", None),
            ("1x", None),
        ] {
            assert_eq!(parse_nanos(text).ok(), nanos, "{text}");
        }
        assert_eq!(parse_loose_duration("3 days"), Some(3 * DAY * SECOND));
        assert_eq!(duration_text(6_347_000_000_000), "6347s");
        assert_eq!(duration_text(2), "0.000000002s");
    }
}
