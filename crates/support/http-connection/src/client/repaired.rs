//! A stream that [repairs](super::head) the head of its first response, and then passes everything through.
//!
//! A server whose first response needed a repair gets a new connection for each request. Where requests are not
//! streamed, the stream can tell where each starts, and repairs every response.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, Waker, ready};

use bytes::{Buf, Bytes};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::HEAD_BYTES_MAX;
use super::head::{self, StatusLine};

/// How much is read at once until the head is complete.
const READ_BYTES: usize = 4096;

/// The connection of an HTTP/1.1 client.
#[derive(Debug)]
pub struct RepairedStream<S> {
    stream: S,
    state: State,
    /// What hyper reads next.
    ready: Bytes,
    /// Whether each request is written in full between two flushes.
    has_whole_requests: bool,
    /// Whether nothing was written since the last flush.
    is_flushed: bool,
}

#[derive(Debug)]
enum State {
    /// No request was written. A server such as `nc -l` responds at once, which hyper would take for an error.
    Unused(Option<Waker>),
    /// The bytes since the start of a head, and how many of them were searched for its end.
    Head(Vec<u8>, usize),
    Transparent,
}

impl<S> RepairedStream<S> {
    pub(super) fn new(stream: S) -> Self {
        Self {
            stream,
            state: State::Unused(None),
            ready: Bytes::new(),
            has_whole_requests: false,
            is_flushed: false,
        }
    }

    /// For a connection that is never upgraded, and whose request bodies are one piece that is ready at once.
    pub(super) fn for_whole_requests(stream: S) -> Self {
        Self { has_whole_requests: true, ..Self::new(stream) }
    }

    fn begin_request(&mut self) {
        let is_next = std::mem::take(&mut self.is_flushed) && self.has_whole_requests;
        match &mut self.state {
            State::Unused(reader) => {
                if let Some(reader) = reader.take() {
                    reader.wake();
                }
            }
            State::Transparent if is_next => {}
            _ => return,
        }
        self.state = State::Head(Vec::new(), 0);
    }
}

/// Takes a complete head from the front of `bytes`, or all of them if they are none. Returns what hyper gets, and
/// whether another head follows.
fn take_head(bytes: &mut Vec<u8>, searched: usize) -> Option<(Vec<u8>, bool)> {
    let is_first_line_new = bytes[searched..].contains(&b'\n') && !bytes[..searched].contains(&b'\n');
    let is_other = !bytes.iter().zip(b"HTTP/").all(|(byte, expected)| byte == expected)
        || (is_first_line_new && StatusLine::parse(bytes).is_none());
    if is_other || bytes.len() > HEAD_BYTES_MAX {
        return Some((std::mem::take(bytes), false));
    }
    let length = head::length(bytes, searched)?;
    let status = StatusLine::parse(bytes)?;
    let is_interim = status.is_interim();
    let mut taken = head::repair(&status, &bytes[..length]).unwrap_or_else(|| bytes[..length].to_vec());
    bytes.drain(..length);
    if !is_interim {
        taken.append(bytes);
    }
    Some((taken, is_interim))
}

/// As in Go, TLS may end without `close_notify`. hyper still notices if a body lacks its declared end.
fn read_from(
    stream: &mut (impl AsyncRead + Unpin),
    context: &mut Context<'_>,
    buffer: &mut ReadBuf<'_>,
) -> Poll<io::Result<()>> {
    match ready!(Pin::new(stream).poll_read(context, buffer)) {
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Poll::Ready(Ok(())),
        read => Poll::Ready(read),
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for RepairedStream<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        while this.ready.is_empty() {
            let (bytes, searched) = match &mut this.state {
                State::Transparent => return read_from(&mut this.stream, context, buffer),
                State::Unused(reader) => {
                    *reader = Some(context.waker().clone());
                    return Poll::Pending;
                }
                State::Head(bytes, searched) => (bytes, searched),
            };
            if let Some((taken, is_interim)) = take_head(bytes, std::mem::take(searched)) {
                this.ready = taken.into();
                if !is_interim {
                    this.state = State::Transparent;
                }
                break;
            }
            *searched = bytes.len();
            let mut space = [0; READ_BYTES];
            let mut read = ReadBuf::new(&mut space);
            ready!(read_from(&mut this.stream, context, &mut read))?;
            bytes.extend_from_slice(read.filled());
            if read.filled().is_empty() {
                this.ready = std::mem::take(bytes).into();
                this.state = State::Transparent;
            }
        }
        let length = this.ready.len().min(buffer.remaining());
        buffer.put_slice(&this.ready[..length]);
        this.ready.advance(length);
        if this.ready.is_empty() {
            this.ready = Bytes::new();
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for RepairedStream<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        data: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.begin_request();
        Pin::new(&mut self.stream).poll_write(context, data)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        data: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.begin_request();
        Pin::new(&mut self.stream).poll_write_vectored(context, data)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.is_flushed = true;
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    #[tokio::test]
    async fn only_the_first_final_head_is_repaired_however_the_bytes_arrive() {
        let sent = "HTTP/1.1 100\n\nHTTP/1.1  103\n\nHTTP/1.1  200 OK\r\nA: b\r\n c\r\n\r\nHTTP/1.1  200\n\n";
        let expected = "HTTP/1.1 100\n\nHTTP/1.1 103\r\n\r\nHTTP/1.1 200\r\nA: b c\r\nConnection: close\r\n\r\nHTTP/1.1  200\n\n";
        for piece_bytes in 1..=sent.len() {
            let (near, mut far) = tokio::io::duplex(piece_bytes);
            let (mut stream, mut read) = (RepairedStream::new(near), String::new());
            stream.write_all(b"G").await.unwrap();
            let server = async move { far.write_all(sent.as_bytes()).await.unwrap() };
            tokio::join!(stream.read_to_string(&mut read), server).0.unwrap();
            assert_eq!(read, expected, "{piece_bytes}");
        }
    }
}
