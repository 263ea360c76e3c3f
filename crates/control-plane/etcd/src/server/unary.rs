//! Unary gRPC methods, which account for nearly all calls.
//!
//! Each message is a single frame, so no streaming machinery is set up. The common code is shared by all methods; only
//! decoding, the handler and encoding are monomorphized.

use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::{BufMut, Bytes, BytesMut};
use futures::future::BoxFuture;
use http::{HeaderMap, HeaderValue, header};
use http_body_util::BodyExt;
use hyper::Response;
use hyper::body::Frame;
use isopod_kv::{Code, Error};
use prost::Message;
use tonic::Status;
use tonic::body::Body;

use super::counted::CallMetrics;
use super::rpc::{Call, ResponseFuture};
use crate::engine::{Engine, as_caller};

/// Bytes before a message: whether it is compressed, and its length.
const PREFIX_BYTES: usize = 5;

/// A method on encoded messages. The response includes its prefix.
type Work = Box<dyn FnOnce(Arc<Engine>, Bytes) -> BoxFuture<'static, Result<Bytes, Error>> + Send>;

impl Call {
    /// Serves a unary method.
    pub(super) fn unary<Q, R, F>(
        self,
        method: impl FnOnce(Arc<Engine>, Q) -> F + Send + 'static,
    ) -> ResponseFuture
    where
        Q: Message + Default + 'static,
        R: Message + 'static,
        F: Future<Output = Result<R, Error>> + Send + 'static,
    {
        Box::pin(self.answer(Box::new(move |engine, message| {
            let request = Q::decode(message);
            match request.map(|request| method(engine, request)) {
                Ok(answer) => Box::pin(async move { Ok(framed(&answer.await?)) }),
                Err(error) => Box::pin(std::future::ready(Err(malformed(error)))),
            }
        })))
    }

    async fn answer(mut self, work: Work) -> Response<Body> {
        let measured = CallMetrics::begin("unary", self.request.uri().path());
        let answer = async {
            let limit = self.message_bytes_max();
            let message = one_message(self.request.body_mut(), limit).await?;
            let caller = Self::caller(&self.credentials, &self.engine, self.rights).await?;
            as_caller(caller, work(self.engine, message)).await
        };
        let answer = answer.await;
        measured.done(answer.as_ref().map_or_else(Error::code, |_| Code::Ok));
        match answer {
            Ok(message) => {
                let mut response = Response::new(Body::new(OneMessage::Unsent(message)));
                let content_type = HeaderValue::from_static("application/grpc");
                response.headers_mut().insert(header::CONTENT_TYPE, content_type);
                response
            }
            Err(error) => Status::from(error).into_http(),
        }
    }
}

fn malformed(what: impl std::fmt::Display) -> Error {
    Error::other(Code::Internal, format!("grpc: failed to unmarshal the received message: {what}"))
}

/// A message with its prefix.
fn framed(message: &impl Message) -> Bytes {
    let length = message.encoded_len();
    let mut bytes = BytesMut::with_capacity(PREFIX_BYTES + length);
    bytes.put_u8(0);
    bytes.put_u32(u32::try_from(length).expect("an answer is below 4 GiB"));
    message.encode(&mut bytes).expect("there is room");
    bytes.freeze()
}

/// Reads the single message of a request. It nearly always arrives in one chunk, which is not copied.
///
/// # Errors
/// There is no message or more than one, it is compressed, or it exceeds `limit` bytes, in which case reading stops.
async fn one_message<B>(body: &mut B, limit: usize) -> Result<Bytes, Error>
where
    B: hyper::body::Body<Data = Bytes> + Unpin,
    B::Error: std::fmt::Display,
{
    let mut read = Bytes::new();
    let mut more = BytesMut::new();
    while let Some(frame) = body.frame().await {
        let frame = frame.map_err(|error| Error::other(Code::Cancelled, error.to_string()))?;
        let Ok(data) = frame.into_data() else { break };
        if read.is_empty() {
            read = data;
        } else {
            if more.is_empty() {
                more.extend_from_slice(&read);
            }
            more.extend_from_slice(&data);
        }
        let so_far = if more.is_empty() { &read[..] } else { &more[..] };
        if length(so_far).is_some_and(|length| length > limit) || so_far.len() > PREFIX_BYTES + limit {
            let length = length(so_far).unwrap_or(so_far.len());
            let message = format!("grpc: received message larger than max ({length} vs. {limit})");
            return Err(Error::other(Code::ResourceExhausted, message));
        }
    }
    let mut message = if more.is_empty() { read } else { more.freeze() };
    match length(&message) {
        None => return Err(malformed("there is none")),
        Some(length) if length != message.len() - PREFIX_BYTES => {
            return Err(malformed("its length is not the one that it tells"));
        }
        Some(_) => {}
    }
    let prefix = message.split_to(PREFIX_BYTES);
    match prefix[0] {
        0 => Ok(message),
        _ => Err(Error::other(Code::Unimplemented, "grpc: Decompressor is not installed for the message")),
    }
}

/// The message length in a prefix, if the prefix is complete.
fn length(bytes: &[u8]) -> Option<usize> {
    let bytes = bytes.get(1..PREFIX_BYTES)?;
    Some(u32::from_be_bytes(bytes.try_into().ok()?) as usize)
}

/// A response body with one message and an OK trailer.
enum OneMessage {
    Unsent(Bytes),
    Sent,
    Ended,
}

impl hyper::body::Body for OneMessage {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        Poll::Ready(match std::mem::replace(&mut *self, OneMessage::Ended) {
            OneMessage::Unsent(message) => {
                *self = OneMessage::Sent;
                Some(Ok(Frame::data(message)))
            }
            OneMessage::Sent => {
                let status = (header::HeaderName::from_static("grpc-status"), HeaderValue::from_static("0"));
                Some(Ok(Frame::trailers(HeaderMap::from_iter([status]))))
            }
            OneMessage::Ended => None,
        })
    }

    fn is_end_stream(&self) -> bool {
        matches!(self, OneMessage::Ended)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Reads a body that arrives in these chunks, with a limit of eight bytes.
    fn check(pieces: &[&'static [u8]]) -> Result<Bytes, Code> {
        let frames: Vec<_> =
            pieces.iter().map(|piece| Ok::<_, Infallible>(Frame::data(Bytes::from_static(piece)))).collect();
        let mut body = http_body_util::StreamBody::new(futures::stream::iter(frames));
        let read = futures::executor::block_on(one_message(&mut body, 8));
        read.map_err(|error| error.code())
    }

    #[test]
    fn single_grpc_message_is_read_across_chunks() {
        assert_eq!(check(&[b"\0\0\0\0\x03abc"]), Ok("abc".into()));
        assert_eq!(check(&[b"\0\0\0\0\0"]), Ok("".into()));
        assert_eq!(check(&[b"\0\0", b"\0\0", b"\x03a", b"", b"bc"]), Ok("abc".into()));
        assert_eq!(check(&[b"\0\0\0\0\x08", b"12345678"]), Ok("12345678".into()));
    }

    #[test]
    fn truncated_extra_compressed_or_oversized_messages_are_refused() {
        assert_eq!(check(&[]), Err(Code::Internal));
        assert_eq!(check(&[b"\0\0\0\0"]), Err(Code::Internal));
        assert_eq!(check(&[b"\0\0\0\0\x03ab"]), Err(Code::Internal));
        assert_eq!(check(&[b"\0\0\0\0\x01a", b"\0\0\0\0\x01b"]), Err(Code::Internal));
        assert_eq!(check(&[b"\x01\0\0\0\x03abc"]), Err(Code::Unimplemented));
        assert_eq!(check(&[b"\0\0\0\0\x09", b"123456789"]), Err(Code::ResourceExhausted));
        assert_eq!(check(&[b"\0\xff\xff\xff\xff"]), Err(Code::ResourceExhausted));
        assert_eq!(check(&[b"\0\0\0\0\x01", b"123456789"]), Err(Code::ResourceExhausted));
    }
}
