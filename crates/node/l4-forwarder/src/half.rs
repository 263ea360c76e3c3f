//! One direction of a connection.
//!
//! Readiness is edge-triggered, so each half tracks whether more data may be readable and when epoll must be rearmed.

use super::pipes::{Pipe, Pipes, SMALL_BYTES};
use super::sctp::Message;
use isopod_proxy_core::input::Protocol;
use nix::errno::Errno;
use nix::fcntl::{FcntlArg, OFlag, fcntl};
use nix::sys::epoll::EpollFlags;
use std::net::{Shutdown, TcpStream};

/// A read of this size suggests that more data is already waiting.
const BULK_BYTES: usize = 64 << 10;

/// Maximum reads per turn, before other connections get theirs.
const ROUNDS_MAX: usize = 8;

/// One direction of a connection.
#[derive(Debug, Default)]
pub(super) struct Half {
    /// Data that the receiver has not taken yet.
    waiting: Option<Pipe>,
    /// There may be something to read.
    more: bool,
    /// A short read did not drain the socket: EOF follows, or urgent data, at which reads stop.
    goes_on: bool,
    /// The last read was large enough to splice instead of copying.
    bulk: bool,
    /// The sockets are non-blocking, which splicing requires and copying does not.
    piped: bool,
    /// For SCTP, the message being received or sent. `None` for TCP.
    message: Option<Box<Message>>,
    /// The sender has sent EOF.
    ended: bool,
    /// EOF has been passed on to the receiver.
    eof_forwarded: bool,
}

impl Half {
    pub(super) fn new(protocol: Protocol) -> Self {
        let message = (protocol == Protocol::Sctp).then(Box::default);
        Self { message, ..Self::default() }
    }

    /// Whether it wants to read from the sender.
    pub(super) fn reads(&self) -> bool {
        !self.writes() && !self.ended
    }

    /// Whether it wants to write to the receiver.
    pub(super) fn writes(&self) -> bool {
        self.waiting.is_some() || self.message.as_ref().is_some_and(|message| message.is_whole())
    }

    /// Whether this direction has ended.
    pub(super) fn is_over(&self) -> bool {
        self.ended && !self.writes()
    }

    /// Records the sender's epoll events.
    pub(super) fn record_events(&mut self, events: EpollFlags) {
        let last = EpollFlags::EPOLLRDHUP | EpollFlags::EPOLLHUP | EpollFlags::EPOLLERR;
        self.goes_on |= events.intersects(last | EpollFlags::EPOLLPRI);
        self.more |= self.goes_on || events.contains(EpollFlags::EPOLLIN);
    }

    /// Whether epoll must be re-armed, because data that it reported may still be unread.
    pub(super) fn take_needs_rearm(&mut self) -> bool {
        self.reads() && std::mem::take(&mut self.more)
    }

    /// Forwards as much as possible. An error means that the connection is broken.
    pub(super) fn pump(&mut self, from: &TcpStream, to: &TcpStream, pipes: &mut Pipes) -> nix::Result<()> {
        let moved = if self.message.is_some() {
            self.advance_messages(from, to)
        } else {
            self.advance(from, to, pipes)
        };
        match moved {
            Err(Errno::EAGAIN | Errno::EINTR) => Ok(()),
            other => other,
        }
    }

    /// Forwards the first bytes that `pipes` has read, except those that the receiver already has.
    pub(super) fn pass(
        &mut self,
        read: usize,
        taken: usize,
        to: &TcpStream,
        pipes: &mut Pipes,
    ) -> nix::Result<()> {
        self.bulk = read == SMALL_BYTES;
        let taken = taken + pipes.send(taken..read, to)?;
        self.waiting = pipes.keep(taken..read)?;
        Ok(())
    }

    fn advance(&mut self, from: &TcpStream, to: &TcpStream, pipes: &mut Pipes) -> nix::Result<()> {
        self.empty(from, to, pipes)?;
        for _ in 0..ROUNDS_MAX {
            if self.ended || !self.more {
                return Ok(());
            }
            let read = if self.bulk { self.fill(from, to, pipes) } else { self.copy(from, to, pipes) };
            match read {
                Err(Errno::EAGAIN) => self.more = false,
                Err(error) => return Err(error),
                Ok(read) if self.waiting.is_some() => {
                    self.empty(from, to, pipes)?;
                    if read < BULK_BYTES {
                        // Yield, so that more data accumulates for the next splice.
                        return Ok(());
                    }
                }
                Ok(_) => {}
            }
        }
        Ok(())
    }

    /// Copies a few bytes.
    fn copy(&mut self, from: &TcpStream, to: &TcpStream, pipes: &mut Pipes) -> nix::Result<usize> {
        let read = pipes.read(from)?;
        self.ended = read == 0;
        self.more = self.goes_on || read == SMALL_BYTES;
        self.pass(read, 0, to, pipes)?;
        Ok(read)
    }

    /// Splices bulk data into a pipe.
    fn fill(&mut self, from: &TcpStream, to: &TcpStream, pipes: &mut Pipes) -> nix::Result<usize> {
        self.never_wait(from, to)?;
        let mut pipe = pipes.take()?;
        let read = pipe.fill(from, pipes.share());
        match read {
            Ok(1..) => self.waiting = Some(pipe),
            _ => pipes.give(pipe),
        }
        // Zero bytes mean EOF or urgent data, which a plain read distinguishes.
        self.bulk = !read.is_ok_and(|read| read < SMALL_BYTES);
        read
    }

    /// Sends the pending data.
    fn empty(&mut self, from: &TcpStream, to: &TcpStream, pipes: &mut Pipes) -> nix::Result<()> {
        if self.waiting.is_some() {
            self.never_wait(from, to)?;
        }
        if let Some(pipe) = &mut self.waiting {
            pipe.empty(to)?;
        }
        self.release(pipes);
        Ok(())
    }

    /// Makes the sockets non-blocking, for splicing.
    fn never_wait(&mut self, from: &TcpStream, to: &TcpStream) -> nix::Result<()> {
        if !self.piped {
            for end in [from, to] {
                fcntl(end, FcntlArg::F_SETFL(OFlag::O_NONBLOCK))?;
            }
            self.piped = true;
        }
        Ok(())
    }

    fn advance_messages(&mut self, from: &TcpStream, to: &TcpStream) -> nix::Result<()> {
        let Some(message) = &mut self.message else { return Ok(()) };
        if message.is_whole() {
            message.empty(to)?;
        }
        for _ in 0..ROUNDS_MAX {
            if self.ended || !self.more {
                return Ok(());
            }
            match message.fill(from) {
                Ok(read) => self.ended = read == 0,
                Err(Errno::EAGAIN) => self.more = false,
                Err(error) => return Err(error),
            }
            if message.is_whole() {
                message.empty(to)?;
            }
        }
        Ok(())
    }

    /// Passes EOF on to the receiver once all data has been sent.
    pub(super) fn forward_eof(&mut self, to: &TcpStream) {
        if self.is_over() && !self.eof_forwarded {
            // If the receiver is gone, the other direction notices.
            let _ = to.shutdown(Shutdown::Write);
            self.eof_forwarded = true;
        }
    }

    /// Returns the pipe, which is empty or belongs to a closing connection.
    pub(super) fn release(&mut self, pipes: &mut Pipes) {
        if let Some(pipe) = self.waiting.take() {
            pipes.give(pipe);
        }
    }
}
