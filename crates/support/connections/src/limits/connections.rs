//! The connections of a listener, shared fairly among client addresses.
//!
//! One address gets at most half of them, and one IPv6 /64 three quarters. A host can use a whole /64, but so do all
//! pods of a node and often all nodes of a cluster, so one address must leave room for its neighbours.
//!
//! An address alone cannot tell clients apart behind a load balancer or NAT, or on one machine. So a connection is
//! evictable until its client authenticates: a new one that finds no room replaces the oldest evictable one. Holding
//! connections without credentials thus locks nobody out. Upstream has no limit on connections.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::future::poll_fn;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::task::Poll;
use std::time::{Duration, Instant};

use futures::task::AtomicWaker;
use nix::sys::resource::{Resource, getrlimit};
use parking_lot::Mutex;
use tokio::net::{TcpListener, TcpStream};

use crate::limits::is_within_share;

/// The time between two warnings about a full listener.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);
/// A /64 may hold this many times as many connections as remain free.
const PREFIX_WEIGHT: usize = 3;

/// The limit on open files of this process.
#[must_use]
pub fn open_files_max() -> usize {
    let limit = getrlimit(Resource::RLIMIT_NOFILE);
    limit.ok().and_then(|(soft, _)| usize::try_from(soft).ok()).unwrap_or(usize::MAX)
}

/// The limit on the connections of one or more listeners. Clones share it.
#[derive(Debug, Clone)]
pub struct ConnectionLimit(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    listener: &'static str,
    total: usize,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    open: usize,
    next_id: u64,
    /// Only those with a connection.
    sources: HashMap<Source, Usage>,
    /// By ID, and so by age.
    evictable: BTreeMap<u64, Arc<Slot>>,
    warned: Option<Instant>,
}

/// What has a share.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Source {
    Address(IpAddr),
    Prefix(u128),
}

impl Source {
    fn prefix(address: IpAddr) -> Option<Self> {
        match address {
            IpAddr::V4(_) => None,
            IpAddr::V6(ip) => Some(Self::Prefix(ip.to_bits() >> 64)),
        }
    }

    fn all(address: IpAddr) -> impl Iterator<Item = Self> {
        std::iter::once(Self::Address(address)).chain(Self::prefix(address))
    }
}

#[derive(Debug, Default)]
struct Usage {
    open: usize,
    evictable: BTreeSet<u64>,
    requests: Arc<AtomicUsize>,
}

/// One connection. Its flags change only under the lock of the state.
#[derive(Debug)]
struct Slot {
    id: u64,
    address: IpAddr,
    is_protected: AtomicBool,
    is_evicted: AtomicBool,
    waker: AtomicWaker,
}

impl ConnectionLimit {
    /// Allows `total` connections, or as many as the process may open files. `listener` is the name for the log.
    #[must_use]
    pub fn new(listener: &'static str, total: usize) -> Self {
        Self(Arc::new(Shared { listener, total: total.min(open_files_max()), state: Mutex::default() }))
    }

    /// Waits for the next connection that is [admitted](Self::admit), and closes the others.
    pub async fn accept(&self, listener: &TcpListener) -> (TcpStream, SocketAddr, Permit) {
        loop {
            match listener.accept().await {
                Ok((stream, peer)) => {
                    if let Some(permit) = self.admit(peer.ip()) {
                        return (stream, peer, permit);
                    }
                }
                Err(error) => super::pause_after_failed_accept(self.0.listener, &error).await,
            }
        }
    }

    /// Admits a connection that must end when it is [evicted](Permit::evicted). `None` if there is no room for it, and
    /// no other to evict.
    #[must_use]
    pub fn admit(&self, address: IpAddr) -> Option<Permit> {
        self.enter(address, false)
    }

    /// Admits a connection that is never evicted, for a proxy, which cannot tell whether its clients authenticate.
    #[must_use]
    pub fn admit_protected(&self, address: IpAddr) -> Option<Permit> {
        self.enter(address, true)
    }

    fn enter(&self, address: IpAddr, is_protected: bool) -> Option<Permit> {
        let (address, Shared { listener, total, state }) = (address.to_canonical(), &*self.0);
        let mut state = state.lock();
        if !state.has_room(address, *total) {
            if state.warned.is_none_or(|warned| warned.elapsed() >= WARNING_INTERVAL) {
                state.warned = Some(Instant::now());
                tracing::warn!(listener = *listener, client = %address, "too many connections, closing some");
            }
            let victim = state.victim(address, *total)?;
            state.remove(&victim);
            victim.is_evicted.store(true, Ordering::SeqCst);
            victim.waker.wake();
        }
        let (slot, requests) = state.insert(address, is_protected);
        Some(Permit(Arc::new(Admission { limit: self.clone(), slot, requests })))
    }
}

impl State {
    fn has_room(&self, address: IpAddr, total: usize) -> bool {
        let free = total - self.open;
        let open = |source: Source| self.sources.get(&source).map_or(0, |usage| usage.open);
        is_within_share(open(Source::Address(address)), 1, free)
            && Source::prefix(address).is_none_or(|prefix| open(prefix) < PREFIX_WEIGHT * (free - 1))
    }

    /// The connection that makes room for one from `address`. A source that has its full share, or most of the
    /// evictable connections, replaces only its own.
    fn victim(&self, address: IpAddr, total: usize) -> Option<Arc<Slot>> {
        let own = self.sources.get(&Source::Address(address));
        let own = own.filter(|own| own.open >= total / 2 || 2 * own.evictable.len() > self.evictable.len());
        let prefix = Source::prefix(address).and_then(|prefix| self.sources.get(&prefix));
        let prefix = prefix.filter(|prefix| prefix.open >= total / (PREFIX_WEIGHT + 1) * PREFIX_WEIGHT);
        match own.or(prefix) {
            Some(usage) => self.evictable.get(usage.evictable.first()?).cloned(),
            None => self.evictable.values().next().cloned(),
        }
    }

    /// Also returns the request counter of the address.
    fn insert(&mut self, address: IpAddr, is_protected: bool) -> (Arc<Slot>, Arc<AtomicUsize>) {
        let (id, waker) = (self.next_id, AtomicWaker::new());
        let slot = Slot { id, address, is_protected: is_protected.into(), is_evicted: false.into(), waker };
        let slot = Arc::new(slot);
        self.next_id += 1;
        self.open += 1;
        let mut count = |source: Source| {
            let usage = self.sources.entry(source).or_default();
            usage.open += 1;
            if !is_protected {
                usage.evictable.insert(id);
            }
            Arc::clone(&usage.requests)
        };
        let requests = count(Source::Address(address));
        if let Some(prefix) = Source::prefix(address) {
            count(prefix);
        }
        if !is_protected {
            self.evictable.insert(id, Arc::clone(&slot));
        }
        (slot, requests)
    }

    fn protect(&mut self, slot: &Slot) {
        self.evictable.remove(&slot.id);
        for source in Source::all(slot.address) {
            if let Some(usage) = self.sources.get_mut(&source) {
                usage.evictable.remove(&slot.id);
            }
        }
    }

    fn remove(&mut self, slot: &Slot) {
        self.open -= 1;
        self.evictable.remove(&slot.id);
        for source in Source::all(slot.address) {
            let Some(usage) = self.sources.get_mut(&source) else { continue };
            usage.evictable.remove(&slot.id);
            usage.open -= 1;
            if usage.open == 0 {
                self.sources.remove(&source);
            }
        }
    }
}

/// Counts a connection until it is evicted or the last clone is dropped.
#[derive(Debug, Clone)]
pub struct Permit(Arc<Admission>);

#[derive(Debug)]
struct Admission {
    limit: ConnectionLimit,
    slot: Arc<Slot>,
    requests: Arc<AtomicUsize>,
}

impl Permit {
    /// Exempts the connection from eviction, once its client has authenticated. It still counts towards its share.
    pub fn protect(&self) {
        let Admission { limit, slot, .. } = &*self.0;
        if !slot.is_protected.load(Ordering::Relaxed) {
            let mut state = limit.0.state.lock();
            state.protect(slot);
            slot.is_protected.store(true, Ordering::Relaxed);
        }
    }

    /// Completes when the connection must be closed to make room for another. Only one task may wait for this.
    pub async fn evicted(&self) {
        let slot = &self.0.slot;
        poll_fn(|context| {
            slot.waker.register(context.waker());
            if slot.is_evicted.load(Ordering::SeqCst) { Poll::Ready(()) } else { Poll::Pending }
        })
        .await;
    }

    /// The requests on all connections from this address.
    pub(crate) fn requests(&self) -> &AtomicUsize {
        &self.0.requests
    }
}

impl Drop for Admission {
    fn drop(&mut self) {
        let mut state = self.limit.0.state.lock();
        if !self.slot.is_evicted.load(Ordering::SeqCst) {
            state.remove(&self.slot);
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    const TOTAL: usize = 64;

    fn limit() -> ConnectionLimit {
        ConnectionLimit::new("test", TOTAL)
    }

    fn ip(text: &str) -> IpAddr {
        text.parse().unwrap()
    }

    /// As many authenticated connections as the address gets.
    fn fill(limit: &ConnectionLimit, address: &str) -> Vec<Permit> {
        (0..TOTAL).filter_map(|_| limit.admit(ip(address)).inspect(Permit::protect)).collect()
    }

    fn is_open(permit: &Permit) -> bool {
        permit.evicted().now_or_never().is_none()
    }

    fn count_open(permits: &[Permit]) -> usize {
        permits.iter().filter(|permit| is_open(permit)).count()
    }

    #[test]
    fn each_address_gets_at_most_half_of_the_free_connections() {
        let limit = limit();
        let held = ["192.0.2.1", "192.0.2.2", "::ffff:192.0.2.1", "2001:db8::1"].map(|at| fill(&limit, at));
        assert_eq!(held.each_ref().map(Vec::len), [32, 16, 0, 8]);
        drop(held);
        let state = limit.0.state.lock();
        assert_eq!((state.open, state.sources.len(), state.evictable.len()), (0, 0, 0));
    }

    #[test]
    fn an_ipv6_address_leaves_room_in_its_prefix_and_a_prefix_leaves_room_for_others() {
        let limit = limit();
        let held = ["fd00::1", "fd00::2", "fd00::3", "fd00:0:0:1::1"].map(|at| fill(&limit, at));
        assert_eq!(held.each_ref().map(Vec::len), [32, 16, 0, 8]);
    }

    #[test]
    fn a_new_connection_replaces_the_oldest_unauthenticated_one_of_its_address() {
        let (limit, balancer) = (limit(), ip("192.0.2.1"));
        let other = limit.admit(ip("192.0.2.2")).unwrap();
        let authenticated = limit.admit(balancer).inspect(Permit::protect).unwrap();
        let flood: Vec<_> = (0..3 * TOTAL).map(|_| limit.admit(balancer).unwrap()).collect();
        assert!(is_open(&other) && is_open(&authenticated));
        let (old, new) = flood.split_at(flood.len() - 30);
        assert_eq!((count_open(old), count_open(new)), (0, 30));
        // Too late: it has given up its place.
        flood[0].protect();
        drop(flood);
        assert_eq!(limit.0.state.lock().open, 2);
    }

    #[test]
    fn unauthenticated_connections_from_many_addresses_lock_nobody_out() {
        for pattern in ["192.0.2.N", "2001:db8::N", "2001:db8:N::1"] {
            let limit = limit();
            let address = |n: usize| ip(&pattern.replace('N', &n.to_string()));
            let flood: Vec<_> = (1..200).map(|n| limit.admit(address(n)).unwrap()).collect();
            assert!(count_open(&flood) < TOTAL, "{pattern}");
            let burst: Vec<_> = (0..10).map(|_| limit.admit(ip("198.51.100.1")).unwrap()).collect();
            assert_eq!(count_open(&burst), 10, "{pattern}");
        }
    }

    #[test]
    fn a_source_with_its_full_share_evicts_no_other() {
        let limit = limit();
        let _held = [fill(&limit, "fd00::1"), fill(&limit, "fd00::2")];
        let other = limit.admit(ip("192.0.2.1")).unwrap();
        assert!(limit.admit(ip("fd00::1")).is_none() && limit.admit(ip("fd00::3")).is_none());
        assert!(is_open(&other));
    }

    #[test]
    fn forwarded_connections_are_refused_and_not_evicted() {
        let limit = limit();
        let held: Vec<_> = (0..TOTAL).filter_map(|_| limit.admit_protected(ip("192.0.2.1"))).collect();
        assert_eq!((held.len(), count_open(&held)), (32, 32));
    }
}
