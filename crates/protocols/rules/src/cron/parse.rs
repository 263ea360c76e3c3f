//! The grammar of cron schedules. Checks run in robfig/cron's order, so the same error is reported first.

use std::time::Duration;

use jiff::tz::TimeZone;

use crate::cron::{Fields, ParseError, Rule, Schedule};

/// The valid values of a field.
#[derive(Clone, Copy)]
struct Bounds {
    min: u64,
    max: u64,
    /// Names for the values from `min` upwards.
    names: &'static [&'static str],
}

const MINUTE: Bounds = Bounds { min: 0, max: 59, names: &[] };
const HOUR: Bounds = Bounds { min: 0, max: 23, names: &[] };
const DAY: Bounds = Bounds { min: 1, max: 31, names: &[] };
const MONTH: Bounds = Bounds {
    min: 1,
    max: 12,
    names: &["jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec"],
};
const WEEKDAY: Bounds = Bounds { min: 0, max: 6, names: &["sun", "mon", "tue", "wed", "thu", "fri", "sat"] };
const CRONTAB_WEEKDAY: Bounds = Bounds { max: 7, ..WEEKDAY };

/// Set in a field's bit set if it has `*` or `?` without a step above 1.
const WILDCARD: u64 = 1 << 63;

impl Schedule {
    /// Parses the schedule of a CronJob, accepting what robfig/cron's `ParseStandard` accepts.
    ///
    /// # Errors
    /// The first syntax or range error, from left to right.
    pub fn parse(text: &str) -> Result<Self, ParseError> {
        if text.is_empty() {
            return Err(ParseError::Empty);
        }
        let (zone, text) = match text.strip_prefix("TZ=").or_else(|| text.strip_prefix("CRON_TZ=")) {
            Some(rest) => {
                let (name, rest) = rest.split_once(' ').ok_or(ParseError::OnlyTimeZone)?;
                (time_zone(name)?, rest.trim())
            }
            None => (None, text),
        };
        Ok(Self { rule: rule(text, WEEKDAY)?, zone })
    }

    /// Parses a schedule that is not part of the Kubernetes API. Unlike [`Schedule::parse`], it ignores surrounding
    /// whitespace, accepts 7 for Sunday as crontab(5) does, and accepts no time zone prefix.
    ///
    /// # Errors
    /// The first syntax or range error, from left to right.
    pub fn parse_crontab(text: &str) -> Result<Self, ParseError> {
        match text.split_whitespace().collect::<Vec<_>>().join(" ").as_str() {
            "" => Err(ParseError::Empty),
            text => Ok(Self { rule: rule(text, CRONTAB_WEEKDAY)?, zone: None }),
        }
    }
}

/// Looks up a zone as Go's `time.LoadLocation` does, case-sensitively. `None` stands for the caller's zone.
fn time_zone(name: &str) -> Result<Option<TimeZone>, ParseError> {
    match name {
        "Local" => Ok(None),
        "" | "UTC" => Ok(Some(TimeZone::UTC)),
        _ => match TimeZone::get(name) {
            Ok(zone) if zone.iana_name() == Some(name) => Ok(Some(zone)),
            _ => Err(ParseError::UnknownTimeZone { name: name.to_owned() }),
        },
    }
}

fn rule(text: &str, weekdays: Bounds) -> Result<Rule, ParseError> {
    if text.starts_with('@') {
        return descriptor(text);
    }
    let fields: Vec<&str> = text.split_whitespace().collect();
    let [minute, hour, day, month, weekday] = fields[..] else {
        return Err(ParseError::FieldCount { fields: fields.into_iter().map(str::to_owned).collect() });
    };
    let (minute, hour) = (field(minute, MINUTE)?, field(hour, HOUR)?);
    let (day, month, weekday) = (field(day, DAY)?, field(month, MONTH)?, field(weekday, weekdays)?);
    let either_day = (day | weekday) & WILDCARD == 0;
    // Where 7 is allowed, it is Sunday too.
    let weekday = weekday | ((weekday >> 7) & 1);
    Ok(Rule::Fields(Fields { minute, hour, day, month, weekday, either_day }))
}

fn descriptor(text: &str) -> Result<Rule, ParseError> {
    let fields = match text {
        "@yearly" | "@annually" => "0 0 1 1 *",
        "@monthly" => "0 0 1 * *",
        "@weekly" => "0 0 * * 0",
        "@daily" | "@midnight" => "0 0 * * *",
        "@hourly" => "0 * * * *",
        _ => {
            let descriptor = text.to_owned();
            let Some(duration) = text.strip_prefix("@every ") else {
                return Err(ParseError::UnknownDescriptor { descriptor });
            };
            let nanos = isopod_api::duration::parse_nanos(duration)
                .map_err(|_| ParseError::InvalidDuration { descriptor })?;
            // Truncated to whole seconds, and at least one even if the duration is negative.
            return Ok(Rule::Every(Duration::from_secs((nanos / 1_000_000_000).max(1).unsigned_abs())));
        }
    };
    rule(fields, WEEKDAY)
}

/// The bit set of a comma-separated list. Empty elements are skipped.
fn field(text: &str, bounds: Bounds) -> Result<u64, ParseError> {
    text.split(',').filter(|term| !term.is_empty()).try_fold(0, |set, term| Ok(set | range(term, bounds)?))
}

/// The bit set of `*`, `?`, `N` or `N-M`, each with an optional `/STEP`.
fn range(text: &str, bounds: Bounds) -> Result<u64, ParseError> {
    let Bounds { min, max, .. } = bounds;
    let term = text.to_owned();
    let (span, step) = text.split_once('/').map_or((text, None), |(span, step)| (span, Some(step)));
    let ends: Vec<&str> = span.split('-').collect();
    // Upstream ignores whatever follows a hyphen after a wildcard.
    let wildcard = matches!(ends[0], "*" | "?");
    let start = if wildcard { min } else { value(ends[0], bounds)? };
    let end = match ends[1..] {
        _ if wildcard => max,
        // `N/STEP` means `N-MAX/STEP`.
        [] if step.is_some() => max,
        [] => start,
        [end] => value(end, bounds)?,
        _ => return Err(ParseError::TooManyHyphens { term }),
    };
    let step = match step {
        Some(step) if step.contains('/') => return Err(ParseError::TooManySlashes { term }),
        Some(step) => number(step)?,
        None => 1,
    };
    if start < min {
        return Err(ParseError::BelowMinimum { start, min, term });
    }
    if end > max {
        return Err(ParseError::AboveMaximum { end, max, term });
    }
    if start > end {
        return Err(ParseError::ReversedRange { start, end, term });
    }
    if step == 0 {
        return Err(ParseError::ZeroStep { term });
    }
    let flag = if wildcard && step == 1 { WILDCARD } else { 0 };
    Ok((start..=end).filter(|at| (at - start).is_multiple_of(step)).fold(flag, |set, at| set | (1 << at)))
}

/// A number, or the name of a month or weekday in any case.
fn value(text: &str, bounds: Bounds) -> Result<u64, ParseError> {
    // Go lowercases U+0130 to a plain "i"; Rust adds a combining dot.
    let lower = text.replace('\u{130}', "i").to_lowercase();
    match bounds.names.iter().zip(bounds.min..).find(|(name, _)| **name == lower) {
        Some((_, value)) => Ok(value),
        None => number(text),
    }
}

/// A non-negative number in the range of Go's `int`.
fn number(text: &str) -> Result<u64, ParseError> {
    let number = text.parse::<i64>().ok().and_then(|number| u64::try_from(number).ok());
    number.ok_or_else(|| ParseError::InvalidNumber { text: text.to_owned() })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Schedules that are easy to get wrong: validation and the controller must both treat them as upstream does.
    #[test]
    fn edge_cases_follow_upstream() {
        for (text, same_as) in [
            ("@every 1500000000ns", "@every 1s"),
            ("@every 2000000\u{b5}s", "@every 2s"),
            ("@every 2000000\u{3bc}s", "@every 2s"),
            ("@every 1h.5m", "@every 3630s"),
            ("@every +1.m", "@every 60s"),
            ("@every 0", "@every 1s"),
            ("@every -1h", "@every 1s"),
            ("1,,2, * * * *", "1-2 * * * *"),
            ("*-5 ?-x-y * * *", "* * * * *"),
            ("+5/9223372036854775807 * * * *", "5 * * * *"),
            ("0 0 * * 1/2", "0 0 * * 1,3,5"),
            ("0 0 * JAN FR\u{130}", "0 0 * 1 5"),
            (" 0\t0 * * * ", "@daily"),
            ("TZ=Local  @daily ", "@daily"),
            ("CRON_TZ= @daily", "TZ=UTC 0 0 * * *"),
        ] {
            assert_eq!(Schedule::parse(text), Ok(Schedule::parse(same_as).unwrap()), "{text}");
        }
        for (text, want) in [
            ("0 0 * * 7", "end of range (7) above maximum (6): 7"),
            ("", "empty spec string"),
            (" ", "expected exactly 5 fields, found 0: []"),
            (" @daily", "expected exactly 5 fields, found 1: [@daily]"),
            ("@daily ", "unrecognized descriptor: @daily "),
            ("1/2/3 * * * *", "too many slashes: 1/2/3"),
            ("1-2-3 * * * *", "too many hyphens: 1-2-3"),
            ("60/5 * * * *", "beginning of range (60) beyond end of range (59): 60/5"),
            ("5-60/0 * * * *", "end of range (60) above maximum (59): 5-60/0"),
            ("TZ=UTC", "invalid schedule format: no schedule after the time zone"),
            ("TZ=No/Where @daily", "provided bad location No/Where: unknown time zone No/Where"),
        ] {
            assert_eq!(Schedule::parse(text).unwrap_err().to_string(), want);
        }
        for duration in ["", "-", "5", "x", "1d", ".s", "1.2.3s", " 1h", "1h ", "2562048h"] {
            let descriptor = format!("@every {duration}");
            assert_eq!(Schedule::parse(&descriptor), Err(ParseError::InvalidDuration { descriptor }));
        }
    }

    #[test]
    fn crontab_schedules_may_use_seven_for_sunday() {
        assert!(Schedule::parse_crontab(" @every  1h ").is_ok());
        assert!(Schedule::parse_crontab("TZ=UTC @daily").is_err());
        let sunday = Schedule::parse_crontab("0 0 * * 7").unwrap();
        let next = sunday.next("2026-01-01T00:00:00Z".parse().unwrap(), &TimeZone::UTC);
        assert_eq!(next.unwrap().to_string(), "2026-01-04T00:00:00Z");
    }
}
