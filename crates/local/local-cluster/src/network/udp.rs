//! Forwards UDP: the datagrams of one client to one destination are a flow, with a task and a socket of its own.
//!
//! Errors drop the datagram, as a router would.

use nix::sys::socket::{ControlMessageOwned, MsgFlags, SockaddrIn, SockaddrStorage, recvmsg};
use std::collections::BTreeMap;
use std::io::{self, IoSliceMut};
use std::net::{SocketAddr, SocketAddrV4, SocketAddrV6};
use std::os::fd::AsRawFd;
use std::time::Duration;
use tokio::io::Interest;
use tokio::net::UdpSocket;
use tokio::sync::mpsc;
use tokio::time::Instant;

/// Flows of one socket; a new one replaces the one whose client has been silent longest.
const FLOWS_MAX: usize = 256;
/// Datagrams that wait for their flow's task.
const QUEUE_MAX: usize = 32;
const DATAGRAM_BYTES_MAX: usize = 65_536;
/// A silent flow ends after this time, when conntrack in the node has forgotten it too.
const IDLE_TIME_MAX: Duration = Duration::from_secs(180);

/// The two ends of a flow.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Endpoints {
    pub(crate) client: SocketAddr,
    /// Known only to a socket with `IP_RECVORIGDSTADDR`.
    pub(crate) destination: Option<SocketAddrV4>,
}

/// The client's side of a flow.
pub(crate) struct Flow {
    pub(crate) endpoints: Endpoints,
    datagrams: mpsc::Receiver<Vec<u8>>,
    /// The latest datagram, until a server has replied.
    unanswered: Option<Vec<u8>>,
}

impl Flow {
    /// Exchanges datagrams with `server` until the flow ends; the client gets them from `reply_from`. After an error, a
    /// call with another server first repeats an unanswered datagram.
    pub(crate) async fn relay(&mut self, server: &UdpSocket, reply_from: &UdpSocket) -> io::Result<()> {
        if let Some(datagram) = &self.unanswered {
            server.send(datagram).await?;
        }
        loop {
            tokio::select! {
                datagram = self.datagrams.recv() => {
                    let Some(datagram) = datagram else { return Ok(()) };
                    server.send(self.unanswered.insert(datagram)).await?;
                }
                reply = receive(server) => {
                    let (reply, _) = reply?;
                    self.unanswered = None;
                    let _ = reply_from.send_to(&reply, self.endpoints.client).await;
                }
                () = tokio::time::sleep(IDLE_TIME_MAX) => return Ok(()),
            }
        }
    }
}

/// Sorts the datagrams of a socket into flows, and calls `start` for each new flow.
pub(crate) async fn serve(socket: &UdpSocket, start: impl Fn(Flow)) {
    let mut flows: BTreeMap<Endpoints, (mpsc::Sender<Vec<u8>>, Instant)> = BTreeMap::new();
    loop {
        let Ok((datagram, endpoints)) = receive(socket).await else { continue };
        if flows.get(&endpoints).is_none_or(|(queue, _)| queue.is_closed()) {
            flows.retain(|_, (queue, _)| !queue.is_closed());
            if flows.len() >= FLOWS_MAX
                && let Some((&oldest, _)) = flows.iter().min_by_key(|(_, (_, used))| *used)
            {
                flows.remove(&oldest);
            }
            let (queue, datagrams) = mpsc::channel(QUEUE_MAX);
            flows.insert(endpoints, (queue, Instant::now()));
            start(Flow { endpoints, datagrams, unanswered: None });
        }
        if let Some((queue, used)) = flows.get_mut(&endpoints) {
            *used = Instant::now();
            let _ = queue.try_send(datagram);
            if queue.capacity() == 0 {
                // The rest of a burst waits in the socket's buffer while the flow's task runs.
                tokio::task::yield_now().await;
            }
        }
    }
}

/// Receives a datagram. A socket that is waiting has no buffer.
pub(crate) async fn receive(socket: &UdpSocket) -> io::Result<(Vec<u8>, Endpoints)> {
    let attempt = || {
        let (mut buffer, mut control) = ([0; DATAGRAM_BYTES_MAX], nix::cmsg_space!(nix::libc::sockaddr_in));
        let mut parts = [IoSliceMut::new(&mut buffer)];
        let message = recvmsg::<SockaddrStorage>(
            socket.as_raw_fd(),
            &mut parts,
            Some(&mut control),
            MsgFlags::empty(),
        )?;
        let destination = message.cmsgs()?.find_map(|control| match control {
            ControlMessageOwned::Ipv4OrigDstAddr(address) => Some(SockaddrIn::from(address).into()),
            _ => None,
        });
        let client = message.address.as_ref().and_then(socket_address).ok_or(io::ErrorKind::InvalidData)?;
        let length = message.bytes;
        Ok((buffer[..length].to_vec(), Endpoints { client, destination }))
    };
    socket.async_io(Interest::READABLE | Interest::ERROR, attempt).await
}

fn socket_address(address: &SockaddrStorage) -> Option<SocketAddr> {
    let v4 = address.as_sockaddr_in().map(|address| SocketAddrV4::from(*address).into());
    v4.or_else(|| Some(SocketAddrV6::from(*address.as_sockaddr_in6()?).into()))
}
