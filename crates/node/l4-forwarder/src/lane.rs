//! The shared state of a TCP forwarding thread: how to wake it, and its load.
//!
//! The kernel wakes the same idle thread for every new client, so long-lived connections that arrive one at a time
//! would all end up on one CPU. A thread with clearly more connections than another therefore hands new ones over.

use isopod_connections::handover::InFlight;
use isopod_connections::limits::{Permit, Share};
use isopod_proxy_core::{Candidates, Policy};
use isopod_traffic::Active;
use nix::sys::epoll::{Epoll, EpollCreateFlags, EpollEvent, EpollFlags};
use nix::sys::eventfd::{EfdFlags, EventFd};
use parking_lot::Mutex;
use std::net::{IpAddr, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// The event that says that clients were handed over.
pub(super) const HANDED: u64 = u64::MAX - 1;

/// How many more connections than another thread a thread may have before it hands clients over. A wakeup costs more
/// than a small imbalance, especially with short connections.
pub(super) const IMBALANCE_MAX: usize = 4;

/// An accepted client that the policy allows.
#[derive(Debug)]
pub(super) struct Client {
    pub(super) stream: TcpStream,
    pub(super) from: IpAddr,
    pub(super) policy: Arc<Policy>,
    pub(super) candidates: Candidates,
    pub(super) in_flight: InFlight,
    /// Of the client's address, and of the Service's namespace.
    pub(super) permit: (Permit, Share),
    /// Set if the traffic of its Service is counted.
    pub(super) active: Option<Active>,
}

/// A thread's epoll instance and connection count.
#[derive(Debug)]
pub(super) struct Lane {
    pub(super) events: Epoll,
    bell: EventFd,
    /// Clients handed over by other threads. Few, since each counts towards the load at once, and a thread with as many
    /// as the others gets no more.
    handed: Mutex<Vec<Client>>,
    open: AtomicUsize,
}

impl Lane {
    pub(super) fn new() -> nix::Result<Self> {
        let events = Epoll::new(EpollCreateFlags::EPOLL_CLOEXEC)?;
        let bell = EventFd::from_flags(EfdFlags::EFD_CLOEXEC | EfdFlags::EFD_NONBLOCK)?;
        // Edge-triggered, so that the eventfd need not be read.
        events.add(&bell, EpollEvent::new(EpollFlags::EPOLLIN | EpollFlags::EPOLLET, HANDED))?;
        Ok(Self { events, bell, handed: Mutex::default(), open: AtomicUsize::new(0) })
    }

    /// Publishes the thread's connection count.
    pub(super) fn has(&self, open: usize) {
        self.open.store(open, Ordering::Relaxed);
    }

    /// The thread's connections, including those handed over.
    pub(super) fn open(&self) -> usize {
        self.open.load(Ordering::Relaxed)
    }

    /// Gives the thread a client.
    pub(super) fn hand(&self, client: Client) {
        self.open.fetch_add(1, Ordering::Relaxed);
        self.handed.lock().push(client);
        // Fails only after 2⁶⁴ writes.
        let _ = self.bell.write(1);
    }

    /// Takes what was handed over.
    pub(super) fn take(&self) -> Vec<Client> {
        std::mem::take(&mut *self.handed.lock())
    }
}

/// The thread to which one with `open` connections should hand a client, if any.
pub(super) fn less_loaded(lanes: &[Lane], open: usize) -> Option<&Lane> {
    lanes.iter().min_by_key(|lane| lane.open()).filter(|lane| open >= lane.open() + IMBALANCE_MAX)
}
