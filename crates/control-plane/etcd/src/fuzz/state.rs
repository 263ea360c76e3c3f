//! Checks that a loaded state is usable.

use isopod_etcd_core::{Command, Header, Op, Restore, State, StoredRecord};
use isopod_fuzzing::Input;
use isopod_kv::{
    CompactionRequest, DeleteRangeRequest, LeaseRevokeRequest, PutRequest, RangeRequest, WatchCreateRequest,
};
use prost::Message;

/// Calls every operation on a state, and checks that it survives a snapshot round trip.
pub(super) fn exercise(state: &mut State) {
    let everything = RangeRequest { range_end: vec![0].into(), ..RangeRequest::key(vec![0]) };
    let found = state.range(&everything);
    let _ = state.range(&RangeRequest { revision: state.compacted_revision().max(1), ..everything.clone() });
    let _ =
        state.read_txn(&isopod_kv::TxnRequest::new(Vec::new(), vec![everything.clone().into()], Vec::new()));
    let _ = WatchCreateRequest::prefix("", 1);
    let _: Vec<_> = state.changed_keys(state.compacted_revision()).collect();
    again(state);
    let mut apply = |op: Op| {
        let (index, term) = (state.applied_index() + 1, state.applied_term());
        let _ = state.apply(index, term, Command::from(op));
    };
    for kv in found.map(|found| found.kvs).unwrap_or_default().into_iter().take(4) {
        apply(Op::Put(PutRequest { prev_kv: true, ..PutRequest::new(kv.key, "new") }));
        apply(Op::LeaseRevoke(LeaseRevokeRequest { id: kv.lease }));
    }
    apply(Op::Put(PutRequest::new("k", "v")));
    let all =
        DeleteRangeRequest { range_end: vec![0].into(), prev_kv: true, ..DeleteRangeRequest::key(vec![0]) };
    apply(Op::DeleteRange(all));
    apply(Op::Put(PutRequest::new("k", "w")));
    again(state);
    let revision = state.revision();
    let (index, term) = (state.applied_index() + 1, state.applied_term());
    let _ = state.apply(index, term, Op::Compact(CompactionRequest { revision, physical: false }).into());
    while state.scrub(10) {}
    again(state);
}

/// The state survives a round through a snapshot.
fn again(state: &mut State) {
    let mut cursor = state.begin_snapshot();
    let header = Header::decode(&cursor.header().encode_to_vec()[..]).expect("what is encoded decodes");
    let mut restore = Restore::new(header);
    while let Some(records) = cursor.next(state, 3, 64) {
        for record in records {
            let stored = StoredRecord::try_from(&*record).expect("a value that was loaded can be read");
            assert!(restore.push(stored), "a state's own records are in order");
        }
    }
    state.end_snapshot(cursor);
    let restored = restore.finish();
    assert_eq!(summary(&restored), summary(state), "a snapshot is the state");
}

/// What two states that are the same agree on.
pub(super) fn summary(state: &State) -> (i64, i64, u64, u64, usize, usize, Option<u32>) {
    (
        state.revision(),
        state.compacted_revision(),
        state.applied_index(),
        state.applied_term(),
        state.key_count(),
        state.leases().len(),
        state.hash(0).ok(),
    )
}

/// A valid, barely valid or empty command.
pub(super) fn command(input: &mut Input<'_>) -> Vec<u8> {
    let key = vec![b'a' + input.byte() % 4];
    let op = match input.byte() % 8 {
        0 => return input.piece().to_vec(),
        1 => Op::DeleteRange(DeleteRangeRequest { prev_kv: true, ..DeleteRangeRequest::key(key) }),
        2 => Op::Compact(CompactionRequest { revision: input.number() as i64, physical: false }),
        3 => Op::LeaseGrant(isopod_kv::LeaseGrantRequest {
            id: input.number() as i64,
            ttl: input.number() as i64,
        }),
        4 => Op::LeaseRevoke(LeaseRevokeRequest { id: input.number() as i64 }),
        5 => Op::Put(PutRequest { lease: input.number() as i64, ..PutRequest::new(key, "l") }),
        _ => Op::Put(PutRequest::new(key, input.piece().to_vec())),
    };
    Command::from(op).encode_to_vec()
}
