//! Fuzzes peer messages: whatever they contain and in any order, the member must not panic or stop, and must restart.

use std::sync::Arc;
use std::time::Duration;

use isopod_etcd_core::{Command, Op};
use isopod_fuzzing::Input;
use isopod_kv::{Member as Info, PutRequest};

use super::checkpoint::CLUSTER;
use super::messages::{View, message};
use super::state::summary;
use crate::config::Config;
use crate::member::wire::{Body, RaftMessage, WireSnapshot};
use crate::member::{Bootstrap, Change, Input as Happening, Member, Output, PeerMessage};
use crate::peer::frame::{Frames, encode};
use crate::storage::SimStorage;

const MEMBER: u64 = 2;

/// A member and what is around it.
struct World {
    storage: SimStorage,
    member: Option<Member>,
    now: Duration,
    openings: u64,
    tickets: u64,
}

/// Sends peer messages to a member.
pub fn peers(data: &[u8]) {
    let mut input = Input::new(data);
    let mut world =
        World { storage: SimStorage::default(), member: None, now: Duration::ZERO, openings: 0, tickets: 0 };
    let joins = input.chance(8);
    world.open(joins);
    for _ in 0..200 {
        if input.is_empty() {
            break;
        }
        world.apply_next_event(&mut input, joins);
    }
    world.restart(joins);
}

impl World {
    fn open(&mut self, joins: bool) {
        self.openings += 1;
        let info = |id: u64| Info {
            id,
            name: format!("m{id}"),
            peer_urls: vec![format!("http://h{id}:2380")],
            ..Info::default()
        };
        let members = (1..=3).map(info).collect();
        let bootstrap = match joins {
            true => Bootstrap::Join { cluster_id: CLUSTER, member_id: MEMBER, members },
            false => Bootstrap::New { cluster_id: CLUSTER, member_id: MEMBER, members },
        };
        let config = Config {
            segment_bytes: 4096,
            name: format!("m{MEMBER}"),
            catch_up_entries: 8,
            ..Config::new("fuzz")
        };
        let member = Member::open(Arc::new(self.storage.clone()), config, bootstrap, self.openings, self.now);
        self.member = Some(member.expect("what peers say does not keep a member from starting"));
    }

    fn restart(&mut self, joins: bool) {
        let before = self.member.take().map(|member| (summary(&member.state()), member.term()));
        self.open(joins);
        let Some(((_, _, index, ..), term)) = before else { return };
        let member = self.member.as_ref().expect("just opened");
        assert!(member.term() >= term, "a restart forgets the term");
        // The commit index is a hint, so the state may be an earlier one, but it must have existed.
        assert!(member.state().applied_index() <= index.max(member.commit_index()));
    }

    fn view(&self) -> View {
        let Some(member) = &self.member else { return View::default() };
        let (last, last_term) = member.last_entry();
        View { term: member.term(), last, last_term, commit: member.commit_index() }
    }

    fn apply_next_event(&mut self, input: &mut Input<'_>, joins: bool) {
        let from = match input.byte() {
            odd @ 0xf0.. => u64::from(odd),
            from => [1, 3][usize::from(from % 2)],
        };
        self.tickets += 1;
        let ticket = self.tickets;
        let happening = match input.byte() % 24 {
            0 => return self.receive_bytes(input.piece()),
            1 => return self.restart(joins),
            2 => return self.snapshot(input, from),
            3 => Happening::Propose { ticket, command: Command::from(Op::Put(PutRequest::new("k", "v"))) },
            4 => Happening::Read { ticket },
            5 => Happening::KeepAlive { ticket, lease: 1 },
            6 => Happening::MoveLeader { ticket, target: from },
            7 => {
                let url = vec!["http://h4:2380".to_owned()];
                let change = match input.byte() % 3 {
                    0 => Change::Remove(from),
                    1 => Change::Add(Info { id: 4, peer_urls: url, is_learner: true, ..Info::default() }),
                    _ => Change::Add(Info { id: 4, peer_urls: url, ..Info::default() }),
                };
                Happening::Change { ticket, change }
            }
            8 => Happening::Unreachable { peer: from },
            9 => Happening::SnapshotSent { to: from, delivered: input.chance(2) },
            10 => Happening::Ended { peer: from },
            11 => Happening::HandOver { ticket },
            12..=14 => {
                for _ in 0..input.below(24) {
                    self.step(vec![Happening::Tick]);
                }
                return;
            }
            _ => {
                let to = if input.chance(32) { input.number() } else { MEMBER };
                let message = message(input, from, to, &self.view());
                return self.receive_bytes(&encode(&message));
            }
        };
        self.step(vec![happening]);
    }

    /// Bytes arrive.
    fn receive_bytes(&mut self, bytes: &[u8]) {
        let mut frames = Frames::default();
        frames.push(bytes);
        let mut inputs = Vec::new();
        while let Ok(Some((message, _))) = frames.next() {
            inputs.push(Happening::Message(message));
        }
        self.step(inputs);
    }

    /// A snapshot arrives: whole, cut off, or another one than was announced.
    fn snapshot(&mut self, input: &mut Input<'_>, from: u64) {
        let Some(member) = &self.member else { return };
        let (content, index, term) = super::checkpoint::build(input);
        let mut receiver = member.snapshot_receiver();
        for piece in content.chunks(1 + input.position()) {
            receiver.push(piece).expect("a disk in memory");
        }
        let mut view = self.view();
        if !input.chance(4) {
            (view.last, view.term) = (index, view.term.max(term));
        }
        let snapshot = WireSnapshot { index, term, voters: vec![1, 2, 3], learners: Vec::new() };
        let raft =
            RaftMessage { kind: 5, term: view.term, snapshot: Some(snapshot), ..RaftMessage::default() };
        let announced = PeerMessage::new(from, MEMBER, Body::Raft(Box::new(raft)));
        let announced = if input.chance(8) { message(input, from, MEMBER, &view) } else { announced };
        if let Ok(received) = receiver.finish(announced) {
            self.step(vec![Happening::Snapshot(Box::new(received))]);
        }
    }

    fn step(&mut self, inputs: Vec<Happening>) {
        self.now += Duration::from_millis(100);
        let Some(member) = &mut self.member else { return };
        let mut snapshots = Vec::new();
        member.step(self.now, inputs, &mut |output| match output {
            Output::Send { message, .. } => {
                assert_eq!(PeerMessage::decode(message.encode()).as_ref(), Ok(&message));
            }
            Output::Snapshot(snapshot) => snapshots.push(snapshot),
            _ => {}
        });
        for mut snapshot in snapshots {
            while snapshot.next_chunk().is_some() {}
        }
        assert_eq!(member.failure(), None, "what peers say ends a member");
    }
}

pub(super) fn seeds() -> Vec<Vec<u8>> {
    // A heartbeat of a leader, appends, ticks, own proposals.
    let heartbeat = [0, 14, 1, 9, 6, 1, 2, 0, 0, 0, 0, 0, 0];
    let append = [0, 14, 1, 9, 1, 1, 2, 0, 0, 0, 0, 0, 0, 2, 0, 1, 0, 5, 0, 7, 2, b'v', b'w', 3, 0, 0];
    let election = [0, 10, 23, 0, 14, 1, 9, 12, 1, 2, 0, 0, 0, 0, 1, 14, 1, 9, 4, 1, 2, 0, 0, 0];
    let mut follower = vec![0];
    let mut leader = vec![0];
    let mut mixed = vec![0];
    for _ in 0..6 {
        follower.extend(heartbeat);
        follower.extend(append);
        follower.extend([0, 3, 0, 4, 0, 10, 2]);
        leader.extend(election);
        leader.extend([0, 3, 0, 7, 1, 0, 10, 1]);
        mixed.extend(election);
        mixed.extend(append);
        mixed.extend([0, 1, 1, 2, 0, 0, 0, 0, 0, 0]);
    }
    vec![Vec::new(), follower, leader, mixed]
}
