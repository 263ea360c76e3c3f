//! Batches the small writes of one event loop iteration with io_uring.
//!
//! Each write wakes a receiver, which often preempts the sender before the next write. Submitting all of them in one
//! system call means fewer context switches and larger batches, which saves more than the system calls do. Where
//! io_uring is unavailable, data is sent as it is read.
#![allow(unsafe_code, reason = "io_uring is given addresses and numbers of files")]

use super::pipes::SMALL_BYTES;
use io_uring::types::Fd;
use io_uring::{IoUring, Probe, opcode};
use nix::errno::Errno;
use nix::sys::socket::{MsgFlags, send};
use std::io;
use std::os::fd::{AsRawFd, BorrowedFd};

/// Maximum queued sends per turn. Further data is sent at once.
const SENDS_MAX: usize = 128;

/// Buffers kept for reuse.
const SPARE_MAX: usize = 32;

pub(super) type SmallBuffer = Box<[u8; SMALL_BYTES]>;

/// Data queued for sending.
#[derive(Debug)]
pub(super) struct QueuedSend {
    /// The event by which it was read.
    pub(super) event: u64,
    piece: SmallBuffer,
    length: usize,
    /// How much of it the receiver has accepted.
    pub(super) taken: usize,
}

impl QueuedSend {
    pub(super) fn bytes(&self) -> &[u8] {
        &self.piece[..self.length]
    }
}

/// A thread's queued sends, submitted together through io_uring.
pub(super) struct SendBatch {
    ring: IoUring,
    letters: Vec<QueuedSend>,
    spare: Vec<SmallBuffer>,
}

impl SendBatch {
    /// Fails where io_uring cannot be used.
    pub(super) fn new() -> io::Result<Self> {
        let mut ring = IoUring::new(SENDS_MAX as u32)?;
        let mut known = Probe::new();
        ring.submitter().register_probe(&mut known)?;
        if !known.is_supported(opcode::Send::CODE) {
            return Err(io::ErrorKind::Unsupported.into());
        }
        // A filter may let rings be made and not be used.
        // SAFETY: it does nothing.
        unsafe { ring.submission().push(&opcode::Nop::new().build()) }.map_err(io::Error::other)?;
        ring.submit_and_wait(1)?;
        ring.completion().for_each(drop);
        Ok(Self { ring, letters: Vec::new(), spare: Vec::new() })
    }

    /// Whether another send can be queued.
    pub(super) fn has_room(&self) -> bool {
        self.letters.len() < SENDS_MAX
    }

    /// Queues a buffer and leaves a spare one in its place.
    pub(super) fn add(&mut self, event: u64, piece: &mut SmallBuffer, length: usize) {
        let other = self.spare.pop().unwrap_or_else(|| Box::new([0; SMALL_BYTES]));
        let piece = std::mem::replace(piece, other);
        self.letters.push(QueuedSend { event, piece, length, taken: 0 });
    }

    /// Sends all buffers to the receivers that still exist, and returns the incomplete sends. Errors are not reported:
    /// sending the rest hits them again.
    pub(super) fn send<'a>(&mut self, receiver: impl Fn(u64) -> Option<BorrowedFd<'a>>) -> Vec<QueuedSend> {
        if let [letter] = &mut self.letters[..] {
            // A single send is cheaper without io_uring.
            let sent = receiver(letter.event).map(|to| send(to.as_raw_fd(), letter.bytes(), flags()));
            letter.taken = sent.and_then(Result::ok).unwrap_or(0);
        } else {
            self.send_together(receiver);
        }
        let mut left = Vec::new();
        for letter in self.letters.drain(..) {
            if letter.taken < letter.length {
                left.push(letter);
            } else if self.spare.len() < SPARE_MAX {
                self.spare.push(letter.piece);
            }
        }
        left
    }

    fn send_together<'a>(&mut self, receiver: impl Fn(u64) -> Option<BorrowedFd<'a>>) {
        let mut under_way = 0;
        for (number, letter) in (0..).zip(&self.letters) {
            let Some(to) = receiver(letter.event) else { continue };
            let send = opcode::Send::new(Fd(to.as_raw_fd()), letter.piece.as_ptr(), letter.length as u32);
            let send = send.flags(flags().bits()).build().user_data(number);
            // SAFETY: piece and socket are there until the kernel is done, which is awaited below.
            unsafe { self.ring.submission().push(&send) }.expect("room for all letters");
            under_way += 1;
        }
        while under_way > 0 {
            // The sends are non-blocking.
            if let Err(error) = self.ring.submit_and_wait(under_way) {
                let passes = [Errno::EINTR, Errno::EAGAIN, Errno::EBUSY].map(|errno| Some(errno as i32));
                assert!(passes.contains(&error.raw_os_error()), "failed to send with io_uring: {error}");
            }
            for done in self.ring.completion() {
                self.letters[done.user_data() as usize].taken = usize::try_from(done.result()).unwrap_or(0);
                under_way -= 1;
            }
        }
    }
}

fn flags() -> MsgFlags {
    MsgFlags::MSG_DONTWAIT | MsgFlags::MSG_NOSIGNAL
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::{Read, Write};
    use std::os::fd::AsFd;
    use std::os::unix::net::UnixStream;

    #[test]
    fn send_batch_returns_data_that_a_receiver_did_not_accept() {
        let mut post = SendBatch::new().unwrap();
        let (full, _reader) = UnixStream::pair().unwrap();
        full.set_nonblocking(true).unwrap();
        while (&full).write(&[0; 512]).is_ok() {}
        let (free, mut reader) = UnixStream::pair().unwrap();
        let mut piece = Box::new([0; SMALL_BYTES]);
        for (event, word) in (0..).zip([b"one", b"two", b"six", b"ten"]) {
            piece[..3].copy_from_slice(word);
            post.add(event, &mut piece, 3);
        }
        let receiver =
            |event| [Some(free.as_fd()), Some(full.as_fd()), None, Some(free.as_fd())][event as usize];
        let left = post.send(receiver);
        let left: Vec<_> = left.iter().map(|letter| (letter.event, letter.bytes(), letter.taken)).collect();
        assert_eq!(left, [(1, &b"two"[..], 0), (2, b"six", 0)]);
        let mut heard = [0; 6];
        reader.read_exact(&mut heard).unwrap();
        assert_eq!(&heard, b"oneten");
        for (event, left) in [(0, 0), (1, 1), (2, 1)] {
            post.add(event, &mut piece, 3);
            assert_eq!(post.send(receiver).len(), left, "alone to {event}");
        }
        assert!(post.send(receiver).is_empty());
    }
}
