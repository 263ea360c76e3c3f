//! Adding and removing members.

use std::time::Duration;

use isopod_kv::Error;

use super::super::{Bootstrap, Change, Input, MemberInfo, Outcome, cluster_id};
use super::{Group, info};
use crate::storage::SimStorage;

#[test]
fn members_are_added_as_learners_promoted_and_removed() {
    let mut group = Group::new(3, 7);
    let leader = group.leader();
    for n in 0..60 {
        group.put(leader, "a", &n.to_string()).unwrap();
    }
    group.until("names", |group| {
        group.members.values().all(|member| member.members().iter().all(|info| !info.name.is_empty()))
    });
    let new = info(4);
    let learner = MemberInfo { name: String::new(), is_learner: true, ..new.clone() };
    // Sent to a follower, which forwards it to the leader.
    let follower = group.follower();
    let Ok(Outcome::Members(members)) = group.change(follower, Change::Add(learner.clone())) else {
        panic!("a learner is added")
    };
    assert_eq!(members.len(), 4);
    assert_eq!(group.change(follower, Change::Promote(new.id)), Err(Error::LearnerNotReady));
    // With one member down, adding a voter could lose quorum.
    group.cut.insert(follower);
    (0..30).for_each(|_| group.tick());
    let voter = Change::Add(MemberInfo { id: 99, ..info(5) });
    assert_eq!(group.change(leader, voter), Err(Error::Unhealthy));
    group.cut.clear();
    (0..30).for_each(|_| group.tick());
    group.storages.insert(new.id, SimStorage::new(99));
    let cluster_id = cluster_id(&group.ids());
    group.open(new.id, Bootstrap::Join { cluster_id, member_id: new.id, members });
    group.agree();
    assert_eq!(group.value(new.id, "a").as_deref(), Some("59"));
    assert!(matches!(group.change(follower, Change::Promote(new.id)), Ok(Outcome::Members(_))));
    group.agree();
    // It counts now: with one of four gone, three are a majority; it can also lead.
    assert_eq!(
        group.request(leader, |ticket| Input::MoveLeader { ticket, target: new.id }),
        Ok(Outcome::Moved)
    );
    assert_eq!(group.leader(), new.id);
    group.put(new.id, "a", "60").unwrap();
    // The leader removes itself and replicates its log. It stays removed after a restart.
    assert!(matches!(group.change(new.id, Change::Remove(new.id)), Ok(Outcome::Members(_))));
    group.until("it is gone", |group| group.removed.contains(&new.id));
    let gone = group.members.remove(&new.id).unwrap();
    drop(gone);
    let leader = group.leader();
    group.put(leader, "a", "61").unwrap();
    group.agree();
    assert_eq!(group.members[&leader].members().len(), 3);
    assert_eq!(group.change(leader, Change::Add(new.clone())).unwrap_err(), Error::MemberNotFound);
}

#[test]
fn single_member_cluster_grows_to_three() {
    let mut group = Group::new(1, 8);
    let first = group.ids()[0];
    group.put(first, "a", "1").unwrap();
    assert!(!group.members[&first].needs_ticks(), "alone it sleeps");
    let cluster_id = group.members[&first].cluster_id();
    for n in [2, 3] {
        let new = info(n);
        let unnamed = MemberInfo { name: String::new(), ..new.clone() };
        let ticket = group.begin(first, |ticket| Input::Change { ticket, change: Change::Add(unnamed) });
        group.deliver();
        let members = group.members[&first].members();
        group.storages.insert(new.id, SimStorage::new(n));
        group.infos.push(new.clone());
        group.open(new.id, Bootstrap::Join { cluster_id, member_id: new.id, members });
        group.until("added", |group| group.done.contains_key(&ticket));
        group.agree();
        group
            .until("named", |group| group.members[&first].members().iter().all(|info| !info.name.is_empty()));
    }
    for id in group.ids() {
        group.put(id, "a", "2").unwrap();
        group.crash(id);
        group.start(id);
        group.leader();
    }
    group.agree();
}

#[test]
fn adding_a_member_needs_peers_connected_for_the_health_interval() {
    let mut group = Group::new(3, 41);
    group.config.health_interval = Duration::from_secs(5);
    for id in group.ids() {
        group.crash(id);
        group.start(id);
    }
    let leader = group.leader();
    group.until("names", |group| {
        group.members.values().all(|member| member.members().iter().all(|info| !info.name.is_empty()))
    });
    let learner = MemberInfo { is_learner: true, ..info(4) };
    assert_eq!(group.change(leader, Change::Add(learner.clone())), Err(Error::Unhealthy));
    (0..50).for_each(|_| group.tick());
    assert!(group.change(leader, Change::Add(learner)).is_ok());
}
