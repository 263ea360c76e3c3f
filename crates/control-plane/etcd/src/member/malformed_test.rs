//! Regression tests from fuzzing: logs, snapshots and messages that no correct member produces.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use isopod_etcd_core::{Command, Op};
use isopod_kv::PutRequest;
use prost::Message as _;

use super::proposal::{Payload, Proposal};
use super::wire::{Body, PeerMessage, RaftMessage, WireEntry, WireSnapshot};
use super::{Bootstrap, Input, Member, MemberInfo, Membership, Shared};
use crate::checkpoint::{self, Unthrottled, file_name};
use crate::config::Config;
use crate::error::OpenError;
use crate::storage::{SimStorage, Storage};
use crate::wal::{Meta, Origin, WAL_MAGIC, append_prelude, append_record, kind, segment_name};

const CLUSTER: u64 = 7;
/// Wire numbers of message types.
const APPEND: u32 = 1;
const REQUEST_VOTE: u32 = 3;
const SNAPSHOT: u32 = 5;
const HEARTBEAT: u32 = 6;

fn info(id: u64) -> MemberInfo {
    MemberInfo { id, name: format!("m{id}"), ..MemberInfo::default() }
}

/// One of three members.
fn open(storage: &SimStorage) -> Result<Member, OpenError> {
    let config = Config { name: "m2".to_owned(), segment_bytes: 4096, ..Config::new("test") };
    let members = (1..=3).map(info).collect();
    let bootstrap = Bootstrap::New { cluster_id: CLUSTER, member_id: 2, members };
    Member::open(Arc::new(storage.clone()), config, bootstrap, 1, Duration::ZERO)
}

fn deliver(member: &mut Member, message: RaftMessage) {
    let message = PeerMessage::new(1, 2, Body::Raft(Box::new(message)));
    let message = PeerMessage::decode(message.encode()).unwrap();
    member.step(Duration::from_secs(1), vec![Input::Message(message)], &mut |_| {});
}

fn put() -> Bytes {
    let payload = Payload::Command(Command::from(Op::Put(PutRequest::new("k", "v"))));
    Proposal { origin: 1, sequence: 1, payload }.encode()
}

/// A log file with entries of these terms, from index 2 on.
fn log(storage: &SimStorage, members: Vec<MemberInfo>, terms: &[u64], tail: &[u8]) {
    let mut bytes = Vec::new();
    append_prelude(&mut bytes, WAL_MAGIC, 2);
    let origin = Some(Origin { members, joins: false });
    let meta =
        Meta { cluster_id: CLUSTER, member_id: 2, first_index: 2, term: 9, vote: 0, commit: 1, origin };
    append_record(&mut bytes, kind::META, 0, |out| meta.encode(out).unwrap());
    let batch = bytes.len() as u32;
    for (index, term) in (2u64..).zip(terms) {
        append_record(&mut bytes, kind::PROPOSAL, batch, |out| {
            out.extend([&index.to_le_bytes()[..], &term.to_le_bytes(), &put()].concat());
        });
    }
    bytes.extend_from_slice(tail);
    storage.create(&segment_name(1, 2)).unwrap().write_at(0, &bytes).unwrap();
}

#[test]
fn wal_with_decreasing_terms_is_refused() {
    let storage = SimStorage::default();
    // The group begins in term 1.
    log(&storage, vec![info(2)], &[0], &[]);
    let error = open(&storage).unwrap_err().to_string();
    assert!(error.contains("term 1 is followed by 0"), "{error}");
}

/// The WAL overwrites a tail, and the checkpoint is at an entry that replaced another.
#[test]
fn overwritten_wal_tail_is_ignored_on_recovery() {
    let storage = SimStorage::default();
    let mut member = open(&storage).unwrap();
    let append = |term: u64, (index, log_term): (u64, u64), commit: u64, terms: &[u64]| {
        let entries = (index + 1..).zip(terms);
        let entries = entries.map(|(index, term)| WireEntry {
            reconfiguration: false,
            term: *term,
            index,
            data: put(),
        });
        let entries = entries.collect();
        RaftMessage { kind: APPEND, term, log_term, index, commit, entries, ..Default::default() }
    };
    deliver(&mut member, append(2, (1, 1), 1, &[2, 2, 2]));
    // Another leader has never heard of those.
    deliver(&mut member, append(4, (1, 1), 3, &[4, 4]));
    assert_eq!((member.failure(), member.last_entry()), (None, (3, 4)));
    let producer = checkpoint::write(&member.storage, &member.shared, &mut Unthrottled).unwrap();
    member.checkpointed(producer.expect("not stopped"));
    deliver(&mut member, append(4, (3, 4), 4, &[4]));
    drop(member);
    // The tail of term 2 is still in the log, where its last entry seems to follow the checkpoint.
    assert_eq!(open(&storage).unwrap().last_entry(), (4, 4));
}

/// The WAL announces a snapshot and continues after it, but the checkpoint is missing.
#[test]
fn wal_that_continues_from_a_missing_checkpoint_is_refused() {
    let storage = SimStorage::default();
    let mut install = Vec::new();
    append_record(&mut install, kind::INSTALL, 16, |out| {
        out.extend([1u64, 1].map(u64::to_le_bytes).concat())
    });
    log(&storage, vec![info(2)], &[1], &install);
    let mut bytes = Vec::new();
    append_prelude(&mut bytes, WAL_MAGIC, 2);
    let meta =
        Meta { cluster_id: CLUSTER, member_id: 2, first_index: 2, term: 1, vote: 0, commit: 1, origin: None };
    append_record(&mut bytes, kind::META, 0, |out| meta.encode(out).unwrap());
    storage.create(&segment_name(2, 2)).unwrap().write_at(0, &bytes).unwrap();
    let error = open(&storage).unwrap_err().to_string();
    assert!(error.contains("the checkpoint that the WAL continues from is missing"), "{error}");
}

#[test]
fn stored_membership_without_voters_is_refused() {
    let storage = SimStorage::default();
    let learners = vec![MemberInfo { is_learner: true, ..info(2) }];
    log(&storage, learners, &[], &[]);
    let error = open(&storage).unwrap_err().to_string();
    assert!(error.contains("failed to initialize Raft"), "{error}");
}

#[test]
fn stored_member_without_an_id_is_refused() {
    let storage = SimStorage::default();
    log(&storage, vec![info(2), MemberInfo { is_learner: true, ..info(0) }], &[], &[]);
    let error = open(&storage).unwrap_err().to_string();
    assert!(error.contains("a member has no ID"), "{error}");
}

/// Raft reports term 0 for missing entries, so such an entry would match an empty log.
#[test]
fn entry_with_term_zero_is_dropped() {
    let config = Config { name: "m2".to_owned(), ..Config::new("test") };
    let bootstrap =
        Bootstrap::Join { cluster_id: CLUSTER, member_id: 2, members: (1..=3).map(info).collect() };
    let storage = Arc::new(SimStorage::default());
    let mut member = Member::open(storage, config, bootstrap, 1, Duration::ZERO).unwrap();
    let entry = WireEntry { reconfiguration: false, term: 0, index: 1, data: Bytes::new() };
    deliver(
        &mut member,
        RaftMessage { kind: APPEND, term: 1, commit: 1, entries: vec![entry], ..Default::default() },
    );
    assert_eq!((member.failure(), member.last_entry()), (None, (0, 0)));
}

#[test]
fn failed_open_leaves_the_wal_unchanged() {
    let storage = SimStorage::default();
    // The WAL also has a torn batch, which a successful open would truncate.
    log(&storage, vec![MemberInfo { is_learner: true, ..info(2) }], &[1], &[kind::ENTRY, 0, 0]);
    let name = segment_name(1, 2);
    let before = storage.content(&name);
    assert!(open(&storage).is_err());
    assert_eq!(storage.content(&name), before);
}

#[test]
fn wal_without_its_bootstrap_entry_is_refused() {
    let storage = SimStorage::default();
    let mut bytes = Vec::new();
    append_prelude(&mut bytes, WAL_MAGIC, 2);
    let origin = Some(Origin { members: vec![info(2)], joins: false });
    let meta =
        Meta { cluster_id: CLUSTER, member_id: 2, first_index: 1, term: 1, vote: 0, commit: 1, origin };
    append_record(&mut bytes, kind::META, 0, |out| meta.encode(out).unwrap());
    storage.create(&segment_name(1, 1)).unwrap().write_at(0, &bytes).unwrap();
    assert!(open(&storage).is_err());
}

#[test]
fn entries_that_do_not_decode_do_not_enter_the_log() {
    let storage = SimStorage::default();
    let mut member = open(&storage).unwrap();
    let append = |data: Bytes, reconfiguration: bool| {
        let entry = WireEntry { reconfiguration, term: 2, index: 2, data };
        let (log_term, index) = (1, 1);
        RaftMessage {
            kind: APPEND,
            term: 2,
            log_term,
            index,
            commit: 2,
            entries: vec![entry],
            ..Default::default()
        }
    };
    for rubbish in [&b"x"[..], &[7; 30], &[1; 30]] {
        for reconfiguration in [false, true] {
            deliver(&mut member, append(Bytes::from_static(rubbish), reconfiguration));
            assert_eq!((member.failure(), member.last_entry()), (None, (1, 1)));
        }
    }
    deliver(&mut member, append(put(), false));
    assert_eq!((member.failure(), member.last_entry()), (None, (2, 2)));
    drop(member);
    open(&storage).unwrap();
}

/// Raft takes the term zero for that of every index that it does not have, and would go there.
#[test]
fn snapshot_with_term_zero_is_ignored() {
    let storage = SimStorage::default();
    let mut member = open(&storage).unwrap();
    deliver(&mut member, RaftMessage { kind: HEARTBEAT, term: 2, ..Default::default() });
    let received = receive_snapshot(&member, (4, 0), vec![1, 2, 3]).unwrap();
    member.step(Duration::from_secs(1), vec![Input::Snapshot(Box::new(received))], &mut |_| {});
    assert_eq!((member.failure(), member.commit_index()), (None, 1));
}

#[test]
fn vote_request_with_term_zero_is_ignored() {
    let config = Config { segment_bytes: 4096, ..Config::new("test") };
    let members = (1..=3).map(info).collect();
    let bootstrap = Bootstrap::Join { cluster_id: CLUSTER, member_id: 2, members };
    let storage = Arc::new(SimStorage::default());
    let mut member = Member::open(storage, config, bootstrap, 1, Duration::ZERO).unwrap();
    deliver(&mut member, RaftMessage { kind: REQUEST_VOTE, ..Default::default() });
    assert_eq!((member.failure(), member.term()), (None, 0));
}

/// Incrementing them would overflow.
#[test]
fn terms_and_indexes_that_would_overflow_are_refused() {
    let storage = SimStorage::default();
    let mut member = open(&storage).unwrap();
    deliver(&mut member, RaftMessage { kind: HEARTBEAT, term: u64::MAX, ..Default::default() });
    assert_eq!(member.term(), 1);
    deliver(&mut member, RaftMessage { kind: HEARTBEAT, term: 2, ..Default::default() });
    let received = receive_snapshot(&member, (1 << 62, 2), vec![1, 2, 3]).unwrap();
    member.step(Duration::from_secs(1), vec![Input::Snapshot(Box::new(received))], &mut |_| {});
    assert_eq!(member.failure(), None);
    assert!(receive_snapshot(&member, (u64::MAX, 2), vec![1, 2, 3]).is_err());
    assert!(receive_snapshot(&member, (0, 2), vec![1, 2, 3]).is_err());
    let storage = SimStorage::default();
    log(&storage, vec![info(2)], &[u64::MAX], &[]);
    assert!(open(&storage).is_err());
}

#[test]
fn snapshot_whose_members_differ_from_its_metadata_is_refused() {
    let storage = SimStorage::default();
    let member = open(&storage).unwrap();
    assert!(receive_snapshot(&member, (4, 1), vec![1, 2, 3]).is_ok());
    let error = receive_snapshot(&member, (4, 1), vec![1, 2]).unwrap_err().to_string();
    assert!(error.contains("does not match its metadata"), "{error}");
}

/// Entries of the sender's term would follow the snapshot, and a WAL with decreasing terms is rejected at the next
/// start.
#[test]
fn snapshot_with_a_later_term_than_its_sender_is_ignored() {
    let storage = SimStorage::default();
    let mut member = open(&storage).unwrap();
    for (term, taken) in [(3, false), (2, true)] {
        let snapshot = receive_snapshot(&member, (4, term), vec![1, 2, 3]).unwrap();
        let input = super::Input::Snapshot(Box::new(snapshot));
        member.step(std::time::Duration::ZERO, vec![input], &mut |_| {});
        assert_eq!(member.last_entry() == (4, term), taken, "term {term}");
    }
}

/// A snapshot with three voters, announced with others.
fn receive_snapshot(
    member: &Member,
    position: (u64, u64),
    voters: Vec<u64>,
) -> Result<super::ReceivedSnapshot, OpenError> {
    let header = isopod_etcd_core::Header {
        index: position.0,
        term: position.1,
        revision: 1,
        compacted: -1,
        ..Default::default()
    };
    let state = isopod_etcd_core::Restore::new(header).finish();
    let shared = Shared::new(state, Membership::new((1..=3).map(info)), (CLUSTER, 1), Config::new("test"));
    let (sender, disk) = (Arc::new(shared), SimStorage::default());
    let storage: Arc<dyn Storage> = Arc::new(disk.clone());
    checkpoint::write(&storage, &sender, &mut Unthrottled).unwrap();
    let content = disk.content(&file_name(position.0)).unwrap();
    let mut receiver = member.snapshot_receiver();
    receiver.push(&content).unwrap();
    let snapshot = WireSnapshot { index: position.0, term: position.1, voters, learners: Vec::new() };
    let raft = RaftMessage { kind: SNAPSHOT, term: 2, snapshot: Some(snapshot), ..Default::default() };
    receiver.finish(PeerMessage::new(1, 2, Body::Raft(Box::new(raft))))
}
