//! Creates sockets in the host's network namespace for code that runs in another.
//!
//! A socket stays in the namespace of the thread that created it. In a user namespace, a thread that has left the host's
//! network namespace cannot return, so one thread never leaves it.

use nix::sys::socket::{AddressFamily, SockFlag, SockType, socket};
use std::io;
use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use tokio::net::{TcpSocket, TcpStream, UdpSocket};
use tokio::sync::{mpsc, oneshot};

/// Requests for a socket; further callers wait.
const QUEUE_MAX: usize = 64;

type Request = (AddressFamily, SockType, oneshot::Sender<nix::Result<OwnedFd>>);

/// A handle to the thread in the host's namespace, which ends with the last handle.
#[derive(Debug, Clone)]
pub(crate) struct HostSockets(mpsc::Sender<Request>);

impl HostSockets {
    /// The host is the network namespace of the calling thread.
    pub(crate) fn start() -> io::Result<Self> {
        let (sender, mut requests) = mpsc::channel::<Request>(QUEUE_MAX);
        std::thread::Builder::new().name("host-sockets".into()).spawn(move || {
            while let Some((family, kind, reply)) = requests.blocking_recv() {
                let _ =
                    reply.send(socket(family, kind, SockFlag::SOCK_NONBLOCK | SockFlag::SOCK_CLOEXEC, None));
            }
        })?;
        Ok(Self(sender))
    }

    pub(crate) async fn connect_tcp(&self, to: SocketAddr) -> io::Result<TcpStream> {
        TcpSocket::from_std_stream(self.open(to, SockType::Stream).await?.into()).connect(to).await
    }

    pub(crate) async fn connect_udp(&self, to: SocketAddr) -> io::Result<UdpSocket> {
        let socket = std::net::UdpSocket::from(self.open(to, SockType::Datagram).await?);
        socket.connect(to)?;
        UdpSocket::from_std(socket)
    }

    async fn open(&self, to: SocketAddr, kind: SockType) -> io::Result<OwnedFd> {
        let family = if to.is_ipv4() { AddressFamily::Inet } else { AddressFamily::Inet6 };
        let (reply, socket) = oneshot::channel();
        // A failure drops `reply`.
        let _ = self.0.send((family, kind, reply)).await;
        Ok(socket.await.map_err(io::Error::other)??)
    }
}
