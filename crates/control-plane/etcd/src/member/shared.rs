//! The state that a member shares with its process: key-value state, membership, leases and Raft status.
//!
//! Only the member modifies state and membership; leases and tokens are renewed here. Readers and watchers access it at
//! any time and wait here for notifications. Time is always passed in: the clock, queue and peer transport are outside
//! the member, in `engine/live.rs`.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use isopod_etcd_core::{Lessor, Reply, Session, State, Tokens};
use isopod_kv::{AlarmMember, AlarmType, Error, ResponseHeader};
use parking_lot::{Mutex, RwLock};
use tokio::sync::{Notify, watch};

use super::membership::Membership;
use super::shortage::Shortage;
use super::state_lock::StateLock;
use super::watchers::WatcherRegistry;
use crate::config::Config;
use crate::error::Divergence;

/// The part of a member that others read. See the module's documentation.
pub(crate) struct Shared {
    pub(crate) state: StateLock,
    /// Lock order: `state` first. Modified only under `state`'s write lock.
    pub(crate) membership: RwLock<Membership>,
    pub(super) hub: WatcherRegistry,
    pub(crate) config: Config,
    pub(crate) cluster_id: u64,
    pub(crate) member_id: u64,
    /// Notified when the leader changes.
    pub(crate) leader_changed: Notify,
    term: AtomicU64,
    /// The leader's ID; 0 for none.
    leader: AtomicU64,
    /// Index of the last entry known to be committed.
    raft_index: AtomicU64,
    /// Whether this is a single-member cluster.
    alone: AtomicBool,
    /// Whether this member is a learner.
    learner: AtomicBool,
    lessor: Mutex<Lessor>,
    tokens: Mutex<Tokens>,
    disk_bytes: AtomicU64,
    /// Set while WAL writes fail for lack of space.
    disk_full: AtomicBool,
    /// The quota in force, in bytes.
    quota: AtomicU64,
    /// The most severe shortage of space in the group.
    shortage: Mutex<Option<Shortage>>,
    /// The last snapshot that did not fit on the disk: the applied index at the time, and a lower bound on its size.
    unplaced_snapshot: Mutex<(u64, u64)>,
    /// Set once the log is in an unknown state.
    log_failed: AtomicBool,
    /// The result of the initial corruption check.
    checked: watch::Sender<Option<Result<(), Divergence>>>,
}

impl Shared {
    pub(crate) fn new(state: State, membership: Membership, identity: (u64, u64), config: Config) -> Shared {
        let learner = membership.get(identity.1).is_some_and(|member| member.is_learner);
        Shared {
            alone: AtomicBool::new(membership.is_alone(identity.1)),
            learner: AtomicBool::new(learner),
            term: AtomicU64::new(0),
            leader: AtomicU64::new(0),
            raft_index: AtomicU64::new(state.applied_index()),
            state: StateLock::new(state),
            membership: RwLock::new(membership),
            leader_changed: Notify::new(),
            hub: WatcherRegistry::default(),
            tokens: Mutex::new(Tokens::new(config.auth_token_ttl)),
            quota: AtomicU64::new(config.quota()),
            config,
            cluster_id: identity.0,
            member_id: identity.1,
            lessor: Mutex::default(),
            disk_bytes: AtomicU64::new(0),
            disk_full: AtomicBool::new(false),
            shortage: Mutex::default(),
            unplaced_snapshot: Mutex::default(),
            log_failed: AtomicBool::new(false),
            checked: watch::Sender::new(None),
        }
    }

    /// Fills in the cluster ID, member ID and term.
    pub(crate) fn stamp(&self, header: &mut Option<ResponseHeader>) {
        let header = header.get_or_insert_default();
        header.cluster_id = self.cluster_id;
        header.member_id = self.member_id;
        header.raft_term = self.term();
    }

    /// A header with the current revision.
    pub(crate) fn header(&self) -> Option<ResponseHeader> {
        self.header_at(self.state.read().revision())
    }

    /// A header with a given revision.
    pub(crate) fn header_at(&self, revision: i64) -> Option<ResponseHeader> {
        let mut header = Some(ResponseHeader { revision, ..Default::default() });
        self.stamp(&mut header);
        header
    }

    /// The term.
    pub(crate) fn term(&self) -> u64 {
        self.term.load(Ordering::Relaxed)
    }

    /// The leader's ID, or 0 if none is known.
    pub(crate) fn leader(&self) -> u64 {
        self.leader.load(Ordering::Relaxed)
    }

    pub(crate) fn is_leader(&self) -> bool {
        self.leader() == self.member_id
    }

    pub(super) fn set_leader(&self, leader: u64, term: u64) {
        self.term.store(term, Ordering::Relaxed);
        self.leader.store(leader, Ordering::Relaxed);
        self.leader_changed.notify_waiters();
    }

    pub(crate) fn raft_index(&self) -> u64 {
        self.raft_index.load(Ordering::Relaxed)
    }

    pub(super) fn set_raft_index(&self, index: u64) {
        self.raft_index.store(index, Ordering::Relaxed);
    }

    /// Whether this is a single-member cluster, whose applied state is always current.
    pub(crate) fn is_alone(&self) -> bool {
        self.alone.load(Ordering::Acquire)
    }

    pub(crate) fn is_learner(&self) -> bool {
        self.learner.load(Ordering::Relaxed)
    }

    pub(super) fn set_standing(&self, alone: bool, learner: bool) {
        self.alone.store(alone, Ordering::Release);
        self.learner.store(learner, Ordering::Relaxed);
    }

    /// Restarts all lease timers, each with its known remaining TTL plus `extension`.
    pub(super) fn start_leases(&self, now: Duration, extension: Duration) {
        let state = self.state.read();
        let mut lessor = self.lessor.lock();
        *lessor = Lessor::default();
        for (id, lease) in state.leases() {
            lessor.start(id, lease.restart_ttl_s(), now + extension);
        }
    }

    /// Clears the lease timers, which only the leader keeps.
    pub(super) fn clear_leases(&self) {
        *self.lessor.lock() = Lessor::default();
    }

    /// Updates the lease timers after a grant or revocation was applied.
    pub(super) fn follow_lease(&self, reply: &Result<Reply, Error>, revoked: Option<i64>, now: Duration) {
        match (reply, revoked) {
            (Ok(Reply::LeaseGrant(granted)), _) => self.lessor.lock().start(granted.id, granted.ttl, now),
            // Also if the lease was already gone, or the lessor would keep proposing its revocation.
            (Ok(Reply::LeaseRevoke(_)) | Err(Error::LeaseNotFound), Some(id)) => {
                self.lessor.lock().remove(id)
            }
            _ => {}
        }
    }

    /// Registers a newly issued token. Every member does this, since clients may present it to any of them.
    pub(super) fn follow_token(&self, reply: &Result<Reply, Error>, now: Duration) {
        if let Ok(Reply::Authenticate(session)) = reply {
            self.tokens.lock().insert(session.clone(), now);
        }
    }

    /// Returns a token's session and resets its expiry.
    pub(crate) fn renew_token(&self, token: &str, now: Duration) -> Option<Session> {
        self.tokens.lock().renew(token, now).cloned()
    }

    /// Renews a lease on the leader. Returns its TTL, and whether its checkpointed remaining TTL must be cleared.
    ///
    /// # Errors
    /// [`Error::LeaseNotFound`] if it does not exist or has expired.
    pub(crate) fn renew_lease(&self, id: i64, now: Duration) -> Result<(i64, bool), Error> {
        let (ttl, checkpointed) = {
            let state = self.state.read();
            let lease = state.lease(id).ok_or(Error::LeaseNotFound)?;
            (lease.ttl_s, lease.remaining_s > 0)
        };
        let mut lessor = self.lessor.lock();
        match lessor.remaining(id, now) {
            Some(remaining) if !remaining.is_zero() => {
                lessor.start(id, ttl, now);
                Ok((ttl, checkpointed))
            }
            _ => Err(Error::LeaseNotFound),
        }
    }

    pub(crate) fn with_lessor<T>(&self, action: impl FnOnce(&mut Lessor) -> T) -> T {
        action(&mut self.lessor.lock())
    }

    /// Publishes the result of the initial corruption check.
    pub(super) fn set_checked(&self, outcome: Result<(), Divergence>) {
        self.checked.send_replace(Some(outcome));
    }

    /// Waits for the result of the initial corruption check.
    pub(crate) async fn checked(&self) -> Result<(), Divergence> {
        match self.checked.subscribe().wait_for(Option::is_some).await {
            Ok(outcome) => outcome.clone().unwrap_or(Ok(())),
            Err(_) => Ok(()),
        }
    }

    pub(super) fn set_disk_bytes(&self, bytes: u64) {
        self.disk_bytes.store(bytes, Ordering::Relaxed);
        crate::metrics::DISK_SIZE.set(bytes as i64);
    }

    pub(crate) fn disk_bytes(&self) -> u64 {
        self.disk_bytes.load(Ordering::Relaxed)
    }

    pub(super) fn set_disk_full(&self, full: bool) {
        if self.disk_full.swap(full, Ordering::Relaxed) != full {
            if full {
                tracing::error!("no space left for the WAL, rejecting writes but still serving reads");
            } else {
                tracing::info!("the WAL has space again, accepting writes");
            }
        }
    }

    pub(crate) fn is_disk_full(&self) -> bool {
        self.disk_full.load(Ordering::Relaxed)
    }

    pub(crate) fn quota(&self) -> u64 {
        self.quota.load(Ordering::Relaxed)
    }

    pub(crate) fn set_quota(&self, bytes: u64) {
        self.quota.store(bytes, Ordering::Relaxed);
    }

    pub(crate) fn shortage(&self) -> Option<Shortage> {
        *self.shortage.lock()
    }

    /// A member's name, for messages; its ID if it has none.
    pub(crate) fn name_of(&self, member: u64) -> String {
        let name = self.membership.read().get(member).map(|member| member.name.clone());
        name.filter(|name| !name.is_empty()).unwrap_or_else(|| format!("{member:x}"))
    }

    pub(super) fn set_shortage(&self, shortage: Option<Shortage>) {
        *self.shortage.lock() = shortage;
    }

    /// The alarms that clients are shown: those of the state, and NOSPACE for a shortage.
    pub(crate) fn alarms(&self) -> Vec<AlarmMember> {
        let mut alarms = self.state.read().alarms();
        let no_space = |member_id| AlarmMember { member_id, alarm: AlarmType::NoSpace as i32 };
        let shortage = self.shortage().map(|shortage| no_space(shortage.member));
        alarms.extend(shortage.filter(|alarm| !alarms.contains(alarm)));
        alarms
    }

    pub(super) fn set_unplaced_snapshot(&self, bytes: u64) {
        let applied = self.state.read().applied_index();
        *self.unplaced_snapshot.lock() = (applied, bytes);
    }

    /// The size of the last snapshot that did not fit, or 0 if the member has applied entries since.
    pub(super) fn unplaced_snapshot_bytes(&self) -> u64 {
        let (applied, bytes) = *self.unplaced_snapshot.lock();
        if applied == self.state.read().applied_index() { bytes } else { 0 }
    }

    pub(super) fn set_log_failed(&self) {
        self.log_failed.store(true, Ordering::Relaxed);
    }

    pub(crate) fn is_log_failed(&self) -> bool {
        self.log_failed.load(Ordering::Relaxed)
    }
}
