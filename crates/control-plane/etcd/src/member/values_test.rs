//! Values that are read from the WAL and from checkpoints: where they are, when files are closed, and what happens when
//! the disk damages one.

use std::sync::Arc;
use std::time::Duration;

use isopod_etcd_core::{Op, State};
use isopod_kv::compare::{CompareTarget, TargetUnion};
use isopod_kv::{Code, Compare, Error, PutRequest, RangeRequest, TxnRequest, WatchCreateRequest};

use super::{Bootstrap, Input, Member, Outcome, Output, Step, Watcher};
use crate::config::Config;
use crate::storage::{Fault, SimStorage, Storage};

const VALUE_BYTES: usize = 1000;

fn value(number: u8) -> Vec<u8> {
    vec![number + 1; VALUE_BYTES]
}

fn put(number: u8) -> PutRequest {
    PutRequest::new(format!("k{number:02}"), value(number))
}

/// Opens a single member that keeps `recent` values in memory.
fn open(disk: &SimStorage, recent: usize, seed: u64) -> Member {
    let recent_value_bytes = recent * VALUE_BYTES;
    let config = Config { segment_bytes: 4096, recent_value_bytes, ..Config::new("sim") };
    let bootstrap = Bootstrap::Alone { cluster_id: 7, member_id: 8 };
    let mut member = Member::open(Arc::new(disk.clone()), config, bootstrap, seed, Duration::ZERO).unwrap();
    member.step(Duration::ZERO, Vec::new(), &mut |_| {});
    member
}

/// Proposes operations as one batch, and returns their results.
fn propose(member: &mut Member, ops: impl IntoIterator<Item = Op>) -> Vec<Result<Outcome, Error>> {
    let inputs = (0..).zip(ops).map(|(ticket, op)| Input::Propose { ticket, command: op.into() }).collect();
    let mut results = Vec::new();
    member.step(Duration::ZERO, inputs, &mut |output| {
        if let Output::Done { result, .. } = output {
            results.push(result);
        }
    });
    results
}

/// A member with the values 0 to 19, written in batches of two across several segments.
fn filled(disk: &SimStorage, recent: usize) -> Member {
    let mut member = open(disk, recent, 1);
    for number in (0..20).step_by(2) {
        propose(&mut member, [Op::Put(put(number)), Op::Put(put(number + 1))]);
    }
    member
}

/// Checks all values, and returns how many are only on disk.
fn evicted(state: &State) -> usize {
    let found = state.range(&RangeRequest::prefix("k")).unwrap().kvs;
    assert!(found.iter().map(|kv| kv.value.to_vec()).eq((0..20).map(value)));
    state.evicted_bytes() / VALUE_BYTES
}

/// Changes a byte of a value in the file that has it.
fn damage(disk: &SimStorage, number: u8) {
    let value = value(number);
    let found = disk.list().unwrap().into_iter().find_map(|name| {
        let at = disk.content(&name)?.windows(VALUE_BYTES).position(|bytes| bytes == value)?;
        Some((name, at as u64))
    });
    let (name, at) = found.unwrap();
    disk.open(&name).unwrap().write_at(at + 10, &[0xff]).unwrap();
}

#[test]
fn only_recent_and_small_values_stay_in_memory() {
    let disk = SimStorage::new(1);
    let mut member = filled(&disk, 3);
    let small = (0..50).map(|number| Op::Put(PutRequest::new(format!("s{number}"), vec![7; 100])));
    propose(&mut member, small);
    assert_eq!(evicted(&member.state()), 17);
    drop(member);
    let mut member = open(&disk, 3, 2);
    assert_eq!(evicted(&member.state()), 17, "replayed from the WAL");
    member.checkpoint().unwrap();
    assert_eq!(evicted(&member.state()), 20, "moved to the checkpoint");
    drop(member);
    assert_eq!(evicted(&open(&disk, 3, 3).state()), 20, "loaded from the checkpoint");
}

#[test]
fn values_put_by_executed_txn_branches_are_evicted_to_disk() {
    let mut member = open(&SimStorage::new(1), 0, 1);
    let puts = |numbers: std::ops::Range<u8>| numbers.map(|number| put(number).into()).collect::<Vec<_>>();
    let fails = vec![Compare::mod_revision_is("absent", 5)];
    let inner = TxnRequest::new(fails.clone(), puts(40..45), puts(10..20));
    let taken = [puts(0..10), vec![inner.into()]].concat();
    propose(&mut member, [Op::Txn(TxnRequest::new(fails, puts(30..35), taken))]);
    assert_eq!(evicted(&member.state()), 20);
}

#[test]
fn a_checkpoint_closes_the_files_that_it_replaces() {
    let disk = SimStorage::new(1);
    drop(filled(&disk, 3));
    let mut member = open(&disk, 3, 2);
    for _ in 0..2 {
        propose(&mut member, (0..20).map(|number| Op::Put(put(number))));
        propose(&mut member, [Op::Put(put(0))]);
        let before = disk.list().unwrap();
        member.checkpoint().unwrap();
        assert!(before.iter().any(|name| disk.content(name).is_none()), "files were removed");
        assert_eq!(disk.removed_but_open(), 0);
        evicted(&member.state());
    }
}

#[test]
fn failed_checkpoint_does_not_relocate_values() {
    let disk = SimStorage::new(1);
    let mut member = filled(&disk, 3);
    disk.set_fault(Some(Fault::SyncFails));
    member.checkpoint().unwrap_err();
    assert_eq!((evicted(&member.state()), disk.removed_but_open()), (17, 0));
}

#[test]
fn a_received_snapshot_keeps_its_values_on_disk() {
    let sender = filled(&SimStorage::new(1), 3);
    let (mut producer, disk) = (crate::checkpoint::Producer::new(sender.shared.clone()), SimStorage::new(2));
    let (mut content, mut chunk) = (Vec::new(), Vec::new());
    while producer.next(&mut chunk).unwrap() {
        content.append(&mut chunk);
    }
    disk.create("incoming").unwrap().write_at(0, &content).unwrap();
    let storage: Arc<dyn Storage> = Arc::new(disk.clone());
    let loaded = crate::checkpoint::load_file(&storage, "incoming", 0).unwrap();
    disk.rename("incoming", "installed").unwrap();
    assert_eq!((evicted(&loaded.state), evicted(&sender.state())), (20, 17));
}

#[test]
fn a_damaged_value_fails_reads_watches_and_checkpoints() {
    for checkpointed in [false, true] {
        let disk = SimStorage::new(1);
        let mut member = filled(&disk, 0);
        if checkpointed {
            member.checkpoint().unwrap();
        }
        damage(&disk, 5);
        let read = |key: &'static str| member.state().range(&RangeRequest::key(key));
        assert_eq!(read("k05").unwrap_err().code(), Code::DataLoss);
        assert_eq!(read("k06").unwrap().kvs[0].value, value(6));
        let (mut watcher, _) = Watcher::new(&member.shared, &WatchCreateRequest::prefix("k", 2));
        for _ in 0..2 {
            assert!(matches!(watcher.step(), Step::Failed(error) if error.code() == Code::DataLoss));
        }
        propose(&mut member, [Op::Put(put(20))]);
        let files = disk.list().unwrap();
        let error = member.checkpoint().unwrap_err().to_string();
        assert!(error.contains("checksum mismatch"), "{error}");
        assert_eq!(disk.list().unwrap(), files);
    }
}

#[test]
fn a_comparison_with_a_damaged_value_stops_the_member() {
    let disk = SimStorage::new(1);
    let mut member = filled(&disk, 0);
    damage(&disk, 5);
    let applied = member.state().applied_index();
    let compare = Compare {
        target: CompareTarget::Value as i32,
        target_union: Some(TargetUnion::Value(value(5).into())),
        ..Compare::mod_revision_is("k05", 0)
    };
    let swap = Op::Txn(TxnRequest::new(vec![compare], vec![put(21).into()], vec![put(22).into()]));
    let results = propose(&mut member, [swap, Op::Put(put(23))]);
    assert!(matches!(&results[..], [Err(a), Err(b)] if a.is_unavailable() && b.is_unavailable()));
    assert!(member.failure().is_some_and(|reason| reason.contains("failed to read a value from sim/wal-")));
    assert_eq!(member.state().applied_index(), applied);
}

#[tokio::test]
async fn a_backup_with_a_damaged_value_has_no_checksum() {
    let disk = SimStorage::new(1);
    drop(filled(&disk, 0));
    let config = Config { recent_value_bytes: 0, ..Config::new("sim") };
    let engine = crate::open_in(Arc::new(disk.clone()), config).unwrap();
    let backup = async || {
        let (mut pieces, mut file) = (engine.backup(), Vec::new());
        while let Some(piece) = pieces.recv().await {
            file.extend_from_slice(&piece);
        }
        let saved = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&saved, file).unwrap();
        crate::snapshot::Contents::from_snapshot(saved.path())
    };
    let entries = backup().await.unwrap().entries;
    assert!(entries.iter().map(|entry| entry.value.to_vec()).eq((0..20).map(value)));
    damage(&disk, 5);
    assert!(matches!(backup().await, Err(crate::snapshot::SnapshotError::NoHash)));
}
