//! A state whose values are in a file behaves as one that has them in memory, and does not diverge from it when the
//! file cannot be read.

use std::sync::{Arc, Mutex};

use isopod_etcd_core::{Applied, Filters, KeyRange, Op, ReadAt, State, ValueFile};
use isopod_kv::compare::{CompareTarget, TargetUnion};
use isopod_kv::range_request::{SortOrder, SortTarget};
use isopod_kv::{Code, Compare, DeleteRangeRequest, Error, PutRequest, RangeRequest, TxnRequest};

/// A file in memory.
#[derive(Clone, Default)]
struct Disk(Arc<Mutex<Content>>);

#[derive(Default)]
struct Content {
    bytes: Vec<u8>,
    broken: bool,
    reads: usize,
}

impl ReadAt for Disk {
    fn read_exact_at(&self, offset: u64, buffer: &mut [u8]) -> Result<(), String> {
        let mut content = self.0.lock().unwrap();
        content.reads += 1;
        if content.broken {
            return Err("input/output error".to_owned());
        }
        buffer.copy_from_slice(&content.bytes[offset as usize..][..buffer.len()]);
        Ok(())
    }
}

/// Two states that apply the same commands.
#[derive(Default)]
struct Pair {
    disk: Disk,
    on_disk: State,
    in_memory: State,
}

impl Pair {
    /// With the keys a, b and c at the revisions 2 to 4.
    fn new() -> Pair {
        let mut pair = Pair::default();
        for (key, value) in [("a", "2"), ("b", "3"), ("c", "1")] {
            pair.apply_and_compare(Op::Put(PutRequest::new(key, value)));
        }
        assert_eq!(pair.on_disk.evicted_bytes(), 3);
        pair
    }

    /// Returns the outcomes on disk and in memory.
    fn apply(&mut self, op: Op) -> (Applied, Applied) {
        let index = self.in_memory.applied_index() + 1;
        let applied = self.on_disk.try_apply(index, 1, op.clone().into()).unwrap();
        if applied.changed.is_some() {
            let file = ValueFile::new("file".to_owned(), self.disk.clone());
            let bytes = &mut self.disk.0.lock().unwrap().bytes;
            self.on_disk.locate_values(|value| {
                bytes.extend_from_slice(value);
                Some(file.locate((bytes.len() - value.len()) as u64, value))
            });
            self.on_disk.evict(0);
        }
        (applied, self.in_memory.apply(index, 1, op.into()))
    }

    fn apply_and_compare(&mut self, op: Op) {
        let (on_disk, in_memory) = self.apply(op);
        assert_eq!(on_disk, in_memory);
    }

    fn set_broken(&self, broken: bool) {
        self.disk.0.lock().unwrap().broken = broken;
    }
}

fn all_keys() -> KeyRange {
    KeyRange { key: vec![0].into(), range_end: vec![0].into() }
}

fn compare_and_swap(key: &'static str, old: &'static str) -> Op {
    let target_union = Some(TargetUnion::Value(old.into()));
    let compare =
        Compare { target: CompareTarget::Value as i32, target_union, ..Compare::mod_revision_is(key, 0) };
    Op::Txn(TxnRequest::new(vec![compare], vec![PutRequest::new(key, "swapped").into()], Vec::new()))
}

/// Writes whose responses have old values.
fn writes_with_previous_values() -> [Op; 3] {
    let both = vec![RangeRequest::key("c").into(), PutRequest::new("d", "4").into()];
    [
        Op::Put(PutRequest { prev_kv: true, ..PutRequest::new("a", "5") }),
        Op::DeleteRange(DeleteRangeRequest { prev_kv: true, ..DeleteRangeRequest::key("b") }),
        Op::Txn(TxnRequest::new(Vec::new(), both, Vec::new())),
    ]
}

#[test]
fn on_disk_and_in_memory_values_give_equal_responses_events_and_hashes() {
    let mut pair = Pair::new();
    let keeps = Op::Put(PutRequest { ignore_value: true, ..PutRequest::new("c", "") });
    for op in writes_with_previous_values().into_iter().chain([
        keeps,
        compare_and_swap("a", "2"),
        compare_and_swap("a", "5"),
    ]) {
        pair.apply_and_compare(op);
    }
    let Pair { on_disk, in_memory, .. } = &pair;
    for (revision, order) in [(4, SortOrder::Ascend), (0, SortOrder::Descend)] {
        let (sort_order, sort_target) = (order as i32, SortTarget::Value as i32);
        let range = RangeRequest { revision, sort_order, sort_target, limit: 2, ..RangeRequest::prefix("") };
        assert_eq!(on_disk.range(&range).unwrap(), in_memory.range(&range).unwrap());
    }
    let filters = Filters { prev_kv: true, ..Filters::default() };
    let events = |state: &State| state.events(&all_keys(), filters, 1, 100, 100).unwrap().read().unwrap();
    assert_eq!(events(on_disk), events(in_memory));
    assert_eq!((on_disk.hash(0), on_disk.size_bytes()), (in_memory.hash(0), in_memory.size_bytes()));
}

#[test]
fn updates_by_revision_and_keys_only_ranges_do_not_read_the_disk() {
    let mut pair = Pair::new();
    let (put, read) = (PutRequest::new("a", "5").into(), RangeRequest::key("a").into());
    pair.apply_and_compare(Op::Txn(TxnRequest::new(
        vec![Compare::mod_revision_is("a", 2)],
        vec![put],
        vec![read],
    )));
    pair.apply_and_compare(Op::DeleteRange(DeleteRangeRequest::key("b")));
    let keys = pair.on_disk.range(&RangeRequest { keys_only: true, ..RangeRequest::prefix("") }).unwrap();
    assert_eq!((keys.kvs.len(), pair.on_disk.revision(), pair.disk.0.lock().unwrap().reads), (2, 6, 0));
}

#[test]
fn a_write_whose_response_cannot_be_read_takes_effect() {
    let mut pair = Pair::new();
    pair.set_broken(true);
    for op in writes_with_previous_values() {
        let (on_disk, in_memory) = pair.apply(op);
        assert_eq!(on_disk.reply.unwrap_err().code(), Code::DataLoss);
        assert_eq!(on_disk.changed, in_memory.changed);
    }
    pair.set_broken(false);
    assert_eq!(pair.on_disk.hash(0).unwrap(), pair.in_memory.hash(0).unwrap());
}

#[test]
fn a_comparison_that_cannot_be_evaluated_changes_nothing() {
    let mut pair = Pair::new();
    pair.set_broken(true);
    let error = pair.on_disk.try_apply(4, 1, compare_and_swap("a", "2").into()).unwrap_err();
    assert_eq!((error.code(), pair.on_disk.applied_index(), pair.on_disk.revision()), (Code::DataLoss, 3, 4));
    pair.set_broken(false);
    pair.apply_and_compare(compare_and_swap("a", "2"));
}

#[test]
fn corrupt_value_is_a_data_loss_error_with_file_and_offset() {
    let pair = Pair::new();
    pair.disk.0.lock().unwrap().bytes[1] ^= 1;
    let message = "etcdserver: failed to read a value from file at offset 1: checksum mismatch";
    let error = Error::other(Code::DataLoss, message);
    assert_eq!(pair.on_disk.range(&RangeRequest::key("b")), Err(error.clone()));
    assert_eq!(pair.on_disk.hash(0), Err(error.clone()));
    assert_eq!(pair.on_disk.events(&all_keys(), Filters::default(), 1, 9, 9).unwrap().read(), Err(error));
}

#[test]
fn a_batch_of_events_reads_a_bounded_amount() {
    let mut pair = Pair::default();
    for _ in 0..5 {
        pair.apply_and_compare(Op::Put(PutRequest::new("a", vec![1; 600 << 10])));
    }
    let batch = pair.on_disk.events(&all_keys(), Filters::default(), 1, 100, 100).unwrap().read().unwrap();
    assert_eq!((batch.events.len(), batch.next_revision), (2, 4));
}
