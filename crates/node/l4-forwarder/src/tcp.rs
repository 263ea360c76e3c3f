//! A thread that accepts and forwards TCP connections.
//!
//! The main costs are kernel packet processing and thread wakeups, followed by system calls. So data that the client
//! has sent by accept time goes out with the first packets to the endpoint, and each socket is registered with epoll
//! once, edge-triggered, and rearmed only when its turn ends early. Listeners are level-triggered, since an `accept`
//! that finds nothing costs more than another notification.

use super::connection::{self, Attempt, Connection, Side, reset};
use super::forwarder::{LISTENER_BIT, STOP, Shared};
use super::lane::{self, Client, HANDED, Lane};
use super::pipes::Pipes;
use super::slots::{Key, Slots};
use super::sockets::Socket;
use isopod_connections::handover::Stage;
use isopod_proxy_core::input::Protocol;
use isopod_traffic::{HOLD_TIME_MAX, HoldPermit, Meter};
use nix::errno::Errno;
use nix::sys::epoll::{EpollEvent, EpollFlags, EpollTimeout};
use std::collections::VecDeque;
use std::fs::File;
use std::net::TcpListener;
use std::time::{Duration, Instant};

/// Events taken from the kernel at a time.
const EVENTS_MAX: usize = 128;

/// Connect timeout before the next endpoint is tried. The kernel sends three SYNs within it.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);

/// How many timeouts an endpoint gets if there is no other.
const LAST_ENDPOINT_TIMEOUTS: u32 = 5;

/// How often clients that wait for a pod are looked at, in milliseconds.
const HOLD_CHECK: u8 = 10;

/// A client that waits for a pod.
struct Waiting {
    /// The event of the listener that accepted it.
    listening_port: u64,
    client: Client,
    deadline: Instant,
    _held: HoldPermit,
}

/// Runs until the forwarder ends.
pub(super) fn run(shared: &Shared, thread: usize) {
    let lane = &shared.lanes()[thread];
    let mut worker = Worker {
        shared,
        lane,
        connections: Slots::default(),
        pipes: Pipes::default(),
        attempts: VecDeque::new(),
        waiting: Vec::new(),
        checked: Instant::now(),
        spare: spare(),
    };
    let mut events = [EpollEvent::empty(); EVENTS_MAX];
    loop {
        worker.release();
        let timeout = worker.expire();
        let timeout = if worker.waiting.is_empty() { timeout } else { HOLD_CHECK.into() };
        let count = match lane.events.wait(&mut events, timeout) {
            Ok(count) => count,
            Err(Errno::EINTR) => 0,
            Err(error) => panic!("failed to wait for socket events: {error}"),
        };
        for event in &events[..count] {
            match event.data() {
                STOP => return,
                HANDED => lane.take().into_iter().for_each(|client| worker.begin(client)),
                listening_port if listening_port & LISTENER_BIT != 0 => worker.accept(listening_port),
                connection => worker.advance(connection, event.events()),
            }
        }
        if count > 0 {
            lane.has(worker.connections.len());
        }
    }
}

/// The connection of an event.
fn key(event: u64) -> Key {
    Key::from_bits(event >> 1)
}

/// A spare descriptor, closed to accept a connection when descriptors run out.
fn spare() -> Option<File> {
    File::open("/dev/null").ok()
}

struct Worker<'a> {
    shared: &'a Shared,
    lane: &'a Lane,
    connections: Slots<Connection>,
    pipes: Pipes,
    /// Pending connection attempts with their deadlines. All have the same timeout, so the queue is sorted.
    attempts: VecDeque<(Instant, Key)>,
    waiting: Vec<Waiting>,
    /// When `waiting` was last looked at.
    checked: Instant,
    spare: Option<File>,
}

impl Worker<'_> {
    fn accept(&mut self, event: u64) {
        let Some(listening_port) = self.shared.listening_port(event) else { return };
        let Socket::Connections(listener) = &listening_port.socket else { return };
        let Some(in_flight) = Stage::Forwarding.admit() else { return self.shared.unwatch(&listening_port) };
        let (stream, from) = match listener.accept() {
            Ok(accepted) => accepted,
            Err(error) => {
                if matches!(error.raw_os_error().map(Errno::from_raw), Some(Errno::EMFILE | Errno::ENFILE)) {
                    self.accept_and_close(listener);
                }
                return;
            }
        };
        let policy = Shared::policy(&listening_port);
        if !policy.hears(from.ip()) {
            return reset(&stream);
        }
        let from = from.ip();
        let share = listening_port.share.read().take(1);
        let Some(permit) = self.shared.connections.admit_protected(from).zip(share) else {
            return reset(&stream);
        };
        let candidates = self.shared.candidates(&listening_port, &policy, from);
        drop(listening_port);
        let meter = policy.metered_service().map(Meter::of);
        let active = meter.as_ref().map(Meter::connection);
        let client = Client { stream, from, policy, candidates, in_flight, permit, active };
        if let Some(meter) = meter.filter(|_| client.policy.offer().is_held) {
            let Some(_held) = meter.hold() else { return reset(&client.stream) };
            let deadline = Instant::now() + HOLD_TIME_MAX;
            return self.waiting.push(Waiting { listening_port: event, client, deadline, _held });
        }
        let open = self.connections.len();
        // Publish the current count first, or a stale one might select this thread itself.
        self.lane.has(open);
        match lane::less_loaded(self.shared.lanes(), open) {
            Some(other) => other.hand(client),
            None => self.begin(client),
        }
    }

    /// Connects the clients that have no more to wait for, or whose time is up.
    fn release(&mut self) {
        if self.waiting.is_empty() || self.checked.elapsed() < Duration::from_millis(HOLD_CHECK.into()) {
            return;
        }
        self.checked = Instant::now();
        for mut waiting in std::mem::take(&mut self.waiting) {
            let Some(listening_port) = self.shared.listening_port(waiting.listening_port) else {
                reset(&waiting.client.stream);
                continue;
            };
            let policy = Shared::policy(&listening_port);
            if policy.offer().is_held && self.checked < waiting.deadline {
                self.waiting.push(waiting);
                continue;
            }
            waiting.client.candidates = self.shared.candidates(&listening_port, &policy, waiting.client.from);
            waiting.client.policy = policy;
            drop(listening_port);
            self.begin(waiting.client);
        }
    }

    /// Out of descriptors, a pending connection would wake this thread forever. Accept it using the spare descriptor,
    /// and close it.
    fn accept_and_close(&mut self, listener: &TcpListener) {
        drop(self.spare.take());
        if let Ok((client, _)) = listener.accept() {
            reset(&client);
        }
        self.spare = spare();
    }

    /// Connects a client to the first endpoint that does not refuse immediately.
    fn begin(&mut self, client: Client) {
        let Client { stream: client, from, policy, mut candidates, in_flight, permit, active } = client;
        let protocol = policy.offer().at.protocol();
        // SCTP messages carry metadata, so they cannot be read as plain bytes.
        let first_length = if protocol == Protocol::Tcp { self.pipes.read(&client) } else { Ok(0) };
        let first_length = match first_length {
            Ok(read) => read,
            Err(Errno::EAGAIN | Errno::EINTR) => 0,
            // The client has already disconnected.
            Err(_) => return,
        };
        let (endpoint, server, taken) = loop {
            let Some((endpoint, server)) = connection::next(&mut candidates, protocol, first_length > 0)
            else {
                return reset(&client);
            };
            // A local endpoint has accepted the connection by now.
            if let Ok(taken) = self.pipes.send(0..first_length, &server) {
                break (endpoint, server, taken);
            }
        };
        let attempt = (taken == 0).then(|| Attempt {
            policy: policy.clone(),
            client: from,
            endpoint,
            first_bytes: self.pipes.last(first_length).into(),
            due: Instant::now() + ANSWER_TIMEOUT,
            patience: LAST_ENDPOINT_TIMEOUTS,
            candidates,
        });
        let due = attempt.as_ref().map(|attempt| attempt.due);
        let mut connection = Connection::new(client, server, protocol, attempt, in_flight, permit, active);
        if due.is_none() {
            self.shared.remember(policy.offer(), from, endpoint);
            if connection.pass(Side::Client, first_length, taken, &mut self.pipes).is_err() {
                return connection.end(true, &mut self.pipes);
            }
        }
        if let Some(key) = self.connections.insert(connection) {
            self.attempts.extend(due.map(|due| (due, key)));
            self.watch(key);
        }
    }

    /// Registers for a connection's next events.
    fn watch(&mut self, key: Key) {
        let Some(connection) = self.connections.get_mut(key) else { return };
        if let Err(error) = connection.watch(&self.lane.events, key.to_bits() << 1) {
            tracing::debug!(%error, "dropped connection");
            self.end(key, true);
        }
    }

    fn advance(&mut self, event: u64, events: EpollFlags) {
        let key = key(event);
        let Some(connection) = self.connections.get_mut(key) else { return };
        if connection.attempt().is_some() {
            let attempt = match connection.connected(events) {
                Ok(Some(attempt)) => attempt,
                Ok(None) => return,
                Err(_) => return self.try_next(key),
            };
            self.shared.remember(attempt.policy.offer(), attempt.client, attempt.endpoint);
            let first_length = self.pipes.recall(&attempt.first_bytes);
            if connection.pass(Side::Client, first_length, 0, &mut self.pipes).is_err() {
                return self.end(key, true);
            }
        }
        match connection.advance(event, events, &mut self.pipes) {
            Ok(false) => self.watch(key),
            Ok(true) => self.end(key, false),
            Err(_) => self.end(key, true),
        }
    }

    /// Tries the next endpoint, or gives up.
    fn try_next(&mut self, key: Key) {
        let Some(connection) = self.connections.get_mut(key) else { return };
        if !connection.try_next() {
            return self.end(key, true);
        }
        self.wait_again(key);
        self.watch(key);
    }

    fn wait_again(&mut self, key: Key) {
        if let Some(attempt) = self.connections.get_mut(key).and_then(Connection::attempt) {
            attempt.due = Instant::now() + ANSWER_TIMEOUT;
            self.attempts.push_back((attempt.due, key));
        }
    }

    /// Handles the attempts that have timed out, and returns the time until the next deadline.
    fn expire(&mut self) -> EpollTimeout {
        while let Some((due, key)) = self.attempts.front().copied() {
            let attempt = self.connections.get_mut(key).and_then(Connection::attempt);
            let Some(attempt) = attempt.filter(|attempt| attempt.due == due) else {
                self.attempts.pop_front();
                continue;
            };
            let left = due.saturating_duration_since(Instant::now());
            if !left.is_zero() {
                // Whole milliseconds, rounded up.
                return EpollTimeout::try_from(left + Duration::from_millis(1)).unwrap_or(EpollTimeout::MAX);
            }
            self.attempts.pop_front();
            attempt.patience -= 1;
            let patient = attempt.patience > 0;
            let Some(connection) = self.connections.get_mut(key) else { continue };
            if connection.try_next() {
                self.wait_again(key);
                self.watch(key);
            } else if patient {
                self.wait_again(key);
            } else {
                self.end(key, true);
            }
        }
        EpollTimeout::NONE
    }

    fn end(&mut self, key: Key, broken: bool) {
        if let Some(connection) = self.connections.remove(key) {
            connection.end(broken, &mut self.pipes);
        }
    }
}
