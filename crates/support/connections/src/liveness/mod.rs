//! Detects a silent peer on a long-lived connection within 15 s: one whose machine has lost power or its network, so
//! that nothing closes the connection.
//!
//! | connection | detected by |
//! |---|---|
//! | idle | TCP keep-alive, which the kernel runs without waking the process |
//! | with unacknowledged data | a check of the socket's state, which runs only while there is such data |
//! | to a process that hangs while its kernel answers | HTTP/2 pings: [`PING_INTERVAL`] and [`PING_TIMEOUT`] |
//!
//! `TCP_USER_TIMEOUT` is not used for the second row, because Linux also applies it to a peer that answers every probe
//! with a zero window. That would end `kubectl logs -f | less`, or a port forward to a program that pauses. The kernel
//! probes such a peer at growing intervals of up to two minutes, so its loss is detected later.
//!
//! [`dispatch`] makes sure that a request fails when its connection ends.

#![warn(missing_docs)]

pub mod dispatch;
mod socket;

use std::io::{self, IoSlice};
use std::os::fd::{AsRawFd, RawFd};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use nix::sys::socket::{setsockopt, sockopt};
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::runtime::Handle;

/// Idle time before the first keep-alive probe. As long as the limit allows, since a server has 15 connections per node.
pub const KEEP_ALIVE_IDLE: Duration = Duration::from_secs(8);
/// The interval between unanswered keep-alive probes.
pub const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(1);
/// Unanswered keep-alive probes that end a connection.
pub const KEEP_ALIVE_PROBES: u32 = 5;

/// Time without data after which an HTTP/2 ping is sent. etcd closes a connection with pings less than 5 s apart, or
/// with pings and no open stream. Other gRPC servers allow one in five minutes by default, so they get none.
pub const PING_INTERVAL: Duration = Duration::from_secs(7);
/// How long an HTTP/2 ping may stay unanswered.
pub const PING_TIMEOUT: Duration = Duration::from_secs(7);

/// How long a peer may leave data unacknowledged without sending anything.
const SILENCE_MAX: Duration = Duration::from_secs(12);
/// Retransmissions or window probes that a silent peer has ignored. The latest one may still be on its way.
const UNANSWERED_MIN: u8 = 2;
/// The interval between checks of a socket with unacknowledged data.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// A TCP connection whose reads and writes fail with [`io::ErrorKind::TimedOut`] once its peer is silent.
#[derive(Debug)]
pub struct MonitoredStream {
    stream: TcpStream,
    /// `None` on loopback, where the kernel reports the end of a peer.
    monitor: Option<Arc<Monitor>>,
}

#[derive(Debug)]
struct Monitor {
    /// `None` once the socket is about to be closed.
    socket: Mutex<Option<RawFd>>,
    /// Whether a task checks the socket.
    is_running: AtomicBool,
    is_silent: AtomicBool,
    /// The store writes from its Raft thread, which belongs to no runtime.
    runtime: Handle,
}

impl MonitoredStream {
    /// Monitors a connected socket. Must be called within a runtime.
    pub fn new(stream: TcpStream) -> Self {
        if stream.peer_addr().is_ok_and(|peer| peer.ip().to_canonical().is_loopback()) {
            return Self { stream, monitor: None };
        }
        // This fails only on a connection that has ended already, which the first read reports.
        let _ = keep_alive(&stream);
        let socket = Mutex::new(Some(stream.as_raw_fd()));
        let monitor =
            Monitor { socket, is_running: false.into(), is_silent: false.into(), runtime: Handle::current() };
        Self { stream, monitor: Some(Arc::new(monitor)) }
    }

    /// The socket. What is written to it directly is not monitored.
    pub fn get_ref(&self) -> &TcpStream {
        &self.stream
    }

    /// Replaces the result of an operation on a socket that the monitor has shut down.
    fn checked<T>(&self, result: io::Result<T>) -> io::Result<T> {
        match &self.monitor {
            Some(monitor) if monitor.is_silent.load(SeqCst) => {
                Err(io::Error::new(io::ErrorKind::TimedOut, "the peer stopped responding"))
            }
            _ => result,
        }
    }

    fn written(&self, result: io::Result<usize>) -> io::Result<usize> {
        if let Some(monitor) = &self.monitor
            && !monitor.is_running.swap(true, SeqCst)
        {
            monitor.runtime.spawn(Arc::clone(monitor).run());
        }
        self.checked(result)
    }
}

fn keep_alive(stream: &TcpStream) -> nix::Result<()> {
    setsockopt(stream, sockopt::TcpKeepIdle, &(KEEP_ALIVE_IDLE.as_secs() as u32))?;
    setsockopt(stream, sockopt::TcpKeepInterval, &(KEEP_ALIVE_INTERVAL.as_secs() as u32))?;
    setsockopt(stream, sockopt::TcpKeepCount, &KEEP_ALIVE_PROBES)?;
    setsockopt(stream, sockopt::KeepAlive, &true)
}

impl Monitor {
    /// Checks the socket until everything is acknowledged. From then on, keep-alive covers it.
    async fn run(self: Arc<Self>) {
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            // Cleared first, so that a write that the check misses starts another task.
            self.is_running.store(false, SeqCst);
            if !self.check() || self.is_running.swap(true, SeqCst) {
                return;
            }
        }
    }

    /// Ends the connection if the peer is silent. Returns whether another check is needed.
    fn check(&self) -> bool {
        let guard = self.socket.lock();
        let Some(fd) = *guard else { return false };
        let Ok(state) = socket::state(fd) else { return false };
        if state.unanswered >= UNANSWERED_MIN && state.silence >= SILENCE_MAX {
            self.is_silent.store(true, SeqCst);
            // Wakes the reader and the writer.
            let _ = nix::sys::socket::shutdown(fd, nix::sys::socket::Shutdown::Both);
            return false;
        }
        state.has_unacknowledged
    }
}

impl Drop for MonitoredStream {
    fn drop(&mut self) {
        let Some(monitor) = &self.monitor else { return };
        *monitor.socket.lock() = None;
        if monitor.is_silent.load(SeqCst) {
            // Otherwise the kernel would deliver the abandoned data if the peer came back.
            let _ = setsockopt(&self.stream, sockopt::Linger, &nix::libc::linger { l_onoff: 1, l_linger: 0 });
        }
    }
}

impl AsyncRead for MonitoredStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        let result = ready!(Pin::new(&mut self.stream).poll_read(context, buffer));
        Poll::Ready(if buffer.filled().len() > before { result } else { self.checked(result) })
    }
}

impl AsyncWrite for MonitoredStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        data: &[u8],
    ) -> Poll<io::Result<usize>> {
        let result = ready!(Pin::new(&mut self.stream).poll_write(context, data));
        Poll::Ready(self.written(result))
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        data: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let result = ready!(Pin::new(&mut self.stream).poll_write_vectored(context, data));
        Poll::Ready(self.written(result))
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_kind_of_silence_is_detected_within_15_seconds() {
        let idle = KEEP_ALIVE_IDLE + KEEP_ALIVE_INTERVAL * KEEP_ALIVE_PROBES;
        // A write just before keep-alive gives up suspends it until the next check.
        for detection in [idle + CHECK_INTERVAL, SILENCE_MAX + CHECK_INTERVAL, PING_INTERVAL + PING_TIMEOUT] {
            assert!(detection < Duration::from_secs(15), "{detection:?}");
        }
    }
}
