//! The copies of this process's listening sockets, by name.
//!
//! An entry is claimed while a component serves its socket. Every descriptor here is close-on-exec.

use crate::handover::supervisor::Channel;
use nix::sys::socket::{
    Backlog, SockType, SockaddrStorage, getsockname, getsockopt, listen, setsockopt, sockopt,
};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::sync::atomic::{AtomicBool, Ordering};

/// The receive buffer of a UDP socket from a restart on: about 5,000 DNS queries. The kernel doubles the value, and uses
/// memory only for datagrams that wait.
const RECEIVE_BUFFER_BYTES: usize = 2 << 20;

pub(crate) static REGISTRY: Mutex<Registry> = Mutex::new(Registry::new());
static IS_RESTARTING: AtomicBool = AtomicBool::new(false);

/// The component that serves a socket.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Owner {
    /// The API server.
    ApiServer,
    /// Cluster DNS.
    Dns,
    /// The userspace forwarder of pods' host ports.
    HostPorts,
    /// The ingress controller.
    Ingress,
    /// kube-proxy in userspace mode.
    Services,
}

impl Owner {
    /// The start of its keys. Other releases must use the same.
    fn prefix(self) -> &'static str {
        match self {
            Self::ApiServer => "apiserver ",
            Self::Dns => "dns ",
            Self::HostPorts => "host-ports ",
            Self::Ingress => "ingress ",
            Self::Services => "services ",
        }
    }
}

pub(crate) struct Entry {
    pub(crate) descriptor: OwnedFd,
    /// The number of the [`Registration`] that holds it.
    claim: Option<u64>,
}

pub(crate) struct Registry {
    pub(crate) is_enabled: bool,
    /// By owner and name. Keys are text, since a supervisor also holds those that only a newer release knows.
    pub(crate) entries: BTreeMap<String, Entry>,
    claims: u64,
    /// Set in a process on trial.
    pub(crate) supervisor: Option<Channel>,
}

impl Registry {
    pub(crate) const fn new() -> Self {
        Self { is_enabled: false, entries: BTreeMap::new(), claims: 0, supervisor: None }
    }

    pub(crate) fn insert_unclaimed(&mut self, key: &str, descriptor: OwnedFd) {
        self.entries.insert(key.to_owned(), Entry { descriptor, claim: None });
    }

    /// Returns a copy of an unclaimed descriptor, and the number of the claim.
    fn claim(&mut self, key: &str) -> Option<(OwnedFd, u64)> {
        let entry = self.entries.get_mut(key).filter(|entry| entry.claim.is_none())?;
        let copy = entry.descriptor.try_clone().ok()?;
        self.claims += 1;
        entry.claim = Some(self.claims);
        Some((copy, self.claims))
    }

    /// Adds or replaces an entry, and returns the number of its claim.
    fn keep(&mut self, key: &str, descriptor: OwnedFd) -> u64 {
        if let Some(supervisor) = &mut self.supervisor {
            supervisor.report(key, Some(descriptor.as_fd()));
        }
        self.claims += 1;
        self.entries.insert(key.to_owned(), Entry { descriptor, claim: Some(self.claims) });
        self.claims
    }

    /// Ends a claim, unless its entry has been replaced.
    fn release(&mut self, key: &str, claim: u64, stays_open: bool) {
        match self.entries.get_mut(key).filter(|entry| entry.claim == Some(claim)) {
            Some(entry) if stays_open => entry.claim = None,
            Some(_) => self.close(key),
            None => {}
        }
    }

    fn close(&mut self, key: &str) {
        self.entries.remove(key);
        if let Some(supervisor) = &mut self.supervisor {
            supervisor.report(key, None);
        }
    }

    fn unclaimed(&self) -> impl Iterator<Item = (&String, &OwnedFd)> {
        let entries = self.entries.iter().filter(|(_, entry)| entry.claim.is_none());
        entries.map(|(key, entry)| (key, &entry.descriptor))
    }

    /// Returns whether there were any.
    fn close_unclaimed(&mut self, is_chosen: impl Fn(&str, &OwnedFd) -> bool) -> bool {
        let chosen = self.unclaimed().filter(|(key, descriptor)| is_chosen(key, descriptor));
        let keys: Vec<String> = chosen.map(|(key, _)| key.clone()).collect();
        for key in &keys {
            tracing::debug!(socket = key, "closing an inherited socket that is no longer served");
            self.close(key);
        }
        !keys.is_empty()
    }

    fn close_conflicting(&mut self, at: SocketAddr) -> bool {
        let overlaps = |own: SocketAddr| {
            own.port() == at.port()
                && (own.ip() == at.ip() || own.ip().is_unspecified() || at.ip().is_unspecified())
        };
        self.close_unclaimed(|_, descriptor| address(descriptor).is_some_and(overlaps))
    }
}

/// The registration of a socket. Dropping it closes the copy, unless the process [is restarting](is_restarting).
#[derive(Debug)]
#[must_use = "dropping it closes the copy of the socket"]
pub struct Registration {
    /// The key and the number of the claim. `None` in a process that keeps no sockets.
    claim: Option<(Box<str>, u64)>,
    is_inherited: bool,
}

impl Registration {
    /// Whether the socket comes from the previous program, so that clients may be waiting on it.
    #[must_use]
    pub fn is_inherited(&self) -> bool {
        self.is_inherited
    }

    /// Keeps the copy until the process stops, also if the component fails to start.
    pub fn until_exit(mut self) {
        self.claim = None;
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        if let Some((key, claim)) = &self.claim {
            REGISTRY.lock().release(key, *claim, is_restarting());
        }
    }
}

/// Makes this process keep its sockets. It is for those that can restart in place.
pub fn enable() {
    REGISTRY.lock().is_enabled = true;
}

/// Whether this process keeps its sockets.
#[must_use]
pub fn is_enabled() -> bool {
    REGISTRY.lock().is_enabled
}

/// Closes all copies, in a process that is going to exit. Each port then closes when its component stops.
pub fn disable() {
    IS_RESTARTING.store(false, Ordering::SeqCst);
    let mut registry = REGISTRY.lock();
    registry.is_enabled = false;
    registry.entries.clear();
}

/// Whether the sockets outlive the components, because another program is about to serve them. A component that stops
/// then must not withdraw its address from the cluster, and need not wait for its clients.
#[must_use]
pub fn is_restarting() -> bool {
    IS_RESTARTING.load(Ordering::SeqCst)
}

/// Whether the [supervisor](crate::handover::Supervisor) of this process wants the sockets back.
#[must_use]
pub fn is_recalled() -> bool {
    REGISTRY.lock().supervisor.as_mut().is_some_and(Channel::is_recalled)
}

/// Leaves the sockets open in the [supervisor](crate::handover::Supervisor), if there is one. Call it before the components of a
/// process that has failed are stopped.
pub fn leave_to_supervisor() {
    if REGISTRY.lock().supervisor.is_some() {
        begin_restart();
    }
}

/// Lets the sockets outlive their components, with room for the clients that arrive until the next program serves.
pub(crate) fn begin_restart() {
    let registry = REGISTRY.lock();
    IS_RESTARTING.store(registry.is_enabled, Ordering::SeqCst);
    for Entry { descriptor, .. } in registry.entries.values() {
        // After a failure the queue keeps its size. Only root may exceed `net.core.rmem_max`.
        let _ = match getsockopt(descriptor, sockopt::SockType) {
            Ok(SockType::Stream) => listen(descriptor, Backlog::MAXALLOWABLE),
            Ok(SockType::Datagram) => setsockopt(descriptor, sockopt::RcvBufForce, &RECEIVE_BUFFER_BYTES)
                .or_else(|_| setsockopt(descriptor, sockopt::RcvBuf, &RECEIVE_BUFFER_BYTES)),
            _ => Ok(()),
        };
    }
}

/// Takes the descriptor that the previous program kept under this name.
#[must_use]
pub fn claim(owner: Owner, name: &str) -> Option<(OwnedFd, Registration)> {
    let key = [owner.prefix(), name].concat();
    let (descriptor, claim) = REGISTRY.lock().claim(&key)?;
    Some((descriptor, Registration { claim: Some((key.into(), claim)), is_inherited: true }))
}

/// Keeps a descriptor for the next program. The name must be a single line.
///
/// # Errors
/// The process is out of descriptors.
pub fn keep(owner: Owner, name: &str, descriptor: &impl AsFd) -> io::Result<Registration> {
    let mut registry = REGISTRY.lock();
    if !registry.is_enabled {
        return Ok(Registration { claim: None, is_inherited: false });
    }
    let key = [owner.prefix(), name].concat();
    let claim = registry.keep(&key, descriptor.as_fd().try_clone_to_owned()?);
    Ok(Registration { claim: Some((key.into(), claim)), is_inherited: false })
}

/// Closes the inherited sockets of a component that has opened all that it wants.
pub fn close_unclaimed(owner: Owner) {
    REGISTRY.lock().close_unclaimed(|key, _| key.starts_with(owner.prefix()));
}

/// Closes all inherited sockets that no component serves, unless they are waiting for the next program.
pub fn close_all_unclaimed() {
    REGISTRY.lock().close_unclaimed(|_, _| !is_restarting());
}

/// Closes the inherited sockets that keep `at` from being bound. Returns whether there were any.
pub(crate) fn close_conflicting(at: SocketAddr) -> bool {
    REGISTRY.lock().close_conflicting(at)
}

/// The addresses at which clients wait for a component that has not claimed its sockets yet.
#[must_use]
pub fn unclaimed_addresses(owner: Owner) -> Vec<SocketAddr> {
    let registry = REGISTRY.lock();
    let own = registry.unclaimed().filter(|(key, _)| key.starts_with(owner.prefix()));
    let mut addresses: Vec<_> = own.filter_map(|(_, descriptor)| address(descriptor)).collect();
    addresses.sort_unstable();
    addresses.dedup();
    addresses
}

/// Whether one of these components has a UDP socket.
pub(crate) fn has_udp(owners: &[Owner]) -> bool {
    REGISTRY.lock().entries.iter().any(|(key, entry)| {
        owners.iter().any(|owner| key.starts_with(owner.prefix()))
            && getsockopt(&entry.descriptor, sockopt::SockType) == Ok(SockType::Datagram)
    })
}

fn address(socket: &OwnedFd) -> Option<SocketAddr> {
    let address: SockaddrStorage = getsockname(socket.as_raw_fd()).ok()?;
    let v4 = address.as_sockaddr_in().map(|at| SocketAddr::V4((*at).into()));
    v4.or_else(|| address.as_sockaddr_in6().map(|at| SocketAddr::V6((*at).into())))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::{TcpListener, TcpStream};

    fn listener() -> (OwnedFd, SocketAddr) {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let at = listener.local_addr().unwrap();
        (listener.into(), at)
    }

    #[test]
    fn released_socket_queues_connections_until_it_is_claimed_again() {
        let (mut registry, (socket, at)) = (Registry::new(), listener());
        let first = registry.keep("a", socket);
        assert!(registry.claim("a").is_none(), "it is claimed");
        registry.release("a", first, true);
        let client = TcpStream::connect(at).unwrap();
        let (socket, second) = registry.claim("a").unwrap();
        assert_eq!(TcpListener::from(socket).accept().unwrap().1, client.local_addr().unwrap());
        registry.release("a", first, false);
        assert!(registry.entries.contains_key("a"), "an earlier claim has no say");
        registry.release("a", second, false);
        assert!(registry.entries.is_empty());
    }

    #[test]
    fn only_an_unclaimed_socket_with_a_conflicting_address_is_closed() {
        let mut registry = Registry::new();
        let [(served, served_at), (left, left_at), (other, _)] = [(); 3].map(|()| listener());
        registry.keep("served", served);
        registry.insert_unclaimed("left", left);
        registry.insert_unclaimed("other", other);
        assert!(!registry.close_conflicting(served_at));
        assert!(!registry.close_conflicting(([127, 0, 0, 2], left_at.port()).into()));
        assert!(registry.close_conflicting(([0, 0, 0, 0], left_at.port()).into()));
        assert_eq!(registry.entries.keys().collect::<Vec<_>>(), ["other", "served"]);
    }
}
