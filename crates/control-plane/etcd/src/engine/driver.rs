//! The thread that drives the member.
//!
//! It drains the queue into one step of the member, which persists the batch with one fsync, applies it and responds.
//! New requests accumulate during the fsync, so batches grow with load (group commit). It waits briefly for writers
//! that were answered together, since they tend to return together; a single writer may run the step itself
//! (`lone.rs`). The thread also ticks the member, sends peer messages, and hands checkpoints to a second thread. An
//! idle single-member cluster sleeps without a timer.
//!
//! A batch is applied before the next fsync begins. That takes microseconds against hundreds for an fsync, and a
//! separate apply thread would add a handoff to the latency of a single writer.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use isopod_kv::{AlarmType, Code, Error};
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::pace::Pace;
use super::queue::{BatchWindow, Request, Waiter, Work};
use super::{RuntimeState, lone};
use crate::checkpoint::{self, CheckpointInfo};
use crate::member::{Input, Member, Output, Shared, Ticket};
use crate::wal::{AppendError, NeededFile};

/// Compacted changes freed between two batches, which bounds the delay for writers.
const SCRUB_STEP: usize = 2000;
/// The retry delay after a failure for lack of space.
const RETRY: Duration = Duration::from_secs(5);

/// The batch window is the duration of an fsync divided by this.
const GATHER_PART: u32 = 4;

/// The member and its scheduling state. The thread that holds the lock may step it.
pub(crate) struct Driver {
    member: Member,
    shared: Arc<Shared>,
    pub(super) live: Arc<RuntimeState>,
    waiters: HashMap<Ticket, PendingReply>,
    next_ticket: Ticket,
    /// The average duration of a step that writes.
    pub(super) write_time: Duration,
    pub(super) gathering: Option<BatchWindow>,
    /// Whether another thread has stepped the member since its own thread last checked, and whether that thread checks
    /// again soon.
    pub(super) lent: bool,
    pub(super) looks: bool,
    in_step: bool,
    /// When the next tick is due, while ticks are wanted.
    next_tick: Option<Duration>,
    checkpoint: Option<RunningCheckpoint>,
    /// Checkpoint requests that arrived after the running checkpoint started.
    waiting: Vec<oneshot::Sender<Result<(), Error>>>,
    no_checkpoint_before: Duration,
    /// Whether the next checkpoint is written even if nothing was applied since the last.
    replaces_files: bool,
    stop_checkpoint: Arc<AtomicBool>,
}

/// The reply channel of a request, and whether the request is a write.
struct PendingReply {
    reply: Waiter,
    writes: bool,
}

/// A checkpoint being written.
struct RunningCheckpoint {
    thread: JoinHandle<()>,
    /// Set before the driver is woken, since the thread exits slightly later.
    outcome: Arc<Mutex<Option<std::io::Result<Option<CheckpointInfo>>>>>,
    requests: Vec<oneshot::Sender<Result<(), Error>>>,
}

impl Driver {
    pub(crate) fn new(member: Member, live: Arc<RuntimeState>) -> Driver {
        let shared = member.shared.clone();
        Driver {
            member,
            shared,
            live,
            waiters: HashMap::new(),
            next_ticket: 0,
            write_time: Duration::ZERO,
            gathering: None,
            lent: false,
            looks: false,
            in_step: false,
            next_tick: None,
            checkpoint: None,
            waiting: Vec::new(),
            no_checkpoint_before: Duration::ZERO,
            replaces_files: false,
            stop_checkpoint: Arc::default(),
        }
    }

    /// Runs until the queue is stopped and empty.
    pub(crate) fn run(driver: &Mutex<Driver>) {
        let live = driver.lock().live.clone();
        let _end = ExitGuard { driver, live: &live };
        let mut this = driver.lock();
        // The step that opened the member has written too.
        if this.member.needs_reopening() {
            live.wal_failed.cancel();
        }
        this.update_metrics();
        this.publish();
        loop {
            let scrubbing = this.member.needs_scrub();
            let deadline = if scrubbing { Some(live.now()) } else { this.deadline() };
            let deadline = deadline.map(|deadline| live.instant(deadline));
            let gathering = this.gathering;
            drop(this);
            let work = live.queue.take(deadline, gathering);
            this = lone::take_back(driver, &live);
            let stop = work.stop;
            this.turn(work, scrubbing);
            if stop {
                break;
            }
            this.begin_checkpoint();
            this.publish();
        }
        this.stop_checkpoint.store(true, Ordering::Relaxed);
        this.finish_checkpoint(true);
        this.member.seal();
    }

    fn turn(&mut self, mut work: Work, scrubbing: bool) {
        self.waiting.append(&mut work.checkpoints);
        self.step(work);
        if self.member.is_gone() {
            self.live.removed.cancel();
        }
        if scrubbing && !self.member.scrub(SCRUB_STEP) {
            self.live.scrubbed.notify_waiters();
        }
        self.finish_checkpoint(false);
    }

    /// The next deadline.
    fn deadline(&mut self) -> Option<Duration> {
        let now = self.live.now();
        self.next_tick = match (self.member.needs_ticks(), self.next_tick) {
            (false, _) => None,
            (true, Some(tick)) => Some(tick),
            (true, None) => Some(now + self.shared.config.heartbeat_interval),
        };
        // Back off if something was due but could not be written.
        let due = self
            .member
            .deadline()
            .map(|due| if self.member.is_stalled() { due.max(now + RETRY) } else { due });
        self.looks = std::mem::take(&mut self.lent);
        let look = self.looks.then_some(now + lone::BLOCKING_TIME_MAX);
        due.into_iter().chain(self.next_tick).chain(look).min()
    }

    pub(super) fn step(&mut self, work: Work) {
        // After a panic the member may be inconsistent, and must not write.
        assert!(!std::mem::replace(&mut self.in_step, true), "the Raft step panicked");
        let now = self.live.now();
        let mut inputs = work.inputs;
        if let Some(tick) = self.next_tick.filter(|tick| *tick <= now) {
            inputs.push(Input::Tick);
            // Ticks missed while the process was paused are not made up.
            let interval = self.shared.config.heartbeat_interval;
            self.next_tick = Some(if tick + interval > now { tick + interval } else { now + interval });
        }
        let mut written = 0;
        for pending in work.pending {
            self.next_ticket += 1;
            let writes = matches!(pending.request, Request::Propose(_));
            written += usize::from(writes);
            self.waiters.insert(self.next_ticket, PendingReply { reply: pending.reply, writes });
            inputs.push(pending.request.into_input(self.next_ticket));
        }
        let (shared, live, waiters) = (&self.shared, &self.live, &mut self.waiters);
        let (mut lost, mut answered) = (Vec::new(), 0);
        let begun = Instant::now();
        live.step_timer.begin(now);
        self.member.step(now, inputs, &mut |output| {
            answered += usize::from(handle(shared, live, waiters, &mut lost, output));
        });
        live.step_timer.end();
        if self.member.needs_reopening() {
            live.wal_failed.cancel();
        }
        for peer in lost {
            live.queue.push_input(Input::Unreachable { peer }, 0);
        }
        self.gather(begun, written > 0, answered);
        self.in_step = false;
    }

    /// Decides whether the next batch waits for the writers that just got a response. A single writer is never delayed.
    fn gather(&mut self, begun: Instant, wrote: bool, answered: usize) {
        let now = Instant::now();
        if wrote {
            self.write_time = (self.write_time * 7 + (now - begun)) / 8;
        }
        if answered > 0 {
            let enough = answered + self.live.queue.len();
            let until = now + self.write_time / GATHER_PART;
            self.gathering = (enough > 1).then_some(BatchWindow { enough, until });
        } else if self.gathering.is_some_and(|gathering| gathering.until <= now) {
            self.gathering = None;
        }
    }

    /// The files that the next start reads. `None` while a checkpoint is replacing them.
    pub(super) fn needed_files(&self) -> Option<Vec<NeededFile>> {
        self.checkpoint.is_none().then(|| self.member.needed_files())
    }

    /// Makes the next checkpoint replace this file.
    pub(super) fn abandon(&mut self, name: &str) -> Result<(), AppendError> {
        self.replaces_files = true;
        self.member.abandon(name)
    }

    fn begin_checkpoint(&mut self) {
        let wanted = !self.waiting.is_empty();
        // A checkpoint pins compacted history: back to back, they would never let it be freed.
        let due = self.member.needs_checkpoint()
            && !self.member.needs_scrub()
            && self.live.now() >= self.no_checkpoint_before;
        if self.checkpoint.is_some() || !(wanted || due) {
            return;
        }
        let requests = std::mem::take(&mut self.waiting);
        if !std::mem::take(&mut self.replaces_files) && !self.member.is_ahead_of_checkpoint() {
            requests.into_iter().for_each(|request| drop(request.send(Ok(()))));
            return;
        }
        let (storage, shared, live) = (self.member.storage.clone(), self.shared.clone(), self.live.clone());
        let stop = self.stop_checkpoint.clone();
        let outcome = Arc::new(Mutex::new(None));
        let slot = outcome.clone();
        let write = move || {
            let written = checkpoint::write(&storage, &shared, &mut Pace::new(shared.clone(), stop));
            *slot.lock() = Some(written);
            live.queue.nudge();
        };
        match std::thread::Builder::new().name("etcd-checkpoint".to_owned()).spawn(write) {
            Ok(thread) => self.checkpoint = Some(RunningCheckpoint { thread, outcome, requests }),
            Err(error) => self.checkpoint_failed(&error, requests),
        }
    }

    fn finish_checkpoint(&mut self, wait: bool) {
        let Some(running) = self
            .checkpoint
            .take_if(|running| wait || running.outcome.lock().is_some() || running.thread.is_finished())
        else {
            return;
        };
        let joined = running.thread.join();
        let written = match joined.ok().and_then(|()| running.outcome.lock().take()) {
            Some(Ok(Some(written))) => {
                self.member.checkpointed(written);
                Ok(())
            }
            Some(Ok(None)) => {
                return running.requests.into_iter().for_each(|r| drop(r.send(Err(Error::Stopped))));
            }
            Some(Err(error)) => Err(error),
            None => Err(std::io::Error::other("the checkpoint thread panicked")),
        };
        match written {
            Ok(()) => running.requests.into_iter().for_each(|request| drop(request.send(Ok(())))),
            Err(error) => self.checkpoint_failed(&error, running.requests),
        }
    }

    fn checkpoint_failed(
        &mut self,
        error: &std::io::Error,
        requests: Vec<oneshot::Sender<Result<(), Error>>>,
    ) {
        tracing::error!(%error, "failed to write checkpoint, keeping the WAL");
        self.no_checkpoint_before = self.live.now() + RETRY;
        if let Some(cause) = error.get_ref().and_then(|cause| cause.downcast_ref()) {
            self.live.note(cause);
        }
        let error = Error::other(Code::Internal, format!("etcdserver: cannot write a checkpoint: {error}"));
        requests.into_iter().for_each(|request| drop(request.send(Err(error.clone()))));
    }

    fn publish(&self) {
        let state = self.shared.state.read();
        crate::metrics::DB_SIZE.set(state.size_bytes() as i64);
        crate::metrics::DB_SIZE_IN_USE.set(state.size_bytes() as i64);
        crate::metrics::LIVE_SIZE.set(state.live_bytes() as i64);
        crate::metrics::QUOTA.set(self.shared.quota().try_into().unwrap_or(i64::MAX));
        let alarm = state.has_alarm(AlarmType::NoSpace) || self.shared.shortage().is_some();
        crate::metrics::NO_SPACE.set(i64::from(alarm || self.shared.is_disk_full()));
        crate::metrics::KEYS.set(state.key_count() as i64);
        crate::metrics::REVISION.set(state.revision());
        crate::metrics::PENDING.set((self.live.queue.len() + self.waiters.len()) as i64);
    }

    fn update_metrics(&self) {
        crate::metrics::HAS_LEADER.set(i64::from(self.member.leader() != 0));
        crate::metrics::IS_LEADER.set(i64::from(self.member.is_leader()));
        crate::metrics::LEADER_CHANGES.inc_by(u64::from(self.member.leader() != 0));
    }
}

/// Fails all pending requests when the member's thread exits, including by a panic.
struct ExitGuard<'a> {
    driver: &'a Mutex<Driver>,
    live: &'a RuntimeState,
}

impl Drop for ExitGuard<'_> {
    fn drop(&mut self) {
        self.live.stopped.cancel();
        self.live.queue.close();
        let mut driver = self.driver.lock();
        driver.waiters.clear();
        driver.waiting.clear();
    }
}

/// Dispatches one of the member's outputs. Returns true if it was the response to a write.
fn handle(
    shared: &Shared,
    live: &RuntimeState,
    waiters: &mut HashMap<Ticket, PendingReply>,
    lost: &mut Vec<u64>,
    output: Output,
) -> bool {
    match output {
        Output::Done { ticket, result } => {
            if let Some(waiting) = waiters.remove(&ticket) {
                // The requester may have given up.
                let _ = waiting.reply.send(result);
                return waiting.writes;
            }
        }
        Output::Send { to, message } => {
            let sent = live.transport.get().is_some_and(|transport| transport.send(to, message));
            if !sent && !lost.contains(&to) {
                lost.push(to);
            }
        }
        Output::Snapshot(snapshot) => match live.transport.get() {
            Some(transport) => transport.send_snapshot(snapshot),
            None => {
                live.queue.push_input(Input::SnapshotSent { to: snapshot.to(), delivered: false }, 0);
            }
        },
        Output::Leader { leader, term } => {
            tracing::info!(leader = format!("{leader:x}"), term, "leader changed");
            crate::metrics::HAS_LEADER.set(i64::from(leader != 0));
            crate::metrics::IS_LEADER.set(i64::from(leader == shared.member_id));
            if leader != 0 {
                crate::metrics::LEADER_CHANGES.inc();
            }
        }
        Output::Membership => {
            if let Some(transport) = live.transport.get() {
                let members = shared.membership.read().list();
                transport.set_members(members);
            }
        }
        Output::Removed => {
            tracing::warn!("this member has been removed from the cluster");
        }
    }
    false
}

#[cfg(test)]
mod tests {
    use isopod_kv::PutRequest;

    use super::*;
    use crate::config::Config;
    use crate::storage::SimStorage;

    #[tokio::test]
    async fn panic_stops_the_member_and_fails_its_requests() {
        let storage = Arc::new(SimStorage::new(1));
        let engine = super::super::open_in(storage, Config::new("")).unwrap();
        engine.driver.lock().in_step = true;
        for _ in 0..2 {
            assert_eq!(engine.put(PutRequest::new("a", "1")).await, Err(Error::Stopped));
        }
        assert!(!engine.is_healthy());
    }
}
