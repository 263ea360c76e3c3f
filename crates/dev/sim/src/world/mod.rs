//! A simulated cluster: each seed gives one exactly reproducible run.
//!
//! Members run their real code on simulated disks, clocks and networks. Nothing depends on the host: time jumps from
//! one event to the next, randomness comes from the seed, and every collection is ordered. A failing run can therefore
//! be replayed at will.

mod change;
mod client;
mod faults;
mod load;
mod machine;
mod network;
mod queue;
mod run;
mod settle;
mod watcher;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use isopod_etcd_core::KeyRange;
use isopod_kv::{Event, keys};

use crate::check::Violation;
use crate::check::agreement::{Agreement, Disagreement};
use crate::history::{History, Outcome};
use crate::model::FIRST_REVISION;
use crate::random::Random;
use client::Client;
use isopod_etcd::member;
use machine::{Machine, Requester};
use member::{Bootstrap, Input, MemberInfo, Output, Ticket};
use network::Network;
use queue::{Queue, ScheduledEvent};
use watcher::Watcher;

pub use run::{Options, Report, Sabotage, Stats, members_of_seed};

const CLUSTER_ID: u64 = 0xc1;
/// How much quicker or slower than the true one a member's clock may be, in thousandths.
const SKEW_PERMILLE: u64 = 40;
/// When [`Sabotage::AlteredWrite`] takes effect.
const ALTERED_FROM_NS: u64 = 4_000_000_000;
/// Events kept for a failure report.
const RECENT_EVENTS_MAX: usize = 40;

/// Simulates a cluster to the end, and checks it.
pub fn run(options: &Options) -> Report {
    let mut world = World::new(options.clone());
    world.live();
    world.settle();
    world.run_checkers()
}

/// The simulated cluster, network and clients.
pub(crate) struct World {
    options: Options,
    random: Random,
    /// Nanoseconds since the beginning.
    now: u64,
    queue: Queue,
    machines: BTreeMap<u64, Machine>,
    /// ID of the next new member.
    next_id: u64,
    runs: u64,
    network: Network,
    clients: Vec<Client>,
    watchers: Vec<Watcher>,
    change: Option<change::Replacement>,
    /// Members to be replaced after the present replacement.
    broken: Vec<u64>,
    /// Set once faults are over.
    settling: bool,
    /// When they were over.
    settled_from: u64,
    agreement: Agreement,
    /// All events by revision from 2 on, from the first member that applied each.
    events: Vec<Vec<Event>>,
    history: History,
    violations: Vec<Violation>,
    trace: u64,
    last: VecDeque<(u64, [u64; 3])>,
    stats: Stats,
    /// The newest leader's term seen, for statistics.
    newest_term: u64,
    /// The member that was sent an altered value.
    altered: Option<u64>,
    /// The members that were found to be corrupt.
    corrupt: BTreeSet<u64>,
}

impl World {
    fn new(options: Options) -> World {
        let mut random = Random::new(options.seed);
        let ids: Vec<u64> = (1..=options.members as u64).collect();
        let members: Vec<MemberInfo> = ids.iter().map(|id| change::info(*id, false)).collect();
        let machines = ids.iter().map(|id| {
            let bootstrap = match &members[..] {
                [_] => Bootstrap::Alone { cluster_id: CLUSTER_ID, member_id: *id },
                _ => Bootstrap::New { cluster_id: CLUSTER_ID, member_id: *id, members: members.clone() },
            };
            (*id, Machine::new(*id, bootstrap, options.fsync(), SKEW_PERMILLE, &mut random))
        });
        let machines = machines.collect();
        World {
            random,
            now: 0,
            queue: Queue::default(),
            machines,
            next_id: ids.len() as u64 + 1,
            runs: 0,
            network: Network::default(),
            clients: Vec::new(),
            watchers: Vec::new(),
            change: None,
            broken: Vec::new(),
            settling: false,
            settled_from: 0,
            agreement: Agreement::default(),
            events: Vec::new(),
            // Clocks are off in both directions, and a tick is as exact as time gets for a member.
            history: History { skew_permille: 2 * SKEW_PERMILLE, ..History::default() },
            violations: Vec::new(),
            trace: 0,
            last: VecDeque::new(),
            stats: Stats::default(),
            newest_term: 0,
            altered: None,
            corrupt: BTreeSet::new(),
            options,
        }
    }

    /// Runs the workload with faults.
    fn live(&mut self) {
        let ids: Vec<u64> = self.machines.keys().copied().collect();
        for id in ids {
            self.start(id);
        }
        self.begin_load();
        self.queue.push(2_000_000_000, ScheduledEvent::Fault);
        self.run_until(self.options.duration.as_nanos() as u64, |_| false);
    }

    /// Processes events until `end`, or until `done` returns true.
    fn run_until(&mut self, end: u64, mut done: impl FnMut(&World) -> bool) -> bool {
        while self.violations.is_empty() {
            if done(self) {
                return true;
            }
            let Some((at, happening)) = self.queue.pop_until(end) else { return false };
            self.now = at;
            self.remember(&happening);
            self.handle_event(happening);
        }
        false
    }

    fn remember(&mut self, happening: &ScheduledEvent) {
        let fingerprint = happening.fingerprint();
        for number in [self.now].iter().chain(&fingerprint) {
            self.trace = (self.trace ^ number).wrapping_mul(0x0100_0000_01b3).rotate_left(23);
        }
        if self.last.len() == RECENT_EVENTS_MAX {
            self.last.pop_front();
        }
        self.last.push_back((self.now, fingerprint));
    }

    fn handle_event(&mut self, happening: ScheduledEvent) {
        match happening {
            ScheduledEvent::Tick { member, run } => self.tick(member, run),
            ScheduledEvent::Work { member, run } => self.work(member, run),
            ScheduledEvent::Finished { member, run, outputs } => self.finished(member, run, outputs),
            ScheduledEvent::Message { to, message } => self.input(to, Input::Message(message)),
            ScheduledEvent::Snapshot { from, to, message, chunks } => {
                self.snapshot(from, to, message, &chunks)
            }
            ScheduledEvent::Next { client } => self.next_request(client),
            ScheduledEvent::Request { client, number, member } => self.request(client, number, member),
            ScheduledEvent::Response { client, number, outcome } => self.response(client, number, outcome),
            ScheduledEvent::Timeout { client, number } => self.response(client, number, Outcome::Unknown),
            ScheduledEvent::Attach { watcher, generation } => self.attach(watcher, generation),
            ScheduledEvent::Delivery { watcher, generation, delivery } => {
                self.deliver(watcher, generation, delivery)
            }
            ScheduledEvent::Start { member, run } => {
                if self.machines[&member].run == run {
                    self.start(member);
                }
            }
            ScheduledEvent::Fault => self.fault(),
            ScheduledEvent::PowerCut => self.power_cut(),
            ScheduledEvent::Retire { member } => self.retire(member),
            ScheduledEvent::Ended { member, peer } => self.input(member, Input::Ended { peer }),
            ScheduledEvent::Change => self.step_change(),
        }
    }

    fn machine(&mut self, id: u64) -> &mut Machine {
        self.machines.get_mut(&id).expect("a known machine")
    }

    fn running(&self) -> Vec<u64> {
        self.machines.values().filter(|machine| machine.member.is_some()).map(|machine| machine.id).collect()
    }

    fn any_running(&mut self) -> Option<u64> {
        let running = self.running();
        self.random.pick(&running)
    }

    /// The leader of the newest term, from a global view.
    fn leader(&self) -> Option<u64> {
        let leading = self.machines.values().filter_map(|machine| {
            let member = machine.member.as_ref()?;
            member.is_leader().then(|| (member.term(), machine.id))
        });
        leading.max().map(|(_, id)| id)
    }

    fn members_of(&self, id: u64) -> Vec<MemberInfo> {
        self.machines[&id].member.as_ref().map(|member| member.members()).unwrap_or_default()
    }

    /// Puts something into a running member's inbox.
    fn input(&mut self, id: u64, input: Input) {
        let Some(machine) = self.machines.get_mut(&id).filter(|machine| machine.member.is_some()) else {
            return;
        };
        machine.inbox.push(input);
        self.wake(id);
    }

    /// Sends a member an input with a new ticket.
    fn send_input(&mut self, id: u64, waiting: Requester, input: impl FnOnce(Ticket) -> Input) {
        let machine = self.machine(id);
        if machine.member.is_none() {
            return;
        }
        let ticket = machine.ticket(waiting);
        self.input(id, input(ticket));
    }

    /// Schedules a step of a member, unless one is scheduled.
    fn wake(&mut self, id: u64) {
        let now = self.now;
        let machine = self.machine(id);
        if machine.member.is_none() || machine.busy {
            return;
        }
        machine.busy = true;
        let (at, run) = (now.max(machine.paused_until), machine.run);
        self.queue.push(at, ScheduledEvent::Work { member: id, run });
    }

    fn tick(&mut self, id: u64, run: u64) {
        let machine = &self.machines[&id];
        if machine.run != run || machine.member.is_none() {
            return;
        }
        let next = self.tick_ns(id) + self.now.max(machine.paused_until);
        self.queue.push(next, ScheduledEvent::Tick { member: id, run });
        if self.now >= machine.paused_until {
            self.input(id, Input::Tick);
        }
        self.poll_watchers(id);
    }

    fn work(&mut self, id: u64, run: u64) {
        let now = self.now;
        let machine = self.machines.get_mut(&id).expect("a known machine");
        if machine.run != run {
            return;
        }
        if machine.paused_until > now {
            let at = machine.paused_until;
            self.queue.push(at, ScheduledEvent::Work { member: id, run });
            return;
        }
        let clock = machine.clock(now);
        let Some(member) = &mut machine.member else { return };
        let inputs = std::mem::take(&mut machine.inbox);
        let mut outputs = Vec::new();
        member.step(clock, inputs, &mut |output| outputs.push(output));
        if member.needs_checkpoint() {
            // A checkpoint that fails leaves the log as it was; if the disk is broken, the log will say so.
            let _ = member.checkpoint();
        }
        let at = now + machine.step_ns(&mut self.random);
        self.queue.push(at, ScheduledEvent::Finished { member: id, run, outputs });
        self.observe(id);
    }

    fn finished(&mut self, id: u64, run: u64, outputs: Vec<Output>) {
        let machine = self.machine(id);
        let crashed = machine.run != run || machine.member.is_none();
        if !crashed {
            machine.busy = false;
        }
        for output in outputs {
            // Some outputs may have been sent before the crash.
            if !crashed || self.random.permille(500) {
                self.output(id, output, crashed);
            }
        }
        let machine = self.machine(id);
        let Some(member) = machine.member.as_ref().filter(|_| !crashed) else { return };
        if let Some(reason) = member.failure() {
            assert!(!reason.contains("failed to read a value"), "member {id:x} on an intact disk: {reason}");
            // As in the alarm, 0 means that there is no majority.
            let who = if reason.contains("no majority") { 0 } else { id };
            if reason.contains("data differ") {
                self.found_corrupt(who);
            }
            // The process exits, as the real one does. The machine may lose power too.
            let power = self.random.permille(700);
            return self.stop(id, power, true);
        }
        if !machine.inbox.is_empty() {
            self.wake(id);
        }
        self.poll_watchers(id);
    }

    fn output(&mut self, from: u64, output: Output, crashed: bool) {
        match output {
            Output::Send { to, message } => {
                let message = self.maybe_alter_write(to, message);
                for delay in self.network.delays(from, to, &mut self.random) {
                    let message = message.clone();
                    self.queue.push(self.now + delay, ScheduledEvent::Message { to, message });
                }
            }
            Output::Snapshot(mut outgoing) => {
                let (to, message) = (outgoing.to(), outgoing.message().clone());
                let chunks: Vec<bytes::Bytes> = std::iter::from_fn(|| outgoing.next_chunk()).collect();
                self.stats.snapshots += 1;
                let delay = self.network.delays(from, to, &mut self.random).first().copied();
                match delay.filter(|_| outgoing.is_whole()) {
                    Some(delay) => {
                        let at = self.now + 10 * delay;
                        self.queue.push(at, ScheduledEvent::Snapshot { from, to, message, chunks });
                    }
                    None => self.input(from, Input::SnapshotSent { to, delivered: false }),
                }
            }
            Output::Done { ticket, result } if !crashed => {
                if let Some(Requester::Client { client, number }) = self.machine(from).waiting.remove(&ticket)
                {
                    self.done(from, client, number, result);
                }
            }
            Output::Removed if !crashed => {
                let after = self.random.below(change::RETIRE_NS_MAX);
                self.queue.push(self.now + after, ScheduledEvent::Retire { member: from });
            }
            _ => {}
        }
    }

    /// Alters one value on its way to a follower, for [`Sabotage::AlteredWrite`].
    fn maybe_alter_write(&mut self, to: u64, message: member::PeerMessage) -> member::PeerMessage {
        let wanted = self.options.sabotage == Some(Sabotage::AlteredWrite) && self.altered.is_none();
        if !wanted || self.settling || self.now < ALTERED_FROM_NS || self.leader() != Some(message.from()) {
            return message;
        }
        let Some(altered) = network::altered(&message) else { return message };
        self.altered = Some(to);
        self.stats.altered += 1;
        altered
    }

    /// Records that a member was reported as corrupt.
    fn found_corrupt(&mut self, member: u64) {
        if !self.corrupt.insert(member) {
            return;
        }
        self.stats.found_corrupt += 1;
        if self.options.sabotage.is_none() {
            self.violations.push(Violation::FalseAlarm { member });
        }
    }

    fn snapshot(&mut self, from: u64, to: u64, message: member::PeerMessage, chunks: &[bytes::Bytes]) {
        let received = self.machines.get(&to).and_then(|machine| {
            let mut receiver = machine.member.as_ref()?.snapshot_receiver();
            for chunk in chunks {
                receiver.push(chunk).ok()?;
            }
            receiver.finish(message).ok()
        });
        let delivered = received.is_some();
        if let Some(received) = received {
            self.input(to, Input::Snapshot(Box::new(received)));
        }
        self.input(from, Input::SnapshotSent { to, delivered });
    }

    /// The range of all keys.
    fn everything() -> KeyRange {
        KeyRange { key: bytes::Bytes::from_static(&[0]), range_end: keys::FROM_KEY.into() }
    }

    /// Cross-checks a member's state with the others'.
    fn observe(&mut self, id: u64) {
        let machine = self.machines.get_mut(&id).expect("a known machine");
        let Some(member) = &machine.member else { return };
        if member.is_leader() {
            let term = member.term();
            if term > self.newest_term {
                self.newest_term = term;
                self.stats.leaders += 1;
            }
            if let Err(found) = self.agreement.leads(id, term)
                && !self.options.only_clients
            {
                self.violations.push(found.into());
            }
        }
        let alarms = member.state().alarms();
        for alarm in alarms.iter().filter(|alarm| alarm.alarm == isopod_kv::AlarmType::Corrupt as i32) {
            self.found_corrupt(alarm.member_id);
        }
        if self.options.only_clients {
            return;
        }
        let machine = self.machines.get_mut(&id).expect("a known machine");
        let Some(member) = &machine.member else { return };
        let state = member.state();
        let (index, term, revision) = (state.applied_index(), state.applied_term(), state.revision());
        if let Err(found) = self.agreement.applied(id, index, term, revision) {
            self.violations.push(found.into());
        }
        if revision <= machine.compared {
            return;
        }
        // What is older was compacted, and compared in others before.
        let from = (machine.compared + 1).max(state.compacted_revision() + 1);
        let events = watcher::events_from(&state, &World::everything(), from);
        machine.compared = revision;
        for of_revision in events.chunk_by(|a, b| revision_of(a) == revision_of(b)) {
            let revision = revision_of(&of_revision[0]);
            let slot = (revision - FIRST_REVISION - 1) as usize;
            match self.events.get(slot) {
                Some(known) if known[..] == *of_revision => {}
                None if slot == self.events.len() => self.events.push(of_revision.to_vec()),
                _ => {
                    self.violations.push(Disagreement::Events { revision, member: id }.into());
                    return;
                }
            }
        }
    }
}

fn revision_of(event: &Event) -> i64 {
    event.kv.as_ref().map_or(0, |kv| kv.mod_revision)
}
