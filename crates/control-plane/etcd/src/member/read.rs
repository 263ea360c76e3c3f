//! Linearizable reads by ReadIndex: the leader confirms its leadership with a round of heartbeats and returns the
//! commit index as of the request. The requesting member reads once it has applied that index.
//!
//! One round is in flight at a time; reads that arrive meanwhile are batched into the next. A leader lease would save
//! the round trip but make reads depend on clocks.
//!
//! The leader's responses about leases also wait for a round, so that a deposed leader never confirms a renewal that
//! its successor does not know about.

use std::time::Duration;

use isopod_kv::Error;

use super::wire::{Body, PeerLeaseResponse, PeerMessage};
use super::{Member, Outcome, Output, Ticket, unavailable_error};

/// Ticks after which a round is retried, since messages get lost.
const RETRY_TICKS: u64 = 5;
/// Pending reads beyond which new ones are rejected.
const READS_MAX: usize = 100_000;

/// Pending linearizable reads.
#[derive(Default)]
pub(super) struct Reads {
    waiting: Vec<PendingRead>,
    round: Option<Round>,
    /// Confirmed, and waiting for the state to reach an index.
    confirmed: Vec<(u64, Vec<PendingRead>)>,
}

struct PendingRead {
    what: ReadKind,
    deadline: Duration,
}

enum ReadKind {
    Read(Ticket),
    /// A lease response that is valid only if this member is still the leader of `term`.
    Lease {
        to: u64,
        answer: PeerLeaseResponse,
        renews: bool,
        term: u64,
    },
}

struct Round {
    context: Vec<u8>,
    began_tick: u64,
    reads: Vec<PendingRead>,
}

impl Reads {
    /// Records the read index that the leader returned for a round.
    pub(super) fn confirm(&mut self, context: &[u8], index: u64) {
        if let Some(round) = self.round.take_if(|round| round.context == context) {
            self.confirmed.push((index, round.reads));
        }
    }

    /// Abandons the current round; its reads join the next one.
    pub(super) fn start_over(&mut self) {
        if let Some(mut round) = self.round.take() {
            round.reads.append(&mut self.waiting);
            self.waiting = round.reads;
        }
    }

    pub(super) fn is_waiting(&self) -> bool {
        self.round.is_none() && !self.waiting.is_empty()
    }

    /// Removes the entries that match `ends`, and returns the tickets of the reads. Lease requests are retried by their
    /// senders.
    fn take(&mut self, ends: impl Fn(&PendingRead) -> bool) -> Vec<Ticket> {
        let mut tickets = Vec::new();
        let lists = self.round.iter_mut().map(|round| &mut round.reads);
        let lists = lists.chain(self.confirmed.iter_mut().map(|(_, reads)| reads));
        for list in lists.chain([&mut self.waiting]) {
            list.retain(|read| {
                let ended = ends(read);
                if let (true, ReadKind::Read(ticket)) = (ended, &read.what) {
                    tickets.push(*ticket);
                }
                !ended
            });
        }
        tickets
    }

    fn len(&self) -> usize {
        self.waiting.len() + self.round.as_ref().map_or(0, |round| round.reads.len())
    }
}

impl Member {
    pub(super) fn accept_read(&mut self, ticket: Ticket, out: &mut dyn FnMut(Output)) {
        // The only voter has applied everything that it acknowledged, even if its disk fails.
        if self.is_alone() {
            return out(Output::Done { ticket, result: Ok(Outcome::Read) });
        }
        let refused = match &self.failed {
            Some(reason) => Some(unavailable_error(reason)),
            None if self.is_failed_or_removed() => Some(Error::Stopped),
            None if self.reads.len() >= READS_MAX => Some(Error::TooManyRequests),
            None => None,
        };
        match refused {
            Some(error) => out(Output::Done { ticket, result: Err(error) }),
            None => {
                let deadline = self.request_deadline();
                self.reads.waiting.push(PendingRead { what: ReadKind::Read(ticket), deadline });
            }
        }
    }

    /// Sends a lease response once this member's leadership is confirmed.
    pub(super) fn answer_as_leader(
        &mut self,
        to: u64,
        answer: PeerLeaseResponse,
        renews: bool,
        out: &mut dyn FnMut(Output),
    ) {
        if self.is_alone() {
            return self.send_lease_response(to, answer, renews, out);
        }
        if self.reads.len() < READS_MAX {
            let (term, deadline) = (self.term(), self.request_deadline());
            self.reads
                .waiting
                .push(PendingRead { what: ReadKind::Lease { to, answer, renews, term }, deadline });
        }
    }

    fn send_lease_response(
        &mut self,
        to: u64,
        answer: PeerLeaseResponse,
        renews: bool,
        out: &mut dyn FnMut(Output),
    ) {
        if to == self.id {
            return self.receive_lease_response(answer, out);
        }
        let body = if renews { Body::KeptAlive(answer) } else { Body::Remaining(answer) };
        out(Output::Send { to, message: PeerMessage::new(self.id, to, body) });
    }

    /// Whether this member is the leader and the term is `term`.
    fn leads_in(&self, term: u64) -> bool {
        self.is_leader() && self.term() == term
    }

    fn finish_one(&mut self, what: ReadKind, out: &mut dyn FnMut(Output)) {
        match what {
            ReadKind::Read(ticket) => out(Output::Done { ticket, result: Ok(Outcome::Read) }),
            ReadKind::Lease { to, answer, renews, term } if self.leads_in(term) => {
                self.send_lease_response(to, answer, renews, out);
            }
            ReadKind::Lease { .. } => {}
        }
    }

    pub(super) fn begin_reads(&mut self, out: &mut dyn FnMut(Output)) {
        if self.reads.round.as_ref().is_some_and(|round| round.began_tick + RETRY_TICKS <= self.ticks) {
            self.reads.start_over();
        }
        if !self.reads.is_waiting() {
            return;
        }
        if self.is_alone() {
            for waiting in std::mem::take(&mut self.reads.waiting) {
                self.finish_one(waiting.what, out);
            }
            return;
        }
        let mut waiting = std::mem::take(&mut self.reads.waiting);
        waiting
            .retain(|waiting| !matches!(waiting.what, ReadKind::Lease { term, .. } if !self.leads_in(term)));
        self.reads.waiting = waiting;
        if self.reads.waiting.is_empty() {
            return;
        }
        // A leader does not know the commit index until it has committed an entry in its own term.
        let ready = match self.leader() {
            0 => false,
            leader if leader == self.id => self.raft.raft.commit_to_current_term(),
            _ => true,
        };
        if !ready {
            return;
        }
        let sequence = self.next_sequence();
        let context = [self.id.to_le_bytes(), sequence.to_le_bytes()].concat();
        let reads = std::mem::take(&mut self.reads.waiting);
        self.reads.round = Some(Round { context: context.clone(), began_tick: self.ticks, reads });
        self.raft.read_index(context);
    }

    pub(super) fn finish_reads(&mut self, out: &mut dyn FnMut(Output)) {
        if self.reads.confirmed.is_empty() {
            return;
        }
        let applied = self.shared.state.read().applied_index();
        let confirmed = std::mem::take(&mut self.reads.confirmed);
        for (index, reads) in confirmed {
            if index > applied {
                self.reads.confirmed.push((index, reads));
                continue;
            }
            for waiting in reads {
                self.finish_one(waiting.what, out);
            }
        }
    }

    pub(super) fn expire_reads(&mut self, out: &mut dyn FnMut(Output)) {
        let now = self.now;
        let error = if self.leader() == 0 { Error::NoLeader } else { Error::Timeout };
        for ticket in self.reads.take(|read| read.deadline <= now) {
            out(Output::Done { ticket, result: Err(error.clone()) });
        }
    }

    pub(super) fn refuse_reads(&mut self, error: &Error, out: &mut dyn FnMut(Output)) {
        for ticket in self.reads.take(|_| true) {
            out(Output::Done { ticket, result: Err(error.clone()) });
        }
    }
}
