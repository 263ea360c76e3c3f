//! Groups of embedded stores that run out of quota or disk space.

use isopod_etcd_core::Op;
use isopod_kv::alarm_request::AlarmAction;
use isopod_kv::{AlarmRequest, AlarmType, DeleteRangeRequest, Error, LeaseGrantRequest, PutRequest};

use super::Group;
use crate::config::Config;
use crate::member::shortage::{Cause, Shortage};

const QUOTA: usize = 160_000;
const RESERVE: usize = QUOTA / 16;

impl Group {
    fn embedded(count: u64) -> Group {
        let mut group = Group::new(count, 21);
        group.ids().into_iter().for_each(|id| group.restart_embedded(id, QUOTA));
        group.leader();
        group
    }

    fn restart_embedded(&mut self, id: u64, quota: usize) {
        let Config { when_full, auto_compaction, .. } = Config::embedded("sim");
        self.config = Config { when_full, auto_compaction, quota_bytes: quota as u64, ..self.config.clone() };
        self.crash(id);
        self.start(id);
    }

    fn write(&mut self, id: u64, key: &str, bytes: usize) -> Result<(), Error> {
        self.propose(id, Op::Put(PutRequest::new(key.to_owned(), vec![b'x'; bytes]))).map(drop)
    }

    fn delete(&mut self, id: u64, key: &str) {
        self.propose(id, Op::DeleteRange(DeleteRangeRequest::key(key.to_owned()))).unwrap();
    }

    /// Writes `k00` to `k15`, which just exceed [`QUOTA`].
    fn fill(&mut self, id: u64) {
        (0..16).for_each(|n| self.write(id, &format!("k{n:02}"), 10_000).unwrap());
    }

    fn until_all_see(&mut self, shortage: Option<Shortage>) {
        self.until("the shortage", |group| group.members.values().all(|m| m.shared.shortage() == shortage));
    }
}

#[test]
fn full_store_accepts_deletes_and_small_updates_and_recovers() {
    let mut group = Group::embedded(1);
    let id = group.leader();
    group.fill(id);
    assert_eq!(group.write(id, "new", 1), Err(Error::NoSpace));
    assert_eq!(group.write(id, "k00", 30_000), Err(Error::NoSpace));
    group.write(id, "k00", 11_000).unwrap();
    group.write(id, "/registry/leases/kube-node-lease/a", 400).unwrap();
    group.propose(id, Op::LeaseGrant(LeaseGrantRequest { id: 1, ttl: 60 })).unwrap();
    assert!(group.members[&id].state().alarms().is_empty(), "the state machine is not involved");
    assert_eq!(group.members[&id].shared.alarms().len(), 1);
    group.write(id, "k00", 5000).unwrap();
    assert_eq!(group.write(id, "new", 1), Err(Error::NoSpace), "below the quota, but above 95 % of it");
    group.delete(id, "k01");
    group.write(id, "new", 1).unwrap();
    assert!(group.members[&id].shared.alarms().is_empty());
}

#[test]
fn reserve_is_bounded_and_keeps_half_for_the_smallest_updates() {
    let mut group = Group::embedded(1);
    let id = group.leader();
    group.fill(id);
    let live = |group: &Group| group.members[&id].state().live_bytes();
    let base = live(&group);
    let leases =
        (0..100).take_while(|n| group.write(id, &format!("/registry/leases/{n}"), 400).is_ok()).count();
    assert!(leases > 0 && live(&group) <= base + RESERVE / 2);
    let marks = (1..1000).take_while(|n| group.write(id, "k00", 10_000 + 100 * n).is_ok()).count();
    assert!(marks >= 50 && live(&group) <= base + RESERVE);
    // With the reserve used up, renewals still work, and a delete refills it.
    group.write(id, "/registry/leases/0", 400).unwrap();
    assert_eq!(group.write(id, "k01", 10_100), Err(Error::NoSpace));
    group.delete(id, "/registry/leases/0");
    group.write(id, "k01", 10_100).unwrap();
}

#[test]
fn a_store_opened_far_above_its_quota_has_a_reserve() {
    let mut group = Group::embedded(1);
    let id = group.leader();
    group.fill(id);
    group.restart_embedded(id, QUOTA / 4);
    group.leader();
    assert_eq!(group.write(id, "new", 1), Err(Error::NoSpace));
    group.write(id, "k00", 10_100).unwrap();
}

#[test]
fn the_smallest_quota_applies_to_all_while_its_member_is_alive() {
    let mut group = Group::embedded(3);
    let (leader, small) = (group.leader(), group.follower());
    let other = group.ids().into_iter().find(|id| ![leader, small].contains(id)).unwrap();
    [leader, other].iter().for_each(|id| group.members[id].shared.set_quota(100 * QUOTA as u64));
    group.fill(other);
    group.until_all_see(Some(Shortage { cause: Cause::Quota, member: small }));
    for id in group.ids() {
        assert_eq!(group.write(id, "new", 1), Err(Error::NoSpace));
        group.write(id, "k00", 10_100).unwrap();
    }
    group.agree();
    group.crash(small);
    group.until_all_see(None);
    group.write(other, "new", 1).unwrap();
}

#[test]
fn member_with_a_full_disk_drops_out_and_returns_while_the_others_accept_all_writes() {
    for leads in [false, true] {
        let mut group = Group::embedded(3);
        let full = if leads { group.leader() } else { group.follower() };
        let other = group.ids().into_iter().find(|id| *id != full).unwrap();
        let storage = group.storages[&full].clone();
        storage.set_capacity(Some(storage.used()));
        group.until("the shortage", |group| group.members[&full].disk_shortage() == Some(Cause::DiskFull));
        for n in 0..40 {
            // A write that waits for a leader which stalls may time out.
            let written =
                group.write(other, &format!("k{n}"), 2000).or_else(|_| group.write(other, "again", 1));
            assert_eq!((written, group.members[&other].shared.shortage()), (Ok(()), None), "leads: {leads}");
        }
        assert!(group.members[&full].is_stalled());
        storage.set_capacity(None);
        group.write(other, "last", 1).unwrap();
        group.until("the member's return", |group| group.value(full, "last").is_some());
        group.agree();
    }
}

#[test]
fn low_disk_that_the_quorum_needs_allows_small_updates_and_a_full_one_only_deletes() {
    let mut group = Group::embedded(3);
    let (leader, member) = (group.leader(), group.follower());
    let third = group.ids().into_iter().find(|id| ![leader, member].contains(id)).unwrap();
    group.crash(third);
    group.write(leader, "a", 10).unwrap();
    let storage = group.storages[&member].clone();
    storage.set_capacity(Some(storage.used() + (1 << 20)));
    group.until_all_see(Some(Shortage { cause: Cause::DiskLow, member }));
    assert_eq!(group.write(leader, "new", 1), Err(Error::NoSpace));
    group.write(leader, "a", 20).unwrap();
    storage.set_capacity(Some(storage.used() + (20 << 10)));
    group.until_all_see(Some(Shortage { cause: Cause::DiskFull, member }));
    assert_eq!(group.write(leader, "a", 20), Err(Error::NoSpace));
    group.delete(leader, "a");
    storage.set_capacity(None);
    group.until_all_see(None);
    group.write(leader, "new", 1).unwrap();
    group.agree();
}

/// The other members neither compact by size nor report shortages, and the one that is restarted has raised the alarm.
#[test]
fn one_embedded_member_compacts_for_the_group_and_disarms_its_alarm() {
    let mut group = Group::new(3, 22);
    let (leader, member) = (group.leader(), group.follower());
    (0..20).for_each(|_| group.write(leader, "a", 10_000).unwrap());
    let (action, alarm) = (AlarmAction::Activate as i32, AlarmType::NoSpace as i32);
    group.propose(member, Op::Alarm(AlarmRequest { action, member_id: member, alarm })).unwrap();
    // In the log, and rejected when applied: a replay has to reject it again.
    assert_eq!(group.write(leader, "a", 1), Err(Error::NoSpace));
    group.restart_embedded(member, QUOTA);
    group.until("recovery", |group| {
        group.members.values().map(|m| m.state()).all(|s| s.alarms().is_empty() && s.compacted_revision() > 0)
    });
    assert_eq!(group.value(member, "a").map(|value| value.len()), Some(10_000));
    group.write(leader, "new", 1).unwrap();
    group.agree();
}

#[test]
fn history_over_its_budget_is_compacted_to_half_after_a_grace_period() {
    let mut group = Group::embedded(1);
    let id = group.leader();
    let compacted = |group: &Group| group.members[&id].state().compacted_revision();
    (0..4).for_each(|_| group.write(id, "a", 10_000).unwrap());
    assert_eq!(group.members[&id].deadline(), None, "within its budget the store sleeps");
    group.write(id, "a", 10_000).unwrap();
    assert!(compacted(&group) < 0 && group.members[&id].deadline().is_some());
    group.until("a compaction", |group| compacted(group) > 0);
    assert_eq!(compacted(&group), group.members[&id].state().revision() - 1);
    assert_eq!(group.members[&id].deadline(), None);
}
