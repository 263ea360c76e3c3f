//! Monitors free disk space and raises the NOSPACE alarm before the disk is full.
//!
//! A full disk loses no data, since writes that do not fit are rejected. But it comes without warning and also blocks
//! the deletes needed to recover. So when the disk cannot hold another checkpoint beside the current one plus the WAL
//! until then, the member raises the same alarm as for the quota. All members then reject writes that add data, and the
//! remaining space serves to delete, compact and write the checkpoint that frees space. With [`WhenFull::Restrict`] the
//! member reports a shortage instead (`shortage.rs`), and clears a stored alarm that carries its own ID.
//!
//! With a disk reserve, that report is delayed until a quarter of the reserve is written. A pod that fills the disk is
//! normally evicted before, so no write fails. The rest of the reserve counts as free space for the restricted writes.
//!
//! Space is checked when the WAL allocates, after checkpoints, and otherwise periodically. An idle single-member
//! cluster is not woken for it.

use std::time::Duration;

use isopod_etcd_core::Op;
use isopod_kv::{AlarmMember, AlarmRequest, AlarmType, alarm_request::AlarmAction};

use super::Member;
use super::shortage::Cause;
use crate::config::WhenFull;

/// The interval between free space checks when nothing else triggers one.
const INTERVAL: Duration = Duration::from_secs(5);
/// WAL allocations that must still fit once a checkpoint is due, since writing it takes time.
const PIECES_LEFT: u64 = 4;
/// The last WAL allocations, which are reserved for deletes and compactions.
const PIECES_FOR_DELETES: u64 = 2;
/// Any write may use one over this of the disk reserve.
const RESERVE_PART_UNRESTRICTED: u64 = 4;

/// The free disk space as last sampled.
#[derive(Debug, Default)]
pub(super) struct Space {
    /// The time of the last sample, with the WAL and checkpoint positions at that time.
    looked: Option<SpaceSample>,
    /// Whether the next checkpoint and the WAL until then will not fit.
    low: bool,
    /// The WAL's written bytes when space became low.
    low_since: u64,
    /// Bytes that were free.
    free: u64,
    /// The sequence number of the pending alarm proposal.
    proposed: Option<u64>,
}

#[derive(Clone, Copy, Debug)]
struct SpaceSample {
    at: Duration,
    allocations: u64,
    log_bytes: u64,
    checkpoint: u64,
}

impl Space {
    /// Free bytes at the last sample; 0 while space is low.
    pub(super) fn usable_bytes(&self) -> u64 {
        if self.low { 0 } else { self.free }
    }

    /// Records a sample. Leaving the low state takes 25% more than `needed`, so that the alarm does not flap.
    fn record_sample(&mut self, free: u64, needed: u64) {
        self.free = free;
        self.low = free < if self.low { needed.saturating_add(needed / 4) } else { needed };
    }
}

impl Member {
    /// The free space needed for the next checkpoint and the WAL until it is written.
    fn needed_bytes(&self) -> u64 {
        // The state's size is an upper bound on the size of a checkpoint.
        let own = self.shared.state.read().size_bytes() as u64;
        // A member that is far behind needs room for the leader's snapshot instead.
        let checkpoint = own.max(self.shared.unplaced_snapshot_bytes());
        let log = self.checkpoint_due_bytes().saturating_sub(self.wal.bytes());
        checkpoint + log + PIECES_LEFT * self.wal.allocation_bytes()
    }

    /// How short of disk space this member is.
    pub(super) fn disk_shortage(&self) -> Option<Cause> {
        if !self.space.low || self.is_covered_by_reserve() {
            return None;
        }
        let left = self.space.free.saturating_add(self.wal.reserve_bytes());
        let full = left < PIECES_FOR_DELETES * self.wal.allocation_bytes();
        Some(if full { Cause::DiskFull } else { Cause::DiskLow })
    }

    /// Whether writes need no restriction yet, although space is low.
    fn is_covered_by_reserve(&self) -> bool {
        let reserve = self.shared.config.disk_reserve_bytes;
        self.wal.written_bytes() - self.space.low_since < reserve / RESERVE_PART_UNRESTRICTED
            // A restart resets the count above, and the disk may never have had room for a reserve.
            && self.wal.reserve_bytes() >= reserve / 2
            // The reserve holds no snapshot.
            && self.shared.unplaced_snapshot_bytes() == 0
    }

    /// Whether a checkpoint now would give space back that the disk needs.
    pub(super) fn frees_space_by_checkpoint(&self) -> bool {
        self.space.low
            && self.wal.closed_bytes() > 0
            && self.is_ahead_of_checkpoint()
            && self.space.free > self.shared.state.read().size_bytes() as u64
    }

    /// Samples the free space if that is due, and raises or clears this member's alarm.
    pub(super) fn watch_space(&mut self) {
        if self.is_failed_or_removed()
            || self.unwritten.is_some()
            || self.is_checking()
            || !self.is_sample_due()
        {
            return;
        }
        self.space.looked = Some(SpaceSample {
            at: self.now,
            allocations: self.wal.allocations(),
            log_bytes: self.wal.bytes(),
            checkpoint: self.last_checkpoint.index,
        });
        self.wal.replenish();
        let free = match self.storage.space() {
            Ok(Some(free)) => free,
            Ok(None) => u64::MAX,
            Err(error) => {
                tracing::warn!(%error, "failed to read the free disk space");
                u64::MAX
            }
        };
        let (needed, was_low) = (self.needed_bytes(), self.space.low);
        self.space.record_sample(free, needed);
        match (was_low, self.space.low) {
            (false, true) => {
                self.space.low_since = self.wal.written_bytes();
                tracing::warn!(free, needed, "low disk space in the data directory");
            }
            (true, false) => tracing::info!(free, needed, "the data directory has enough disk space again"),
            _ => {}
        }
        self.change_alarm();
    }

    fn is_sample_due(&self) -> bool {
        let Some(look) = self.space.looked else { return true };
        let grown =
            look.allocations != self.wal.allocations() || look.checkpoint != self.last_checkpoint.index;
        // A member with peers ticks anyway. While it writes nothing, another process may fill its disk and leave no
        // room for the snapshot that it needs.
        let awake = !self.is_alone() || self.waits_for_space() || look.log_bytes != self.wal.bytes();
        grown || (awake && self.now >= look.at + INTERVAL)
    }

    /// Whether to keep sampling even without writes.
    fn waits_for_space(&self) -> bool {
        self.space.low || self.clearable().is_some()
    }

    /// When the next sample is due on an idle member.
    pub(super) fn space_deadline(&self) -> Option<Duration> {
        let look = self.space.looked.filter(|_| self.waits_for_space())?;
        Some(look.at + INTERVAL)
    }

    fn has_own_alarm(&self) -> bool {
        let own = AlarmMember { member_id: self.id, alarm: AlarmType::NoSpace as i32 };
        self.shared.state.read().alarms().contains(&own)
    }

    /// The member whose stored NOSPACE alarm this one should clear under [`WhenFull::Restrict`]: itself or, on the
    /// leader, a removed member.
    fn clearable(&self) -> Option<u64> {
        if self.shared.config.when_full == WhenFull::Alarm {
            return None;
        }
        let alarms = self.shared.state.read().alarms();
        let raised = alarms.iter().filter(|alarm| alarm.alarm == AlarmType::NoSpace as i32);
        let leads = self.is_leader();
        raised.map(|alarm| alarm.member_id).find(|member| {
            *member == self.id || (leads && self.shared.membership.read().get(*member).is_none())
        })
    }

    /// Raises the alarm that is missing; clears the one that admission control replaces.
    fn change_alarm(&mut self) {
        if self.space.proposed.is_some_and(|sequence| self.pending.contains_key(&sequence)) {
            return;
        }
        let raises = self.space.low && self.shared.config.when_full == WhenFull::Alarm;
        let (action, member_id) = match self.clearable() {
            _ if raises && !self.has_own_alarm() => {
                tracing::error!(free = self.space.free, "disk nearly full, raising the NOSPACE alarm");
                (AlarmAction::Activate, self.id)
            }
            Some(member) => {
                tracing::info!("disarming a stored NOSPACE alarm, which would block deletes of objects");
                (AlarmAction::Deactivate, member)
            }
            _ => return,
        };
        let (action, alarm) = (action as i32, AlarmType::NoSpace as i32);
        let request = AlarmRequest { action, member_id, alarm };
        self.space.proposed = Some(self.propose_anywhere(Op::Alarm(request).into()));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn low_space_clears_only_25_percent_above_the_threshold() {
        let mut space = Space::default();
        space.record_sample(100, 100);
        assert!(!space.low);
        space.record_sample(99, 100);
        assert!(space.low);
        space.record_sample(124, 100);
        assert!(space.low);
        space.record_sample(125, 100);
        assert!(!space.low);
    }
}
