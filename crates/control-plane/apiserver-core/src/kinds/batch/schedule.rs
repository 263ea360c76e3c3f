//! Validation of CronJob schedules, with the parser that the CronJob controller uses.

/// The error message for an invalid schedule.
pub(super) fn fault(schedule: &str) -> Option<String> {
    isopod_rules::cron::Schedule::parse(schedule).err().map(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use super::fault;

    #[test]
    fn cron_schedules_parse_with_upstream_errors() {
        for right in ["* * * * *", "*/5 0-3,5 1 JAN-mar ?", "@hourly", "@every 1h30m", "0 0 * * sun"] {
            assert_eq!(fault(right), None, "{right}");
        }
        for (wrong, want) in [
            ("error", "expected exactly 5 fields, found 1: [error]"),
            ("60 * * * *", "end of range (60) above maximum (59): 60"),
            ("* * 0 * *", "beginning of range (0) below minimum (1): 0"),
            ("*/0 * * * *", "step of range should be a positive number: */0"),
            ("5-1 * * * *", "beginning of range (5) beyond end of range (1): 5-1"),
            ("x * * * *", "failed to parse int from x: strconv.Atoi: parsing \"x\": invalid syntax"),
            ("@often", "unrecognized descriptor: @often"),
        ] {
            assert_eq!(fault(wrong).as_deref(), Some(want));
        }
    }
}
