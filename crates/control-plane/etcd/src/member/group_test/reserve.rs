//! The disk reserve, on a disk where another process takes all space, including what the store frees.

use isopod_etcd_core::Op;
use isopod_kv::{DeleteRangeRequest, Error, PutRequest};

use super::Group;
use crate::config::Config;

const RESERVE_BYTES: usize = 256 << 10;
const VALUE_BYTES: usize = 1000;

impl Group {
    fn with_reserve(count: u64) -> Group {
        let mut group = Group::new(count, 31);
        let Config { when_full, .. } = Config::embedded("sim");
        let disk_reserve_bytes = RESERVE_BYTES as u64;
        group.config = Config { when_full, disk_reserve_bytes, ..group.config.clone() };
        for id in group.ids() {
            group.crash(id);
            group.start(id);
        }
        group.leader();
        group
    }

    fn fill_disk(&self, id: u64) {
        self.storages[&id].set_capacity(Some(self.storages[&id].used()));
    }

    /// Writes keys until one is refused, and returns how many were written.
    fn writes_on_full_disk(&mut self, filled: u64, key: impl Fn(usize) -> String) -> usize {
        let leader = self.leader();
        let is_refused = |n: &usize| {
            self.fill_disk(filled);
            let result = self.propose(leader, Op::Put(PutRequest::new(key(*n), vec![b'x'; VALUE_BYTES])));
            assert!(matches!(result, Ok(_) | Err(Error::NoSpace)), "{result:?}");
            result.is_err()
        };
        (0..1000).find(is_refused).expect("the reserve is bounded")
    }
}

/// The segments are smaller than the reserve, so each case passes the point at which one would be closed.
#[test]
fn full_disk_reserve_admits_all_writes_then_updates_then_only_deletes() {
    for (count, leads, restarts) in [(1, true, false), (1, true, true), (2, true, false), (2, false, false)] {
        let case = format!("{count} members, the leader's disk: {leads}, restarted: {restarts}");
        let mut group = Group::with_reserve(count);
        let filled = if leads { group.leader() } else { group.follower() };
        if restarts {
            group.fill_disk(filled);
            group.crash(filled);
            group.start(filled);
        }
        let created = group.writes_on_full_disk(filled, |n| format!("k{n}")) * VALUE_BYTES;
        assert!((RESERVE_BYTES / 5..RESERVE_BYTES / 2).contains(&created), "{case}: {created}");
        let updated = group.writes_on_full_disk(filled, |_| "k0".to_owned()) * VALUE_BYTES;
        assert!(updated > RESERVE_BYTES / 3, "{case}: {updated}");
        let leader = group.leader();
        group.propose(leader, Op::DeleteRange(DeleteRangeRequest::key("k1"))).unwrap();
        assert!(group.members.values().all(|member| !member.is_stalled()), "{case}");

        group.storages[&filled].set_capacity(None);
        group.until("the end of the shortage", |group| {
            group.members.values().all(|m| m.shared.shortage().is_none())
        });
        let again = group.writes_on_full_disk(filled, |n| format!("again{n}")) * VALUE_BYTES;
        assert!(again >= RESERVE_BYTES / 5, "{case}: the reserve was not restored");
        group.crash(filled);
        group.start(filled);
        group.leader();
        group.agree();
    }
}

#[test]
fn only_the_active_segment_has_a_reserve() {
    let mut group = Group::with_reserve(1);
    let id = group.leader();
    for n in 0..100 {
        group.propose(id, Op::Put(PutRequest::new(format!("k{n}"), vec![b'x'; VALUE_BYTES]))).unwrap();
    }
    let used = group.storages[&id].used();
    assert!((RESERVE_BYTES + 100 * VALUE_BYTES..2 * RESERVE_BYTES).contains(&used), "{used}");
}
