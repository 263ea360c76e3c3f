//! The forwarding threads and their sockets.
//!
//! Dedicated threads isolate Service traffic from the rest of the process. Each has an epoll set. A listening TCP
//! socket is in all sets, and the kernel wakes an idle thread, which keeps the connection or hands it to a thread with
//! clearly fewer. All UDP is handled by one thread, to preserve the order of a client's datagrams.

use super::lane::Lane;
use super::sockets::{self, Socket};
use super::{tcp, udp};
use isopod_connections::handover::{Owner, Registration};
use isopod_connections::limits::{ConnectionLimit, NamespaceShare, Shares, open_files_max};
use isopod_proxy_core::model::Tuple;
use isopod_proxy_core::{Clients, Frontend, FrontendConfig, Policy, Protocol};
use nix::sys::epoll::{Epoll, EpollCreateFlags, EpollEvent, EpollFlags};
use nix::sys::eventfd::{EfdFlags, EventFd};
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use parking_lot::{MappedRwLockReadGuard, Mutex, RwLock, RwLockReadGuard};
use std::collections::HashMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::thread::JoinHandle;
use std::time::Instant;

/// Maximum number of TCP threads. Each has every listening socket in its epoll set, at 100 bytes and 1 µs apiece.
const THREADS_MAX: usize = 8;

/// The open file limit that this process sets. Containers inherit it, and some programs close every possible descriptor
/// at startup.
const FILES_MAX: u64 = 1 << 18;

/// Set in an event of a listening socket; the rest is its number.
pub(super) const LISTENER_BIT: u64 = 1 << 63;

/// The event that ends a thread.
pub(super) const STOP: u64 = u64::MAX;

/// A socket on which a frontend is served.
#[derive(Debug)]
pub(super) struct ListeningPort {
    pub(super) socket: Socket,
    at: Frontend,
    policy: RwLock<Arc<Policy>>,
    /// The connections of the policy's namespace.
    pub(super) share: RwLock<NamespaceShare>,
    turn: AtomicUsize,
    _kept: Registration,
}

impl AsFd for ListeningPort {
    fn as_fd(&self) -> BorrowedFd<'_> {
        match &self.socket {
            Socket::Connections(socket) => socket.as_fd(),
            Socket::Udp(socket) => socket.as_fd(),
        }
    }
}

/// What all threads share.
#[derive(Debug)]
pub(super) struct Shared {
    listening_ports: RwLock<HashMap<u64, ListeningPort>>,
    /// Of all ports together.
    pub(super) connections: ConnectionLimit,
    /// The same connections, by namespace.
    namespaces: Shares,
    next_door: AtomicU64,
    lanes: Vec<Lane>,
    udp: Epoll,
    clients: Mutex<Clients>,
    started: Instant,
    stop: EventFd,
}

impl Shared {
    /// The listener of an event. It cannot be closed while the guard is held, and refuses clients once it is removed.
    /// Do not block or look up another listener while holding the guard.
    pub(super) fn listening_port(&self, event: u64) -> Option<MappedRwLockReadGuard<'_, ListeningPort>> {
        RwLockReadGuard::try_map(self.listening_ports.read(), |listening_ports| {
            listening_ports.get(&(event & !LISTENER_BIT))
        })
        .ok()
    }

    pub(super) fn policy(listening_port: &ListeningPort) -> Arc<Policy> {
        listening_port.policy.read().clone()
    }

    /// The endpoints to try for a client of a listener.
    pub(super) fn candidates(
        &self,
        listening_port: &ListeningPort,
        policy: &Policy,
        client: IpAddr,
    ) -> isopod_proxy_core::Candidates {
        let sticky = policy.offer().affinity_seconds.is_some();
        let remembered = sticky
            .then(|| self.clients.lock().recall(listening_port.at, client, self.started.elapsed()))
            .flatten();
        policy.candidates(client, remembered, listening_port.turn.fetch_add(1, Ordering::Relaxed))
    }

    /// Records a client's endpoint for session affinity.
    pub(super) fn remember(&self, offer: &FrontendConfig, client: IpAddr, endpoint: SocketAddr) {
        if let Some(seconds) = offer.affinity_seconds {
            let now = self.started.elapsed();
            self.clients.lock().remember(offer.at, client, endpoint, seconds, now);
        }
    }

    /// The state that the TCP threads share for load balancing.
    pub(super) fn lanes(&self) -> &[Lane] {
        &self.lanes
    }

    pub(super) fn udp_events(&self) -> &Epoll {
        &self.udp
    }

    fn watch(&self, listening_port: &ListeningPort, number: u64) -> nix::Result<()> {
        match &listening_port.socket {
            Socket::Connections(_) => {
                let flags = EpollFlags::EPOLLIN | EpollFlags::EPOLLEXCLUSIVE;
                let event = EpollEvent::new(flags, LISTENER_BIT | number);
                self.lanes.iter().try_for_each(|lane| lane.events.add(listening_port, event))
            }
            Socket::Udp(_) => {
                self.udp.add(listening_port, EpollEvent::new(EpollFlags::EPOLLIN, LISTENER_BIT | number))
            }
        }
    }

    /// Closing the socket does not remove it from the epoll sets while a copy of it is open.
    pub(super) fn unwatch(&self, listening_port: &ListeningPort) {
        // Another thread may have removed it.
        match &listening_port.socket {
            Socket::Connections(_) => {
                for lane in &self.lanes {
                    let _ = lane.events.delete(listening_port);
                }
            }
            Socket::Udp(_) => {
                let _ = self.udp.delete(listening_port);
            }
        }
    }
}

/// Forwards connections and datagrams from listening sockets to endpoints, on dedicated threads. Dropping it closes all
/// connections.
///
/// Endpoints are dialled from the network namespace of the thread that starts it.
#[derive(Debug)]
pub struct Forwarder {
    owner: Owner,
    shared: Arc<Shared>,
    threads: Vec<JoinHandle<()>>,
}

/// A listening port, closed on drop. Established connections continue.
#[derive(Debug)]
pub struct ListenerGuard {
    number: u64,
    shared: Arc<Shared>,
}

impl Forwarder {
    /// Starts the threads. The sockets outlive a restart in place under the name of `owner`.
    pub fn start(owner: Owner) -> io::Result<Self> {
        allow_files();
        // A connection takes two descriptors, so one client gets half of them.
        Self::start_limited(owner, open_files_max() / 2)
    }

    fn start_limited(owner: Owner, connections_max: usize) -> io::Result<Self> {
        let count = std::thread::available_parallelism().map_or(1, usize::from).min(THREADS_MAX);
        let shared = Arc::new(Shared {
            listening_ports: RwLock::default(),
            connections: ConnectionLimit::new("userspace forwarding", connections_max),
            namespaces: Shares::generous(connections_max),
            next_door: AtomicU64::new(0),
            lanes: (0..count).map(|_| Lane::new()).collect::<Result<_, _>>()?,
            udp: Epoll::new(EpollCreateFlags::EPOLL_CLOEXEC)?,
            clients: Mutex::default(),
            started: Instant::now(),
            stop: EventFd::from_flags(EfdFlags::EFD_CLOEXEC | EfdFlags::EFD_NONBLOCK)?,
        });
        for events in shared.lanes.iter().map(|lane| &lane.events).chain([&shared.udp]) {
            events.add(&shared.stop, EpollEvent::new(EpollFlags::EPOLLIN, STOP))?;
        }
        let mut new = Self { owner, shared: shared.clone(), threads: Vec::new() };
        for number in 0..count {
            let shared = shared.clone();
            let thread = std::thread::Builder::new().name(format!("forward-tcp-{number}"));
            new.threads.push(thread.spawn(move || tcp::run(&shared, number))?);
        }
        let thread = std::thread::Builder::new().name("forward-udp".into());
        new.threads.push(thread.spawn(move || udp::run(&shared))?);
        Ok(new)
    }

    /// Opens a port in the network namespace of the calling thread.
    pub fn open(&self, at: Frontend, on: SocketAddr, policy: Arc<Policy>) -> io::Result<ListenerGuard> {
        let (socket, kept) = sockets::serve(self.owner, on, at.protocol(), &policy)?;
        let share = RwLock::new(self.shared.namespaces.of(policy.namespace()));
        let listening_port = ListeningPort {
            socket,
            at,
            policy: RwLock::new(policy),
            share,
            turn: AtomicUsize::new(0),
            _kept: kept,
        };
        let number = self.shared.next_door.fetch_add(1, Ordering::Relaxed);
        let mut listening_ports = self.shared.listening_ports.write();
        self.shared.watch(&listening_port, number)?;
        listening_ports.insert(number, listening_port);
        Ok(ListenerGuard { number, shared: self.shared.clone() })
    }

    /// Opens a port that forwards all clients to one endpoint.
    pub fn lead(
        &self,
        protocol: Protocol,
        on: SocketAddr,
        endpoint: SocketAddr,
    ) -> io::Result<ListenerGuard> {
        let at = Frontend::Ip(Tuple { protocol, ip: on.ip(), port: on.port() });
        self.open(at, on, Policy::only(at, endpoint).into())
    }
}

impl ListenerGuard {
    /// Replaces the policy for new clients.
    pub fn set_policy(&self, policy: Arc<Policy>) {
        let Some(listening_port) = self.shared.listening_port(self.number) else { return };
        let old = std::mem::replace(&mut *listening_port.policy.write(), policy.clone());
        if old.namespace() != policy.namespace() {
            *listening_port.share.write() = self.shared.namespaces.of(policy.namespace());
        }
        if old.audience() != policy.audience() {
            sockets::filter_sources(&*listening_port, &policy);
        }
    }
}

impl Drop for ListenerGuard {
    fn drop(&mut self) {
        let Some(listening_port) = self.shared.listening_ports.write().remove(&self.number) else { return };
        self.shared.unwatch(&listening_port);
        if !isopod_connections::handover::is_restarting() {
            listening_port.socket.refuse();
        }
    }
}

impl Drop for Forwarder {
    fn drop(&mut self) {
        // Nobody reads it, so it wakes every thread.
        let _ = self.shared.stop.write(1);
        for thread in self.threads.drain(..) {
            // The panic hook has already reported any panic.
            let _ = thread.join();
        }
        for lane in self.shared.lanes() {
            lane.take();
        }
    }
}

/// Raises the open file limit: a port and a connection each take two descriptors.
fn allow_files() {
    let Ok((soft, hard)) = getrlimit(Resource::RLIMIT_NOFILE) else { return };
    let allow = |files, hard| setrlimit(Resource::RLIMIT_NOFILE, files, hard).is_ok();
    if soft >= FILES_MAX || allow(FILES_MAX, hard.max(FILES_MAX)) {
        return;
    }
    // Without the privilege to raise the hard limit, the inherited limit applies.
    let files = if allow(hard, hard) { hard } else { soft };
    tracing::warn!(files, "failed to raise the open file limit, which caps Service ports and connections");
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lane::IMBALANCE_MAX;
    use isopod_testkit::netns::isolated;
    use std::io::{Read, Write};
    use std::net::{TcpListener, TcpStream};
    use std::time::Duration;

    #[test]
    fn one_client_address_gets_half_of_the_connections() {
        isolated(|| {
            let forwarder = Forwarder::start_limited(Owner::Services, 8).unwrap();
            let endpoint = TcpListener::bind("127.0.0.1:81").unwrap();
            let _open = ["127.0.0.1:80", "[::1]:80"].map(|on| {
                forwarder.lead(Protocol::Tcp, on.parse().unwrap(), endpoint.local_addr().unwrap()).unwrap()
            });
            std::thread::spawn(move || {
                let greet = |mut server: TcpStream| server.write_all(b"!").map(|()| server);
                let _held: Vec<_> = endpoint.incoming().flatten().map(greet).take(8).collect();
            });
            let connect = |to: &str| {
                let mut client = TcpStream::connect(to).ok()?;
                client.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
                client.read_exact(&mut [0]).ok().map(|()| client)
            };
            let held: Vec<_> = (0..6).filter_map(|_| connect("127.0.0.1:80")).collect();
            assert_eq!(held.len(), 4);
            assert!(connect("[::1]:80").is_some(), "another address has its own share");
        });
    }

    #[test]
    fn the_services_of_one_namespace_leave_connections_for_another() {
        isolated(|| {
            let forwarder = Forwarder::start_limited(Owner::Services, 64).unwrap();
            let endpoint = TcpListener::bind("127.0.0.1:90").unwrap();
            let _open = [(80, "busy/web"), (81, "other/web")].map(|(port, service)| {
                let on = SocketAddr::from(([127, 0, 0, 1], port));
                let at = Frontend::Ip(Tuple { protocol: Protocol::Tcp, ip: on.ip(), port });
                let policy = Policy::only(at, endpoint.local_addr().unwrap()).of_service(&Arc::from(service));
                forwarder.open(at, on, Arc::new(policy)).unwrap()
            });
            std::thread::spawn(move || {
                let greet = |mut server: TcpStream| server.write_all(b"!").map(|()| server);
                let _held: Vec<_> = endpoint.incoming().flatten().map(greet).take(2).collect();
            });
            let connect = |to: &str| {
                let mut client = TcpStream::connect(to).ok()?;
                client.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
                client.read_exact(&mut [0]).ok().map(|()| client)
            };
            let _of_other_clients = forwarder.shared.namespaces.of("busy").take(59).unwrap();
            let clients = ["127.0.0.1:80", "127.0.0.1:80", "127.0.0.1:81"].map(connect);
            assert_eq!(clients.each_ref().map(Option::is_some), [true, false, true]);
        });
    }

    #[test]
    fn connections_that_come_one_by_one_and_stay_are_shared_by_all_threads() {
        isolated(|| {
            let (listening_port, endpoint) = ("127.0.0.1:80", "127.0.0.1:81");
            let forwarder = Forwarder::start(Owner::Services).unwrap();
            let listener = TcpListener::bind(endpoint).unwrap();
            let _open = forwarder
                .lead(Protocol::Tcp, listening_port.parse().unwrap(), endpoint.parse().unwrap())
                .unwrap();
            let lanes = forwarder.shared.lanes();
            let count = lanes.len() * 3 * IMBALANCE_MAX;
            let _held: Vec<_> = (0..count)
                .map(|_| {
                    let mut client = TcpStream::connect(listening_port).unwrap();
                    client.write_all(b"?").unwrap();
                    let (mut server, _) = listener.accept().unwrap();
                    server.read_exact(&mut [0]).unwrap();
                    (client, server)
                })
                .collect();
            // A thread updates its count only after forwarding the last data.
            let start = Instant::now();
            let open = loop {
                let open: Vec<usize> = lanes.iter().map(|lane| lane.open()).collect();
                if open.iter().sum::<usize>() == count {
                    break open;
                }
                assert!(start.elapsed() < Duration::from_secs(20), "{open:?} of {count}");
                std::thread::yield_now();
            };
            assert!(open.iter().max().unwrap() - open.iter().min().unwrap() <= IMBALANCE_MAX + 1, "{open:?}");
        });
    }
}
