//! An HTTP/1 connection to a backend.
//!
//! It has no task of its own: its owner polls it while awaiting the response. It serves one request; only the
//! underlying stream is kept for reuse.

use crate::upload::Upload;
use crate::upstream::stream::BackendStream;
use bytes::Bytes;
use hyper::body::Incoming;
use hyper::client::conn::http1;
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use std::future::poll_fn;
use std::io;
use std::pin::{Pin, pin};
use std::task::{Context, Poll};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// Size limit of the read and write buffers, and thus of a response head.
const BUFFER_BYTES_MAX: usize = 128 * 1024;

/// A connection.
pub(crate) struct Connection {
    sender: http1::SendRequest<Upload>,
    driver: http1::Connection<TokioIo<WriteFirst>, Upload>,
    ended: bool,
}

impl Connection {
    /// A kept stream is read at once, to find that the backend has closed it before the request is lost.
    pub(crate) async fn open(stream: BackendStream, is_kept: bool) -> hyper::Result<Box<Self>> {
        let stream = WriteFirst { stream, may_read: is_kept };
        let handshake = http1::Builder::new().max_buf_size(BUFFER_BYTES_MAX).handshake(TokioIo::new(stream));
        let (sender, driver) = handshake.await?;
        Ok(Box::new(Self { sender, driver, ended: false }))
    }

    /// Polls the connection so that it makes I/O progress.
    pub(crate) fn drive(&mut self, context: &mut Context<'_>) {
        self.ended = self.ended || Pin::new(&mut self.driver).poll(context).is_ready();
    }

    /// The stream, if another request can be sent on it.
    pub(crate) fn into_free(mut self: Box<Self>, context: &mut Context<'_>) -> Option<BackendStream> {
        self.drive(context);
        if self.ended || !self.sender.is_ready() {
            return None;
        }
        let parts = self.driver.into_parts();
        parts.read_buf.is_empty().then(|| parts.io.into_inner().stream)
    }

    /// Sends a request and waits for the response head. On failure, returns the request if none of it was sent.
    pub(crate) async fn send(
        &mut self,
        request: Request<Upload>,
    ) -> Result<Response<Incoming>, Option<Box<Request<Upload>>>> {
        let mut answer = pin!(self.sender.try_send_request(request));
        poll_fn(|context| {
            self.ended = self.ended || Pin::new(&mut self.driver).poll(context).is_ready();
            match answer.as_mut().poll(context) {
                Poll::Ready(outcome) => {
                    Poll::Ready(outcome.map_err(|mut error| error.take_message().map(Box::new)))
                }
                Poll::Pending if self.ended => Poll::Ready(Err(None)),
                Poll::Pending => Poll::Pending,
            }
        })
        .await
    }

    /// After a protocol upgrade, returns the stream and the bytes already read from it.
    pub(crate) async fn into_stream(mut self: Box<Self>) -> (BackendStream, Bytes) {
        poll_fn(|context| {
            self.drive(context);
            if self.ended { Poll::Ready(()) } else { Poll::Pending }
        })
        .await;
        let parts = self.driver.into_parts();
        (parts.io.into_inner().stream, parts.read_buf)
    }
}

/// Reads nothing until the request has begun. A backend such as netcat responds as soon as it accepts a connection,
/// which the fast path allows and hyper would take for a protocol error.
struct WriteFirst {
    stream: BackendStream,
    may_read: bool,
}

impl WriteFirst {
    fn allow_reads(&mut self, context: &Context<'_>) {
        if !std::mem::replace(&mut self.may_read, true) {
            // The read that was held back registered no waker.
            context.waker().wake_by_ref();
        }
    }
}

impl AsyncRead for WriteFirst {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.may_read { Pin::new(&mut self.stream).poll_read(context, buffer) } else { Poll::Pending }
    }
}

impl AsyncWrite for WriteFirst {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.allow_reads(context);
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.allow_reads(context);
        Pin::new(&mut self.stream).poll_write_vectored(context, parts)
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
    use tokio::io::AsyncWriteExt;
    use tokio::net::{TcpListener, TcpStream};

    #[tokio::test]
    async fn a_response_before_the_request_counts_only_on_a_new_connection() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        for is_kept in [false, true] {
            let stream = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
            let (mut backend, _) = listener.accept().await.unwrap();
            backend.write_all(b"HTTP/1.1 204 No Content\r\n\r\n").await.unwrap();
            stream.readable().await.unwrap();
            let mut connection = Connection::open(BackendStream::Plain(stream), is_kept).await.unwrap();
            let response = connection.send(Request::new(Upload::default())).await;
            assert_eq!(response.ok().map(|response| response.status().as_u16()), (!is_kept).then_some(204));
        }
    }
}
