//! A command's stdout or stderr, which is framed as it is written.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::AsyncWrite;

use crate::backend::Output;
use crate::closing::DISCARD_BYTES_MAX;

/// One of the streams to a client.
pub(crate) trait DataSink: Send + Unpin + 'static {
    /// Queues a frame with the start of `bytes`, and returns how many it has. Fails once the client is gone.
    fn poll_data(&mut self, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>>;

    /// Signals EOF, if the protocol can.
    fn end_now(&mut self) {}
}

/// The output ends when it is shut down or dropped. What it gets after the client has left is [discarded](crate::closing).
pub(crate) fn output(sink: impl DataSink) -> Output {
    Box::new(Framed { sink, discarded_bytes: 0 })
}

struct Framed<S: DataSink> {
    sink: S,
    discarded_bytes: u64,
}

impl<S: DataSink> AsyncWrite for Framed<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        if bytes.is_empty() {
            return Poll::Ready(Ok(0));
        }
        Poll::Ready(match ready!(self.sink.poll_data(context, bytes)) {
            Err(_) if self.discarded_bytes < DISCARD_BYTES_MAX => {
                self.discarded_bytes += bytes.len() as u64;
                Ok(bytes.len())
            }
            written => written,
        })
    }

    /// Queued frames are written without being asked for.
    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.sink.end_now();
        Poll::Ready(Ok(()))
    }
}

impl<S: DataSink> Drop for Framed<S> {
    fn drop(&mut self) {
        self.sink.end_now();
    }
}
