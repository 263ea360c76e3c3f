//! Detection of members whose states have diverged.

use std::time::Duration;

use isopod_etcd_core::{Op, Restore, StoredRecord};
use isopod_kv::{AlarmType, CompactionRequest, Error};

use super::{Group, TICK};
use crate::config::Config;
use crate::storage::{Fault, Storage as _};

const CHECK_INTERVAL: Duration = Duration::from_secs(3);

/// A kind of state corruption.
#[derive(Clone, Copy)]
enum Damage {
    /// A value differs.
    Value,
    /// The last write is not there.
    Lost,
}

impl Group {
    fn comparing(seed: u64, change: impl FnOnce(&mut Config)) -> Group {
        let mut group = Group::new(3, seed);
        change(&mut group.config);
        for id in group.ids() {
            group.crash(id);
            group.start(id);
        }
        let leader = group.leader();
        for n in 0..20 {
            group.put(leader, &format!("k{}", n % 4), &n.to_string()).unwrap();
        }
        group.agree();
        group
    }

    /// Corrupts a member's state, as a memory fault would.
    fn damage(&mut self, id: u64, damage: Damage) {
        let mut state = self.members[&id].shared.state.write();
        let mut cursor = state.begin_snapshot();
        let mut header = cursor.header().clone();
        let last = header.revision;
        if matches!(damage, Damage::Lost) {
            header.revision -= 1;
        }
        let mut restore = Restore::new(header);
        while let Some(records) = cursor.next(&state, 3, usize::MAX) {
            for record in records {
                let mut stored = StoredRecord::try_from(&*record).unwrap();
                match damage {
                    Damage::Value if stored.mod_revision == last => stored.value = "other".into(),
                    Damage::Lost if stored.mod_revision == last => continue,
                    _ => {}
                }
                assert!(restore.push(stored));
            }
        }
        state.end_snapshot(cursor);
        *state = restore.finish();
    }

    fn alarms(&self, id: u64) -> Vec<u64> {
        let alarms = self.members[&id].state().alarms();
        alarms.iter().filter(|a| a.alarm == AlarmType::Corrupt as i32).map(|a| a.member_id).collect()
    }

    fn run_for(&mut self, time: Duration) {
        (0..time.as_millis() / TICK.as_millis()).for_each(|_| self.tick());
    }
}

#[test]
fn corruption_check_raises_an_alarm_only_for_the_divergent_member() {
    for damage in [Damage::Value, Damage::Lost] {
        for leads in [false, true] {
            let mut group = Group::comparing(20, |config| config.corrupt_check = CHECK_INTERVAL);
            let leader = group.leader();
            group.run_for(4 * CHECK_INTERVAL);
            assert!(group.alarms(leader).is_empty());
            let victim = if leads { leader } else { group.follower() };
            group.damage(victim, damage);
            group.until("the alarm", |group| !group.alarms(leader).is_empty());
            group.run_for(4 * CHECK_INTERVAL);
            for id in group.ids() {
                assert_eq!(group.alarms(id), [victim]);
            }
            assert_eq!(group.put(leader, "a", "1"), Err(Error::Corrupt));
        }
    }
}

#[test]
fn hashing_on_a_slow_disk_leaves_time_for_heartbeats() {
    const VALUES: u32 = 100;
    let latency = Duration::from_millis(10);
    let mut group = Group::comparing(23, |config| config.corrupt_check = CHECK_INTERVAL);
    let leader = group.leader();
    for n in 0..VALUES {
        group.put(leader, &format!("large{n}"), &"x".repeat(4096)).unwrap();
    }
    let (victim, disk) = (group.follower(), group.storages[&leader].clone());
    group.put(leader, "last", "1").unwrap();
    group.agree();
    group.damage(victim, Damage::Value);
    disk.set_fault(Some(Fault::SlowReads(latency)));
    for _ in 0..1000 {
        let before = disk.clock();
        group.tick();
        assert!(disk.clock().saturating_sub(before) < group.config.election_timeout / 2);
    }
    assert!(disk.clock() >= VALUES * latency);
    assert_eq!(group.alarms(leader), [victim]);
}

#[test]
fn corruption_check_skips_absent_members_and_a_tie_alarms_the_group() {
    let mut group = Group::comparing(21, |config| config.corrupt_check = CHECK_INTERVAL);
    let (leader, follower) = (group.leader(), group.follower());
    let away = group.ids().into_iter().find(|id| *id != leader && *id != follower).unwrap();
    group.cut.insert(away);
    group.put(leader, "a", "1").unwrap();
    // Longer than any timeout.
    group.run_for(Duration::from_secs(40));
    assert!(group.alarms(leader).is_empty());
    group.damage(follower, Damage::Value);
    group.until("the alarm", |group| !group.alarms(leader).is_empty());
    assert_eq!(group.alarms(leader), [0]);
}

#[test]
fn compact_hash_check_runs_only_after_a_compaction() {
    let mut group = Group::comparing(22, |config| config.compact_hash_check = CHECK_INTERVAL);
    let (leader, follower) = (group.leader(), group.follower());
    group.damage(follower, Damage::Value);
    group.run_for(4 * CHECK_INTERVAL);
    assert!(group.alarms(leader).is_empty());
    group.propose(leader, Op::Compact(CompactionRequest { revision: 10, physical: false })).unwrap();
    group.until("the alarm", |group| !group.alarms(leader).is_empty());
    assert_eq!(group.alarms(leader), [follower]);
}

#[test]
fn initial_corruption_check_stops_a_divergent_member() {
    let mut group = Group::comparing(23, |config| config.initial_corrupt_check = true);
    let (leader, follower) = (group.leader(), group.follower());
    group.damage(follower, Damage::Value);
    // So that it is on its disk as well.
    group.put(leader, "a", "1").unwrap();
    group.agree_on_index();
    group.members.get_mut(&follower).unwrap().checkpoint().unwrap();
    group.crash(follower);
    group.start(follower);
    group.until("it says so", |group| group.members[&follower].failure().is_some());
    let reason = group.members[&follower].failure().unwrap().to_owned();
    assert!(reason.contains("data differ from the others'"), "{reason}");
    assert!(reason.contains("has checksum"), "{reason}");
    group.put(leader, "a", "2").unwrap();
    // The leader is right, and finds enough that agree with it, though one does not.
    group.crash(leader);
    group.start(leader);
    let failure = |group: &Group, id| group.members[&id].failure().is_some();
    group.run_for(Duration::from_secs(6));
    assert!(failure(&group, follower));
    assert!(!failure(&group, leader));
    let other = group.ids().into_iter().find(|id| *id != leader && *id != follower).unwrap();
    group.put(other, "a", "3").unwrap();
}

#[test]
fn initial_corruption_check_passes_with_all_members_or_a_quorum() {
    let mut group = Group::comparing(24, |config| config.initial_corrupt_check = true);
    let ids = group.ids();
    for away in 0..2 {
        ids.iter().for_each(|id| group.crash(*id));
        ids.iter().skip(away).for_each(|id| group.start(*id));
        assert!(ids.iter().skip(away).all(|id| group.members[id].is_checking()));
        let leader = group.leader();
        group.put(leader, "a", &away.to_string()).unwrap();
        assert!(group.members.values().all(|member| !member.is_checking()));
    }
}
