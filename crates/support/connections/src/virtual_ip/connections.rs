//! Ends this process's connections at an address that the machine is about to give up.
//!
//! Nothing can be sent from the address afterwards, so a client that only waits, as for a watch over HTTP/1.1 or for a
//! slow response, would never learn that its connection is gone. The kernel's `SOCK_DESTROY` is not used, because it is a
//! build option.
//!
//! This file is `unsafe` because it duplicates descriptors by their numbers.
#![allow(unsafe_code, reason = "see the header")]

use std::io;
use std::net::{IpAddr, Shutdown, TcpStream};
use std::os::fd::{AsRawFd, FromRawFd, RawFd};

use nix::libc;
use nix::sys::socket::getsockname;

use crate::addresses::socket_address;

/// Shuts down the connected sockets whose local address is `address`. Their owners read the end of the stream.
pub(super) fn end_at(address: IpAddr) -> io::Result<()> {
    let is_at_address = |descriptor: RawFd| local_ip(descriptor) == Some(address);
    let descriptors = std::fs::read_dir("/proc/self/fd")?.flatten();
    let descriptors = descriptors.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    // Another thread may close a socket and reuse its number, so the copy is checked again.
    for socket in descriptors.filter(|descriptor| is_at_address(*descriptor)).filter_map(duplicate) {
        if is_at_address(socket.as_raw_fd()) && socket.peer_addr().is_ok() {
            // This fails only if the connection has ended already.
            let _ = socket.shutdown(Shutdown::Both);
        }
    }
    Ok(())
}

fn local_ip(descriptor: RawFd) -> Option<IpAddr> {
    Some(socket_address(&getsockname(descriptor).ok()?)?.ip().to_canonical())
}

fn duplicate(descriptor: RawFd) -> Option<TcpStream> {
    // SAFETY: the call takes no pointer, and fails if the descriptor is not open.
    let copy = unsafe { libc::fcntl(descriptor, libc::F_DUPFD_CLOEXEC, 0) };
    // SAFETY: the call has just opened it.
    (copy >= 0).then(|| unsafe { TcpStream::from_raw_fd(copy) })
}
