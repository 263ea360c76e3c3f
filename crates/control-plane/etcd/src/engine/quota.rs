//! The quota, as far as it is enforced before a write enters the queue.
//!
//! With [`WhenFull::Alarm`] the write that would exceed it raises the NOSPACE alarm, as in etcd. With
//! [`WhenFull::Restrict`] the member decides (`member/shortage.rs`).

use std::time::Duration;

use isopod_etcd_core::{Command, Op};
use isopod_kv::{AlarmRequest, AlarmType, Error, alarm_request::AlarmAction};
use prost::Message;
use tokio::time::Instant;

use super::Engine;
use crate::config::{AutoCompaction, WhenFull};
use crate::member::{SMALL_BYTES_MAX, is_overrun};

/// How long a write waits for history to be freed: half of the API server's request timeout.
const COMPACTION_WAIT_MAX: Duration = Duration::from_secs(30);
/// How often it checks. The end of a snapshot for a peer does not wake the member's thread by itself.
const COMPACTION_POLL: Duration = Duration::from_millis(20);

impl Engine {
    /// Bytes of the current versions of all keys, without history.
    pub fn live_bytes(&self) -> u64 {
        self.shared.state.read().live_bytes() as u64
    }

    /// Replaces the configured quota until the store is closed.
    pub fn set_quota(&self, bytes: u64) {
        self.shared.set_quota(bytes);
        self.live.queue.nudge();
    }

    /// Checks a command of `bytes` that may add data.
    pub(super) async fn check_quota(&self, bytes: usize) -> Result<(), Error> {
        if self.must_wait(bytes) {
            // Boxed, so that the timers are not part of every write's future.
            Box::pin(self.wait_for_compaction(bytes)).await?;
        }
        if self.shared.config.when_full != WhenFull::Alarm {
            return Ok(());
        }
        let (used, quota) = {
            let state = self.shared.state.read();
            if state.has_alarm(AlarmType::NoSpace) {
                return Err(Error::NoSpace);
            }
            (state.size_bytes(), self.shared.quota())
        };
        if (used + bytes) as u64 <= quota {
            return Ok(());
        }
        tracing::error!(
            used,
            quota,
            "quota exceeded, raising the NOSPACE alarm; delete keys, compact, then run `etcdctl alarm disarm`"
        );
        let command = Command::from(Op::Alarm(AlarmRequest {
            action: AlarmAction::Activate as i32,
            member_id: self.shared.member_id,
            alarm: AlarmType::NoSpace as i32,
        }));
        let bytes = command.encoded_len();
        self.enqueue(command, bytes).await?;
        Err(Error::NoSpace)
    }

    /// Large writes wait first, so that they do not hold up heartbeats and leader elections.
    fn must_wait(&self, bytes: usize) -> bool {
        let quota = self.shared.quota();
        let slack = if bytes > SMALL_BYTES_MAX { quota / 8 } else { quota / 4 };
        self.shared.config.auto_compaction == AutoCompaction::Size
            && is_overrun(&self.shared.state.read(), quota, slack)
    }

    async fn wait_for_compaction(&self, bytes: usize) -> Result<(), Error> {
        let deadline = Instant::now() + COMPACTION_WAIT_MAX;
        while self.must_wait(bytes) {
            if Instant::now() >= deadline {
                tracing::warn!(
                    "rejecting a write: a checkpoint or snapshot in progress prevents compaction from freeing space"
                );
                return Err(Error::TooManyRequests);
            }
            self.live.queue.nudge();
            tokio::select! {
                () = self.live.stopped.cancelled() => return Err(Error::Stopped),
                () = tokio::time::sleep(COMPACTION_POLL) => {}
            }
        }
        Ok(())
    }
}
