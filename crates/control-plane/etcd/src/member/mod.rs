//! A cluster member as a deterministic state machine (WAL, Raft and state) without threads, clock or network.
//!
//! ```text
//! inputs ──> Raft ──> WAL (one fsync per step) ──> committed entries ──> state ──> outputs
//! ```
//! [`Member::step`] takes the inputs and the current time, and returns the messages and responses to send. The same
//! storage, seed and inputs give the same result, which the simulator relies on. The thread in `engine/driver.rs`
//! supplies a real clock and real peers.
//!
//! - Nothing is acknowledged before a quorum has it on disk. A member persists its vote and entries before sending any
//!   message that depends on them, except that a leader may send appends in parallel with its own write.
//! - Every member applies entries in log order; only then do readers and watchers see them.
//! - The member that received a request responds when it applies the entry, so clients read their own writes there.
//! - A request sent to a lost leader is proposed again once the first proposal certainly cannot commit. If its outcome
//!   is not known in time, it fails with a timeout.
//! - A full disk stalls the member: it sends nothing until it can write, and the others continue without it. A
//!   single-member cluster writes before it passes entries to Raft, and so can reject the request instead.
//!
//! Raft is the `raft` crate, which also has no threads, clock or network; a library with its own tasks could not be run
//! from a seed. This module does what the crate leaves to its user: it derives election timeouts from the seed,
//! validates peer messages (`check.rs`), and retries reads and membership changes that Raft would drop.

mod apply;
mod check;
mod client;
mod compactor;
mod corruption;
mod forward;
#[cfg(test)]
mod group_test;
mod install;
mod lease;
mod log;
#[cfg(test)]
mod malformed_test;
mod membership;
mod open;
mod peer_activity;
pub(crate) mod proposal;
mod read;
mod ready;
mod reproposal;
mod retention;
mod shared;
mod shortage;
mod snapshot;
mod space;
pub(crate) mod state_lock;
mod step;
mod succession;
mod values;
#[cfg(test)]
mod values_test;
#[cfg(test)]
mod version_1_test;
mod watchers;
pub(crate) mod wire;

use std::collections::{BTreeMap, VecDeque};
use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use isopod_etcd_core::State;
use isopod_kv::{AlarmMember, Code, Error};
use raft::{RawNode, StateRole};

#[cfg(any(test, feature = "fuzzing"))]
pub(crate) use self::membership::StoredChange;
pub use self::membership::{Change, cluster_id, member_id};
pub(crate) use self::membership::{Membership, StoredMembership};
pub use self::open::Bootstrap;
pub(crate) use self::open::read_whole;
pub(crate) use self::proposal::Proposal;
pub(crate) use self::retention::is_overrun;
pub(crate) use self::shared::Shared;
pub(crate) use self::shortage::SMALL_BYTES_MAX;
pub use self::snapshot::{OutgoingSnapshot, ReceivedSnapshot, SnapshotReceiver};
pub use self::step::{Input, MemberInfo, Outcome, Output, Ticket};
pub(crate) use self::watchers::{Signal, Step, Watcher};
pub use self::wire::{MessageError, PeerMessage};

use self::client::{LeaseRequest, PendingProposal};
use self::compactor::Compactor;
use self::corruption::Corruption;
use self::forward::ForwardedProposals;
use self::log::Log;
use self::peer_activity::PeerActivity;
use self::read::Reads;
use self::ready::UnpersistedReady;
use self::retention::Retention;
use self::shortage::Shortages;
use self::space::Space;
use crate::checkpoint::{self, CheckpointInfo, Unthrottled};
use crate::storage::Storage;
use crate::wal::{AppendError, End, NeededFile, Wal};

/// A member. See the module's documentation.
pub struct Member {
    pub(crate) storage: Arc<dyn Storage>,
    pub(crate) shared: Arc<Shared>,
    raft: RawNode<Log>,
    wal: Wal,
    id: u64,
    /// Entries up to this index were written to the WAL before Raft asked for it.
    written: u64,
    /// The `Ready` that could not be persisted because the disk is full.
    unwritten: Option<UnpersistedReady>,
    /// The snapshot being passed to Raft.
    incoming: Option<ReceivedSnapshot>,
    /// Why the member has failed, if it has.
    failed: Option<String>,
    seed: u64,
    now: Duration,
    ticks: u64,
    /// Elections begun; varies the timeout.
    campaigns: u64,
    next_sequence: u64,
    /// This member's pending proposals by sequence number, and those not yet sent to a leader.
    pending: BTreeMap<u64, PendingProposal>,
    unsent: VecDeque<u64>,
    /// The term of the last applied entry.
    settled_term: u64,
    /// Proposals that the presumed leader rejected; retried at the next tick.
    refused: Vec<u64>,
    /// Pending lease requests by sequence number.
    questions: BTreeMap<u64, LeaseRequest>,
    reads: Reads,
    /// The leadership transfer in progress: ticket, target and deadline.
    moving: Option<(Ticket, u64, Duration)>,
    heard: PeerActivity,
    compactor: Compactor,
    corruption: Corruption,
    space: Space,
    shortages: Shortages,
    retention: Retention,
    /// Deduplicates the proposals that followers forward to this member.
    taken: ForwardedProposals,
    /// The leader and term that were last reported.
    reported_leader: (u64, u64),
    /// When the leader last changed.
    leader_since: Duration,
    /// The tick at which this member was removed.
    removed: Option<u64>,
    last_checkpoint: CheckpointInfo,
}

impl Member {
    /// Processes inputs, persists what must be durable, and applies committed entries. Outputs are emitted in order;
    /// those that do not depend on this step's writes are emitted before the fsync.
    ///
    /// `now` is monotonic time since an arbitrary epoch.
    pub fn step(&mut self, now: Duration, inputs: Vec<Input>, out: &mut dyn FnMut(Output)) {
        self.now = self.now.max(now);
        self.update_shortage();
        let shortage = self.shortages.report(self.is_leader());
        let out: &mut dyn FnMut(Output) = &mut |mut output| {
            if let Output::Send { message, .. } = &mut output {
                message.shortage = shortage;
            }
            out(output);
        };
        self.retry_unwritten(out);
        for input in inputs {
            self.take(input, out);
        }
        if self.is_failed_or_removed() {
            return self.refuse_all(out);
        }
        self.campaign_if_alone();
        self.ready(out);
        self.watch_space();
        self.propose_compaction();
        self.propose_due();
        self.flush(out);
        self.ready(out);
        // The other member of a two-member cluster may just have been removed.
        self.campaign_if_alone();
        self.ready(out);
        // Requests that waited for a reconfiguration or for this member's election can proceed.
        if !self.unsent.is_empty() || self.reads.is_waiting() {
            self.flush(out);
            self.ready(out);
        }
        self.plan_compaction();
        self.report_leader(out);
        self.update_shortage();
        self.set_election_timeout();
        self.publish();
    }

    fn take(&mut self, input: Input, out: &mut dyn FnMut(Output)) {
        match input {
            Input::Tick => self.tick(out),
            Input::Message(message) => {
                self.shortages.record(&self.shared, &message, self.now);
                self.receive(message, out);
            }
            Input::Snapshot(snapshot) => self.receive_snapshot(*snapshot, out),
            Input::Connected { peer } => {
                self.heard.connect(peer, self.ticks);
                self.forward_again(peer, out);
            }
            Input::Unreachable { peer } if !self.is_failed_or_removed() => {
                self.heard.disconnect(peer);
                self.raft.report_unreachable(peer);
            }
            Input::SnapshotSent { to, delivered } if !self.is_failed_or_removed() => {
                let status = match delivered {
                    true => raft::SnapshotStatus::Finish,
                    false => raft::SnapshotStatus::Failure,
                };
                self.raft.report_snapshot(to, status);
            }
            Input::Ended { peer } if !self.is_failed_or_removed() => self.peer_ended(peer, out),
            Input::Unreachable { .. } | Input::SnapshotSent { .. } | Input::Ended { .. } => {}
            Input::Propose { ticket, command } => self.accept_command(ticket, command, out),
            Input::Change { ticket, change } => self.accept_change(ticket, change, out),
            Input::Read { ticket } => self.accept_read(ticket, out),
            Input::KeepAlive { ticket, lease } => {
                self.accept_lease_request(LeaseRequest::keep_alive(ticket, lease), out)
            }
            Input::TimeToLive { ticket, lease } => {
                self.accept_lease_request(LeaseRequest::time_to_live(ticket, lease), out)
            }
            Input::MoveLeader { ticket, target } => self.move_leader(ticket, target, out),
            Input::HandOver { ticket } => self.hand_over(ticket, out),
        }
    }

    /// The member's ID.
    pub fn id(&self) -> u64 {
        self.id
    }

    /// The cluster ID.
    pub fn cluster_id(&self) -> u64 {
        self.shared.cluster_id
    }

    /// The term.
    pub fn term(&self) -> u64 {
        self.raft.raft.term
    }

    /// The leader's ID, or 0 if none is known.
    pub fn leader(&self) -> u64 {
        self.raft.raft.leader_id
    }

    /// Whether this member is the leader.
    pub fn is_leader(&self) -> bool {
        self.raft.raft.state == StateRole::Leader
    }

    /// Index of the last entry that is known to be committed.
    pub fn commit_index(&self) -> u64 {
        self.raft.raft.raft_log.committed
    }

    /// Index and term of the last entry in the log.
    #[cfg(any(test, feature = "fuzzing"))]
    pub(crate) fn last_entry(&self) -> (u64, u64) {
        let log = &self.raft.raft.raft_log;
        (log.last_index(), log.last_term())
    }

    /// The members, as applied.
    pub fn members(&self) -> Vec<MemberInfo> {
        self.shared.membership.read().list()
    }

    /// The alarms that clients are shown, including NOSPACE for a shortage that is not part of the state.
    pub fn alarms(&self) -> Vec<AlarmMember> {
        self.shared.alarms()
    }

    /// Read access to the state. Hold the guard briefly.
    pub fn state(&self) -> impl Deref<Target = State> + '_ {
        self.shared.state.read()
    }

    /// Whether [`Input::Tick`] is needed. A single-member cluster needs no ticks.
    pub fn needs_ticks(&self) -> bool {
        self.failed.is_none()
            && (!self.is_alone() || self.unwritten.is_some() || !self.questions.is_empty())
            && !self.is_gone()
    }

    /// When to step even without input: a lease expiry or compaction is due, or a full disk should be retried.
    pub fn deadline(&self) -> Option<Duration> {
        if self.is_failed_or_removed() {
            return None;
        }
        let space = self.space_deadline().into_iter().chain(self.compaction_deadline()).min();
        if !self.is_leader() {
            return space;
        }
        let (revision, compacted) = {
            let state = self.shared.state.read();
            (state.revision(), state.compacted_revision())
        };
        let leases = self.shared.with_lessor(|lessor| lessor.next_deadline());
        let compaction = self.compactor.deadline(revision, compacted);
        leases.into_iter().chain(compaction).chain(space).min()
    }

    /// Why the member has failed, if it has. It recovers only by being reopened.
    pub fn failure(&self) -> Option<&str> {
        self.failed.as_deref()
    }

    /// Records the end of the WAL at a clean stop, so that the next start notices if it is lost.
    pub(crate) fn seal(&self) {
        if let Err(error) = self.wal.seal() {
            tracing::warn!(%error, "failed to record the end of the WAL");
        }
    }

    /// Whether a write to the WAL has failed, and opening the member again may help. It would lose a deleted segment,
    /// which this process can still read.
    pub(crate) fn needs_reopening(&self) -> bool {
        self.wal
            .failure()
            .is_some_and(|error| !error.get_ref().is_some_and(|cause| cause.is::<crate::storage::Deleted>()))
    }

    /// Whether the disk has no space for what is to be written.
    pub fn is_stalled(&self) -> bool {
        self.unwritten.is_some()
    }

    /// Whether enough was logged since the last checkpoint for the next one.
    pub fn needs_checkpoint(&self) -> bool {
        let due = self.wal.bytes() > self.checkpoint_due_bytes() || self.frees_space_by_checkpoint();
        due && self.wal.failure().is_none() && !self.defers_checkpoint()
    }

    /// How much log makes a checkpoint due.
    fn checkpoint_due_bytes(&self) -> u64 {
        self.shared.config.checkpoint_log_bytes.max(self.last_checkpoint.bytes / 2)
    }

    /// Writes a checkpoint of the current state and deletes the WAL before it.
    ///
    /// # Errors
    /// An I/O error. No data is lost.
    pub fn checkpoint(&mut self) -> std::io::Result<()> {
        if let Some(written) = checkpoint::write(&self.storage, &self.shared, &mut Unthrottled)? {
            self.checkpointed(written);
        }
        Ok(())
    }

    /// Whether anything was applied since the last checkpoint.
    pub(crate) fn is_ahead_of_checkpoint(&self) -> bool {
        self.shared.state.read().applied_index() > self.last_checkpoint.index
    }

    /// The files that the next start reads.
    pub(crate) fn needed_files(&self) -> Vec<NeededFile> {
        let CheckpointInfo { index, bytes } = self.last_checkpoint;
        let checkpoint = NeededFile {
            name: checkpoint::file_name(index),
            magic: checkpoint::MAGIC,
            end: End::Offset(bytes),
        };
        (bytes > 0).then_some(checkpoint).into_iter().chain(self.wal.needed_files()).collect()
    }

    /// See [`Wal::abandon`].
    pub(crate) fn abandon(&mut self, name: &str) -> Result<(), AppendError> {
        self.wal.abandon(name)
    }

    /// Records a completed checkpoint.
    pub(crate) fn checkpointed(&mut self, written: CheckpointInfo) {
        if written.index >= self.last_checkpoint.index {
            self.last_checkpoint = written;
            self.wal.forget_up_to(written.index);
            self.publish();
        }
    }

    /// Creates a receiver for a snapshot from a peer.
    pub fn snapshot_receiver(&self) -> SnapshotReceiver {
        SnapshotReceiver::new(self.storage.clone(), self.shared.clone())
    }

    /// Frees some compacted history. Returns true if more remains.
    pub(crate) fn scrub(&self, budget: usize) -> bool {
        self.shared.state.write().scrub(budget)
    }

    pub(crate) fn needs_scrub(&self) -> bool {
        self.shared.state.read().needs_scrub()
    }

    fn is_alone(&self) -> bool {
        self.shared.membership.read().is_alone(self.id)
    }

    /// Whether the member has been removed, and has had time to pass that on.
    pub fn is_gone(&self) -> bool {
        self.removed.is_some_and(|since| self.ticks >= since + self.election_ticks())
    }

    /// Whether the member has failed or been removed.
    fn is_failed_or_removed(&self) -> bool {
        self.failed.is_some() || self.is_gone()
    }

    fn fail(&mut self, reason: String) {
        tracing::error!(
            reason,
            "member failed and has stopped participating in the cluster until it is restarted"
        );
        self.shared.set_log_failed();
        self.failed = Some(reason);
    }

    fn update_shortage(&mut self) {
        let disk = self.disk_shortage();
        let is_active = |peer| self.heard.is_stable(peer, self.ticks, 0);
        self.shortages.update(&self.shared, disk, is_active, self.now);
    }

    fn election_ticks(&self) -> u64 {
        self.raft.raft.election_timeout() as u64
    }

    /// The request timeout. As in etcd, it allows for two leader elections.
    fn request_deadline(&self) -> Duration {
        self.now + Duration::from_secs(5) + 2 * self.shared.config.election_timeout
    }

    fn next_sequence(&mut self) -> u64 {
        self.next_sequence = self.next_sequence.wrapping_add(1);
        self.next_sequence
    }

    fn tick(&mut self, out: &mut dyn FnMut(Output)) {
        self.ticks += 1;
        if self.is_failed_or_removed() || self.unwritten.is_some() {
            return;
        }
        if !self.is_checking() {
            let was_leader = self.is_leader();
            if self.raft.tick() && !was_leader {
                self.campaigns += 1;
            }
            self.set_election_timeout();
        }
        self.unsent.extend(std::mem::take(&mut self.refused));
        self.expire(out);
        self.compare(out);
    }

    /// Overrides the election timeout that Raft draws from the thread's RNG with one derived from the seed.
    fn set_election_timeout(&mut self) {
        let ticks = self.raft.raft.election_timeout();
        let random = mix(self.seed ^ mix(self.raft.raft.term ^ (self.campaigns << 32)));
        self.raft.raft.set_randomized_election_timeout(ticks + (random % ticks as u64) as usize);
    }

    fn campaign_if_alone(&mut self) {
        if !self.is_leader() && self.is_alone() && self.unwritten.is_none() {
            // Fails only while there are entries to apply.
            let _ = self.raft.campaign();
        }
    }

    fn report_leader(&mut self, out: &mut dyn FnMut(Output)) {
        let now = (self.leader(), self.term());
        if now == self.reported_leader {
            return;
        }
        if now.0 != self.reported_leader.0 {
            self.leader_since = self.now;
            self.resend_lease_requests();
        }
        let (led, leads) = (self.shared.is_leader(), self.is_leader());
        self.reported_leader = now;
        self.shared.set_leader(now.0, now.1);
        if leads && !led {
            self.begin_to_lead();
        } else if !leads && led {
            self.shared.clear_leases();
        }
        self.reads.start_over();
        out(Output::Leader { leader: now.0, term: now.1 });
        self.finish_move(out);
    }

    /// Publishes the disk usage and the commit index.
    fn publish(&self) {
        self.shared.set_disk_bytes(self.wal.bytes() + self.last_checkpoint.bytes);
        self.shared.set_raft_index(self.commit_index());
    }
}

/// The error for requests to a failed member.
fn unavailable_error(reason: &str) -> Error {
    Error::other(Code::Unavailable, format!("etcdserver: {reason}"))
}

/// splitmix64: spreads a number over all bits.
fn mix(number: u64) -> u64 {
    let mut z = number.wrapping_add(0x9e37_79b9_7f4a_7c15);
    z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}

impl std::fmt::Debug for Member {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Member")
            .field("id", &self.id)
            .field("term", &self.term())
            .field("leader", &self.leader())
            .field("commit", &self.commit_index())
            .finish_non_exhaustive()
    }
}
