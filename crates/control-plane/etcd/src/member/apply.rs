//! Applies committed entries to the state.

use std::sync::Arc;

use isopod_etcd_core::{Applied, Command, Op, State};
use isopod_kv::Error;
use raft::eraftpb::{Entry, EntryType};

use super::membership::{Change, StoredChange};
use super::proposal::{EntryError, Payload, Proposal, content, reconfiguration};
use super::watchers::Signal;
use super::{Member, Outcome, Output, values};

/// Entries applied per acquisition of the state lock, which bounds how long readers are blocked.
const APPLY_STEP: usize = 64;

/// Why a committed entry cannot be applied. Skipping it would make this member differ from the others.
#[derive(Debug, thiserror::Error)]
enum ApplyError {
    #[error(transparent)]
    Entry(#[from] EntryError),
    #[error("failed to evaluate a comparison: {0}")]
    Comparison(Error),
}

impl Member {
    pub(super) fn apply(&mut self, entries: Vec<Entry>, out: &mut dyn FnMut(Output)) {
        let shared = self.shared.clone();
        let mut entries = entries.into_iter().peekable();
        while entries.peek().is_some() && self.failed.is_none() {
            let (mut wake, mut outputs) = (Vec::new(), Vec::new());
            let mut state = shared.state.write();
            for entry in entries.by_ref().take(APPLY_STEP) {
                if let Err(error) = self.apply_entry(&mut state, entry, &mut wake, &mut outputs) {
                    self.fail(error.to_string());
                    break;
                }
            }
            drop(state);
            wake.into_iter().for_each(|signal| signal.wake());
            outputs.into_iter().for_each(&mut *out);
            if self.failed.is_some() {
                // A single-member cluster may not be stepped again, and its clients would wait.
                self.refuse_all(out);
            }
        }
        if self.removed.is_some() && self.is_leader() {
            // Raft expects the leader to be a member. The others were sent the removal when it was committed.
            let term = self.term();
            self.raft.raft.become_follower(term, raft::INVALID_ID);
        }
        self.leave_removed_leader();
        self.requeue_lost_proposals();
    }

    fn apply_entry(
        &mut self,
        state: &mut State,
        entry: Entry,
        wake: &mut Vec<Arc<Signal>>,
        outputs: &mut Vec<Output>,
    ) -> Result<(), ApplyError> {
        let (index, term) = (entry.index, entry.term);
        let (command, change, sequence) = self.open_entry(&entry)?;
        let revoked = match &command.op {
            Some(Op::LeaseRevoke(request)) => Some(request.id),
            _ => None,
        };
        let applied = state.try_apply(index, term, command).map_err(ApplyError::Comparison)?;
        if let Some(position) = self.wal.positions.take(index, term).filter(|_| applied.changed.is_some()) {
            values::locate(state, &entry, &position, &self.shared.config);
        }
        self.raft.mut_store().set_applied(index, term);
        crate::metrics::COMMITTED.inc();
        crate::metrics::APPLIED.inc();
        if let Some(revision) = applied.changed {
            // Marked under the write lock, so that a reader that sees the revision also sees the mark.
            self.shared.hub.mark(state, revision, wake);
        }
        self.shared.follow_token(&applied.reply, self.now);
        if self.shared.is_leader() {
            self.shared.follow_lease(&applied.reply, revoked, self.now);
        }
        let result = match change {
            Some(change) => self.apply_change(change, outputs).map(Outcome::Members),
            None => {
                let Applied { reply, .. } = applied;
                reply.map(Outcome::Applied)
            }
        };
        if let Some(ticket) = sequence.and_then(|sequence| self.pending.remove(&sequence)?.ticket) {
            outputs.push(Output::Done { ticket, result });
        }
        Ok(())
    }

    /// Returns an entry's command or membership change, and its sequence number if this member proposed it.
    fn open_entry(&mut self, entry: &Entry) -> Result<(Command, Option<Change>, Option<u64>), EntryError> {
        let simple = entry.get_entry_type() == EntryType::EntryNormal;
        if let Some((origin, sequence)) = simple.then(|| Proposal::head(&entry.data)).flatten()
            && origin == self.id
            && let Some(command) = self.pending.get_mut(&sequence).and_then(|pending| pending.command.take())
        {
            return Ok((command, None, Some(sequence)));
        }
        Ok(match content(entry)? {
            None => (Command::default(), None, None),
            Some(Proposal { origin, sequence, payload }) => {
                let sequence = (origin == self.id).then_some(sequence);
                match payload {
                    Payload::Command(command) => (command, None, sequence),
                    Payload::Change(StoredChange { change }) => (Command::default(), change, sequence),
                }
            }
        })
    }

    /// Changes the membership. The caller holds the state lock, so that a checkpoint sees both changes or neither.
    fn apply_change(
        &mut self,
        change: Change,
        outputs: &mut Vec<Output>,
    ) -> Result<Vec<super::MemberInfo>, Error> {
        let mut membership = self.shared.membership.write();
        membership.check(&change)?;
        if let Some(raft) = reconfiguration(&change, bytes::Bytes::new()) {
            let conf = self
                .raft
                .apply_conf_change(&raft)
                .map_err(|error| Error::other(isopod_kv::Code::Internal, format!("etcdserver: {error}")))?;
            self.raft.mut_store().set_conf(conf);
        }
        tracing::info!(?change, "applying membership change");
        if change == Change::Remove(self.id) {
            self.removed = Some(self.ticks);
            outputs.push(Output::Removed);
        }
        membership.apply(change);
        outputs.push(Output::Membership);
        let members = membership.list();
        let alone = membership.is_alone(self.id);
        let learner = membership.get(self.id).is_some_and(|member| member.is_learner);
        drop(membership);
        self.shared.set_standing(alone, learner);
        Ok(members)
    }
}
