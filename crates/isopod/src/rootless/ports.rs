//! Publishes ports: a helper listens on the host, enters the network namespace, and forwards to the node IP.
//!
//! pasta's own forwarding leads local clients to the namespace's loopback address, where NodePorts, host ports and
//! Ingresses are not served.

use super::helper::{self, HelperKind};
use super::state::StateDir;
use super::{namespaces, pasta};
use crate::flags::{PublishedPort, Transport};
use crate::process::Process;
use anyhow::{Context, Result, anyhow};
use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::sync::Semaphore;
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::Instant;

/// The helper's name on its command line.
pub(super) const FORWARDER: &str = "ports";
/// Connections of one TCP port; others wait in the listen backlog.
const CONNECTIONS_MAX: usize = 4096;
/// Clients of one UDP port; a new one replaces the one that has been silent longest.
const FLOWS_MAX: usize = 256;
const DATAGRAM_BYTES_MAX: usize = 65_536;
/// The wait after a failed `accept`, as when descriptors have run out.
const ACCEPT_RETRY: Duration = Duration::from_millis(100);

/// Starts the forwarder for the namespaces of `member`. Fails if a port cannot be bound.
pub(super) fn start(state: &StateDir, member: Process, ports: &[PublishedPort]) -> Result<()> {
    let mut arguments = vec![FORWARDER.to_owned(), member.pid.to_string()];
    arguments.extend(ports.iter().map(ToString::to_string));
    let (_, process) = helper::spawn(&arguments)?;
    state.record(HelperKind::Ports, process).inspect_err(|_| helper::stop(&[process]))
}

/// A socket in the host's network namespace.
enum HostSocket {
    Tcp(std::net::TcpListener),
    Udp(std::net::UdpSocket),
}

fn bind(port: PublishedPort) -> Result<HostSocket> {
    let bound = match port.transport {
        Transport::Tcp => std::net::TcpListener::bind(port.host)
            .and_then(|socket| socket.set_nonblocking(true).map(|()| HostSocket::Tcp(socket))),
        Transport::Udp => std::net::UdpSocket::bind(port.host)
            .and_then(|socket| socket.set_nonblocking(true).map(|()| HostSocket::Udp(socket))),
    };
    bound.map_err(|error| {
        let remedy = match error.kind() {
            ErrorKind::PermissionDenied => "choose a host port from 1024 up, as in --publish 8080:80",
            ErrorKind::AddrInUse => "stop the other program, or change --https-port or --publish",
            _ => "correct --publish",
        };
        anyhow!("failed to publish {}: {error}; {remedy}", port.host)
    })
}

/// The forwarder's `main`. The arguments are a process in the namespaces, and the ports.
pub(super) fn forward(arguments: &[&str]) -> Result<()> {
    let (member, ports) = arguments.split_first().context("a pid is required")?;
    isopod_runtime::open_files::raise();
    let mut sockets = Vec::new();
    for port in ports {
        let port: PublishedPort = port.parse()?;
        sockets.push((bind(port)?, SocketAddr::from((pasta::NODE_IP, port.node_port))));
    }
    namespaces::join_only(member.parse()?, &["user", "net"])?;
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(serve(sockets))
}

async fn serve(sockets: Vec<(HostSocket, SocketAddr)>) -> Result<()> {
    let mut tasks = JoinSet::new();
    for (socket, node) in sockets {
        match socket {
            HostSocket::Tcp(socket) => tasks.spawn(forward_tcp(TcpListener::from_std(socket)?, node)),
            HostSocket::Udp(socket) => tasks.spawn(forward_udp(UdpSocket::from_std(socket)?, node)),
        };
    }
    helper::say_ready();
    tasks.join_next().await;
    Ok(())
}

async fn forward_tcp(listener: TcpListener, node: SocketAddr) {
    let slots = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    while let Ok(slot) = slots.clone().acquire_owned().await {
        let Ok((client, _)) = listener.accept().await else {
            tokio::time::sleep(ACCEPT_RETRY).await;
            continue;
        };
        tokio::spawn(async move {
            // The client sees a failure as a closed connection.
            let _ = relay(client, node).await;
            drop(slot);
        });
    }
}

async fn relay(mut client: TcpStream, node: SocketAddr) -> io::Result<()> {
    let mut server = TcpStream::connect(node).await?;
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    // Otherwise a client that vanishes would keep its slot.
    nix::sys::socket::setsockopt(&client, nix::sys::socket::sockopt::KeepAlive, &true)?;
    tokio::io::copy_bidirectional(&mut client, &mut server).await.map(drop)
}

/// The socket from which one client's datagrams reach the node.
struct Flow {
    socket: Arc<UdpSocket>,
    replies: JoinHandle<()>,
    used: Instant,
}

impl Flow {
    async fn open(host: Arc<UdpSocket>, client: SocketAddr, node: SocketAddr) -> io::Result<Self> {
        let socket = Arc::new(UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).await?);
        socket.connect(node).await?;
        let from_node = socket.clone();
        let replies = tokio::spawn(async move {
            let mut datagram = vec![0; DATAGRAM_BYTES_MAX];
            while let Ok(length) = from_node.recv(&mut datagram).await {
                let _ = host.send_to(&datagram[..length], client).await;
            }
        });
        Ok(Self { socket, replies, used: Instant::now() })
    }
}

impl Drop for Flow {
    fn drop(&mut self) {
        self.replies.abort();
    }
}

/// Errors drop the datagram, as a router would.
async fn forward_udp(host: UdpSocket, node: SocketAddr) {
    let (host, mut datagram) = (Arc::new(host), vec![0; DATAGRAM_BYTES_MAX]);
    let mut flows: BTreeMap<SocketAddr, Flow> = BTreeMap::new();
    loop {
        let Ok((length, client)) = host.recv_from(&mut datagram).await else { continue };
        if flows.get(&client).is_none_or(|flow| flow.replies.is_finished()) {
            let oldest = flows.iter().min_by_key(|(_, flow)| flow.used).map(|(client, _)| *client);
            if let Some(oldest) = oldest.filter(|_| flows.len() >= FLOWS_MAX) {
                flows.remove(&oldest);
            }
            let Ok(flow) = Flow::open(host.clone(), client, node).await else { continue };
            flows.insert(client, flow);
        }
        if let Some(flow) = flows.get_mut(&client) {
            flow.used = Instant::now();
            let _ = flow.socket.send(&datagram[..length]).await;
        }
    }
}
