//! Disks filled by other processes.

use isopod_etcd_core::Op;
use isopod_kv::{Error, PutRequest};

use super::Group;
use crate::config::WhenFull;

/// A member that writes nothing may be waiting for a snapshot that does not fit.
#[test]
fn idle_follower_raises_the_alarm_when_its_disk_fills() {
    let mut group = Group::new(3, 12);
    let (leader, follower) = (group.leader(), group.follower());
    group.propose(leader, Op::Put(PutRequest::new("a", "1"))).unwrap();
    (0..80).for_each(|_| group.tick());
    let storage = group.storages[&follower].clone();
    let alarm =
        |group: &Group| group.members[&leader].state().alarms().iter().any(|a| a.member_id == follower);
    assert!(!alarm(&group));
    storage.set_capacity(Some(storage.used() + 1000));
    group.until("the alarm", alarm);
}

#[test]
fn incoming_snapshot_that_does_not_fit_on_disk_is_a_shortage() {
    let mut group = Group::new(3, 14);
    group.config.checkpoint_log_bytes = 16 << 10;
    group.config.when_full = WhenFull::Restrict { essential_prefixes: &[] };
    for id in group.ids() {
        group.crash(id);
        group.start(id);
    }
    let (leader, follower) = (group.leader(), group.follower());
    group.cut.insert(follower);
    let storage = group.storages[&follower].clone();
    storage.set_capacity(Some(storage.used() + (256 << 10)));
    for n in 0..100 {
        group.propose(leader, Op::Put(PutRequest::new(format!("{n}"), vec![b'x'; 8 << 10]))).unwrap();
    }
    group.members.get_mut(&leader).unwrap().checkpoint().unwrap();
    assert_eq!(group.members[&follower].disk_shortage(), None);
    group.cut.clear();
    let is_short = |group: &Group| group.members[&follower].disk_shortage().is_some();
    group.until("the shortage", is_short);
    storage.set_capacity(None);
    group.until("the end of the shortage", |group| !is_short(group));
    group.agree();
}

/// The preallocated WAL has room for the alarm even when the disk is full.
#[test]
fn suddenly_full_disk_raises_the_alarm_and_stalls_no_member() {
    for (count, leads) in [(1, true), (3, true), (3, false)] {
        let mut group = Group::new(count, 13);
        let leader = group.leader();
        let filled = if leads { leader } else { group.follower() };
        let put = |n: usize| Op::Put(PutRequest::new(format!("{n}"), vec![b'x'; 300]));
        (0..10).for_each(|n| drop(group.propose(leader, put(n)).unwrap()));
        let storage = group.storages[&filled].clone();
        storage.set_capacity(Some(storage.used()));
        // No time passes, so there is no periodic space check.
        let refused = (0..100).find_map(|n| group.propose(leader, put(n)).err());
        assert_eq!(refused, Some(Error::NoSpace), "{count} members, the leader's disk: {leads}");
        let alarms = group.members[&leader].state().alarms();
        assert_eq!(alarms.iter().map(|alarm| alarm.member_id).collect::<Vec<_>>(), [filled]);
        assert!(group.members.values().all(|member| !member.is_stalled()));
    }
}
