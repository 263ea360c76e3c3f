//! Opens listening sockets: the previous program's if it left one, else a new one.

use crate::handover::registry::{self, Owner, Registration};
use nix::sys::socket::{Backlog, listen};
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::os::fd::{AsFd, OwnedFd};
use tokio::net::{TcpListener, UdpSocket};

/// The listen backlog. The kernel uses memory only for pending connections.
const BACKLOG: i32 = 1024;

/// Returns the inherited socket with this name, or else the one that `bind` makes for `at`.
///
/// # Errors
/// That of `bind`, or the process is out of descriptors.
pub fn open<S: AsFd + From<OwnedFd>>(
    owner: Owner,
    name: &str,
    at: SocketAddr,
    bind: impl Fn() -> io::Result<S>,
) -> io::Result<(S, Registration)> {
    if let Some((socket, kept)) = registry::claim(owner, name) {
        return Ok((socket.into(), kept));
    }
    let socket = match bind() {
        // The configuration has changed, and a socket of the previous one has the port.
        Err(error) if error.kind() == ErrorKind::AddrInUse && registry::close_conflicting(at) => bind()?,
        bound => bound?,
    };
    let kept = registry::keep(owner, name, &socket)?;
    Ok((socket, kept))
}

/// Listens for TCP connections. Must be called within a runtime.
///
/// # Errors
/// The address cannot be bound.
pub fn tcp(owner: Owner, at: SocketAddr) -> io::Result<(TcpListener, Registration)> {
    tcp_named(owner, &format!("tcp {at}"), &[at])
}

/// As [`tcp`], on the first of `addresses` that is free. The next program gets the same port for the same name.
///
/// # Errors
/// None of the addresses can be bound.
pub fn tcp_named(
    owner: Owner,
    name: &str,
    addresses: &[SocketAddr],
) -> io::Result<(TcpListener, Registration)> {
    let first = *addresses.first().ok_or(ErrorKind::InvalidInput)?;
    let (listener, kept) = open(owner, name, first, || {
        let listener = std::net::TcpListener::bind(addresses)?;
        listen(&listener, Backlog::new(BACKLOG).unwrap_or(Backlog::MAXCONN))?;
        Ok(listener)
    })?;
    listener.set_nonblocking(true)?;
    Ok((TcpListener::from_std(listener)?, kept))
}

/// Listens for UDP datagrams. Must be called within a runtime.
///
/// # Errors
/// The address cannot be bound.
pub fn udp(owner: Owner, at: SocketAddr) -> io::Result<(UdpSocket, Registration)> {
    let (socket, kept) = open(owner, &format!("udp {at}"), at, || std::net::UdpSocket::bind(at))?;
    socket.set_nonblocking(true)?;
    Ok((UdpSocket::from_std(socket)?, kept))
}
