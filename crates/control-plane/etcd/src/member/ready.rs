//! Processes Raft's `Ready` in a safe order.

use raft::eraftpb::{Entry, Message, MessageType};
use raft::{LightReady, Ready};
use slog::{Drain, o};

use super::wire::PeerMessage;
use super::{Member, OutgoingSnapshot, Output, unavailable_error};
use crate::wal::{AppendError, HardState};

/// Bytes of entries kept for followers. Beyond this, a snapshot is not much more expensive.
pub(super) const CATCH_UP_BYTES: usize = 64 << 20;

/// A `Ready` that must be persisted before the member can continue.
pub(super) struct UnpersistedReady {
    ready: Ready,
    /// Messages held back until it is persisted, although Raft would allow sending them.
    messages: Vec<Message>,
}

/// Discards Raft's own log, which is of no use to operators. Relevant events are logged where they are handled.
pub(super) fn logger() -> slog::Logger {
    slog::Logger::root(slog::Discard.fuse(), o!())
}

impl Member {
    /// Processes `Ready`s until there are none left or the disk is full.
    pub(super) fn ready(&mut self, out: &mut dyn FnMut(Output)) {
        while self.failed.is_none() && self.unwritten.is_none() && self.raft.has_ready() {
            let mut ready = self.raft.ready();
            let mut messages = ready.take_messages();
            // A leader's appends need not wait for its own fsync. But a sole voter elects itself without a round trip,
            // so its messages must wait until the new term is durable.
            let hard = self.wal.hard_state();
            let known = ready.hs().is_none_or(|hs| (hs.term, hs.vote) == (hard.term, hard.vote));
            if known {
                self.send(std::mem::take(&mut messages), out);
            }
            self.unwritten = Some(UnpersistedReady { ready, messages });
            self.persist_and_advance(out);
        }
    }

    /// Retries a write that failed on a full disk.
    pub(super) fn retry_unwritten(&mut self, out: &mut dyn FnMut(Output)) {
        if self.unwritten.is_some() && self.failed.is_none() {
            self.persist_and_advance(out);
        }
    }

    fn persist_and_advance(&mut self, out: &mut dyn FnMut(Output)) {
        let Some(UnpersistedReady { ready, messages }) = self.unwritten.take() else { return };
        match self.write(&ready) {
            Ok(()) => self.shared.set_disk_full(false),
            Err(AppendError::Full) => {
                self.shared.set_disk_full(true);
                self.unwritten = Some(UnpersistedReady { ready, messages });
                return;
            }
            Err(error) => return self.fail(error.to_string()),
        }
        self.advance_ready(ready, messages, out);
    }

    /// Persists the snapshot, entries, term and vote.
    fn write(&mut self, ready: &Ready) -> Result<(), AppendError> {
        let raft = self.raft.raft.hard_state();
        let hard = HardState { term: raft.term, vote: raft.vote, commit: raft.commit };
        if !ready.snapshot().is_empty() {
            self.write_snapshot(ready.snapshot().get_metadata().index, hard)?;
        }
        let entries = ready.entries();
        let skip = entries.iter().take_while(|entry| entry.index <= self.written).count();
        self.written = 0;
        let entries = &entries[skip..];
        let old = self.wal.hard_state();
        let voted = (hard.term, hard.vote) != (old.term, old.vote);
        if entries.is_empty() && !voted {
            return Ok(());
        }
        // The commit index is only a hint, and is written along with other records. A single-member cluster does not
        // need it, since all its entries are committed.
        let noted = voted || (hard.commit != old.commit && !self.is_alone());
        self.wal.append(entries, noted.then_some(hard))
    }

    fn advance_ready(&mut self, mut ready: Ready, mut messages: Vec<Message>, out: &mut dyn FnMut(Output)) {
        if !ready.snapshot().is_empty() {
            self.install_snapshot(out);
        }
        let entries = ready.take_entries();
        self.raft.mut_store().append(entries);
        messages.extend(ready.take_persisted_messages());
        self.send(messages, out);
        for read in ready.take_read_states() {
            self.reads.confirm(&read.request_ctx, read.index);
        }
        let committed = ready.take_committed_entries();
        // Before applying: Raft looks itself up in the membership, which fails once a leader has applied its own
        // removal.
        let mut light = self.raft.advance_append(ready);
        // Before applying, because a snapshot message among them describes the current state.
        self.send(light.take_messages(), out);
        self.apply(committed, out);
        if self.failed.is_some() {
            return;
        }
        self.finish(light, out);
    }

    fn finish(&mut self, mut light: LightReady, out: &mut dyn FnMut(Output)) {
        self.send(light.take_messages(), out);
        self.apply(light.take_committed_entries(), out);
        if self.failed.is_some() {
            return;
        }
        self.raft.advance_apply();
        self.finish_reads(out);
        self.trim();
    }

    /// Drops entries that nobody needs.
    fn trim(&mut self) {
        let count = self.shared.config.catch_up_entries;
        let alone = self.is_alone();
        let leads = self.is_leader();
        let id = self.id;
        let matched = self.raft.raft.prs().iter().filter(|(peer, _)| **peer != id).map(|(_, pr)| pr.matched);
        let needed = matched.min().filter(|_| leads).map_or(u64::MAX, |matched| matched + 1);
        let (count, bytes) = if alone { (0, 0) } else { (count, CATCH_UP_BYTES) };
        self.raft.mut_store().trim(count, bytes, needed);
    }

    pub(super) fn send(&mut self, messages: Vec<Message>, out: &mut dyn FnMut(Output)) {
        for message in messages {
            let to = message.to;
            let snapshot = message.get_msg_type() == MessageType::MsgSnapshot;
            // Local messages do not leave Raft.
            let Some(message) = PeerMessage::raft(message) else { continue };
            match snapshot {
                true => out(Output::Snapshot(OutgoingSnapshot::new(self.shared.clone(), message))),
                false => out(Output::Send { to, message }),
            }
        }
    }

    /// Writes a single-member cluster's entries before Raft sees them, so that they can be rejected if the disk is
    /// full.
    ///
    /// # Errors
    /// None of the entries was written.
    pub(super) fn write_ahead(&mut self, entries: &mut [Entry]) -> Result<(), AppendError> {
        let (last, term) = (self.raft.raft.raft_log.last_index(), self.term());
        for (index, entry) in (last + 1..).zip(entries.iter_mut()) {
            (entry.index, entry.term) = (index, term);
        }
        match self.wal.append(entries, None) {
            Ok(()) => {
                self.written = last + entries.len() as u64;
                self.shared.set_disk_full(false);
                Ok(())
            }
            Err(AppendError::Full) => {
                self.shared.set_disk_full(true);
                Err(AppendError::Full)
            }
            Err(error) => {
                self.fail(error.to_string());
                Err(error)
            }
        }
    }

    /// Fails all pending requests of a failed or removed member.
    pub(super) fn refuse_all(&mut self, out: &mut dyn FnMut(Output)) {
        let error = match (&self.failed, self.removed) {
            (Some(reason), _) => unavailable_error(reason),
            (None, _) => isopod_kv::Error::Stopped,
        };
        let pending = std::mem::take(&mut self.pending).into_values().filter_map(|pending| pending.ticket);
        let questions = std::mem::take(&mut self.questions).into_values().map(|question| question.ticket);
        let mut tickets: Vec<_> = pending.chain(questions).collect();
        tickets.extend(self.moving.take().map(|(ticket, ..)| ticket));
        self.unsent.clear();
        self.refused.clear();
        for ticket in tickets {
            out(Output::Done { ticket, result: Err(error.clone()) });
        }
        self.refuse_reads(&error, out);
    }
}
