//! Leader process exits and leadership transfers.

use super::super::{Change, Input, Outcome};
use super::{Group, TICK};

/// More than the successors need, and less than an election timeout.
const SUCCESSION_TICKS: u32 = 5;

impl Group {
    /// Reports the exit of a member's process to all running members.
    fn report_exit(&mut self, peer: u64) {
        let others: Vec<u64> = self.members.keys().copied().filter(|id| *id != peer).collect();
        for id in others {
            self.step(id, vec![Input::Ended { peer }]);
        }
        self.deliver();
    }
}

#[test]
fn leader_whose_process_exited_is_replaced_immediately() {
    for (count, seed) in [(3, 1), (3, 2), (3, 3), (5, 4), (5, 5), (5, 6)] {
        let mut group = Group::new(count, seed);
        let old = group.leader();
        group.put(old, "a", "1").unwrap();
        group.crash(old);
        let ended = group.now;
        group.report_exit(old);
        let new = group.leader();
        assert!(group.now - ended <= SUCCESSION_TICKS * TICK, "seed {seed}: {:?}", group.now - ended);
        group.put(new, "a", "2").unwrap();
        group.start(old);
        group.agree();
    }
}

#[test]
fn second_successor_is_elected_if_the_first_is_partitioned() {
    let mut group = Group::new(5, 7);
    let old = group.leader();
    group.crash(old);
    group.report_exit(old);
    // The next tick is that of the first in line, which cannot win.
    let ids: Vec<u64> = group.members.keys().copied().collect();
    let first = ids.iter().copied().find(|id| {
        let member = &group.members[id];
        member.raft.raft.election_elapsed + 1 == member.raft.raft.randomized_election_timeout()
    });
    group.cut.insert(first.expect("somebody is the first"));
    let ended = group.now;
    group.leader();
    assert!(group.now - ended <= SUCCESSION_TICKS * TICK, "{:?}", group.now - ended);
}

#[test]
fn false_report_of_the_leaders_exit_causes_no_election() {
    let mut group = Group::new(3, 8);
    let leader = group.leader();
    group.put(leader, "a", "1").unwrap();
    let term = group.members[&leader].term();
    // One follower gets a false signal from refused connections; the other still hears the leader.
    let follower = group.follower();
    group.step(follower, vec![Input::Ended { peer: leader }]);
    for _ in 0..30 {
        group.tick();
        assert_eq!(group.leader(), leader);
    }
    assert_eq!(group.members[&leader].term(), term, "there was no election");
    // The signal has no effect for a member that is not the leader.
    group.step(leader, vec![Input::Ended { peer: follower }]);
    assert_eq!(group.leader(), leader);
}

#[test]
fn stopping_leader_transfers_leadership() {
    let mut group = Group::new(3, 9);
    let old = group.leader();
    group.put(old, "a", "1").unwrap();
    let begun = group.now;
    assert_eq!(group.request(old, |ticket| Input::HandOver { ticket }), Ok(Outcome::Moved));
    let new = group.leader();
    assert_ne!(new, old);
    assert!(group.now - begun <= TICK);
    // The last member has no successor.
    let others: Vec<u64> = group.ids().into_iter().filter(|id| *id != new).collect();
    for id in others {
        group.crash(id);
        group.step(new, vec![Input::Ended { peer: id }]);
    }
    assert!(group.request(new, |ticket| Input::HandOver { ticket }).is_err());
}

#[test]
fn a_removed_leader_is_replaced_at_once() {
    for count in [2, 3] {
        let mut group = Group::new(count, 10 + count);
        let old = group.leader();
        group.until("names", |group| {
            group.members.values().all(|member| member.members().iter().all(|info| !info.name.is_empty()))
        });
        let removed = group.now;
        assert!(group.change(old, Change::Remove(old)).is_ok());
        group.deliver();
        let gone = group.members.remove(&old);
        let new = group.leader();
        assert!(group.now - removed <= SUCCESSION_TICKS * TICK, "{:?}", group.now - removed);
        if count == 2 {
            // The last member gets no ticks, so it must already be the leader.
            assert_eq!(group.now, removed);
            assert!(!group.members[&new].needs_ticks());
        }
        group.put(new, "a", "1").unwrap();
        drop(gone);
    }
}
