//! The runtime state of a priority level: its queues and waiting requests, under one lock.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU32, Ordering};
use std::time::{Duration, Instant};

use isopod_api::identity::UserInfo;
use isopod_apiserver_core::flowcontrol::level::{Queuing, Seats};
use isopod_apiserver_core::flowcontrol::queues::{Arrival, QueueState, Queues, Ticket};
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::in_flight::InFlight;
use super::{Rejection, Schema};
use crate::request_info::RequestInfo;

/// What the debug endpoints show of a request. It is copied only if the request has to wait.
#[derive(Debug, Default)]
pub(crate) struct RequestDetails {
    pub(crate) user: UserInfo,
    pub(crate) info: RequestInfo,
    pub(crate) arrived: jiff::Timestamp,
}

/// Produces the details of a request.
pub(super) type Describe<'a> = &'a (dyn Fn() -> RequestDetails + Sync);

/// How a request is counted.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Kind {
    /// Whether it is read-only.
    pub(crate) read_only: bool,
    /// Whether it is a watch.
    pub(crate) watch: bool,
}

/// The seats of the server, over all levels.
pub(super) struct Pool {
    total: u32,
    /// The sum over all levels of the seats in use or reserved, whichever is larger.
    committed: AtomicI64,
    reading: InFlight,
    writing: InFlight,
}

impl Pool {
    pub(super) fn new(total: u32) -> Pool {
        Pool { total, committed: AtomicI64::new(0), reading: InFlight::new(), writing: InFlight::new() }
    }

    pub(super) fn total(&self) -> u32 {
        self.total
    }

    /// Seats that are neither in use nor reserved.
    fn spare(&self) -> u32 {
        u32::try_from(i64::from(self.total) - self.committed.load(Ordering::Relaxed)).unwrap_or(0)
    }

    pub(super) fn peaks(&self, now: Instant) -> (u32, u32) {
        (self.reading.peak(now), self.writing.peak(now))
    }

    fn counter(&self, read_only: bool) -> &InFlight {
        if read_only { &self.reading } else { &self.writing }
    }
}

/// A priority level.
pub(super) struct Level {
    exempt: bool,
    pool: Arc<Pool>,
    nominal: AtomicU32,
    state: Mutex<State>,
}

struct State {
    seats: Seats,
    /// This level's share of the pool's `committed`.
    committed: i64,
    queues: Queues<QueuedRequest>,
}

/// A request that waits for seats.
pub(super) struct QueuedRequest {
    pub(super) schema: Arc<Schema>,
    pub(super) details: Box<RequestDetails>,
    kind: Kind,
    pub(super) width: u32,
    sender: oneshot::Sender<Seat>,
}

impl State {
    /// The current concurrency limit: nominal seats plus those that can be borrowed.
    fn limit(&self, pool: &Pool) -> u32 {
        let borrowed = self.queues.seats_in_use().saturating_add(pool.spare());
        self.seats.upper.min(borrowed).max(self.seats.nominal)
    }

    /// Updates the pool's count of committed seats.
    fn settle(&mut self, pool: &Pool) {
        let now = i64::from(self.queues.seats_in_use().max(self.seats.reserved));
        pool.committed.fetch_add(now - self.committed, Ordering::Relaxed);
        self.committed = now;
    }
}

impl Level {
    pub(super) fn new(exempt: bool, pool: Arc<Pool>) -> Level {
        let state = State { seats: Seats::default(), committed: 0, queues: Queues::new(None) };
        Level { exempt, pool, nominal: AtomicU32::new(0), state: Mutex::new(state) }
    }

    pub(super) fn is_exempt(&self) -> bool {
        self.exempt
    }

    /// Its limits.
    pub(super) fn seats(&self) -> Seats {
        self.state.lock().seats
    }

    /// Its nominal seats.
    pub(super) fn nominal(&self) -> u32 {
        self.nominal.load(Ordering::Relaxed)
    }

    /// Reads the state of its queues. Requests wait meanwhile.
    pub(super) fn inspect<T>(&self, read: impl FnOnce(&[QueueState<'_, QueuedRequest>]) -> T) -> T {
        let state = self.state.lock();
        read(&state.queues.states())
    }

    /// Reconfigures seats and queues, and dispatches the queued requests that then fit.
    pub(super) fn set(self: &Arc<Self>, seats: Seats, queuing: Option<Queuing>) {
        self.nominal.store(seats.nominal, Ordering::Relaxed);
        let granted = {
            let mut state = self.state.lock();
            state.seats = seats;
            state.queues.set_queuing(queuing);
            self.dispatch(&mut state)
        };
        send(granted);
    }

    /// Dispatches the queued requests that fit. The caller wakes them after releasing the lock.
    fn dispatch(self: &Arc<Self>, state: &mut State) -> Vec<(oneshot::Sender<Seat>, Seat)> {
        state.settle(&self.pool);
        let mut granted = Vec::new();
        while let Some((ticket, waiting)) = state.queues.next(state.limit(&self.pool)) {
            state.settle(&self.pool);
            granted.push((
                waiting.sender,
                Seat::new(&waiting.schema, Some(ticket), waiting.kind, waiting.width),
            ));
        }
        granted
    }

    /// Acquires seats for a request of a flow, or queues it.
    pub(super) async fn enter(
        schema: &Arc<Schema>,
        flow: u64,
        width: u32,
        kind: Kind,
        wait_max: Duration,
        describe: Describe<'_>,
    ) -> Result<Seat, Rejection> {
        let level = &schema.level;
        if level.exempt {
            return Ok(Seat::new(schema, None, kind, width));
        }
        let mut receiver = None;
        let (arrival, granted) = {
            let mut state = level.state.lock();
            let limit = state.limit(&level.pool);
            let arrival = state.queues.arrive(flow, width, limit, |_| {
                let (sender, receives) = oneshot::channel();
                receiver = Some(receives);
                QueuedRequest {
                    schema: Arc::clone(schema),
                    details: Box::new(describe()),
                    kind,
                    width,
                    sender,
                }
            });
            // Other levels may lend more seats than when the last request finished.
            let granted = match arrival {
                Arrival::Wait(_) => level.dispatch(&mut state),
                _ => {
                    state.settle(&level.pool);
                    Vec::new()
                }
            };
            (arrival, granted)
        };
        send(granted);
        let ticket = match arrival {
            Arrival::Run(ticket) => {
                schema.metrics.waited(Duration::ZERO, true);
                return Ok(Seat::new(schema, Some(ticket), kind, width));
            }
            Arrival::Refused(why) => return Err(Rejection::Level(why)),
            Arrival::Wait(ticket) => ticket,
        };
        let receiver = receiver.expect("whoever waits has a receiver");
        wait(schema, ticket, receiver, wait_max).await
    }

    /// Releases seats.
    fn leave(self: &Arc<Self>, ticket: Ticket, seconds: f64) {
        let granted = {
            let mut state = self.state.lock();
            state.queues.finish(ticket, seconds);
            self.dispatch(&mut state)
        };
        send(granted);
    }
}

impl Drop for Level {
    fn drop(&mut self) {
        // A deleted level reserves no seats.
        self.pool.committed.fetch_sub(self.state.get_mut().committed, Ordering::Relaxed);
    }
}

/// Sends seats to their waiters. If a waiter is gone, dropping the seat releases it.
fn send(granted: Vec<(oneshot::Sender<Seat>, Seat)>) {
    for (sender, seat) in granted {
        let _ = sender.send(seat);
    }
}

/// Removes a request from its queue when the waiting future is dropped.
struct QueueGuard<'a> {
    schema: &'a Arc<Schema>,
    ticket: Ticket,
    /// The client gave up before the wait ended.
    is_cancelled: bool,
}

impl Drop for QueueGuard<'_> {
    fn drop(&mut self) {
        let level = &self.schema.level;
        let mut state = level.state.lock();
        let gone = state.queues.cancel(self.ticket);
        // It may have been a wide request that blocked the queue.
        let granted = if gone.is_some() { level.dispatch(&mut state) } else { Vec::new() };
        drop(state);
        self.schema.metrics.left_queue(self.is_cancelled);
        send(granted);
    }
}

async fn wait(
    schema: &Arc<Schema>,
    ticket: Ticket,
    mut receiver: oneshot::Receiver<Seat>,
    wait_max: Duration,
) -> Result<Seat, Rejection> {
    let started = Instant::now();
    schema.metrics.entered_queue();
    let mut place = QueueGuard { schema, ticket, is_cancelled: true };
    let outcome = tokio::time::timeout(wait_max, &mut receiver).await;
    place.is_cancelled = false;
    drop(place);
    let seat = match outcome {
        Ok(seat) => seat.ok(),
        // The seat may have been granted between the timeout and the removal from the queue.
        Err(_) => receiver.try_recv().ok(),
    };
    schema.metrics.waited(started.elapsed(), seat.is_some());
    seat.ok_or(Rejection::TimeOut)
}

/// Seats that a request has until this is dropped.
pub(crate) struct Seat {
    schema: Arc<Schema>,
    /// `None` at an exempt level.
    ticket: Option<Ticket>,
    kind: Kind,
    width: u32,
    started: Instant,
}

impl Seat {
    fn new(schema: &Arc<Schema>, ticket: Option<Ticket>, kind: Kind, width: u32) -> Seat {
        schema.level.pool.counter(kind.read_only).begin();
        schema.metrics.started(width);
        Seat { schema: Arc::clone(schema), ticket, kind, width, started: Instant::now() }
    }
}

impl std::fmt::Debug for Seat {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Seat({:?})", self.schema)
    }
}

impl Drop for Seat {
    fn drop(&mut self) {
        let level = &self.schema.level;
        let took = self.started.elapsed();
        level.pool.counter(self.kind.read_only).end(self.started + took);
        self.schema.metrics.ended(self.width, took, self.kind.watch);
        if let Some(ticket) = self.ticket {
            level.leave(ticket, took.as_secs_f64());
        }
    }
}
