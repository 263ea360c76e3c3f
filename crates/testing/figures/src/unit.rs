//! Units, and how numbers are rounded and written.

use serde::{Deserialize, Serialize};

/// The unit of a figure.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs, reason = "the names are those of the units")]
pub enum Unit {
    Count,
    /// A ratio.
    Times,
    PerSecond,
    Microseconds,
    Milliseconds,
    Seconds,
    Kibibytes,
    Mebibytes,
    Megabytes,
    MegabytesPerHour,
    Cores,
    PercentOfCore,
}

impl Unit {
    /// What follows a number, with a space where one belongs.
    pub fn suffix(self) -> &'static str {
        match self {
            Self::Count => "",
            Self::Times => "×",
            Self::PerSecond => "/s",
            Self::Microseconds => " µs",
            Self::Milliseconds => " ms",
            Self::Seconds => " s",
            Self::Kibibytes => " KiB",
            Self::Mebibytes => " MiB",
            Self::Megabytes => " MB",
            Self::MegabytesPerHour => " MB per hour",
            Self::Cores => " cores",
            Self::PercentOfCore => " % of a core",
        }
    }

    /// A [`number`] in this unit.
    pub fn format(self, value: f64) -> String {
        number(value) + self.suffix()
    }
}

/// Rounds to about three digits, or to a whole number if that has more, and separates thousands.
pub fn number(value: f64) -> String {
    let decimals = match value.abs() {
        size if size >= 100.0 => 0,
        size if size >= 10.0 => 1,
        size if size >= 0.1 => 2,
        _ => 3,
    };
    let mut text = format!("{value:.decimals$}");
    if text.contains('.') {
        return text.trim_end_matches('0').trim_end_matches('.').to_owned();
    }
    let sign = usize::from(text.starts_with('-'));
    for at in (sign + 1..text.len().saturating_sub(2)).rev().step_by(3) {
        text.insert(at, ',');
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_rounded_and_grouped() {
        for (value, text) in [
            (0.0, "0"),
            (0.0123, "0.012"),
            (0.5, "0.5"),
            (2.176, "2.18"),
            (40.0, "40"),
            (99.99, "100"),
            (175.4, "175"),
            (-175.4, "-175"),
            (1_536.0, "1,536"),
            (-119_567.0, "-119,567"),
            (1_189_500.0, "1,189,500"),
            (f64::INFINITY, "inf"),
        ] {
            assert_eq!(number(value), text);
        }
    }
}
