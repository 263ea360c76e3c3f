//! Lets the requests in flight finish before a restart.
//!
//! While a listener is paused its clients wait, so a slow request must not prolong the pause. All listeners therefore
//! keep accepting until the work that was in flight at the start has finished, or its time is up. Then each [`Stage`] is
//! paused in turn, and only the work that it has taken since is waited for.

use crate::handover::registry::{self, Owner};
use std::future::poll_fn;
use std::pin::pin;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicU8, AtomicUsize};
use std::task::{Context, Poll, Waker};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep};

/// How long after the start of a drain requests may still run.
pub const GRACE: Duration = Duration::from_secs(10);
/// The least time that a stage gives the requests that it took last.
const STAGE_GRACE: Duration = Duration::from_secs(3);
/// The time for DNS queries. A dead nameserver must not keep all other stages paused.
const DNS_GRACE: Duration = Duration::from_secs(1);
/// The time for replies to forwarded datagrams, of which nobody knows whether they will come.
const REPLY_GRACE: Duration = Duration::from_millis(250);
/// The counters are polled, so that finishing a request wakes nobody.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// The longest time that [`drain`] takes.
pub const DRAIN_TIME_MAX: Duration =
    GRACE.saturating_add(STAGE_GRACE.saturating_mul(3)).saturating_add(DNS_GRACE);

/// The phases before those of [`Stage::phase`].
const SERVING: u8 = 0;
const DRAINING: u8 = 1;

static PROCESS: Drain = Drain::new();

/// Listeners that are paused together. A request may need the stages after its own, so they are paused in this order.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stage {
    /// Services and host ports in userspace.
    Forwarding,
    /// Ingresses and Gateways.
    Ingress,
    /// The API server.
    Api,
    /// Cluster DNS.
    Dns,
}

/// A connection or request that a restart waits for, until this is dropped.
#[derive(Debug)]
#[must_use = "the work counts only until this is dropped"]
pub struct InFlight(&'static AtomicUsize);

impl InFlight {
    fn new(count: &'static AtomicUsize) -> Self {
        count.fetch_add(1, SeqCst);
        Self(count)
    }
}

impl Drop for InFlight {
    fn drop(&mut self) {
        self.0.fetch_sub(1, SeqCst);
    }
}

impl Stage {
    const ALL: [Self; 4] = [Self::Forwarding, Self::Ingress, Self::Api, Self::Dns];

    /// The phase from which it is paused.
    fn phase(self) -> u8 {
        DRAINING + 1 + self as u8
    }

    fn forwards_udp(self) -> bool {
        match self {
            Self::Forwarding => registry::has_udp(&[Owner::Services, Owner::HostPorts]),
            Self::Ingress => registry::has_udp(&[Owner::Ingress]),
            Self::Api | Self::Dns => false,
        }
    }

    /// Permission to take a connection or datagram from a socket. `None` once the stage is paused.
    #[must_use]
    pub fn admit(self) -> Option<InFlight> {
        PROCESS.admit(self)
    }

    /// Takes a connection or datagram with `poll`, such as `TcpListener::poll_accept`. Never returns once the stage is
    /// paused.
    pub async fn take<T>(self, mut poll: impl FnMut(&mut Context<'_>) -> Poll<T>) -> (T, InFlight) {
        poll_fn(|context| match self.admit() {
            Some(in_flight) => poll(context).map(|taken| (taken, in_flight)),
            None => Poll::Pending,
        })
        .await
    }

    /// Counts a request on a connection that has been taken already.
    pub fn begin(self) -> InFlight {
        PROCESS.begin(self)
    }

    /// Counts work that ends only once the stage is [paused](Self::paused).
    pub fn begin_until_paused(self) -> InFlight {
        InFlight::new(&PROCESS.late[self as usize])
    }

    /// Whether the stage takes no more clients.
    #[must_use]
    pub fn is_paused(self) -> bool {
        PROCESS.has_reached(self.phase())
    }

    /// Waits until the stage takes no more clients.
    pub async fn paused(self) {
        PROCESS.reached(self.phase()).await;
    }
}

/// Whether a restart or a stop is waiting for connections to end.
#[must_use]
pub fn is_draining() -> bool {
    PROCESS.has_reached(DRAINING)
}

/// Waits until a restart or a stop is waiting for connections to end.
pub async fn draining() {
    PROCESS.reached(DRAINING).await;
}

/// Asks clients to close their connections, and waits for the work in flight. The listeners keep accepting.
pub async fn finish_requests() {
    PROCESS.finish_early(Instant::now()).await;
}

/// Pauses all listeners for good, and waits for the work in flight. The components must keep running meanwhile.
pub async fn drain() {
    let start = Instant::now();
    PROCESS.finish_early(start).await;
    registry::begin_restart();
    for stage in Stage::ALL {
        let replies = if stage.forwards_udp() { REPLY_GRACE } else { Duration::ZERO };
        tokio::join!(PROCESS.pause(stage, start), sleep(replies));
    }
    tracing::info!(took = ?start.elapsed(), "stopped accepting connections for a restart");
}

struct Drain {
    phase: AtomicU8,
    changed: Notify,
    /// Work that began before the drain, by stage.
    early: [AtomicUsize; Stage::ALL.len()],
    /// Work that began since.
    late: [AtomicUsize; Stage::ALL.len()],
}

impl Drain {
    const fn new() -> Self {
        Self {
            phase: AtomicU8::new(SERVING),
            changed: Notify::const_new(),
            early: [const { AtomicUsize::new(0) }; Stage::ALL.len()],
            late: [const { AtomicUsize::new(0) }; Stage::ALL.len()],
        }
    }

    fn has_reached(&self, phase: u8) -> bool {
        self.phase.load(SeqCst) >= phase
    }

    fn advance(&self, phase: u8) {
        self.phase.fetch_max(phase, SeqCst);
        self.changed.notify_waiters();
    }

    /// Every connection polls this at each wakeup, so it takes the lock of the `Notify` only for a new waker.
    async fn reached(&self, phase: u8) {
        loop {
            let (mut changed, mut waker) = (pin!(self.changed.notified()), None::<Waker>);
            let seen = self.phase.load(SeqCst);
            if seen >= phase {
                return;
            }
            poll_fn(|context| {
                if self.phase.load(SeqCst) != seen {
                    return Poll::Ready(());
                }
                if waker.as_ref().is_some_and(|waker| waker.will_wake(context.waker())) {
                    return Poll::Pending;
                }
                waker = Some(context.waker().clone());
                changed.as_mut().poll(context)
            })
            .await;
        }
    }

    /// The phase is read after counting, and [`Self::pause`] does the opposite, so one of them sees the other.
    fn begin(&'static self, stage: Stage) -> InFlight {
        let early = (!self.has_reached(DRAINING)).then(|| InFlight::new(&self.early[stage as usize]));
        let early = early.filter(|_| !self.has_reached(DRAINING));
        early.unwrap_or_else(|| InFlight::new(&self.late[stage as usize]))
    }

    fn admit(&'static self, stage: Stage) -> Option<InFlight> {
        Some(self.begin(stage)).filter(|_| !self.has_reached(stage.phase()))
    }

    async fn finish_early(&self, start: Instant) {
        self.advance(DRAINING);
        wait_for_zero(&self.early, start + GRACE).await;
    }

    async fn pause(&self, stage: Stage, start: Instant) {
        self.advance(stage.phase());
        let deadline = match stage {
            Stage::Dns => Instant::now() + DNS_GRACE,
            _ => (Instant::now() + STAGE_GRACE).max(start + GRACE),
        };
        let (early, late) = (&self.early[stage as usize], &self.late[stage as usize]);
        let count = wait_for_zero(std::slice::from_ref(late), deadline).await + early.load(SeqCst);
        if count > 0 {
            tracing::warn!(
                ?stage,
                count,
                "timed out draining connections; the restart closes the remaining ones"
            );
        }
    }
}

/// Returns what is left at the deadline.
async fn wait_for_zero(counts: &[AtomicUsize], deadline: Instant) -> usize {
    loop {
        let left = counts.iter().map(|count| count.load(SeqCst)).sum();
        if left == 0 || Instant::now() >= deadline {
            return left;
        }
        sleep(POLL_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    /// Drains on the paused clock, and returns the whole seconds that it took.
    async fn seconds_to_drain(drain: &Drain) -> u64 {
        let start = Instant::now();
        drain.finish_early(start).await;
        for stage in Stage::ALL {
            drain.pause(stage, start).await;
        }
        start.elapsed().as_secs()
    }

    #[tokio::test(start_paused = true)]
    async fn drain_admits_new_requests_while_an_earlier_one_finishes() {
        static DRAIN: Drain = Drain::new();
        let slow = DRAIN.admit(Stage::Ingress).unwrap();
        let clients = async {
            sleep(4 * SECOND).await;
            let late = DRAIN.admit(Stage::Ingress).expect("the stage is not paused yet");
            drop(slow);
            DRAIN.reached(Stage::Ingress.phase()).await;
            sleep(2 * SECOND).await;
            assert!(DRAIN.admit(Stage::Ingress).is_none());
            assert!(DRAIN.admit(Stage::Dns).is_some(), "a request in flight may need DNS");
            drop(late);
        };
        assert_eq!(tokio::join!(seconds_to_drain(&DRAIN), clients).0, 6);
        assert!(DRAIN.admit(Stage::Dns).is_none());
    }

    #[tokio::test(start_paused = true)]
    async fn an_endless_request_does_not_prolong_the_pause() {
        static DRAIN: Drain = Drain::new();
        let _endless = DRAIN.admit(Stage::Ingress);
        assert_eq!(seconds_to_drain(&DRAIN).await, GRACE.as_secs());
    }

    #[tokio::test(start_paused = true)]
    async fn a_drain_is_bounded() {
        static DRAIN: Drain = Drain::new();
        let _early = DRAIN.admit(Stage::Api);
        DRAIN.advance(DRAINING);
        let _late = Stage::ALL.map(|stage| DRAIN.admit(stage));
        assert_eq!(seconds_to_drain(&DRAIN).await, DRAIN_TIME_MAX.as_secs());
    }
}
