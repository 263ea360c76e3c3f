//! Decides which node has an address, from the ARP or NDP frames on its link.
//!
//! The holder announces the address every second. A node that hears nothing for longer probes for it, as in RFC 5227,
//! and takes it if nobody answers. So it never takes an address that a machine outside the cluster uses. Of two holders,
//! as after a partition, the lower hardware address wins. A probe from the holder means that it has let go, unless an
//! announcement follows it: the holder checks in that way for a machine that was off, and yields to one that keeps answering.
//!
//! Announcements carry the holder's [`Rank`]. A node with a better rank takes the address without a gap, once it has
//! confirmed its own view of the cluster. So the address stays where it is when all nodes lose the API, whichever
//! notices that first.
//!
//! A stale holder may be cut off, and its first announcement after its return would take the open connections from its
//! successor. So it speaks only when probed, and listens for a successor before it announces a better rank.

use std::time::Duration;

use isopod_connections::virtual_ip::{Mac, Rank};
use tokio::time::Instant;

/// Interval between a holder's announcements.
const HEARTBEAT: Duration = Duration::from_secs(1);
/// How long a holder may be silent: one lost announcement is not enough.
const SILENCE: Duration = Duration::from_millis(2200);
/// Interval between probes, and between a holder's first announcements.
const REPEAT: Duration = Duration::from_millis(150);
/// The number of either.
const REPEATS: u8 = 3;
/// Nodes wait up to this much longer, each by its own amount, so that one is first.
pub(crate) const STAGGER_MAX: Duration = Duration::from_millis(250);
/// A machine that has spoken only when probed this often in a row is not a node.
const PROBED_MAX: u8 = 3;
/// Interval between a holder's checks for another machine with the address.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// How long a holder that is leaving waits for a successor. Then it lets go, which nodes without ranks understand too.
const SUCCESSION_MAX: Duration = Duration::from_secs(1);

/// How long a holder that was stale listens for a successor's announcement.
const LISTENING: Duration = Duration::from_millis(1200);
/// How long a node that was stale leaves the address to a stale holder, which is probably recovering too.
const RECOVERY: Duration = Duration::from_secs(4);

/// A frame to send.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Frame {
    Probe,
    Announcement,
    /// A probe, and at once an announcement.
    Check,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    Standby { holder: Option<Mac>, probes: u8 },
    Holding { announcements: u8 },
}

/// A holder whose rank is worse than this node's.
#[derive(Debug, Clone, Copy)]
struct WorseHolder {
    rank: Rank,
    /// When it first announced that rank.
    since: Instant,
}

/// One node's view of the election for one address.
#[derive(Debug)]
pub(crate) struct Election {
    own: Mac,
    stagger: Duration,
    rank: Rank,
    /// When the rank last changed.
    ranked: Instant,
    /// When the rank last improved from stale.
    recovered: Option<Instant>,
    /// Until when this node, as the holder, yields to any node with a current view.
    listening: Option<Instant>,
    /// As a stale holder, it has nothing to announce.
    is_quiet: bool,
    /// When this node's view of the cluster was last known to be current.
    confirmed: Option<Instant>,
    state: State,
    next: Instant,
    worse_holder: Option<WorseHolder>,
    /// How often in a row another machine has answered this node's probes or checks.
    probed: u8,
    /// When this node, as the holder, checks next.
    check_at: Instant,
    /// Nobody has answered its last check so far.
    is_checking: bool,
}

impl Election {
    pub(crate) fn new(own: Mac, stagger: Duration, rank: Rank, now: Instant) -> Self {
        let mut election = Self {
            own,
            stagger,
            rank,
            ranked: now,
            recovered: None,
            listening: None,
            is_quiet: false,
            confirmed: None,
            state: State::Standby { holder: None, probes: 0 },
            next: now,
            worse_holder: None,
            probed: 0,
            check_at: now + CHECK_INTERVAL,
            is_checking: false,
        };
        election.next += election.delay(rank);
        election
    }

    /// How much later than the first this node acts, so that all nodes of a better rank come before it.
    fn delay(&self, rank: Rank) -> Duration {
        self.stagger + STAGGER_MAX * rank as u32
    }

    /// When this node takes the address from a worse holder.
    fn takeover(&self) -> Option<Instant> {
        let worse = self.worse_holder.filter(|worse| self.rank < worse.rank)?;
        match self.confirmed.filter(|confirmed| *confirmed >= worse.since) {
            Some(confirmed) => {
                let recovered = self.recovered.filter(|_| worse.rank == Rank::Stale).map(|at| at + RECOVERY);
                Some(recovered.map_or(confirmed, |at| at.max(confirmed)) + self.delay(self.rank))
            }
            None => (worse.rank == Rank::Leaving).then(|| worse.since + self.delay(Rank::Stale)),
        }
    }

    /// When [`tick`](Self::tick) is due. Never, for a node that has left or is quiet.
    pub(crate) fn next(&self) -> Option<Instant> {
        let next = self.takeover().map_or(self.next, |takeover| takeover.min(self.next));
        (!self.is_quiet && (self.holds() || self.rank != Rank::Leaving)).then_some(next)
    }

    pub(crate) fn holds(&self) -> bool {
        matches!(self.state, State::Holding { .. })
    }

    pub(crate) fn rank(&self) -> Rank {
        self.rank
    }

    /// Whether the next step depends on a check of this node's view of the cluster.
    pub(crate) fn needs_confirmation(&self) -> bool {
        self.worse_holder.is_some_and(|worse| self.rank < worse.rank && self.confirmed < Some(worse.since))
    }

    /// The machine outside the cluster that has the address, if any.
    pub(crate) fn foreign_holder(&self) -> Option<Mac> {
        let State::Standby { holder, .. } = self.state else { return None };
        holder.filter(|_| self.probed >= PROBED_MAX)
    }

    /// Records this node's rank, and when its view of the cluster was last known to be current.
    pub(crate) fn observe(&mut self, rank: Rank, confirmed: Option<Instant>, now: Instant) {
        if self.worse_holder.is_none() || self.needs_confirmation() {
            self.confirmed = confirmed;
        }
        let previous = std::mem::replace(&mut self.rank, rank);
        if previous != rank {
            self.ranked = now;
            self.recovered = (previous == Rank::Stale && rank < previous).then_some(now);
            let was_quiet = std::mem::take(&mut self.is_quiet);
            self.listening = self.recovered.filter(|_| was_quiet).map(|at| at + LISTENING);
            if self.holds() {
                (self.state, self.next) =
                    (State::Holding { announcements: 0 }, self.listening.unwrap_or(now));
            }
        }
    }

    pub(crate) fn tick(&mut self, now: Instant) -> Frame {
        let takes_over = self.takeover().is_some_and(|takeover| takeover <= now);
        self.state = match self.state {
            State::Standby { holder, probes } if probes < REPEATS && !takes_over => {
                State::Standby { holder, probes: probes + 1 }
            }
            State::Standby { .. } => {
                (self.probed, self.check_at, self.is_checking) = (0, now + CHECK_INTERVAL, false);
                self.worse_holder = None;
                State::Holding { announcements: 1 }
            }
            State::Holding { .. } if self.rank == Rank::Leaving && now >= self.ranked + SUCCESSION_MAX => {
                State::Standby { holder: None, probes: 0 }
            }
            State::Holding { announcements } => {
                State::Holding { announcements: REPEATS.min(announcements + 1) }
            }
        };
        let is_settled =
            self.state == (State::Holding { announcements: REPEATS }) && self.rank != Rank::Leaving;
        self.is_quiet = is_settled && self.rank == Rank::Stale;
        self.next = now + if is_settled { HEARTBEAT } else { REPEAT };
        if !self.holds() {
            return Frame::Probe;
        }
        if std::mem::take(&mut self.is_checking) {
            self.probed = 0;
        }
        if now < self.check_at {
            return Frame::Announcement;
        }
        (self.check_at, self.is_checking) = (now + CHECK_INTERVAL, true);
        Frame::Check
    }

    /// Another machine has the address.
    pub(crate) fn hear_claim(&mut self, from: Mac, rank: Rank, now: Instant) {
        self.is_quiet = false;
        match self.state {
            State::Holding { .. } if rank < Rank::Stale && Some(now) < self.listening => self.probed = 0,
            // Neighbours have just learnt the wrong address, from a node that may hear nothing.
            State::Holding { .. } if self.rank < rank => return self.next = now,
            State::Holding { .. } if self.rank == rank && self.own < from => {
                self.probed += u8::from(std::mem::take(&mut self.is_checking));
                if self.probed < PROBED_MAX {
                    // Neighbours have just learnt the wrong address. A node yields to the next check.
                    self.check_at = now;
                    return self.next = self.next.min(now + REPEAT);
                }
            }
            State::Standby { probes: 1.., .. } if rank == Rank::Fit => {
                self.probed = self.probed.saturating_add(1)
            }
            _ => self.probed = 0,
        }
        let known = self.worse_holder.filter(|worse| worse.rank == rank);
        self.worse_holder = (self.rank < rank).then(|| known.unwrap_or(WorseHolder { rank, since: now }));
        self.state = State::Standby { holder: Some(from), probes: 0 };
        self.next = now + SILENCE + self.delay(self.rank);
    }

    /// Another machine asks whether the address is free.
    pub(crate) fn hear_probe(&mut self, from: Mac, now: Instant) {
        match self.state {
            State::Holding { .. } => (self.next, self.is_quiet) = (now, false),
            State::Standby { holder, .. } if holder == Some(from) => {
                (self.state, self.probed) = (State::Standby { holder: None, probes: 0 }, 0);
                self.next = now + self.delay(self.rank);
            }
            State::Standby { .. } => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Nodes on a link. A frame is delivered at once, unless either end is cut off.
    struct Link {
        nodes: Vec<Election>,
        cut: Option<usize>,
        /// A machine that answers probes.
        foreign: Option<Mac>,
        /// Whether checks of the view of the cluster pass.
        has_api: bool,
        /// Whether there was a moment without a holder.
        had_gap: bool,
        now: Instant,
    }

    impl Link {
        fn new(staggers: [u64; 3]) -> Self {
            let now = Instant::now();
            let node =
                |(at, millis)| Election::new([at as u8; 6], Duration::from_millis(millis), Rank::Fit, now);
            Self {
                nodes: staggers.into_iter().enumerate().map(node).collect(),
                cut: None,
                foreign: None,
                has_api: true,
                had_gap: false,
                now,
            }
        }

        /// The second node holds the address. Then the nodes get these ranks.
        fn with_ranks(ranks: [Rank; 3], has_api: bool) -> Self {
            let mut link = Self::new([250, 0, 100]);
            assert_eq!(link.run(5000), [1]);
            (link.has_api, link.had_gap) = (has_api, false);
            let now = link.now;
            link.nodes
                .iter_mut()
                .zip(ranks)
                .for_each(|(node, rank)| node.observe(rank, Some(now - HEARTBEAT), now));
            link
        }

        /// Lets time pass, and returns the nodes that then hold the address.
        fn run(&mut self, millis: u64) -> Vec<usize> {
            let end = self.now + Duration::from_millis(millis);
            let due = |nodes: &[Election]| (0..3).filter_map(|at| Some((nodes[at].next()?, at))).min();
            while let Some((now, at)) = due(&self.nodes).filter(|(next, _)| *next <= end) {
                self.now = now.max(self.now);
                let now = self.now;
                let (frame, from, rank) = (self.nodes[at].tick(now), self.nodes[at].own, self.nodes[at].rank);
                for to in (0..3).filter(|to| *to != at && ![Some(at), Some(*to)].contains(&self.cut)) {
                    let node = &mut self.nodes[to];
                    if frame != Frame::Announcement {
                        node.hear_probe(from, now);
                    }
                    if frame != Frame::Probe {
                        node.hear_claim(from, rank, now);
                    }
                    if node.needs_confirmation() && self.has_api {
                        node.observe(node.rank, Some(now), now);
                    }
                }
                if let Some(foreign) = self.foreign.filter(|_| frame != Frame::Announcement) {
                    self.nodes[at].hear_claim(foreign, Rank::Fit, now);
                }
                self.had_gap |= !self.nodes.iter().any(Election::holds);
            }
            self.now = end;
            (0..3).filter(|at| self.nodes[*at].holds()).collect()
        }
    }

    #[test]
    fn address_moves_within_three_seconds_and_has_one_holder_after_a_partition() {
        let mut link = Link::new([250, 0, 249]);
        assert_eq!(link.run(500), [1]);
        assert_eq!(link.run(60_000), [1]);
        assert!(link.nodes.iter().all(|node| node.foreign_holder().is_none()));
        link.cut = Some(1);
        assert_eq!(link.run(3000), [1, 2]);
        link.cut = None;
        assert_eq!(link.run(1200), [1]);
    }

    #[test]
    fn restarted_standby_leaves_the_address_with_its_holder() {
        let mut link = Link::new([100, 0, 200]);
        link.run(1000);
        link.nodes[0] = Election::new([0; 6], Duration::ZERO, Rank::Fit, link.now);
        assert_eq!(link.run(5000), [1]);
    }

    #[test]
    fn probe_from_the_holder_hands_the_address_over_at_once() {
        let mut link = Link::new([100, 0, 200]);
        link.run(1000);
        link.cut = Some(1);
        link.nodes[2].hear_probe([1; 6], link.now);
        assert_eq!(link.run(700), [1, 2]);
    }

    #[test]
    fn machine_that_only_answers_probes_keeps_its_address_and_is_reported() {
        let mut node = Election::new([1; 6], Duration::ZERO, Rank::Fit, Instant::now());
        for _ in 0..PROBED_MAX {
            let now = node.next().unwrap();
            assert_eq!((node.foreign_holder(), node.tick(now)), (None, Frame::Probe));
            node.hear_claim([9; 6], Rank::Fit, now);
        }
        assert_eq!(node.foreign_holder(), Some([9; 6]));
    }

    #[test]
    fn holder_yields_to_a_machine_that_comes_up_later_and_takes_over_when_it_is_gone() {
        for foreign in [[0, 0, 0, 0, 0, 1], [9; 6]] {
            let mut link = Link::new([100, 0, 200]);
            assert_eq!(link.run(25_000), [1]);
            link.foreign = Some(foreign);
            assert!(link.run(11_000).is_empty() && link.run(10_000).is_empty());
            assert_eq!(link.nodes[1].foreign_holder(), Some(foreign));
            link.foreign = None;
            assert_eq!(link.run(4000).len(), 1);
        }
    }

    #[test]
    fn holder_keeps_the_address_through_repeated_partitions() {
        let mut link = Link::new([0, 100, 200]);
        link.run(1000);
        for _ in 0..5 {
            link.cut = Some(0);
            assert_eq!(link.run(3000).len(), 2);
            link.cut = None;
            assert_eq!(link.run(1200), [0]);
        }
    }

    #[test]
    fn address_moves_without_a_gap_to_the_best_rank_and_only_to_a_better_one() {
        use Rank::{Cordoned, Fit, Leaving, Stale};
        for (ranks, has_api, holder) in [
            ([Fit, Cordoned, Fit], true, 2),
            ([Fit, Stale, Cordoned], true, 0),
            ([Stale, Stale, Cordoned], true, 2),
            ([Cordoned, Cordoned, Stale], true, 1),
            ([Stale, Leaving, Leaving], false, 0),
            ([Fit, Leaving, Fit], false, 2),
            // The others have not noticed yet that the API is down.
            ([Fit, Stale, Fit], false, 1),
        ] {
            let mut link = Link::with_ranks(ranks, has_api);
            assert_eq!(link.run(800), [holder], "{ranks:?}");
            assert_eq!((link.run(60_000), link.had_gap), (vec![holder], false), "{ranks:?}");
        }
    }

    #[test]
    fn leaving_holder_without_a_successor_lets_go_and_stays_quiet() {
        let mut link = Link::with_ranks([Rank::Leaving; 3], true);
        assert_eq!(link.run(900), [1]);
        assert!(link.run(300).is_empty() && link.nodes.iter().all(|node| node.next().is_none()));
    }

    #[test]
    fn holder_corrects_a_worse_claim_at_once_and_never_yields_to_it() {
        let mut link = Link::with_ranks([Rank::Fit; 3], true);
        for _ in 0..40 {
            link.nodes[1].hear_claim([0; 6], Rank::Stale, link.now);
            assert_eq!(link.nodes[1].next(), Some(link.now));
            assert_eq!(link.run(500), [1]);
        }
    }

    #[test]
    fn node_that_was_cut_off_returns_without_an_announcement() {
        // The holder, and a standby that takes the address because it hears nobody.
        for (cut, holder) in [(1, 2), (0, 1)] {
            let mut link = Link::with_ranks([Rank::Fit; 3], true);
            link.cut = Some(cut);
            link.nodes[cut].observe(Rank::Stale, None, link.now);
            assert_eq!(link.run(9000).len(), 2);
            link.cut = None;
            assert_eq!(link.nodes[cut].next(), None);
            link.nodes[cut].observe(Rank::Fit, Some(link.now), link.now);
            assert_eq!(link.nodes[cut].next(), Some(link.now + LISTENING));
            assert_eq!((link.run(1100), link.run(30_000)), (vec![holder], vec![holder]));
        }
    }

    #[test]
    fn holder_keeps_the_address_if_another_node_recovers_from_an_api_outage_first() {
        let mut link = Link::with_ranks([Rank::Stale; 3], false);
        assert_eq!(link.run(30_000), [1]);
        link.has_api = true;
        for (node, millis) in [(0, 2000), (1, 30_000)] {
            link.nodes[node].observe(Rank::Fit, Some(link.now), link.now);
            assert_eq!((link.run(millis), link.had_gap), (vec![1], false));
        }
    }
}
