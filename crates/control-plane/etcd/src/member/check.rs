//! Validates peer messages before Raft sees them.
//!
//! Raft trusts its peers and panics on messages that contradict its state. A peer may have lost its disk, run another
//! version or be malicious, so messages that no correct peer could send are dropped here.

use raft::eraftpb::{Message, MessageType};

use super::proposal::content;
use super::wire::{Body, PeerMessage};
use super::{Member, Output, ReceivedSnapshot};
use crate::config::POSITION_MAX;

impl Member {
    pub(super) fn receive(&mut self, message: PeerMessage, out: &mut dyn FnMut(Output)) {
        let PeerMessage { from, to, body, .. } = message;
        let removed = self.shared.membership.read().is_removed(from);
        if self.is_failed_or_removed()
            || self.unwritten.is_some()
            || to != self.id
            || from == 0
            || from == self.id
            || removed
        {
            return;
        }
        self.record_contact(from);
        match body {
            Some(Body::Checksum(question)) => self.receive_checksum_question(from, question, out),
            Some(Body::Checked(answer)) => self.receive_checksum(from, *answer),
            _ if self.is_checking() => {}
            Some(Body::Raft(raft)) => {
                let Some(message) = raft.into_raft(from, to) else { return };
                match message.get_msg_type() {
                    // A snapshot message is accepted only together with its data.
                    MessageType::MsgSnapshot => {}
                    // The sender retries once it knows the leader.
                    MessageType::MsgReadIndex if !self.is_leader() => {}
                    _ => self.step_raft(message, out),
                }
            }
            Some(Body::Propose(propose)) => self.receive_proposals(from, propose, out),
            Some(Body::Rejected(refused)) => self.receive_refusal(refused, out),
            Some(Body::KeepAlive(question)) => self.receive_lease_request(from, question, true, out),
            Some(Body::TimeToLive(question)) => self.receive_lease_request(from, question, false, out),
            Some(Body::KeptAlive(answer) | Body::Remaining(answer)) => {
                self.receive_lease_response(answer, out)
            }
            None => {}
        }
    }

    pub(super) fn receive_snapshot(&mut self, snapshot: ReceivedSnapshot, out: &mut dyn FnMut(Output)) {
        let PeerMessage { from, to, body, .. } = snapshot.message.clone();
        let listens = !self.is_failed_or_removed() && !self.is_checking() && self.unwritten.is_none();
        if !listens || to != self.id || from == 0 || from == self.id {
            return;
        }
        self.record_contact(from);
        let Some(Body::Raft(raft)) = body else { return };
        let Some(message) = raft.into_raft(from, to) else { return };
        // Drain Raft first, so that nothing comes between the message and its snapshot.
        self.ready(out);
        if self.unwritten.is_some() || snapshot.index() <= self.shared.state.read().applied_index() {
            return;
        }
        self.incoming = Some(snapshot);
        self.step_raft(message, out);
        self.ready(out);
        if self.unwritten.is_none() {
            // Raft ignored the snapshot.
            self.incoming = None;
        }
    }

    fn record_contact(&mut self, from: u64) {
        if self.shared.membership.read().get(from).is_some() {
            self.heard.record_message(from, self.ticks);
        }
    }

    fn step_raft(&mut self, message: Message, out: &mut dyn FnMut(Output)) {
        if !self.is_valid_message(&message) {
            tracing::warn!(
                from = message.from,
                kind = ?message.get_msg_type(),
                index = message.index,
                "dropped Raft message that is inconsistent with the local log"
            );
            return;
        }
        // A snapshot that Raft has accepted must be installed before other messages can be validated.
        if self.raft.snap().is_some() {
            self.ready(out);
            if self.unwritten.is_some() {
                return;
            }
        }
        if let Err(error) = self.raft.step(message) {
            tracing::debug!(%error, "Raft rejected a peer message");
        }
    }

    /// Whether Raft can process a message without violating its invariants.
    fn is_valid_message(&self, message: &Message) -> bool {
        let log = &self.raft.raft.raft_log;
        let last = log.last_index();
        let kind = message.get_msg_type();
        let metadata = message.get_snapshot().get_metadata();
        let positions = [message.term, message.log_term, message.index, message.commit, metadata.index];
        if positions.iter().any(|position| *position > POSITION_MAX) || metadata.term > POSITION_MAX {
            return false;
        }
        if matches!(kind, MessageType::MsgReadIndex) {
            return message.entries.len() == 1 && message.term == 0;
        }
        // Raft treats a message with term 0 as local.
        if message.term == 0 {
            return false;
        }
        if message.term < self.term() {
            // Raft rejects or ignores it regardless of its content.
            return true;
        }
        match kind {
            // Raft reports term 0 for every index that it does not have.
            MessageType::MsgAppend if message.log_term == 0 && message.index > 0 => false,
            MessageType::MsgAppend => {
                let mut previous = (message.index, message.log_term);
                message.entries.iter().all(|entry| {
                    // An entry of term 0 would match every missing entry.
                    let follows = entry.index == previous.0 + 1
                        && entry.term >= previous.1.max(1)
                        && entry.term <= message.term
                        && entry.data.len() < crate::config::MAX_RECORD_BYTES - 64;
                    previous = (entry.index, entry.term);
                    let committed = entry.index <= log.committed && entry.index >= log.first_index();
                    let agrees = !committed || log.term(entry.index).is_ok_and(|term| term == entry.term);
                    // Once in the log, an undecodable entry would crash this member on every start.
                    follows && agrees && content(entry).is_ok()
                })
            }
            MessageType::MsgHeartbeat => message.commit <= last,
            MessageType::MsgAppendResponse => {
                // A rejection carries the rejected index and a hint about the follower's log.
                message.index <= last && (!message.reject || message.request_snapshot == 0)
            }
            MessageType::MsgReadIndexResp => message.entries.len() == 1,
            MessageType::MsgSnapshot => {
                // No leader has entries of a later term than its own, and terms would decrease after them.
                let terms = 1..=message.term;
                metadata.index > 0
                    && terms.contains(&metadata.term)
                    && !metadata.get_conf_state().voters.is_empty()
            }
            _ => true,
        }
    }
}
