//! One forwarded TCP connection or SCTP association: first connecting to an endpoint, then established.

use super::half::Half;
use super::pipes::Pipes;
use super::sockets;
use isopod_connections::handover::InFlight;
use isopod_connections::limits::{Permit, Share};
use isopod_proxy_core::input::Protocol;
use isopod_proxy_core::{Candidates, Policy};
use isopod_traffic::Active;
use nix::errno::Errno;
use nix::libc::linger;
use nix::sys::epoll::{Epoll, EpollEvent, EpollFlags};
use nix::sys::socket::{setsockopt, sockopt};
use std::net::{IpAddr, SocketAddr, TcpStream};
use std::sync::Arc;
use std::time::Instant;

/// The end of the connection that an event concerns.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Side {
    Client,
    Server,
}

impl Side {
    /// The side that an event's lowest bit encodes.
    pub(super) fn of(event: u64) -> Self {
        if event & 1 == 0 { Self::Client } else { Self::Server }
    }
}

/// The epoll events of a socket, edge-triggered: readable, urgent data and EOF. Errors and hangups are always reported.
const SOCKET_EVENTS: EpollFlags =
    EpollFlags::EPOLLIN.union(EpollFlags::EPOLLPRI).union(EpollFlags::EPOLLRDHUP).union(EpollFlags::EPOLLET);

/// A socket and its epoll registration.
#[derive(Debug)]
struct End {
    stream: TcpStream,
    /// `None` until it is registered.
    watched: Option<EpollFlags>,
}

impl End {
    fn new(stream: TcpStream) -> Self {
        Self { stream, watched: None }
    }

    /// Registers for read events and, with `writes`, for writability. An edge that was already reported is re-armed
    /// only with `again`. Most sockets need a single `epoll_ctl`.
    fn watch(&mut self, events: &Epoll, event: u64, writes: bool, again: bool) -> nix::Result<()> {
        let mut wanted = SOCKET_EVENTS;
        wanted.set(EpollFlags::EPOLLOUT, writes);
        let mut event = EpollEvent::new(wanted, event);
        match self.watched {
            Some(old) if old.contains(wanted) && !again => return Ok(()),
            Some(_) => events.modify(&self.stream, &mut event)?,
            None => events.add(&self.stream, event)?,
        }
        self.watched = Some(wanted);
        Ok(())
    }
}

/// A connection attempt to an endpoint.
#[derive(Debug)]
pub(super) struct Attempt {
    pub(super) policy: Arc<Policy>,
    pub(super) client: IpAddr,
    pub(super) endpoint: SocketAddr,
    /// Data that the client has already sent.
    pub(super) first_bytes: Box<[u8]>,
    /// When the attempt times out.
    pub(super) due: Instant,
    /// How many more timeouts are tolerated if there is no other endpoint.
    pub(super) patience: u32,
    pub(super) candidates: Candidates,
}

/// Starts connecting to the next usable endpoint.
pub(super) fn next(
    candidates: &mut Candidates,
    protocol: Protocol,
    speaks: bool,
) -> Option<(SocketAddr, TcpStream)> {
    candidates.find_map(|endpoint| match sockets::reach(endpoint, protocol, speaks) {
        Ok(server) => Some((endpoint, server)),
        Err(error) => {
            tracing::debug!(%endpoint, %error, "failed to connect to endpoint");
            None
        }
    })
}

/// A connection.
#[derive(Debug)]
pub(super) struct Connection {
    client: End,
    server: End,
    up: Half,
    down: Half,
    attempt: Option<Box<Attempt>>,
    _in_flight: InFlight,
    _permit: (Permit, Share),
    _active: Option<Active>,
}

impl Connection {
    /// A connection that is established, unless there is an `attempt`.
    pub(super) fn new(
        client: TcpStream,
        server: TcpStream,
        protocol: Protocol,
        attempt: Option<Attempt>,
        in_flight: InFlight,
        permit: (Permit, Share),
        active: Option<Active>,
    ) -> Self {
        Self {
            client: End::new(client),
            server: End::new(server),
            up: Half::new(protocol),
            down: Half::new(protocol),
            attempt: attempt.map(Box::new),
            _in_flight: in_flight,
            _permit: permit,
            _active: active,
        }
    }

    /// The pending connection attempt, if any.
    pub(super) fn attempt(&mut self) -> Option<&mut Attempt> {
        self.attempt.as_deref_mut()
    }

    /// Registers for the events that the connection waits for. `event` identifies the connection; its lowest bit is the
    /// side.
    pub(super) fn watch(&mut self, events: &Epoll, event: u64) -> nix::Result<()> {
        if self.attempt.is_some() {
            return self.server.watch(events, event | 1, true, false);
        }
        self.client.watch(events, event, self.down.writes(), self.up.take_needs_rearm())?;
        self.server.watch(events, event | 1, self.up.writes(), self.down.take_needs_rearm())
    }

    /// Handles the result of a connect, and returns the attempt if it succeeded. On an error, try the next endpoint.
    pub(super) fn connected(&mut self, events: EpollFlags) -> std::io::Result<Option<Box<Attempt>>> {
        if events.intersects(EpollFlags::EPOLLERR | EpollFlags::EPOLLHUP)
            && let Some(error) = self.server.stream.take_error()?
        {
            return Err(error);
        }
        Ok(if events.contains(EpollFlags::EPOLLOUT) { self.attempt.take() } else { None })
    }

    /// Tries the next endpoint; `false` if there is none.
    pub(super) fn try_next(&mut self) -> bool {
        let Some(attempt) = &mut self.attempt else { return false };
        let protocol = attempt.policy.offer().at.protocol();
        let speaks = !attempt.first_bytes.is_empty();
        let Some((endpoint, server)) = next(&mut attempt.candidates, protocol, speaks) else { return false };
        attempt.endpoint = endpoint;
        // Closing the old socket removes it from epoll.
        self.server = End::new(server);
        true
    }

    /// Forwards data from one side that `pipes` has read. The other side has already accepted `taken` bytes of it.
    pub(super) fn pass(
        &mut self,
        from: Side,
        read: usize,
        taken: usize,
        pipes: &mut Pipes,
    ) -> nix::Result<()> {
        match from {
            Side::Client => self.up.pass(read, taken, &self.server.stream, pipes),
            Side::Server => self.down.pass(read, taken, &self.client.stream, pipes),
        }
    }

    /// Forwards what it can after an event. Returns true when both directions have ended, and an error if the
    /// connection is broken.
    pub(super) fn advance(&mut self, event: u64, events: EpollFlags, pipes: &mut Pipes) -> nix::Result<bool> {
        let (here, there, out, back) = match Side::of(event) {
            Side::Client => (&self.client.stream, &self.server.stream, &mut self.up, &mut self.down),
            Side::Server => (&self.server.stream, &self.client.stream, &mut self.down, &mut self.up),
        };
        if events.contains(EpollFlags::EPOLLERR) && !out.reads() && !back.writes() {
            return Err(Errno::ECONNRESET);
        }
        out.record_events(events);
        if out.reads() {
            out.pump(here, there, pipes)?;
        }
        let writable = EpollFlags::EPOLLOUT | EpollFlags::EPOLLHUP | EpollFlags::EPOLLERR;
        if back.writes() && events.intersects(writable) {
            back.pump(there, here, pipes)?;
        }
        if self.up.is_over() && self.down.is_over() {
            // Closing the sockets sends the remaining FINs.
            return Ok(true);
        }
        self.up.forward_eof(&self.server.stream);
        self.down.forward_eof(&self.client.stream);
        Ok(false)
    }

    /// Closes the connection. With `broken`, both sides get a reset.
    pub(super) fn end(mut self, broken: bool, pipes: &mut Pipes) {
        self.up.release(pipes);
        self.down.release(pipes);
        if broken {
            reset(&self.client.stream);
            reset(&self.server.stream);
        }
    }
}

/// Makes closing the socket send a reset.
pub(super) fn reset(stream: &TcpStream) {
    // This fails only if the connection has already ended.
    let _ = setsockopt(stream, sockopt::Linger, &linger { l_onoff: 1, l_linger: 0 });
}
