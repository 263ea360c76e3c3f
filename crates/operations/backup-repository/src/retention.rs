//! Which backups may be removed. Pure.

use std::collections::{BTreeMap, HashSet};

use jiff::tz::TimeZone;

use crate::catalog::{Backup, Scope};

/// The backups to keep of each [`Scope`], as with `restic forget`: those that any of the rules selects.
///
/// A period counts only if it has a backup, and its newest one is kept. A rule that has not reached its number also
/// keeps the oldest backup. Periods are in UTC, and weeks begin on Monday.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Retention {
    /// So many of the newest, and at least one.
    pub last: usize,
    /// One for each of so many days.
    pub daily: usize,
    /// One for each of so many weeks.
    pub weekly: usize,
    /// One for each of so many months.
    pub monthly: usize,
}

impl Retention {
    /// Those of the backups, which are sorted by time, that need not be kept.
    ///
    /// The rules are applied to all backups, to those that were made whole, and to those that still are. So a partial or
    /// damaged backup stays as long as a whole one would, and never takes its place.
    pub fn surplus<'a>(&self, backups: &'a [Backup]) -> Vec<&'a Backup> {
        let mut scopes: BTreeMap<&Scope, Vec<&Backup>> = BTreeMap::new();
        backups.iter().rev().for_each(|backup| scopes.entry(&backup.scope).or_default().push(backup));
        let mut kept = HashSet::new();
        for mut newest_first in scopes.into_values() {
            kept.extend(self.select(&newest_first));
            newest_first.retain(|backup| backup.missing == backup.lost_volumes);
            kept.extend(self.select(&newest_first));
            newest_first.retain(|backup| backup.is_whole());
            kept.extend(self.select(&newest_first));
        }
        backups.iter().filter(|backup| !kept.contains(backup.name.as_str())).collect()
    }

    fn select<'a>(&self, newest_first: &[&'a Backup]) -> Vec<&'a str> {
        let mut kept = newest_first[..self.last.max(1).min(newest_first.len())].to_vec();
        for (count, format) in [(self.daily, "%F"), (self.weekly, "%G %V"), (self.monthly, "%Y %m")] {
            let mut newest = newest_first.to_vec();
            newest.dedup_by_key(|backup| backup.time.to_zoned(TimeZone::UTC).strftime(format).to_string());
            kept.extend(newest.iter().chain(newest_first.last()).take(count));
        }
        kept.into_iter().map(|backup| backup.name.as_str()).collect()
    }
}
