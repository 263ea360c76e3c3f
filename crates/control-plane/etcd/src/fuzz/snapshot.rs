//! Fuzzes bbolt files: each is imported completely or rejected, and an imported state must be usable.

use isopod_fuzzing::Input;
use isopod_kv::{KeyValue, Role, User};
use prost::Message;

use super::state::exercise;
use crate::bbolt::{Database, Entries, Layout, seal};
use crate::snapshot::buckets;
use crate::snapshot::import::Import;
use crate::snapshot::status::{hash_of, status_of};

/// Reads a file as restoring it and looking at it do.
pub fn snapshot(data: &[u8]) {
    let mut input = Input::new(data);
    let file = match input.byte() % 4 {
        0 => input.rest().to_vec(),
        _ => build(&mut input),
    };
    let status = status_of(&file);
    let hash = hash_of(&file, 0);
    let _ = hash_of(&file, input.number() as i64);
    let bump = input.chance(4);
    let Ok(mut import) = Database::open(&file).map_err(Into::into).and_then(|file| Import::new(&file)) else {
        return;
    };
    assert!(status.is_ok() && hash.is_ok(), "what can be restored can be looked at");
    if bump && import.bump(0, input.number() as i64).is_err() {
        return;
    }
    if let Ok(mut state) = import.into_state() {
        exercise(&mut state);
    }
}

struct List(Vec<(Vec<u8>, Vec<u8>)>);

impl Entries for List {
    fn len(&self) -> usize {
        self.0.len()
    }

    fn sizes(&self, index: usize) -> (usize, usize) {
        (self.0[index].0.len(), self.0[index].1.len())
    }

    fn key(&self, index: usize, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.0[index].0);
    }

    fn value(&self, index: usize, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.0[index].1);
    }
}

/// Builds a file with etcd's buckets, nearly valid content, and corruption under a valid checksum.
fn build(input: &mut Input<'_>) -> Vec<u8> {
    let mut list = |name: &'static str, entry: fn(&mut Input<'_>) -> (Vec<u8>, Vec<u8>)| {
        let count = match input.byte() {
            many @ 0xf0.. => 100 * usize::from(many - 0xef),
            few => usize::from(few % 6),
        };
        let mut list: Vec<_> = (0..count).map(|_| entry(input)).collect();
        list.sort_unstable();
        list.dedup_by(|a, b| a.0 == b.0);
        (name, List(list))
    };
    let layout = Layout::new(vec![
        list(buckets::ALARM, any),
        list(buckets::AUTH, |input| {
            let name = [buckets::AUTH_ENABLED, buckets::AUTH_REVISION][input.below(2)];
            (name.to_vec(), input.piece().to_vec())
        }),
        list(buckets::AUTH_ROLES, |input| {
            let role = Role { name: input.piece().to_vec().into(), ..Role::default() };
            (role.name.to_vec(), role.encode_to_vec())
        }),
        list(buckets::AUTH_USERS, |input| {
            let user = User { name: input.piece().to_vec().into(), ..User::default() };
            (user.name.to_vec(), user.encode_to_vec())
        }),
        list(buckets::KEY, key),
        list(buckets::LEASE, any),
        list(buckets::META, |input| {
            let name =
                [buckets::FINISHED_COMPACTION, buckets::SCHEDULED_COMPACTION, buckets::STORAGE_VERSION];
            let mut revision = Vec::new();
            buckets::revision_key(input.number() as i64, 0, input.chance(8), &mut revision);
            let value = if input.chance(4) { input.piece().to_vec() } else { revision };
            (name[input.below(3)].to_vec(), value)
        }),
    ]);
    let mut file = Vec::new();
    layout.write(&mut |piece| {
        file.extend_from_slice(&piece);
        true
    });
    input.damage(&mut file);
    seal(&mut file);
    file
}

fn any(input: &mut Input<'_>) -> (Vec<u8>, Vec<u8>) {
    (input.piece().to_vec(), input.piece().to_vec())
}

fn key(input: &mut Input<'_>) -> (Vec<u8>, Vec<u8>) {
    if input.chance(16) {
        return any(input);
    }
    let main = input.number() as i64;
    let (sub, tombstone) = (if input.chance(4) { input.number() as u32 } else { 0 }, input.chance(8));
    let mut key = Vec::new();
    buckets::revision_key(main, sub, tombstone, &mut key);
    if input.chance(16) {
        return (key, input.piece().to_vec());
    }
    let version = input.number() as i64;
    let kv = KeyValue {
        key: vec![b'a' + input.byte() % 8; input.below(4)].into(),
        create_revision: if input.chance(4) { input.number() as i64 } else { main },
        mod_revision: main,
        version,
        value: input.piece().to_vec().into(),
        lease: input.below(3) as i64,
    };
    (key, kv.encode_to_vec())
}

pub(super) fn seeds() -> Vec<Vec<u8>> {
    let mut plain = vec![1, 0, 0, 0, 0, 5];
    for n in 1..6 {
        plain.extend([0, n, 0, 0, 0, 1, n, 1, 0, 3, b'a', b'b', n, 0]);
    }
    plain.extend([0, 1, 2, 0, 0, 0, 0, 0]);
    let mut many = plain.clone();
    many[5] = 0xff;
    for n in 0..255 {
        many.extend([0, n, 0, 0, 0, 1, n, 3, 0, 3, b'a', b'b', n, 0]);
    }
    let raw = build(&mut Input::new(&plain[1..]));
    vec![Vec::new(), plain, many, [&[0][..], &raw].concat()]
}
