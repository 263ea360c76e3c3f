//! Snapshot names: `LABEL_NODE_TIME_rREVISION`, such as `manual_node-1_20261125T035110Z_r1234`.
//!
//! The name holds everything that a listing shows, because a bucket listing returns nothing else. Labels and node names
//! cannot contain underscores, so parsing is unambiguous.

use crate::error::{Error, refused};
use isopod_api::names::is_dns1123_subdomain;
use jiff::Timestamp;
use jiff::tz::TimeZone;
use std::collections::BTreeMap;
use std::fmt;

/// The file extension of snapshots.
pub const SUFFIX: &str = ".db";
const TIME: &str = "%Y%m%dT%H%M%SZ";

/// A snapshot's name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Name {
    /// `manual`, `scheduled`, or a user-supplied label.
    pub label: String,
    /// The server that took it.
    pub node: String,
    /// When it was taken, in whole seconds.
    pub time: Timestamp,
    /// The store's revision.
    pub revision: i64,
}

/// Validates a label for use in a snapshot name.
///
/// # Errors
/// The label has invalid characters or is too long.
pub fn check_label(label: &str) -> Result<(), Error> {
    if !is_dns1123_subdomain(label).is_empty() || label.len() > 63 {
        return refused(format!(
            "--name {label:?}: must be at most 63 lowercase letters, digits, '-' or '.', \
             and start and end with a letter or digit"
        ));
    }
    Ok(())
}

impl Name {
    /// Parses a file name; `None` if it is not a snapshot name.
    #[must_use]
    pub fn parse(file: &str) -> Option<Name> {
        let parts: Vec<&str> = file.strip_suffix(SUFFIX)?.split('_').collect();
        let [label, node, time, revision] = parts[..] else { return None };
        let plain = |text: &str| is_dns1123_subdomain(text).is_empty();
        let digits = revision.strip_prefix('r')?;
        let valid = plain(label) && plain(node) && digits.bytes().all(|byte| byte.is_ascii_digit());
        let time = jiff::civil::DateTime::strptime(TIME, time).ok()?;
        valid.then_some(())?;
        let name = Name {
            label: label.to_owned(),
            node: node.to_owned(),
            time: time.to_zoned(TimeZone::UTC).ok()?.timestamp(),
            revision: digits.parse().ok()?,
        };
        // Another spelling, such as `r01`, would stand for another file, which pruning would then delete.
        (name.file() == file).then_some(name)
    }

    /// The snapshot's file name.
    #[must_use]
    pub fn file(&self) -> String {
        format!("{self}{SUFFIX}")
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}_{}_{}_r{}", self.label, self.node, self.time.strftime(TIME), self.revision)
    }
}

/// The snapshots of each label and node, the newest first. Files with other names are left out.
pub(crate) fn series<T>(
    files: &[T],
    file_name: impl Fn(&T) -> &str,
    wanted: impl Fn(&Name) -> bool,
) -> Vec<Vec<&T>> {
    let mut named: Vec<(Name, &T)> =
        files.iter().filter_map(|file| Some((Name::parse(file_name(file))?, file))).collect();
    named.sort_by_key(|(name, _)| std::cmp::Reverse((name.time, name.revision)));
    let mut series: BTreeMap<(String, String), Vec<&T>> = BTreeMap::new();
    for (name, file) in named.into_iter().filter(|(name, _)| wanted(name)) {
        series.entry((name.label, name.node)).or_default().push(file);
    }
    series.into_values().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn file(label: &str, node: &str, second: u32, revision: i64) -> String {
        format!("{label}_{node}_20261125T0351{second:02}Z_r{revision}.db")
    }

    #[test]
    fn snapshot_names_round_trip_and_invalid_ones_are_refused() {
        let text = file("before.upgrade-2", "node-1.example", 10, 1234);
        let name = Name::parse(&text).expect("a name");
        assert_eq!((name.label.as_str(), name.node.as_str()), ("before.upgrade-2", "node-1.example"));
        assert_eq!((name.time.to_string().as_str(), name.revision), ("2026-11-25T03:51:10Z", 1234));
        assert_eq!(name.file(), text);
        for other in [
            "backup.db",
            "a_b_20261125T035110Z_r1",
            "a_b_20261125T035110Z_1.db",
            "a_b_20261125T035110Z_r+1.db",
            "a_b_20261325T035110Z_r1.db",
            "A_b_20261125T035110Z_r1.db",
            "a_b_c_20261125T035110Z_r1.db",
            "_b_20261125T035110Z_r1.db",
            "a_b_20261125T035110Z_r99999999999999999999.db",
            "é_b_20261125T035110Z_r1.db",
            "",
        ] {
            assert_eq!(Name::parse(other), None, "{other}");
        }
        check_label("before-upgrade").expect("fine");
        for bad in ["", "a_b", "../x", "A", &"a".repeat(64)] {
            check_label(bad).expect_err(bad);
        }
    }

    #[test]
    fn snapshots_form_a_series_per_label_and_node() {
        let files = [
            file("scheduled", "a", 0, 10),
            file("scheduled", "b", 0, 1),
            file("scheduled", "a", 1, 10),
            file("manual", "a", 0, 1),
            "old.db".to_owned(),
        ];
        let scheduled = series(&files, |file| file, |name| name.label == "scheduled");
        assert_eq!(scheduled, [vec![&files[2], &files[0]], vec![&files[1]]]);
        assert_eq!(series(&files, |file| file, |_| true).len(), 3);
    }

    #[test]
    fn another_spelling_of_a_name_does_not_prune_the_snapshot() {
        let files = ["a_b_20261125T035110Z_r1.db", "a_b_20261125T035110Z_r01.db"];
        assert_eq!(series(&files, |file| file, |_| true), [[&files[0]]]);
    }
}
