//! Pipes for splicing data between sockets without a userspace copy.
//!
//! Small amounts are still copied. A connection holds a pipe only while it contains data; empty pipes are pooled, so
//! idle connections use none.

use super::post::{QueuedSend, SendBatch, SmallBuffer};
use nix::errno::Errno;
use nix::fcntl::{FcntlArg, OFlag, SpliceFFlags, fcntl, splice};
use nix::sys::socket::{MsgFlags, recv, send};
use nix::unistd::{pipe2, write};
use std::net::TcpStream;
use std::ops::Range;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};

/// Most bytes in a pipe. The kernel takes 40 bytes for each page that could be in it, not the pages.
const PIPE_BYTES: usize = 1 << 20;

/// What all connections of a thread may have in pipes together, about. Each has its share, so that one fast connection
/// moves much at a time, and thousands whose receivers are slow do not fill the memory.
const HELD_BYTES_MAX: usize = 32 << 20;

/// The least share: below, system calls cost more than they move.
const SHARE_MIN: usize = 16 << 10;

/// What is copied instead: for a few bytes two copies are cheaper than the way through a pipe.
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
        // Refused where pipes may not be so large; a smaller one takes more calls.
        let _ = fcntl(&write, FcntlArg::F_SETPIPE_SZ(PIPE_BYTES as i32));
        Ok(Self { read, write, held: 0 })
    }

    /// Takes in what there is to read, at most `bytes`; answers how much, and 0 at the end of the stream.
    pub(super) fn fill(&mut self, from: impl AsFd, bytes: usize) -> nix::Result<usize> {
        self.held = splice(from, None, &self.write, None, bytes, SpliceFFlags::SPLICE_F_NONBLOCK)?;
        Ok(self.held)
    }

    /// Takes in bytes that fit, as any do that are no more than [`SMALL_BYTES`] when the pipe is empty.
    fn put(&mut self, bytes: &[u8]) -> nix::Result<()> {
        self.held = write(&self.write, bytes)?;
        if self.held == bytes.len() { Ok(()) } else { Err(Errno::EPIPE) }
    }

    /// Hands on what it holds; [`Errno::EAGAIN`] if not all of it was taken.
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
    small: SmallBuffer,
    /// `None` where pieces are sent as they are read.
    post: Option<SendBatch>,
}

impl Default for Pipes {
    fn default() -> Self {
        let post = SendBatch::new();
        if let Err(error) = &post {
            tracing::debug!(%error, "io_uring is unavailable");
        }
        Self { idle: Vec::new(), lent: 0, small: Box::new([0; SMALL_BYTES]), post: post.ok() }
    }
}

impl Pipes {
    /// Lends an empty pipe.
    pub(super) fn take(&mut self) -> nix::Result<Pipe> {
        let pipe = self.idle.pop().map_or_else(Pipe::new, Ok)?;
        self.lent += 1;
        Ok(pipe)
    }

    /// Takes a pipe back. One that holds data is of no more use.
    pub(super) fn give(&mut self, pipe: Pipe) {
        self.lent -= 1;
        if pipe.held == 0 && self.idle.len() < IDLE_MAX {
            self.idle.push(pipe);
        }
    }

    /// Reads what there is, at most [`SMALL_BYTES`]; answers how much, and 0 at the end of the stream. It is kept until the
    /// next read.
    pub(super) fn read(&mut self, from: &TcpStream) -> nix::Result<usize> {
        recv(from.as_raw_fd(), &mut *self.small, MsgFlags::MSG_DONTWAIT)
    }

    /// What was read last, up to `end`.
    pub(super) fn last(&self, end: usize) -> &[u8] {
        &self.small[..end]
    }

    /// Takes in bytes as if they had been read; answers how many.
    pub(super) fn recall(&mut self, bytes: &[u8]) -> usize {
        self.small[..bytes.len()].copy_from_slice(bytes);
        bytes.len()
    }

    /// Sends a part of what was read last; answers how much of it was taken, if there was no room for all.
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

    /// Leaves what was read last to be sent at the end of the turn, and says by which event it was read. `false` if that
    /// has to be done at once.
    pub(super) fn post(&mut self, event: u64, read: usize) -> bool {
        let Some(post) = self.post.as_mut().filter(|post| post.has_room()) else { return false };
        post.add(event, &mut self.small, read);
        true
    }

    /// Sends what was left for the end of the turn to whom the events lead, if to anybody; answers what was not taken whole.
    pub(super) fn deliver<'a>(
        &mut self,
        receiver: impl Fn(u64) -> Option<BorrowedFd<'a>>,
    ) -> Vec<QueuedSend> {
        self.post.as_mut().map_or_else(Vec::new, |post| post.send(receiver))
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
    fn pipes_are_shared_and_so_is_their_room() {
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
