//! Fuzzes checkpoint files: each is loaded completely or rejected, and a loaded state must be usable.

use std::sync::Arc;

use isopod_etcd_core::{Header, StoredAuth, StoredLease, StoredRecord, StoredUser};
use isopod_fuzzing::Input;
use isopod_kv::{AlarmMember, Member, Permission, Role, User};
use prost::Message;

use super::state::exercise;
use crate::checkpoint::{FileEnd, FileHeader, MAGIC, load_file};
use crate::member::{Membership, StoredMembership};
use crate::storage::{SimStorage, Storage};
use crate::wal::{append_prelude, append_record, kind};

/// The cluster ID of the fuzzed members.
pub(super) const CLUSTER: u64 = 7;

/// Reads a file.
pub fn checkpoint(data: &[u8]) {
    let mut input = Input::new(data);
    let file = if input.chance(4) { input.rest().to_vec() } else { build(&mut input).0 };
    let storage = SimStorage::default();
    let name = "checkpoint-0000000000000001";
    storage.create(name).and_then(|mut created| created.write_at(0, &file)).expect("a disk in memory");
    let storage: Arc<dyn Storage> = Arc::new(storage);
    if let Ok(mut loaded) = load_file(&storage, name, 0) {
        exercise(&mut loaded.state);
        if let Some(membership) = loaded.membership {
            let stored = membership.store();
            assert_eq!(Membership::load(stored), membership);
        }
    }
}

/// Builds a file, and also returns its index and term.
pub(super) fn build(input: &mut Input<'_>) -> (Vec<u8>, u64, u64) {
    let mut file = Vec::new();
    append_prelude(&mut file, MAGIC, if input.chance(16) { input.number() as u32 } else { 1 });
    let state = header(input);
    let (index, term) = (state.index, state.term);
    let header = FileHeader {
        cluster_id: if input.chance(16) { input.number() } else { CLUSTER },
        member_id: 2,
        state,
        membership: (!input.chance(8)).then(|| membership(input)),
    };
    append_record(&mut file, kind::CHECKPOINT, 0, |payload| header.encode(payload).expect("a vector grows"));
    let mut count = 0;
    let mut key = Vec::new();
    let mut revision = 1;
    for _ in 0..1 + input.below(3) {
        let batch = file.len() as u32;
        let mut payload = Vec::new();
        for _ in 0..input.below(8) {
            if input.chance(16) {
                payload.extend_from_slice(input.piece());
                continue;
            }
            let record = record(input, &mut key, &mut revision);
            record.encode_length_delimited(&mut payload).expect("a vector grows");
            count += 1;
        }
        append_record(&mut file, kind::RECORDS, batch, |out| out.extend_from_slice(&payload));
    }
    let records = if input.chance(16) { input.number() } else { count };
    let batch = file.len() as u32;
    append_record(&mut file, kind::END, batch, |out| {
        FileEnd { records }.encode(out).expect("a vector grows")
    });
    input.damage(&mut file);
    (file, index, term)
}

fn record(input: &mut Input<'_>, key: &mut Vec<u8>, revision: &mut u64) -> StoredRecord {
    match input.byte() % 4 {
        // Another version of the same key.
        0 => {}
        1 => key.push(b'k'),
        2 => *key = input.piece().to_vec(),
        _ => match key.last_mut() {
            Some(last) if *last < u8::MAX => *last += 1,
            _ => key.push(b'a'),
        },
    }
    *revision = input.near(revision.wrapping_add(1));
    let version = input.byte() % 4;
    StoredRecord {
        key: key.clone().into(),
        value: input.piece().to_vec().into(),
        mod_revision: *revision as i64,
        create_revision: input.near(*revision) as i64,
        version: if version == 3 { input.number() as i64 } else { i64::from(version) },
        lease: input.below(3) as i64,
        sub: if input.chance(8) { input.number() as u32 } else { 0 },
    }
}

fn header(input: &mut Input<'_>) -> Header {
    Header {
        index: input.near(4),
        term: input.near(1),
        revision: input.near(40) as i64,
        compacted: if input.chance(2) { input.near(1) as i64 } else { -1 },
        leases: (0..input.below(3))
            .map(|_| StoredLease {
                id: input.near(1) as i64,
                ttl_s: input.number() as i64,
                remaining_s: input.number() as i64,
            })
            .collect(),
        alarms: (0..input.below(2))
            .map(|_| AlarmMember { member_id: input.near(1), alarm: input.near(1) as i32 })
            .collect(),
        auth: input.chance(4).then(|| auth(input)),
    }
}

fn auth(input: &mut Input<'_>) -> StoredAuth {
    let permission = |input: &mut Input<'_>| Permission {
        perm_type: input.byte().into(),
        key: input.piece().to_vec().into(),
        range_end: input.piece().to_vec().into(),
    };
    StoredAuth {
        enabled: input.chance(2),
        revision: input.number(),
        roles: (0..input.below(3))
            .map(|_| Role {
                name: input.piece().to_vec().into(),
                key_permission: (0..input.below(4)).map(|_| permission(input)).collect(),
            })
            .collect(),
        users: (0..input.below(3))
            .map(|_| StoredUser {
                user: (!input.chance(8)).then(|| User {
                    name: input.piece().to_vec().into(),
                    password: input.piece().to_vec().into(),
                    roles: vec![String::from_utf8_lossy(input.piece()).into_owned()],
                    options: None,
                }),
                since: input.number(),
            })
            .collect(),
    }
}

/// Members: mostly those of the group.
pub(super) fn membership(input: &mut Input<'_>) -> StoredMembership {
    let member = |id: u64| Member {
        id,
        name: format!("m{id}"),
        peer_urls: vec![format!("http://h{id}:2380")],
        ..Member::default()
    };
    let mut members: Vec<Member> = (1..=3).map(member).collect();
    if input.chance(8) {
        members.truncate(input.below(4));
        for _ in 0..input.below(3) {
            members.push(Member { is_learner: input.chance(2), ..member(input.number()) });
        }
    }
    StoredMembership { members, removed: (0..input.below(2)).map(|_| input.number()).collect() }
}

pub(super) fn seeds() -> Vec<Vec<u8>> {
    // Two blocks, keys that ascend, now and then a second version; a lease; no damage.
    let mut plain = vec![0, 0, 0, 0, 0, 1, 1, 1, 0, 1, 10, 0, 0, 0, 0, 0, 0, 1];
    for _ in 0..14 {
        plain.extend([7, 0, 3, 1, 0, 3, b'v', b'a', b'l', 0x80, 1, 1, 0]);
    }
    let mut with_users = vec![0, 0, 0, 0, 0, 1, 1, 0, 0, 3, 1, 9, 2];
    with_users.extend([
        1, b'r', 2, 0, 1, b'a', 1, b'b', 1, 1, b'c', 0, 1, 0, 4, b'r', b'o', b'o', b't', 0, 1, b'r', 2,
    ]);
    with_users.extend([0; 40]);
    vec![Vec::new(), vec![0; 64], plain, with_users, [&[3][..], b"isopckp\n\x01\0\0\0"].concat()]
}
