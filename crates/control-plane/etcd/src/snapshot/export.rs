//! Exports the state as a bbolt file.
//!
//! `cluster`, `members` and `members_removed` stay empty, since a restore starts a new cluster. No storage version is
//! recorded, so that etcd 3.4 and later accept the file. Auth tokens are omitted: clients authenticate again.

use std::cell::OnceCell;
use std::sync::Arc;

use isopod_etcd_core::{Header, Record, StoredAuth};
use isopod_kv::{Error, KeyValue};
use prost::Message;
use ring::digest::{Context, SHA256};

use super::buckets::{self, Lease, REVISION_BYTES};
use crate::bbolt::{Entries, Layout};

/// What a bucket holds.
enum Content<'a> {
    /// Versions of keys, by revision, and where to report the first value that cannot be read.
    Records(Vec<Arc<Record>>, &'a OnceCell<Error>),
    /// Keys and values, in order.
    List(Vec<(Vec<u8>, Vec<u8>)>),
}

/// The stored form of a version. A tombstone has only the key.
fn stored(record: &Record) -> Result<KeyValue, Error> {
    if record.is_tombstone() { Ok(tombstone(record)) } else { record.key_value() }
}

fn tombstone(record: &Record) -> KeyValue {
    KeyValue { key: record.key.clone(), ..KeyValue::default() }
}

/// The encoded length of [`stored`], without reading the value.
fn stored_len(record: &Record) -> usize {
    match record.value_len() {
        _ if record.is_tombstone() => tombstone(record).encoded_len(),
        0 => record.without_value().encoded_len(),
        // The field's tag takes one byte.
        length => record.without_value().encoded_len() + 1 + prost::length_delimiter_len(length) + length,
    }
}

impl Entries for Content<'_> {
    fn len(&self) -> usize {
        match self {
            Content::Records(records, _) => records.len(),
            Content::List(list) => list.len(),
        }
    }

    fn sizes(&self, index: usize) -> (usize, usize) {
        match self {
            Content::Records(records, _) => {
                let record = &records[index];
                (REVISION_BYTES + usize::from(record.is_tombstone()), stored_len(record))
            }
            Content::List(list) => (list[index].0.len(), list[index].1.len()),
        }
    }

    fn key(&self, index: usize, out: &mut Vec<u8>) {
        match self {
            Content::Records(records, _) => {
                let record = &records[index];
                buckets::revision_key(record.mod_revision, record.sub, record.is_tombstone(), out);
            }
            Content::List(list) => out.extend_from_slice(&list[index].0),
        }
    }

    fn value(&self, index: usize, out: &mut Vec<u8>) {
        match self {
            Content::Records(records, failure) => match stored(&records[index]) {
                Ok(kv) => kv.encode(out).expect("a vector grows"),
                Err(error) => {
                    // The page is completed, but never passed on.
                    out.resize(out.len() + stored_len(&records[index]), 0);
                    failure.get_or_init(|| error);
                }
            },
            Content::List(list) => out.extend_from_slice(&list[index].1),
        }
    }
}

/// Passes a state's snapshot file, with its checksum, to `take` in chunks, until that returns false. `records` are all
/// versions of all keys, in any order. `notes`, if any, go into their own bucket.
///
/// # Errors
/// A value cannot be read. The file then ends before it, without a checksum.
pub(crate) fn write(
    header: &Header,
    mut records: Vec<Arc<Record>>,
    notes: Vec<super::Note>,
    take: &mut dyn FnMut(Vec<u8>) -> bool,
) -> Result<(), Error> {
    let failure = OnceCell::new();
    records.sort_unstable_by_key(|record| (record.mod_revision, record.sub));
    let auth = header.auth.clone().unwrap_or_default();
    let list = |mut list: Vec<(Vec<u8>, Vec<u8>)>| {
        list.sort_unstable();
        Content::List(list)
    };
    // In order of their names.
    let mut content = vec![
        (buckets::ALARM, list(alarms(header))),
        (buckets::AUTH, list(auth_settings(&auth))),
        (buckets::AUTH_ROLES, list(roles(&auth))),
        (buckets::AUTH_USERS, list(users(&auth))),
        (buckets::CLUSTER, list(Vec::new())),
        (buckets::KEY, Content::Records(records, &failure)),
        (buckets::LEASE, list(leases(header))),
        (buckets::MEMBERS, list(Vec::new())),
        (buckets::MEMBERS_REMOVED, list(Vec::new())),
        (buckets::META, list(meta(header))),
    ];
    if !notes.is_empty() {
        let place = content.partition_point(|(name, _)| *name < buckets::NOTES);
        content.insert(place, (buckets::NOTES, list(notes)));
    }
    let layout = Layout::new(content);
    let mut hash = Context::new(&SHA256);
    let mut going = true;
    layout.write(&mut |piece| {
        hash.update(&piece);
        going = failure.get().is_none() && take(piece);
        going
    });
    if going {
        take(hash.finish().as_ref().to_vec());
    }
    failure.get().cloned().map_or(Ok(()), Err)
}

fn meta(header: &Header) -> Vec<(Vec<u8>, Vec<u8>)> {
    let mut list = vec![
        (buckets::CONSISTENT_INDEX.to_vec(), header.index.to_be_bytes().to_vec()),
        (buckets::TERM.to_vec(), header.term.to_be_bytes().to_vec()),
    ];
    if header.compacted > 0 {
        let mut revision = Vec::new();
        buckets::revision_key(header.compacted, 0, false, &mut revision);
        list.push((buckets::FINISHED_COMPACTION.to_vec(), revision.clone()));
        list.push((buckets::SCHEDULED_COMPACTION.to_vec(), revision));
    }
    list
}

fn leases(header: &Header) -> Vec<(Vec<u8>, Vec<u8>)> {
    let lease = |lease: &isopod_etcd_core::StoredLease| {
        let stored = Lease { id: lease.id, ttl: lease.ttl_s, remaining_ttl: lease.remaining_s };
        (lease.id.to_be_bytes().to_vec(), stored.encode_to_vec())
    };
    header.leases.iter().map(lease).collect()
}

/// An alarm is a key without a value.
fn alarms(header: &Header) -> Vec<(Vec<u8>, Vec<u8>)> {
    header.alarms.iter().map(|alarm| (alarm.encode_to_vec(), Vec::new())).collect()
}

fn auth_settings(auth: &StoredAuth) -> Vec<(Vec<u8>, Vec<u8>)> {
    vec![
        (buckets::AUTH_ENABLED.to_vec(), vec![u8::from(auth.enabled)]),
        (buckets::AUTH_REVISION.to_vec(), auth.revision.max(1).to_be_bytes().to_vec()),
    ]
}

fn roles(auth: &StoredAuth) -> Vec<(Vec<u8>, Vec<u8>)> {
    auth.roles.iter().map(|role| (role.name.to_vec(), role.encode_to_vec())).collect()
}

fn users(auth: &StoredAuth) -> Vec<(Vec<u8>, Vec<u8>)> {
    let users = auth.users.iter().filter_map(|user| user.user.as_ref());
    users.map(|user| (user.name.to_vec(), user.encode_to_vec())).collect()
}
