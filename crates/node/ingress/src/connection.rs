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
use std::pin::{Pin, pin};
use std::task::{Context, Poll};

/// Size limit of the read and write buffers, and thus of a response head.
const BUFFER_BYTES_MAX: usize = 128 * 1024;

/// A connection.
pub(crate) struct Connection {
    sender: http1::SendRequest<Upload>,
    driver: http1::Connection<TokioIo<BackendStream>, Upload>,
    ended: bool,
}

impl Connection {
    pub(crate) async fn open(stream: BackendStream) -> hyper::Result<Box<Self>> {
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
        parts.read_buf.is_empty().then(|| parts.io.into_inner())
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
        (parts.io.into_inner(), parts.read_buf)
    }
}
