//! Fuzzes data directories: opening either fails with a reason and changes nothing, or yields a working member that can
//! be reopened with the same state.

use std::sync::Arc;
use std::time::Duration;

use isopod_etcd_core::{Command, Op};
use isopod_fuzzing::Input;
use isopod_kv::{Member as Info, PutRequest};
use prost::Message;

use super::checkpoint::CLUSTER;
use super::state::{command, summary};
use crate::checkpoint::file_name;
use crate::config::Config;
use crate::member::proposal::Payload;
use crate::member::{Bootstrap, Change, Input as Happening, Member, Output, Proposal, StoredChange};
use crate::storage::{SimStorage, Storage};
use crate::wal::{Meta, Origin, WAL_MAGIC, append_prelude, append_record, kind, segment_name};

const MEMBER: u64 = 2;

/// Where the log that is being built has come to.
struct LogPosition {
    sequence: u64,
    index: u64,
    term: u64,
}

/// Opens a directory.
pub fn log(data: &[u8]) {
    let mut input = Input::new(data);
    let storage = SimStorage::default();
    let mut place = LogPosition { sequence: 0, index: 1, term: 1 };
    let single = !input.chance(4);
    for _ in 0..1 + input.below(3) {
        let (name, content) = file(&mut input, &mut place, single);
        storage.create(&name).and_then(|mut file| file.write_at(0, &content)).expect("a disk in memory");
    }
    let before = contents(&storage);
    let Ok(mut member) = open(&storage, 1) else {
        assert_eq!(contents(&storage), before, "a directory that cannot be opened is left alone");
        return;
    };
    work(&mut member);
    let failed = member.failure().is_some();
    let left = summary(&member.state());
    let alone = member.members().len() == 1;
    drop(member);
    let again = match open(&storage, 2) {
        Ok(again) => again,
        Err(_) if failed => return,
        Err(error) => panic!("what was opened once cannot be opened again: {error}"),
    };
    if alone && !failed {
        assert_eq!(summary(&again.state()), left, "a restart changes the state");
    }
}

/// Ticks a member and sends it requests.
fn work(member: &mut Member) {
    let mut now = Duration::ZERO;
    let mut done = None;
    let command = Command::from(Op::Put(PutRequest::new("k", "v")));
    let propose = Happening::Propose { ticket: 1, command };
    for inputs in [vec![Happening::Tick], vec![propose], vec![Happening::Tick]] {
        now += Duration::from_millis(100);
        member.step(now, inputs, &mut |output| {
            if let Output::Done { ticket: 1, result } = output {
                done = Some(result.is_ok());
            }
        });
    }
    let leads = member.is_leader() && member.members().len() == 1 && member.failure().is_none();
    assert!(!leads || done.is_some(), "the only member of a group answers");
}

pub(super) fn open(storage: &SimStorage, seed: u64) -> Result<Member, crate::OpenError> {
    let config = Config { segment_bytes: 4096, name: "m2".to_owned(), ..Config::new("fuzz") };
    let bootstrap = Bootstrap::Alone { cluster_id: CLUSTER, member_id: MEMBER };
    Member::open(Arc::new(storage.clone()), config, bootstrap, seed, Duration::ZERO)
}

fn contents(storage: &SimStorage) -> Vec<(String, Option<Vec<u8>>)> {
    let names = storage.list().expect("a disk in memory");
    names.into_iter().map(|name| (name.clone(), storage.content(&name))).collect()
}

fn file(input: &mut Input<'_>, place: &mut LogPosition, single: bool) -> (String, Vec<u8>) {
    match input.byte() % 8 {
        0 => {
            let (content, index, _) = super::checkpoint::build(input);
            (file_name(if input.chance(8) { input.number() } else { index }), content)
        }
        1 => (
            segment_name(place.sequence.wrapping_add(1), place.index.wrapping_add(1)),
            input.piece().to_vec(),
        ),
        _ => segment(input, place, single),
    }
}

fn segment(input: &mut Input<'_>, place: &mut LogPosition, single: bool) -> (String, Vec<u8>) {
    place.sequence = if input.chance(16) { input.number() } else { place.sequence.wrapping_add(1) };
    let first_index = if input.chance(8) { input.near(place.index) } else { place.index.wrapping_add(1) };
    let name = segment_name(place.sequence, first_index);
    let mut bytes = Vec::new();
    append_prelude(&mut bytes, WAL_MAGIC, if input.chance(8) { input.number() as u32 } else { 2 });
    let members = if single { MEMBER..=MEMBER } else { 1..=3 };
    let meta = Meta {
        cluster_id: if input.chance(16) { input.number() } else { CLUSTER },
        member_id: MEMBER,
        first_index: if input.chance(16) { input.number() } else { first_index },
        term: input.near(place.term),
        vote: input.below(4) as u64,
        commit: input.near(place.index),
        origin: (!input.chance(8)).then(|| Origin {
            members: members.map(|id| Info { id, name: format!("m{id}"), ..Info::default() }).collect(),
            joins: input.chance(8),
        }),
    };
    append_record(&mut bytes, kind::META, 0, |out| meta.encode(out).expect("a vector grows"));
    let mut batch = bytes.len() as u32;
    while input.chance(2) || input.chance(2) {
        if input.chance(2) {
            batch = bytes.len() as u32;
        }
        record(input, place, batch, &mut bytes);
    }
    input.damage(&mut bytes);
    (name, bytes)
}

fn record(input: &mut Input<'_>, place: &mut LogPosition, batch: u32, bytes: &mut Vec<u8>) {
    let choice = input.byte() % 8;
    let (record, payload) = match choice {
        0 => {
            let numbers = [input.near(place.term), input.below(4) as u64, input.near(place.index)];
            (kind::HARD_STATE, numbers.map(u64::to_le_bytes).concat())
        }
        1 => {
            (kind::INSTALL, [input.near(place.index), input.near(place.term)].map(u64::to_le_bytes).concat())
        }
        2 => (input.byte(), input.piece().to_vec()),
        _ => {
            place.index = if input.chance(8) { input.near(place.index) } else { place.index.wrapping_add(1) };
            place.term = if input.chance(8) { input.near(place.term) } else { place.term };
            let (kind, content) = match choice {
                3 => (kind::CONFIG, input.piece().to_vec()),
                4 => (kind::ENTRY, if input.chance(2) { command(input) } else { Vec::new() }),
                _ => (kind::PROPOSAL, proposal(input, MEMBER)),
            };
            (kind, [&place.index.to_le_bytes()[..], &place.term.to_le_bytes(), &content].concat())
        }
    };
    append_record(bytes, record, batch, |out| out.extend_from_slice(&payload));
}

/// What an entry carries, mostly.
pub(super) fn proposal(input: &mut Input<'_>, origin: u64) -> Vec<u8> {
    match input.byte() % 8 {
        0 => return input.piece().to_vec(),
        1 => {
            let info =
                Info { id: input.near(2), peer_urls: vec!["http://x:1".to_owned()], ..Info::default() };
            let change = match input.byte() % 5 {
                0 => Change::Add(Info { is_learner: input.chance(2), ..info }),
                1 => Change::Remove(info.id),
                2 => Change::Promote(info.id),
                3 => Change::Update(info),
                _ => Change::Publish(info),
            };
            let sequence = input.number();
            let payload = Payload::Change(StoredChange { change: Some(change) });
            return Proposal { origin, sequence, payload }.encode().to_vec();
        }
        _ => {}
    }
    let mut data = Proposal::of_version_1(&command(input));
    data[1..9].copy_from_slice(&origin.to_le_bytes());
    data[9..17].copy_from_slice(&input.number().to_le_bytes());
    data
}

pub(super) fn seeds() -> Vec<Vec<u8>> {
    // One segment: nothing special, then puts.
    let mut one = vec![0, 0, 2, 0, 0, 0, 0, 0, 0, 0, 1, 1, 0];
    for n in 0..10 {
        one.extend([1, 0, 5, 0, 0, 3, n, 7, 2, b'v', n, n]);
    }
    // The same twice, with a hard state and a change of membership.
    let mut two = one.clone();
    two[1] = 1;
    two.extend([0, 0, 0]);
    two.extend_from_slice(&one[2..]);
    two.extend([1, 0, 0, 0, 2, 4, 1, 0, 5, 0, 0, 1, 2, 4, 5]);
    // A checkpoint first.
    let mut with_checkpoint = vec![0, 1, 0];
    with_checkpoint.extend(vec![0; 30]);
    with_checkpoint.extend_from_slice(&one[2..]);
    let mut three = one.clone();
    three[0] = 3;
    vec![Vec::new(), one, two, with_checkpoint, three]
}
