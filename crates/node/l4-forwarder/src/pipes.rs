//! Pipes for splicing data between sockets without a userspace copy.
//!
//! Small amounts are still copied. A connection holds a pipe only while it contains data; empty pipes are pooled, so
//! idle connections use none.

use nix::errno::Errno;
use nix::fcntl::{FcntlArg, OFlag, SpliceFFlags, fcntl, splice};
use nix::sys::socket::{MsgFlags, recv, send};
use nix::unistd::{pipe2, write};
use std::net::TcpStream;
use std::ops::Range;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};

/// Capacity of a pipe. The kernel allocates 40 bytes per page of capacity, not the pages.
const PIPE_BYTES: usize = 1 << 20;

/// Approximate limit on the data in all pipes of a thread. Each connection gets a share, so that one fast connection
/// moves much at a time, and thousands with slow receivers do not exhaust memory.
const HELD_BYTES_MAX: usize = 32 << 20;

/// The minimum share; below it, system call overhead dominates.
const SHARE_MIN: usize = 16 << 10;

/// Data up to this size is copied, since two small copies are cheaper than splicing.
pub(super) const SMALL_BYTES: usize = 4 << 10;

/// Empty pipes kept for the next data.
const IDLE_MAX: usize = 32;

/// A pipe, and how much is in it.
#[derive(Debug)]
pub(super) struct Pipe {
    read: OwnedFd,
    write: OwnedFd,
    held: usize,
}

impl Pipe {
    fn new() -> nix::Result<Self> {
        let (read, write) = pipe2(OFlag::O_CLOEXEC | OFlag::O_NONBLOCK)?;
        // May exceed the system's pipe size limit; a smaller pipe only needs more calls.
        let _ = fcntl(&write, FcntlArg::F_SETPIPE_SZ(PIPE_BYTES as i32));
        Ok(Self { read, write, held: 0 })
    }

    /// Splices up to `bytes` into the pipe. Returns the count, or 0 at EOF.
    pub(super) fn fill(&mut self, from: impl AsFd, bytes: usize) -> nix::Result<usize> {
        self.held = splice(from, None, &self.write, None, bytes, SpliceFFlags::SPLICE_F_NONBLOCK)?;
        Ok(self.held)
    }

    /// Writes bytes that must fit. Up to [`SMALL_BYTES`] always fit in an empty pipe.
    fn put(&mut self, bytes: &[u8]) -> nix::Result<()> {
        self.held = write(&self.write, bytes)?;
        if self.held == bytes.len() { Ok(()) } else { Err(Errno::EPIPE) }
    }

    /// Splices the content out. Returns [`Errno::EAGAIN`] if the receiver did not accept all of it.
    pub(super) fn empty(&mut self, to: impl AsFd) -> nix::Result<()> {
        while self.held > 0 {
            match splice(&self.read, None, &to, None, self.held, SpliceFFlags::SPLICE_F_NONBLOCK) {
                Ok(0) => return Err(Errno::EPIPE),
                Ok(moved) => self.held -= moved,
                Err(Errno::EINTR) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }
}

/// The pipes of a thread.
pub(super) struct Pipes {
    idle: Vec<Pipe>,
    lent: usize,
    small: Box<[u8; SMALL_BYTES]>,
}

impl Default for Pipes {
    fn default() -> Self {
        Self { idle: Vec::new(), lent: 0, small: Box::new([0; SMALL_BYTES]) }
    }
}

impl Pipes {
    /// Lends an empty pipe.
    pub(super) fn take(&mut self) -> nix::Result<Pipe> {
        let pipe = self.idle.pop().map_or_else(Pipe::new, Ok)?;
        self.lent += 1;
        Ok(pipe)
    }

    /// Returns a pipe to the pool. One that still holds data is dropped.
    pub(super) fn give(&mut self, pipe: Pipe) {
        self.lent -= 1;
        if pipe.held == 0 && self.idle.len() < IDLE_MAX {
            self.idle.push(pipe);
        }
    }

    /// Reads up to [`SMALL_BYTES`], which are kept until the next read. Returns the count, or 0 at EOF.
    pub(super) fn read(&mut self, from: &TcpStream) -> nix::Result<usize> {
        recv(from.as_raw_fd(), &mut *self.small, MsgFlags::MSG_DONTWAIT)
    }

    /// What was read last, up to `end`.
    pub(super) fn last(&self, end: usize) -> &[u8] {
        &self.small[..end]
    }

    /// Loads bytes as if they had been read, and returns their count.
    pub(super) fn recall(&mut self, bytes: &[u8]) -> usize {
        self.small[..bytes.len()].copy_from_slice(bytes);
        bytes.len()
    }

    /// Sends part of the last read. Returns how much was accepted, which is less if the socket is full.
    pub(super) fn send(&self, part: Range<usize>, to: &TcpStream) -> nix::Result<usize> {
        let flags = MsgFlags::MSG_DONTWAIT | MsgFlags::MSG_NOSIGNAL;
        let mut rest = &self.small[part.clone()];
        while !rest.is_empty() {
            match send(to.as_raw_fd(), rest, flags) {
                Ok(sent) => rest = &rest[sent..],
                Err(Errno::EINTR) => {}
                Err(Errno::EAGAIN) => break,
                Err(error) => return Err(error),
            }
        }
        Ok(part.len() - rest.len())
    }

    /// Puts a part of what was read last into a pipe, if there is any.
    pub(super) fn keep(&mut self, part: Range<usize>) -> nix::Result<Option<Pipe>> {
        if part.is_empty() {
            return Ok(None);
        }
        let mut pipe = self.take()?;
        pipe.put(&self.small[part])?;
        Ok(Some(pipe))
    }

    /// How much a connection may put into a pipe at a time.
    pub(super) fn share(&self) -> usize {
        (HELD_BYTES_MAX / self.lent.max(1)).clamp(SHARE_MIN, PIPE_BYTES)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pipe_pool_divides_its_byte_budget_and_caps_idle_pipes() {
        let mut pipes = Pipes::default();
        assert_eq!(pipes.share(), PIPE_BYTES);
        let lent: Vec<_> = (0..64).map(|_| pipes.take().unwrap()).collect();
        assert_eq!(pipes.share() * lent.len(), HELD_BYTES_MAX);
        lent.into_iter().for_each(|pipe| pipes.give(pipe));
        assert_eq!((pipes.idle.len(), pipes.lent), (IDLE_MAX, 0));
        pipes.lent = 1_000_000;
        assert_eq!(pipes.share(), SHARE_MIN);
    }
}
