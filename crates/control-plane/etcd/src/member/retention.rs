//! Compaction by size ([`AutoCompaction::Size`]): keeps history within a byte budget, however fast clients write.
//!
//! Every member watches its own quota and disk, and proposes an ordinary compaction, which members of every version
//! apply. The target is chosen [`GRACE`] before it is proposed, so that watchers that keep up are not cancelled by a
//! burst of large writes. Writers that outrun compaction wait for it ([`is_overrun`]) instead of failing.

use std::time::Duration;

use isopod_etcd_core::{Op, State};
use isopod_kv::{AlarmType, CompactionRequest};

use super::Member;
use crate::config::AutoCompaction;

/// Minimum age of compacted history.
const GRACE: Duration = Duration::from_millis(500);
/// History that is kept even on a nearly full disk: a few of the largest requests.
const DISK_BUDGET_BYTES_MIN: u64 = 4 << 20;
/// How much overdue log a checkpoint may be deferred for, as a multiple of what makes it due.
const DEFERRED_LOG_FACTOR: u64 = 4;

/// The compaction under way.
#[derive(Clone, Copy, Debug, Default)]
pub(super) enum Retention {
    #[default]
    Idle,
    Planned {
        at: Duration,
        revision: i64,
    },
    Proposed {
        sequence: u64,
    },
}

/// History allowed: what the live data leave of the quota, between a sixteenth and a quarter of it.
fn quota_budget(state: &State, quota: u64) -> u64 {
    quota.saturating_sub(state.live_bytes() as u64).clamp(quota / 16, quota / 4)
}

/// Whether the state is more than `slack` bytes over the quota because of history that is about to be freed. A
/// checkpoint or a snapshot for a peer delays that for as long as it runs.
pub(crate) fn is_overrun(state: &State, quota: u64, slack: u64) -> bool {
    let limit = quota.max(state.live_bytes() as u64).saturating_add(slack);
    state.size_bytes() as u64 > limit
        && (state.holds_compacted() || state.history_bytes() > quota_budget(state, quota))
}

impl Member {
    fn compacts_by_size(&self) -> bool {
        self.shared.config.auto_compaction == AutoCompaction::Size
            && !self.is_failed_or_removed()
            && !self.is_stalled()
            && !self.is_checking()
    }

    /// Plans a compaction to half the budget if history exceeds the budget.
    pub(super) fn plan_compaction(&mut self) {
        let idle = match self.retention {
            Retention::Idle => true,
            Retention::Planned { .. } => false,
            Retention::Proposed { sequence } => !self.pending.contains_key(&sequence),
        };
        if !idle || !self.compacts_by_size() {
            return;
        }
        let state = self.shared.state.read();
        // History is on the disk three times: in the log, in the checkpoint, and in the one that replaces it.
        let disk_budget = (self.space.usable_bytes() / 8).max(DISK_BUDGET_BYTES_MIN);
        let budget = quota_budget(&state, self.shared.quota()).min(disk_budget);
        let due = state.history_bytes() > budget && !state.has_alarm(AlarmType::Corrupt);
        self.retention = match due.then(|| state.revision_keeping(budget / 2)).flatten() {
            Some(revision) => Retention::Planned { at: self.now + GRACE, revision },
            None => Retention::Idle,
        };
    }

    /// Proposes the planned compaction once it is due.
    pub(super) fn propose_compaction(&mut self) {
        let Retention::Planned { at, revision } = self.retention else { return };
        if self.now < at || !self.compacts_by_size() {
            return;
        }
        self.retention = Retention::Idle;
        if revision > self.shared.state.read().compacted_revision() {
            tracing::info!(revision, "history exceeds its size limit, compacting early");
            let compact = Op::Compact(CompactionRequest { revision, physical: false });
            self.retention = Retention::Proposed { sequence: self.propose_anywhere(compact.into()) };
        }
    }

    /// When the planned compaction is due.
    pub(super) fn compaction_deadline(&self) -> Option<Duration> {
        match self.retention {
            Retention::Planned { at, .. } if self.compacts_by_size() => Some(at),
            _ => None,
        }
    }

    /// Whether a checkpoint should wait: it would write history that is about to go, and pin it meanwhile.
    pub(super) fn defers_checkpoint(&self) -> bool {
        let quota = self.shared.quota();
        self.compacts_by_size()
            && self.wal.bytes() / DEFERRED_LOG_FACTOR < self.checkpoint_due_bytes()
            && is_overrun(&self.shared.state.read(), quota, quota / 16)
    }
}
