//! Connection buffers. An idle connection holds none, so it costs almost no memory.

use bytes::BufMut;
use std::cell::RefCell;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use tokio::io::AsyncRead;
use tokio_util::io::poll_read_buf;

/// Capacity of a buffer.
pub(super) const BYTES: usize = 16 * 1024;
/// Buffers that a thread keeps for the next request.
const SPARE_MAX: usize = 32;

thread_local! {
    static SPARE: RefCell<Vec<Vec<u8>>> = const { RefCell::new(Vec::new()) };
}

/// Bytes that were read, or are to be written.
#[derive(Default)]
pub(super) struct Buffer(pub(super) Vec<u8>);

impl Buffer {
    fn fill_up(&mut self) {
        if self.0.capacity() == 0 {
            self.0 = SPARE.with_borrow_mut(Vec::pop).unwrap_or_else(|| Vec::with_capacity(BYTES));
        }
    }

    /// An empty buffer with its capacity allocated.
    pub(super) fn new() -> Self {
        let mut buffer = Self::default();
        buffer.fill_up();
        buffer
    }

    /// Discards the first `count` bytes.
    pub(super) fn consume(&mut self, count: usize) {
        self.0.drain(..count);
    }

    /// Reads available data until the buffer holds `max` bytes. Holds no allocation while it is empty.
    pub(super) fn poll_read(
        &mut self,
        from: &mut (impl AsyncRead + Unpin),
        max: usize,
        context: &mut Context<'_>,
    ) -> Poll<io::Result<usize>> {
        self.fill_up();
        if self.0.len() == self.0.capacity() {
            self.0.reserve(BYTES);
        }
        let room = self.0.capacity().min(max).saturating_sub(self.0.len());
        let read = poll_read_buf(Pin::new(from), context, &mut (&mut self.0).limit(room));
        if read.is_pending() && self.0.is_empty() {
            *self = Self::default();
        }
        read
    }
}

impl Drop for Buffer {
    fn drop(&mut self) {
        if self.0.capacity() == BYTES {
            let mut buffer = std::mem::take(&mut self.0);
            buffer.clear();
            SPARE.with_borrow_mut(|spare| {
                if spare.len() < SPARE_MAX {
                    spare.push(buffer);
                }
            });
        }
    }
}
