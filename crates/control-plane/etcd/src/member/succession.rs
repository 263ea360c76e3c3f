//! Fast leader failover when the leader's process is known to have exited.
//!
//! Raft detects a lost leader by an election timeout. That is unavoidable for a dead or partitioned host, which looks
//! like a slow network. But most leaders are lost because their process exits, and the host then closes and refuses
//! connections immediately. A follower that sees this forgets the leader and is free to vote; the followers campaign
//! one after another, in an order that all of them know.
//!
//! The signal may be wrong, since elections are safe at any time. A live leader stays in office, because members that
//! hear from it ignore pre-vote requests.
//!
//! A leader that shuts down gracefully transfers leadership first.

use isopod_kv::Error;
use raft::{INVALID_ID, StateRole};

use super::client::transfer_timeout;
use super::{Member, Output, Ticket, mix};

impl Member {
    /// Handles the exit of a peer's process.
    pub(super) fn peer_ended(&mut self, peer: u64, out: &mut dyn FnMut(Output)) {
        self.heard.forget(peer);
        if let Some((ticket, ..)) = self.moving.take_if(|(_, target, _)| *target == peer) {
            out(Output::Done { ticket, result: Err(transfer_timeout()) });
        }
        if self.leader() == peer {
            tracing::info!(leader = format!("{peer:x}"), "the leader's process has exited");
            self.schedule_succession();
        }
    }

    /// Starts a failover if the leader has been removed from the cluster.
    pub(super) fn leave_removed_leader(&mut self) {
        if self.shared.membership.read().is_removed(self.leader()) {
            self.schedule_succession();
        }
    }

    /// Forgets the lost leader, and schedules an early campaign.
    fn schedule_succession(&mut self) {
        let (leader, term) = (self.leader(), self.term());
        let follows = self.raft.raft.state == StateRole::Follower && leader != INVALID_ID;
        if !follows || self.is_checking() || self.unwritten.is_some() {
            return;
        }
        self.raft.raft.become_follower(term, INVALID_ID);
        self.set_election_timeout();
        // The first voter campaigns at the next tick, the second one tick later if there is still no leader.
        let wait = 1 + self.place_among_successors(leader);
        let timeout = self.raft.raft.randomized_election_timeout();
        self.raft.raft.election_elapsed = timeout.saturating_sub(wait);
    }

    /// How many voters campaign before this one. The order changes with every term, so that a member that cannot win
    /// does not always go first.
    fn place_among_successors(&self, gone: u64) -> usize {
        let term = self.term();
        let order = |id: u64| mix(id ^ mix(term));
        let membership = self.shared.membership.read();
        membership.voters().filter(|voter| voter.id != gone && order(voter.id) < order(self.id)).count()
    }

    /// Transfers leadership to the best successor, if this member is the leader.
    pub(super) fn hand_over(&mut self, ticket: Ticket, out: &mut dyn FnMut(Output)) {
        match self.successor() {
            Some(target) => self.move_leader(ticket, target, out),
            None => out(Output::Done { ticket, result: Err(Error::BadLeaderTransferee) }),
        }
    }

    /// The active voter with the most complete log.
    fn successor(&self) -> Option<u64> {
        let term = self.term();
        let membership = self.shared.membership.read();
        let connected = |id: &u64| self.heard.is_stable(*id, self.ticks, 0);
        let fit = membership.voters().map(|voter| voter.id).filter(connected);
        let matched = |id: u64| self.raft.raft.prs().get(id).map_or(0, |progress| progress.matched);
        fit.max_by_key(|id| (matched(*id), mix(id ^ mix(term))))
    }
}
