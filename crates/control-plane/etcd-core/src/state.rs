//! [`State`]: the whole replicated state, and the dispatch of commands.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use isopod_kv::{
    AlarmMember, AlarmResponse, AlarmType, CompactionResponse, DeleteRangeResponse, Error,
    LeaseCheckpointResponse, LeaseGrantResponse, LeaseRevokeResponse, PutResponse, ResponseHeader,
    TxnResponse, alarm_request,
};

use crate::auth::{Auth, Session};
use crate::command::{Command, Op};
use crate::history::{History, Record};
use crate::lease::Leases;
use crate::usage::Usage;
use crate::value::RecentValues;

/// The revision of an empty store, as etcd counts.
pub(crate) const FIRST_REVISION: i64 = 1;
/// The compacted revision of a store that was never compacted, as etcd reports it.
pub(crate) const NEVER_COMPACTED: i64 = -1;

/// The replicated state. See the crate's documentation.
#[derive(Debug)]
pub struct State {
    pub(crate) keys: BTreeMap<Bytes, History>,
    /// Every change from the compacted revision on (and those before that are not freed yet), in order.
    pub(crate) log: VecDeque<Arc<Record>>,
    pub(crate) revision: i64,
    pub(crate) compacted: i64,
    pub(crate) leases: Leases,
    pub(crate) alarms: BTreeSet<(u64, i32)>,
    pub(crate) auth: Auth,
    pub(crate) live_keys: usize,
    pub(crate) size: usize,
    pub(crate) usage: Usage,
    pub(crate) recent: RecentValues,
    /// Open snapshot cursors, which keep compacted history from being freed.
    pub(crate) scrub_holds: usize,
    /// Incremented when a snapshot replaces the state, which invalidates cursors.
    pub(crate) epoch: u64,
    pub(crate) index: u64,
    pub(crate) term: u64,
}

impl Default for State {
    fn default() -> State {
        State {
            keys: BTreeMap::new(),
            log: VecDeque::new(),
            revision: FIRST_REVISION,
            compacted: NEVER_COMPACTED,
            leases: Leases::default(),
            alarms: BTreeSet::new(),
            auth: Auth::default(),
            live_keys: 0,
            size: 0,
            usage: Usage::default(),
            recent: RecentValues::default(),
            scrub_holds: 0,
            epoch: 0,
            index: 0,
            term: 0,
        }
    }
}

/// The response to a command.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "one variant for each operation")]
pub enum Reply {
    Empty,
    Put(PutResponse),
    DeleteRange(DeleteRangeResponse),
    Txn(TxnResponse),
    Compact(CompactionResponse),
    LeaseGrant(LeaseGrantResponse),
    LeaseRevoke(LeaseRevokeResponse),
    LeaseCheckpoint(LeaseCheckpointResponse),
    Alarm(AlarmResponse),
    /// The response to a change of users or roles, which is only a header.
    Auth(Option<ResponseHeader>),
    Authenticate(Session),
}

/// The outcome of one command. An error is an outcome too: the same on every member. The exception is `DataLoss` for a
/// value that only the response needs; the command has then taken effect as on the other members.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Applied {
    /// The response to the proposer.
    pub reply: Result<Reply, Error>,
    /// The first revision that the command made, if it changed a key.
    pub changed: Option<i64>,
}

impl State {
    /// Applies the entry at `index` to a state whose values are all in memory.
    ///
    /// # Panics
    /// Where [`State::try_apply`] panics or fails.
    pub fn apply(&mut self, index: u64, term: u64, command: Command) -> Applied {
        self.try_apply(index, term, command).expect("values in memory can be read")
    }

    /// Applies the entry at `index`.
    ///
    /// # Errors
    /// A comparison needs a value that cannot be read. Nothing has changed, not even the applied index: the outcome is
    /// unknown to this member, which must not go on.
    ///
    /// # Panics
    /// When an index is skipped or repeated: the caller's log is broken, and going on would serve wrong data.
    pub fn try_apply(&mut self, index: u64, term: u64, command: Command) -> Result<Applied, Error> {
        assert_eq!(index, self.index + 1, "entries are applied in order, each once");
        assert!(term >= self.term, "terms never go back");
        let allowed = command.op.as_ref().map_or(Ok(()), |op| {
            command.caller.as_ref().map_or(Ok(()), |caller| self.check_caller(caller, op))?;
            self.check_alarms(op)
        });
        let mut path = Vec::new();
        if let (Ok(()), Some(Op::Txn(request))) = (&allowed, &command.op) {
            self.choose(request, &mut path)?;
        }
        self.index = index;
        self.term = term;
        let before = self.revision;
        let reply = allowed.and_then(|()| command.op.map_or(Ok(Reply::Empty), |op| self.apply_op(op, path)));
        debug_assert!(
            self.revision == before || self.revision == before + 1,
            "a command makes one revision at most"
        );
        debug_assert!(self.compacted <= self.revision, "only the past is compacted");
        debug_assert!(self.live_keys <= self.keys.len(), "a live key has a history");
        Ok(Applied { reply, changed: (self.revision > before).then_some(before + 1) })
    }

    /// Replaces this state with a later one of the same history, received as a snapshot. Snapshots being read are
    /// aborted; ranges and watches continue at their revisions.
    ///
    /// # Panics
    /// When the other state is not later: a member never goes back.
    pub fn replace(&mut self, other: State) {
        assert!(other.index > self.index, "a snapshot is installed only where it leads on");
        let epoch = self.epoch + 1;
        *self = State { epoch, scrub_holds: 0, ..other };
    }

    /// `path` has the branches that a transaction takes.
    fn apply_op(&mut self, op: Op, path: Vec<bool>) -> Result<Reply, Error> {
        match op {
            Op::Put(request) => self.put(request).map(Reply::Put),
            Op::DeleteRange(request) => self.delete_range(&request).map(Reply::DeleteRange),
            Op::Txn(request) => self.txn(request, path).map(Reply::Txn),
            Op::Compact(request) => self.compact(request.revision).map(Reply::Compact),
            Op::LeaseGrant(request) => self.lease_grant(request).map(Reply::LeaseGrant),
            Op::LeaseRevoke(request) => self.lease_revoke(request.id).map(Reply::LeaseRevoke),
            Op::LeaseCheckpoint(request) => {
                for checkpoint in &request.checkpoints {
                    self.leases.checkpoint(checkpoint.id, checkpoint.remaining_ttl);
                }
                Ok(Reply::LeaseCheckpoint(LeaseCheckpointResponse { header: self.header() }))
            }
            Op::Alarm(request) => Ok(Reply::Alarm(self.alarm(&request))),
            Op::Authenticate(request) => self.auth.authenticate(self.index, request).map(Reply::Authenticate),
            op => self.apply_auth(op),
        }
    }

    fn apply_auth(&mut self, op: Op) -> Result<Reply, Error> {
        match op {
            Op::AuthEnable(_) => self.auth.enable()?,
            Op::AuthDisable(_) => self.auth.disable(),
            Op::UserAdd(request) => self.auth.user_add(request)?,
            Op::UserDelete(request) => self.auth.user_delete(&request.name)?,
            Op::UserChangePassword(request) => self.auth.user_change_password(request)?,
            Op::UserGrantRole(request) => self.auth.user_grant_role(&request.user, request.role)?,
            Op::UserRevokeRole(request) => self.auth.user_revoke_role(&request.name, &request.role)?,
            Op::RoleAdd(request) => self.auth.role_add(request.name)?,
            Op::RoleDelete(request) => self.auth.role_delete(&request.role)?,
            Op::RoleGrantPermission(request) => self.auth.role_grant_permission(request)?,
            Op::RoleRevokePermission(request) => self.auth.role_revoke_permission(&request)?,
            _ => unreachable!("every other operation has its own arm before this"),
        }
        Ok(Reply::Auth(self.header()))
    }

    /// Enforces alarms: NOSPACE rejects commands that add data, and CORRUPT rejects all but alarm and auth commands.
    fn check_alarms(&self, op: &Op) -> Result<(), Error> {
        if self.alarms.is_empty() || matches!(op, Op::Alarm(_)) || op.is_auth() {
            return Ok(());
        }
        if self.has_alarm(AlarmType::Corrupt) {
            return Err(Error::Corrupt);
        }
        if op.adds_data() { Err(Error::NoSpace) } else { Ok(()) }
    }

    fn alarm(&mut self, request: &isopod_kv::AlarmRequest) -> AlarmResponse {
        use alarm_request::AlarmAction;
        let entry = (request.member_id, request.alarm);
        // An alarm that is already active is reported too, but one that was already cleared is not.
        let is_reported = match AlarmAction::try_from(request.action) {
            Ok(AlarmAction::Activate) => {
                self.alarms.insert(entry);
                true
            }
            Ok(AlarmAction::Deactivate) => self.alarms.remove(&entry),
            _ => return AlarmResponse { header: self.header(), alarms: self.alarms() },
        };
        let alarms =
            if is_reported { vec![AlarmMember { member_id: entry.0, alarm: entry.1 }] } else { Vec::new() };
        AlarmResponse { header: self.header(), alarms }
    }

    /// Active alarms.
    pub fn alarms(&self) -> Vec<AlarmMember> {
        self.alarms
            .iter()
            .map(|(member_id, alarm)| AlarmMember { member_id: *member_id, alarm: *alarm })
            .collect()
    }

    /// Whether any member has raised this alarm.
    pub fn has_alarm(&self, alarm: AlarmType) -> bool {
        self.alarms.iter().any(|(_, active)| *active == alarm as i32)
    }

    /// The current revision.
    pub fn revision(&self) -> i64 {
        self.revision
    }

    /// The last compacted revision; -1 if there was none. Reads at exactly this revision are still answered.
    pub fn compacted_revision(&self) -> i64 {
        self.compacted
    }

    /// Index of the last entry applied.
    pub fn applied_index(&self) -> u64 {
        self.index
    }

    /// Term of the last entry applied.
    pub fn applied_term(&self) -> u64 {
        self.term
    }

    /// Keys that exist now.
    pub fn key_count(&self) -> usize {
        self.live_keys
    }

    /// Bytes that keys and values with all their versions take, in memory or on disk, history included.
    pub fn size_bytes(&self) -> usize {
        self.size
    }

    /// A response header with only the revision set.
    pub(crate) fn header(&self) -> Option<ResponseHeader> {
        Some(ResponseHeader { revision: self.revision, ..Default::default() })
    }
}
