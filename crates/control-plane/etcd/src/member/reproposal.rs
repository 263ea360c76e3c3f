//! Re-proposes requests that were sent to a leader that has since been lost.
//!
//! A proposal can enter the log only in the term of the leader that received it: the leader appends it itself, or gets
//! it in a message that names the term ([`super::forward`]). Terms never decrease along the log. So once an entry of a
//! later term has been applied, an unapplied proposal of an earlier term never will be. It can be proposed again
//! without being executed twice, and the client sees a leader failover only as added latency.
//!
//! Deduplication by client sequence numbers (section 6.3 of Ongaro's Raft thesis) would cost memory per client and help
//! only clients that retry with such numbers, which etcd's protocol does not have.

use super::Member;
use super::client::ProposalRoute;

impl Member {
    /// Requeues proposals of terms before the applied term, which can no longer commit.
    pub(super) fn requeue_lost_proposals(&mut self) {
        let term = self.shared.state.read().applied_term();
        if term <= self.settled_term {
            return;
        }
        self.settled_term = term;
        for (sequence, pending) in &mut self.pending {
            if matches!(pending.route, ProposalRoute::SentInTerm(earlier) if earlier < term) {
                pending.route = ProposalRoute::Unsent;
                pending.sent_in = 0;
                self.unsent.push_back(*sequence);
            }
        }
    }

    /// Called after a snapshot is installed, which may or may not contain the proposals in flight.
    pub(super) fn mark_outcomes_unknown(&mut self) {
        self.settled_term = self.shared.state.read().applied_term();
        for pending in self.pending.values_mut().filter(|pending| pending.route != ProposalRoute::Unsent) {
            pending.route = ProposalRoute::Unknown;
        }
    }
}
