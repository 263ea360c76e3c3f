//! Forwarded proposals, with duplicated messages.

use bytes::Bytes;
use isopod_etcd_core::{Command, Op};
use isopod_kv::PutRequest;

use super::super::{Input, PeerMessage};
use super::{Group, Packet};

impl Group {
    /// The messages in flight from one member to another.
    fn in_flight(&self, from: u64, to: u64) -> Vec<Bytes> {
        let packets = self.network.iter().filter(|(f, t, _)| (*f, *t) == (from, to));
        let messages = packets.filter_map(|(.., packet)| match packet {
            Packet::Message(bytes) => Some(bytes.clone()),
            Packet::Snapshot(..) => None,
        });
        messages.collect()
    }

    fn repeat(&mut self, to: u64, messages: &[Bytes]) {
        for message in messages {
            let message = PeerMessage::decode(message.clone()).unwrap();
            self.step(to, vec![Input::Message(message)]);
        }
        self.deliver();
    }

    fn version(&self, id: u64, key: &str) -> i64 {
        let request = isopod_kv::RangeRequest::key(key.to_owned());
        self.members[&id].state().range(&request).unwrap().kvs[0].version
    }
}

#[test]
fn proposal_is_resent_on_reconnect_and_applied_once() {
    for was_dropped in [true, false] {
        let mut group = Group::new(3, 30);
        let (leader, follower) = (group.leader(), group.follower());
        group.put(leader, "a", "0").unwrap();
        group.agree();
        let command = Command::from(Op::Put(PutRequest::new("a", "1")));
        let ticket = group.begin(follower, |ticket| Input::Propose { ticket, command });
        if was_dropped {
            group.network.clear();
        }
        group.step(follower, vec![Input::Connected { peer: leader }]);
        group.deliver();
        group.until("an answer", |group| group.done.contains_key(&ticket));
        assert!(group.done[&ticket].is_ok(), "{:?}", group.done[&ticket]);
        group.agree();
        assert_eq!(group.version(leader, "a"), 2);
    }
}

#[test]
fn a_proposal_that_comes_twice_is_applied_once() {
    let mut group = Group::new(3, 30);
    let (leader, follower) = (group.leader(), group.follower());
    group.put(leader, "a", "0").unwrap();
    let command = Command::from(Op::Put(PutRequest::new("a", "1")));
    let ticket = group.begin(follower, |ticket| Input::Propose { ticket, command });
    let copies = group.in_flight(follower, leader);
    assert!(!copies.is_empty());
    group.repeat(leader, &copies);
    group.until("an answer", |group| group.done.contains_key(&ticket));
    group.agree();
    assert_eq!(group.version(leader, "a"), 2);
    // Late, with another leader in between.
    for (from, to) in [(leader, follower), (follower, leader)] {
        group.request(from, |ticket| Input::MoveLeader { ticket, target: to }).unwrap();
        group.leader();
        group.repeat(leader, &copies);
        group.agree();
        assert_eq!(group.version(leader, "a"), 2);
    }
    // And to one that has forgotten everything, and leads again.
    group.crash(leader);
    group.leader();
    group.start(leader);
    let now = group.leader();
    group.repeat(leader, &copies);
    group.agree();
    group.request(now, |ticket| Input::MoveLeader { ticket, target: leader }).unwrap();
    group.leader();
    group.repeat(leader, &copies);
    group.agree();
    assert_eq!(group.version(leader, "a"), 2);
}

/// A duplicate that reaches a deposed leader must not make the sender re-propose what is already in the log.
#[test]
fn duplicate_proposal_at_a_deposed_leader_is_not_applied_twice() {
    let mut group = Group::new(3, 31);
    let (leader, follower) = (group.leader(), group.follower());
    group.put(leader, "a", "0").unwrap();
    group.agree();
    let command = Command::from(Op::Put(PutRequest::new("a", "1")));
    let ticket = group.begin(follower, |ticket| Input::Propose { ticket, command });
    let copies = group.in_flight(follower, leader);
    // It is in the leader's log, and nobody else's, when the leader is cut off.
    let packets = std::mem::take(&mut group.network);
    let taken = packets.into_iter().filter(|(from, to, _)| (*from, *to) == (follower, leader));
    group.cut.insert(leader);
    for (_, to, packet) in taken {
        let Packet::Message(bytes) = packet else { continue };
        group.step(to, vec![Input::Message(PeerMessage::decode(bytes).unwrap())]);
    }
    group.network.clear();
    group.until("it steps down", |group| !group.members[&leader].is_leader());
    group.cut.clear();
    group.repeat(leader, &copies);
    group.leader();
    group.until("an answer", |group| group.done.contains_key(&ticket));
    group.agree();
    assert!(group.version(leader, "a") <= 2, "never twice");
}

#[test]
fn proposal_forwarded_to_a_crashed_leader_is_applied_once() {
    for seed in 31..37 {
        let mut group = Group::new(3, seed);
        let (leader, follower) = (group.leader(), group.follower());
        group.put(leader, "a", "0").unwrap();
        let command = Command::from(Op::Put(PutRequest::new("a", "1")));
        let ticket = group.begin(follower, |ticket| Input::Propose { ticket, command });
        // The leader has it, and the others perhaps too, but it is not committed everywhere.
        for _ in 0..seed - 31 {
            group.deliver_one();
        }
        group.crash(leader);
        group.until("an answer", |group| group.done.contains_key(&ticket));
        assert!(group.done[&ticket].is_ok(), "seed {seed}: {:?}", group.done[&ticket]);
        group.start(leader);
        group.agree();
        assert_eq!(group.version(leader, "a"), 2, "seed {seed}");
    }
}

#[test]
fn partitioned_leaders_proposal_is_committed_by_the_next_leader() {
    let mut group = Group::new(3, 40);
    let old = group.leader();
    group.put(old, "a", "0").unwrap();
    group.cut.insert(old);
    let command = Command::from(Op::Put(PutRequest::new("a", "1")));
    let ticket = group.begin(old, |ticket| Input::Propose { ticket, command });
    let new = group.leader();
    group.put(new, "a", "2").unwrap();
    group.cut.clear();
    group.until("an answer", |group| group.done.contains_key(&ticket));
    assert!(group.done[&ticket].is_ok(), "{:?}", group.done[&ticket]);
    group.agree();
    assert_eq!((group.value(new, "a").as_deref(), group.version(new, "a")), (Some("1"), 3));
}
