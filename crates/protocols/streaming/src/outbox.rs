//! The frames that wait to be written to a client.
//!
//! All streams of a connection append to one buffer, and one task writes whatever has gathered there. A single frame
//! thus leaves at once, and a transfer needs neither an allocation nor a flush per frame. Senders wait for room in the
//! order in which they came, so a transfer does not starve the other streams.

use std::io;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use isopod_http_connection::SKEW_BYTES;
use parking_lot::Mutex;
use tokio::io::{AsyncWrite, AsyncWriteExt};
use tokio::sync::{Notify, Semaphore};
use tokio::time::timeout;
use tokio_util::sync::{CancellationToken, PollSemaphore};
use tokio_util::task::AbortOnDropHandle;

use crate::buffer::{QUIET_AFTER, WRITE_BYTES, write_records};
use crate::command::LINGER;
use crate::pipe::after;

/// The longest header of a WebSocket frame from a server.
const HEADER_BYTES_MAX: usize = 10;
/// What a client that does not read makes the server hold: four full frames, with their headers.
const QUEUED_BYTES_MAX: usize = 4 * (WRITE_BYTES + 2 * HEADER_BYTES_MAX);
/// Replies to a client that sends pings and does not read. Further ones are dropped.
const REPLY_BYTES_MAX: usize = 4096;
/// An idle WebSocket is pinged at this interval, so that proxies do not close it.
const PING_INTERVAL: Duration = Duration::from_secs(30);

// The first bytes of unfragmented WebSocket frames (RFC 6455, section 5.2).
const TEXT: u8 = 0x81;
const BINARY: u8 = 0x82;
const CLOSE: u8 = 0x88;
const PING: u8 = 0x89;
/// With the status 1000. Clients treat a Close frame without one as a failure.
const NORMAL_CLOSURE: [u8; 4] = [CLOSE, 2, 0x03, 0xe8];

/// What each frame is wrapped in.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Envelope {
    None,
    BinaryMessage,
    TextMessage,
}

/// The sending side of a connection. Clones share the queue.
#[derive(Debug, Clone)]
pub(crate) struct Outbox {
    shared: Arc<Shared>,
    room: PollSemaphore,
}

#[derive(Debug)]
struct Shared {
    envelope: Envelope,
    queue: Mutex<Queue>,
    /// One permit for each byte that may be queued.
    room: Arc<Semaphore>,
    changed: Notify,
    /// Cancelled, with the queue locked, when no more is accepted.
    ended: CancellationToken,
}

#[derive(Debug, Default)]
struct Queue {
    /// Empty, or [`SKEW_BYTES`] of padding and whole frames.
    bytes: Vec<u8>,
    permits: usize,
    reply_bytes: usize,
}

impl Queue {
    fn append(&mut self, envelope: Envelope, parts: &[&[u8]]) {
        if self.bytes.is_empty() {
            self.bytes.resize(SKEW_BYTES, 0);
        }
        if envelope != Envelope::None {
            self.bytes.push(if envelope == Envelope::TextMessage { TEXT } else { BINARY });
            let length = length(parts) as u64;
            let digits = length.to_be_bytes();
            match length {
                0..126 => self.bytes.push(digits[7]),
                126..0x1_0000 => self.bytes.extend([126, digits[6], digits[7]]),
                _ => self.bytes.extend([127].into_iter().chain(digits)),
            }
        }
        parts.iter().for_each(|part| self.bytes.extend_from_slice(part));
    }
}

fn length(parts: &[&[u8]]) -> usize {
    parts.iter().map(|part| part.len()).sum()
}

/// A frame that is larger than the queue waits until that is empty.
fn permits(parts: &[&[u8]]) -> u32 {
    (length(parts) + HEADER_BYTES_MAX).min(QUEUED_BYTES_MAX) as u32
}

impl Outbox {
    /// Starts the task that writes. It completes when the outbox has ended and is written, or after [`LINGER`].
    pub(crate) fn start(
        to: impl AsyncWrite + Send + Unpin + 'static,
        envelope: Envelope,
    ) -> (Self, AbortOnDropHandle<()>) {
        let room = Arc::new(Semaphore::new(QUEUED_BYTES_MAX));
        let (queue, changed, ended) = Default::default();
        let shared = Arc::new(Shared { envelope, queue, room: room.clone(), changed, ended });
        let writer = Writer(shared.clone());
        let task = tokio::spawn(async move {
            tokio::select! {
                _ = writer.run(to) => {}
                () = after(&writer.0.ended, LINGER) => {}
            }
        });
        (Self { shared, room: PollSemaphore::new(room) }, AbortOnDropHandle::new(task))
    }

    /// Queues one frame that consists of `parts`, once there is room. Fails when the outbox has ended.
    pub(crate) async fn send(&self, parts: &[&[u8]]) -> io::Result<()> {
        let permits = permits(parts);
        self.shared.room.acquire_many(permits).await.map_err(|_| io::ErrorKind::BrokenPipe)?.forget();
        self.shared.push(parts, permits)
    }

    /// As [`send`](Self::send). Once it is pending, the caller must poll again, [withdraw](Self::withdraw) or drop this
    /// clone.
    pub(crate) fn poll_send(&mut self, context: &mut Context<'_>, parts: &[&[u8]]) -> Poll<io::Result<()>> {
        let permits = permits(parts);
        ready!(self.room.poll_acquire_many(context, permits)).ok_or(io::ErrorKind::BrokenPipe)?.forget();
        Poll::Ready(self.shared.push(parts, permits))
    }

    /// Gives back the room that was set aside for a pending [`poll_send`](Self::poll_send).
    pub(crate) fn withdraw(&mut self) {
        self.room = PollSemaphore::new(self.shared.room.clone());
    }

    /// Queues a frame without waiting for room. The caller limits the number of such frames.
    pub(crate) fn send_now(&self, frame: &[u8]) {
        let _ = self.shared.push(&[frame], 0);
    }

    /// Queues a WebSocket control frame that answers the client's. Nothing follows a Close frame.
    pub(crate) fn reply(&self, frame: &[u8]) {
        if frame.first() == Some(&CLOSE) {
            return self.shared.end(frame);
        }
        let mut queue = self.shared.queue.lock();
        if queue.reply_bytes < REPLY_BYTES_MAX && !self.shared.ended.is_cancelled() {
            queue.reply_bytes += frame.len();
            queue.append(Envelope::None, &[frame]);
            self.shared.changed.notify_one();
        }
    }

    /// Ends a session that is complete.
    pub(crate) fn close(&self) {
        self.shared.end(if self.shared.envelope == Envelope::None { &[] } else { &NORMAL_CLOSURE });
    }

    /// Ends without a Close frame, which would tell the client that it has got everything.
    pub(crate) fn abandon(&self) {
        self.shared.end(&[]);
    }

    /// Completes when the outbox accepts no more.
    pub(crate) async fn ended(&self) {
        self.shared.ended.cancelled().await;
    }
}

impl Shared {
    fn push(&self, parts: &[&[u8]], permits: u32) -> io::Result<()> {
        let mut queue = self.queue.lock();
        if self.ended.is_cancelled() {
            return Err(io::ErrorKind::BrokenPipe.into());
        }
        queue.append(self.envelope, parts);
        queue.permits += permits as usize;
        drop(queue);
        self.changed.notify_one();
        Ok(())
    }

    fn end(&self, last: &[u8]) {
        let mut queue = self.queue.lock();
        if !self.ended.is_cancelled() {
            queue.append(Envelope::None, &[last]);
            self.ended.cancel();
            self.room.close();
            self.changed.notify_one();
        }
    }
}

/// Ends the outbox when it fails or is cancelled.
struct Writer(Arc<Shared>);

impl Drop for Writer {
    fn drop(&mut self) {
        self.0.end(&[]);
    }
}

impl Writer {
    async fn run(&self, mut to: impl AsyncWrite + Unpin) -> io::Result<()> {
        let mut spare = Vec::new();
        loop {
            let (batch, is_last) = {
                let mut queue = self.0.queue.lock();
                let next = Queue { bytes: spare, ..Queue::default() };
                (std::mem::replace(&mut *queue, next), self.0.ended.is_cancelled())
            };
            write_records(&mut to, batch.bytes.get(SKEW_BYTES..).unwrap_or_default()).await?;
            if is_last {
                return to.shutdown().await;
            }
            self.0.room.add_permits(batch.permits);
            spare = batch.bytes;
            spare.clear();
            if timeout(QUIET_AFTER, self.0.changed.notified()).await.is_err() {
                spare = Vec::new();
                self.0.queue.lock().bytes.shrink_to_fit();
                self.idle().await;
            }
        }
    }

    /// Waits for a frame, or queues a ping.
    async fn idle(&self) {
        let changed = self.0.changed.notified();
        if self.0.envelope == Envelope::None {
            changed.await;
        } else if timeout(PING_INTERVAL - QUIET_AFTER, changed).await.is_err() {
            let mut queue = self.0.queue.lock();
            if !self.0.ended.is_cancelled() {
                queue.append(Envelope::None, &[&[PING, 0]]);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::StreamExt;
    use tokio::io::{AsyncReadExt, duplex};
    use tokio_tungstenite::WebSocketStream;
    use tokio_tungstenite::tungstenite::Message;
    use tokio_tungstenite::tungstenite::protocol::Role;

    use super::*;

    #[tokio::test]
    async fn messages_of_every_length_encoding_are_understood() {
        let (server, client) = duplex(1 << 20);
        let (outbox, _writer) = Outbox::start(server, Envelope::BinaryMessage);
        let mut client = WebSocketStream::from_raw_socket(client, Role::Client, None).await;
        for length in [0, 125, 126, 0xffff, 0x1_0000, QUEUED_BYTES_MAX + 1] {
            let bytes = vec![7; length];
            outbox.send(&[&bytes[..length / 2], &bytes[length / 2..]]).await.unwrap();
            assert!(client.next().await.unwrap().unwrap() == Message::binary(bytes), "{length}");
        }
    }

    #[tokio::test]
    async fn pongs_for_a_client_that_does_not_read_are_limited_and_nothing_follows_a_close() {
        let (server, mut client) = duplex(1);
        let (outbox, _writer) = Outbox::start(server, Envelope::BinaryMessage);
        (0..REPLY_BYTES_MAX).for_each(|_| outbox.reply(&[0x8a, 0]));
        outbox.reply(&[CLOSE, 0]);
        outbox.send(&[b"late"]).await.unwrap_err();
        outbox.close();
        let mut seen = Vec::new();
        client.read_to_end(&mut seen).await.unwrap();
        assert_eq!((seen.len(), &seen[seen.len() - 2..]), (REPLY_BYTES_MAX + 2, &[CLOSE, 0][..]));
    }

    #[tokio::test(start_paused = true)]
    async fn an_idle_websocket_holds_no_buffer_and_is_pinged() {
        let (server, mut client) = duplex(1 << 20);
        let (outbox, _writer) = Outbox::start(server, Envelope::BinaryMessage);
        for _ in 0..3 {
            outbox.send(&[&[0; 1000]]).await.unwrap();
            client.read_exact(&mut [0; 1004]).await.unwrap();
        }
        tokio::time::sleep(2 * QUIET_AFTER).await;
        assert_eq!(outbox.shared.queue.lock().bytes.capacity(), 0);
        assert_eq!(client.read_u16().await.unwrap().to_be_bytes(), [PING, 0]);
    }
}
