//! Membership changes: replaces a member step by step, concurrently with other faults.
//!
//! A step with an unknown outcome is retried; the leader's member list is authoritative.

use super::World;
use super::machine::{Machine, Requester};
use super::member::{Change, Input, MemberInfo};
use super::queue::ScheduledEvent;

const MS: u64 = 1_000_000;
/// Time between steps, in nanoseconds.
const STEP_NS: u64 = 300 * MS;

/// How long a removed member may keep running without knowing it, in nanoseconds.
pub(super) const RETIRE_NS_MAX: u64 = 5000 * MS;

/// A replacement under way.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Replacement {
    /// The new member.
    new: u64,
    /// The member to remove.
    old: u64,
    /// Whether to remove the old member first, because it is broken.
    old_first: bool,
}

impl World {
    /// Starts replacing a healthy member.
    pub(super) fn begin_change(&mut self) {
        let damaged = self.machines.values().any(|machine| machine.flipped && !machine.gone);
        if self.change.is_some() || damaged || self.options.members < 3 {
            return;
        }
        let members: Vec<u64> =
            self.machines.values().filter(|machine| !machine.gone).map(|machine| machine.id).collect();
        if members.len() < self.options.members {
            return;
        }
        let Some(old) = self.random.pick(&members) else { return };
        self.begin_replacement(old, false);
    }

    /// Replaces an unrecoverable member, after any replacement in progress.
    pub(super) fn replace(&mut self, old: u64) {
        if self.change.is_some() {
            self.broken.push(old);
        } else {
            self.begin_replacement(old, true);
        }
    }

    fn begin_replacement(&mut self, old: u64, old_first: bool) {
        let new = self.next_id;
        self.next_id += 1;
        self.change = Some(Replacement { new, old, old_first });
        self.stats.replacements += 1;
        self.queue.push(self.now, ScheduledEvent::Change);
    }

    /// Advances the replacement.
    pub(super) fn step_change(&mut self) {
        let Some(change) = self.change else { return };
        self.queue.push(self.now + STEP_NS, ScheduledEvent::Change);
        let Some(leader) = self.leader() else { return };
        let members = self.members_of(leader);
        let new = members.iter().find(|member| member.id == change.new);
        let has_old = members.iter().any(|member| member.id == change.old);
        if new.is_some() && !self.machines.contains_key(&change.new) {
            self.add_machine(change.new);
        }
        let next = match new {
            _ if change.old_first && has_old => Change::Remove(change.old),
            // As in etcd, no member can be added while another is down.
            None => match members.iter().find(|member| self.broken.contains(&member.id)) {
                Some(broken) => Change::Remove(broken.id),
                None => Change::Add(info(change.new, true)),
            },
            Some(new) if new.is_learner => Change::Promote(change.new),
            Some(_) if has_old => Change::Remove(change.old),
            Some(_) => {
                self.change = None;
                let after = self.random.below(RETIRE_NS_MAX);
                self.queue.push(self.now + after, ScheduledEvent::Retire { member: change.old });
                if let Some(old) = self.broken.pop() {
                    self.begin_replacement(old, true);
                }
                return;
            }
        };
        // Mostly through the leader; otherwise a follower must forward it.
        let through = if self.random.permille(700) { Some(leader) } else { self.any_running() };
        let Some(through) = through else { return };
        self.send_input(through, Requester::Nobody, |ticket| Input::Change { ticket, change: next });
    }

    /// Shuts down a removed member once no current member lists it. Those that still do need it for quorum, which
    /// losing it and one more member would break. Other removed members may never learn of the removal.
    pub(super) fn retire(&mut self, member: u64) {
        let knows = |machine: &Machine| match &machine.member {
            Some(other) => other.members().iter().all(|listed| listed.id != member),
            None => false,
        };
        let members = self.leader().map(|leader| self.members_of(leader)).unwrap_or_default();
        let mut others = members.iter().filter_map(|member| self.machines.get(&member.id));
        if members.is_empty() || !others.all(knows) {
            self.queue.push(self.now + STEP_NS, ScheduledEvent::Retire { member });
            return;
        }
        self.machine(member).gone = true;
        self.stop(member, false, false);
    }

    fn add_machine(&mut self, id: u64) {
        let bootstrap = self.joining(id);
        let (fsync, skew) = (self.options.fsync(), super::SKEW_PERMILLE);
        let machine = Machine::new(id, bootstrap, fsync, skew, &mut self.random);
        self.machines.insert(id, machine);
        self.start(id);
    }
}

/// A member's entry in the list.
pub(super) fn info(id: u64, is_learner: bool) -> MemberInfo {
    MemberInfo {
        id,
        name: format!("m{id}"),
        peer_urls: vec![format!("http://m{id}:2380")],
        client_urls: vec![format!("http://m{id}:2379")],
        is_learner,
    }
}
