//! Reads and writes in pieces that suit the stream: small and at once for a terminal, large for a transfer.

use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::task::Poll;
use std::time::Duration;

use isopod_http_connection::SKEW_BYTES;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio::time::timeout;
use tokio_util::io::poll_read_buf;

/// A stream that has carried nothing for this long gives back its large buffers.
pub const QUIET_AFTER: Duration = Duration::from_secs(1);
/// Bytes written at a time: the four full records that rustls buffers.
pub(crate) const WRITE_BYTES: usize = 64 << 10;
/// The most data in one frame. With the five bytes of its header and channel, a WebSocket message then fills four TLS
/// records, each of which costs kubectl a system call. It is also within the 64 KiB that Jetty and Vert.x accept.
pub(crate) const DATA_BYTES_MAX: usize = WRITE_BYTES - 5;
/// Bytes read at a time from a stream that is not busy.
const QUIET_READ_BYTES: usize = 8 << 10;

/// A buffer for reading that is large only while its stream is busy.
#[derive(Debug)]
pub struct ReadBuffer {
    /// [`SKEW_BYTES`] of padding and the latest read. The capacity limits the next one.
    bytes: Vec<u8>,
    busy_read_bytes: usize,
    /// The EOF or error that followed the bytes of the latest read.
    end: Option<io::Result<()>>,
}

impl ReadBuffer {
    /// For bytes that are sent in frames.
    #[must_use]
    pub fn for_frames() -> Self {
        Self { bytes: padded(QUIET_READ_BYTES), busy_read_bytes: 2 * DATA_BYTES_MAX, end: None }
    }

    /// For bytes that are passed on as they are.
    pub(crate) fn for_relay() -> Self {
        Self { busy_read_bytes: 2 * WRITE_BYTES, ..Self::for_frames() }
    }

    /// Waits for bytes, and returns those that are ready; none at EOF. Cancelling it loses nothing.
    pub async fn read(&mut self, from: &mut (impl AsyncRead + Unpin)) -> io::Result<&[u8]> {
        if self.bytes.len() == self.bytes.capacity() && !self.is_large() {
            self.bytes = padded(self.busy_read_bytes);
        }
        self.bytes.truncate(SKEW_BYTES);
        if !self.is_large() {
            self.fill(from).await;
        } else if timeout(QUIET_AFTER, self.fill(from)).await.is_err() {
            self.bytes = padded(QUIET_READ_BYTES);
            self.fill(from).await;
        }
        if self.bytes.len() == SKEW_BYTES {
            self.end.take().transpose()?;
        }
        Ok(&self.bytes[SKEW_BYTES..])
    }

    fn is_large(&self) -> bool {
        self.bytes.capacity() > self.busy_read_bytes
    }

    /// Reads repeatedly, since TLS yields one record at a time.
    async fn fill(&mut self, from: &mut (impl AsyncRead + Unpin)) {
        poll_fn(|context| {
            while self.end.is_none() && self.bytes.len() < self.bytes.capacity() {
                match poll_read_buf(Pin::new(&mut *from), context, &mut self.bytes) {
                    Poll::Pending if self.bytes.len() == SKEW_BYTES => return Poll::Pending,
                    Poll::Pending => break,
                    Poll::Ready(Ok(1..)) => {}
                    Poll::Ready(end) => self.end = Some(end.map(drop)),
                }
            }
            Poll::Ready(())
        })
        .await;
    }
}

fn padded(room: usize) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(SKEW_BYTES + room);
    bytes.resize(SKEW_BYTES, 0);
    bytes
}

/// Writes and flushes. rustls cuts a record short to fit into its buffer, so that is emptied before each write.
pub(crate) async fn write_records(to: &mut (impl AsyncWrite + Unpin), bytes: &[u8]) -> io::Result<()> {
    for part in bytes.chunks(WRITE_BYTES) {
        to.write_all(part).await?;
        to.flush().await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use tokio_util::io::StreamReader;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn reads_are_large_only_while_the_stream_is_busy() {
        let (mut writer, mut reader) = tokio::io::duplex(1 << 20);
        let mut buffer = ReadBuffer::for_frames();
        writer.write_all(&vec![0; QUIET_READ_BYTES + 2 * DATA_BYTES_MAX + 1]).await.unwrap();
        for length in [QUIET_READ_BYTES, 2 * DATA_BYTES_MAX, 1] {
            assert_eq!(buffer.read(&mut reader).await.unwrap().len(), length);
        }
        timeout(2 * QUIET_AFTER, buffer.read(&mut reader)).await.unwrap_err();
        assert_eq!(buffer.bytes.capacity(), SKEW_BYTES + QUIET_READ_BYTES);
        writer.write_all(b"key").await.unwrap();
        assert_eq!(buffer.read(&mut reader).await.unwrap(), b"key");
    }

    #[tokio::test]
    async fn an_error_follows_the_bytes_that_were_ready_before_it() {
        let pieces = [Ok(&b"one "[..]), Ok(b"two"), Err(io::Error::from(io::ErrorKind::ConnectionReset))];
        let mut reader = StreamReader::new(futures::stream::iter(pieces));
        let mut buffer = ReadBuffer::for_frames();
        assert_eq!(buffer.read(&mut reader).await.unwrap(), b"one two");
        assert_eq!(buffer.read(&mut reader).await.unwrap_err().kind(), io::ErrorKind::ConnectionReset);
    }
}
