//! The options and the report of a run.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::check::Violation;

/// A deliberate bug, which the checkers must detect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sabotage {
    /// Members acknowledge writes without syncing the WAL.
    NoSync,
    /// Disks ignore syncs for a while before a power cut.
    LyingDisks,
    /// Members serve linearizable reads from their local state.
    StaleReads,
    /// Watches leave out an event now and then.
    SkippedEvents,
    /// A voter comes back with an empty disk, and so without its vote and its log.
    LostVote,
    /// A member writes another value than the others do.
    AlteredWrite,
}

/// What to run.
#[derive(Clone, Debug)]
pub struct Options {
    /// Determines all random choices.
    pub seed: u64,
    /// Members in the beginning.
    pub members: usize,
    /// Clients.
    pub clients: usize,
    /// Watchers.
    pub watchers: usize,
    /// How long faults and load go on.
    pub duration: Duration,
    /// The deliberate bug, if any.
    pub sabotage: Option<Sabotage>,
    /// Check only client observations and the leader's final history, as for a real cluster. Otherwise members are also
    /// cross-checked at every step.
    pub only_clients: bool,
}

impl Options {
    /// The default options.
    pub fn new(seed: u64, members: usize) -> Options {
        let duration = Duration::from_secs(15);
        Options { seed, members, clients: 5, watchers: 4, duration, sabotage: None, only_clients: false }
    }

    pub(super) fn fsync(&self) -> bool {
        self.sabotage != Some(Sabotage::NoSync)
    }
}

/// Statistics of a run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Stats {
    /// Faults tried.
    pub faults: u64,
    /// Machines switched off.
    pub stops: u64,
    /// Bits inverted on disks.
    pub flips: u64,
    /// Members that refused a damaged disk.
    pub refusals: u64,
    /// Members replaced.
    pub replacements: u64,
    /// Leader elections won.
    pub leaders: u64,
    /// Requests answered.
    pub answered: u64,
    /// Requests refused.
    pub refused: u64,
    /// Requests whose outcome stayed unknown.
    pub unknown: u64,
    /// Events that watchers were given.
    pub events: u64,
    /// Snapshots that members sent each other.
    pub snapshots: u64,
    /// Revisions made.
    pub revisions: u64,
    /// Values altered on the way to a member.
    pub altered: u64,
    /// Members found to be corrupt: by the CORRUPT alarm, or by their initial check.
    pub found_corrupt: u64,
    /// Bytes of values that members had only on disk at the end.
    pub evicted_bytes: u64,
}

impl Stats {
    /// Adds another run's.
    pub fn add(&mut self, other: &Stats) {
        self.faults += other.faults;
        self.stops += other.stops;
        self.flips += other.flips;
        self.refusals += other.refusals;
        self.replacements += other.replacements;
        self.leaders += other.leaders;
        self.answered += other.answered;
        self.refused += other.refused;
        self.unknown += other.unknown;
        self.events += other.events;
        self.snapshots += other.snapshots;
        self.revisions += other.revisions;
        self.altered += other.altered;
        self.found_corrupt += other.found_corrupt;
        self.evicted_bytes += other.evicted_bytes;
    }
}

/// A run's result.
#[derive(Clone, Debug)]
pub struct Report {
    /// Guarantees that were broken.
    pub violations: Vec<Violation>,
    /// A checksum of all that happened: equal for equal runs.
    pub trace: u64,
    /// Statistics.
    pub stats: Stats,
    /// The last things that happened, for a failure's report.
    pub last: Vec<String>,
    /// The member to which an altered value was sent.
    pub altered: Option<u64>,
    /// Members that got the CORRUPT alarm (0 for the whole cluster), or failed their initial check.
    pub corrupt: BTreeSet<u64>,
}

/// How many members a seed's cluster has: three or five, and one now and then.
pub fn members_of_seed(seed: u64) -> usize {
    match seed % 10 {
        9 => 1,
        even if even % 2 == 0 => 3,
        _ => 5,
    }
}
