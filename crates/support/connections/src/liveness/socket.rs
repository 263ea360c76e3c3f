//! What the kernel knows about the peer of a TCP socket.
//!
//! This file is `unsafe` because `TCP_INFO` has no safe wrapper.

#![allow(unsafe_code, reason = "see the header")]

use std::io;
use std::os::fd::RawFd;
use std::time::Duration;

use nix::libc;

/// The sending side of a connection.
pub(crate) struct State {
    /// Whether data is in flight or waits to be sent.
    pub(crate) has_unacknowledged: bool,
    /// Consecutive retransmissions or probes without an answer. A zero window is an answer.
    pub(crate) unanswered: u8,
    /// The time since anything was received.
    pub(crate) silence: Duration,
}

pub(crate) fn state(socket: RawFd) -> io::Result<State> {
    // SAFETY: the struct consists of integers, for which zero is valid.
    let mut info: libc::tcp_info = unsafe { std::mem::zeroed() };
    let mut length = size_of::<libc::tcp_info>() as libc::socklen_t;
    // SAFETY: both pointers are valid for the call, and the kernel writes at most `length` bytes.
    let result = unsafe {
        libc::getsockopt(socket, libc::IPPROTO_TCP, libc::TCP_INFO, (&raw mut info).cast(), &raw mut length)
    };
    if result != 0 {
        return Err(io::Error::last_os_error());
    }
    Ok(State {
        has_unacknowledged: info.tcpi_unacked > 0 || info.tcpi_notsent_bytes > 0,
        unanswered: info.tcpi_retransmits.max(info.tcpi_probes),
        silence: Duration::from_millis(info.tcpi_last_ack_recv.min(info.tcpi_last_data_recv).into()),
    })
}
