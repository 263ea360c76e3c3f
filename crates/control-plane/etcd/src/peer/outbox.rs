//! The send buffer for one peer.
//!
//! Senders write directly to the connection, so no other thread has to wake up. Whatever the socket does not accept
//! immediately is buffered here and flushed by the connection's task.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, Waker, ready};

use bytes::{Buf, BytesMut};
use parking_lot::Mutex;
use tokio::io::AsyncWrite;

use super::frame;
use crate::member::PeerMessage;
use crate::metrics;

/// Limit on the bytes queued for a peer. Beyond it messages are dropped, and Raft retransmits.
const WAITING_BYTES_MAX: usize = 64 << 20;
/// The buffer capacity kept once the queue is empty, in bytes.
const WAITING_BYTES_KEPT: usize = 1 << 20;

/// The write half of a connection.
pub(super) type Writer = Pin<Box<dyn AsyncWrite + Send>>;

/// The outgoing messages for one peer.
pub(super) struct Outbox {
    metrics: metrics::Peer,
    inner: Mutex<Inner>,
}

struct Inner {
    /// `None` while disconnected.
    connection: Option<Writer>,
    waiting: BytesMut,
    /// The task that maintains the connection.
    task: Waker,
}

impl Outbox {
    pub(super) fn new(metrics: metrics::Peer) -> Outbox {
        let inner = Inner { connection: None, waiting: BytesMut::new(), task: Waker::noop().clone() };
        Outbox { metrics, inner: Mutex::new(inner) }
    }

    /// Sends a message. Returns false if it was dropped.
    pub(super) fn send(&self, message: &PeerMessage) -> bool {
        let mut inner = self.inner.lock();
        if inner.connection.is_none() || inner.waiting.len() > WAITING_BYTES_MAX {
            self.metrics.not_sent();
            return false;
        }
        let length = frame::append(message, &mut inner.waiting);
        self.metrics.sent(length);
        inner.write_added(length)
    }

    /// Sends a liveness probe.
    pub(super) fn probe(&self) {
        let mut inner = self.inner.lock();
        inner.waiting.extend_from_slice(&frame::PROBE);
        inner.write_added(frame::PROBE.len());
    }

    /// Switches to a new connection. Earlier messages are not sent on it.
    pub(super) fn connect(&self, connection: Writer) {
        let mut inner = self.inner.lock();
        inner.waiting.clear();
        inner.connection = Some(connection);
    }

    /// Drops the connection.
    pub(super) fn disconnect(&self) {
        self.inner.lock().disconnect();
    }

    /// Writes queued bytes, and is ready once the connection has failed. Polled by the connection's task.
    pub(super) fn poll_failed(&self, cx: &Context<'_>) -> Poll<()> {
        let mut inner = self.inner.lock();
        inner.task.clone_from(cx.waker());
        inner.write();
        if inner.connection.is_none() { Poll::Ready(()) } else { Poll::Pending }
    }
}

impl Inner {
    /// Writes the `added` bytes unless earlier ones are still queued. Returns false if the connection has failed.
    fn write_added(&mut self, added: usize) -> bool {
        if self.waiting.len() == added {
            self.write();
        }
        self.connection.is_some()
    }

    fn write(&mut self) {
        if let Poll::Ready(Err(_)) = self.poll_write() {
            self.disconnect();
            self.task.wake_by_ref();
        }
    }

    /// Writes as much as possible without blocking, and wakes the task when more can be written.
    fn poll_write(&mut self) -> Poll<io::Result<()>> {
        let Some(connection) = &mut self.connection else { return Poll::Ready(Ok(())) };
        let mut cx = Context::from_waker(&self.task);
        while !self.waiting.is_empty() {
            match ready!(connection.as_mut().poll_write(&mut cx, &self.waiting))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                written => self.waiting.advance(written),
            }
        }
        if self.waiting.capacity() > WAITING_BYTES_KEPT {
            self.waiting = BytesMut::new();
        }
        connection.as_mut().poll_flush(&mut cx)
    }

    fn disconnect(&mut self) {
        self.connection = None;
        self.waiting = BytesMut::new();
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use tokio::io::{AsyncReadExt, duplex};

    use super::*;
    use crate::member::wire::{Body, PeerLeaseRequest};
    use crate::peer::frame::Frames;

    fn message(sequence: u64) -> PeerMessage {
        PeerMessage::new(1, 2, Body::KeepAlive(PeerLeaseRequest { sequence, lease: 7 }))
    }

    #[tokio::test]
    async fn messages_queue_in_order_while_the_connection_is_blocked() {
        let outbox = Outbox::new(metrics::Peer::new(1, 2));
        assert!(!outbox.send(&message(0)), "nobody is there");
        let (near, mut far) = duplex(64);
        outbox.connect(Box::pin(near));
        assert!((1..100).all(|sequence| outbox.send(&message(sequence))));
        let mut frames = Frames::default();
        let mut heard = Vec::new();
        let mut failed = std::pin::pin!(std::future::poll_fn(|cx| outbox.poll_failed(cx)));
        while heard.len() < 99 {
            tokio::select! {
                () = &mut failed => panic!("it has not failed"),
                read = far.read_buf(frames.room()) => assert!(read.unwrap() > 0),
            }
            while let Some((message, _)) = frames.next().unwrap() {
                heard.push(message);
            }
        }
        assert_eq!(heard, (1..100).map(message).collect::<Vec<_>>());
        drop(far);
        assert!(!outbox.send(&message(100)));
        assert!(failed.now_or_never().is_some());
    }
}
