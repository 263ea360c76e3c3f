//! A stream that [repairs](super::head) the head of its first response, and then passes everything through.
//!
//! Later responses need no look: a server whose first response needed a repair gets a new connection for each request.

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
        Self { stream, state: State::Unused(None), ready: Bytes::new() }
    }

    fn begin_request(&mut self) {
        if let State::Unused(reader) = &mut self.state {
            if let Some(reader) = reader.take() {
                reader.wake();
            }
            self.state = State::Head(Vec::new(), 0);
        }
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

impl<S: AsyncRead + Unpin> AsyncRead for RepairedStream<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        while this.ready.is_empty() {
            let (bytes, searched) = match &mut this.state {
                State::Transparent => return Pin::new(&mut this.stream).poll_read(context, buffer),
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
            ready!(Pin::new(&mut this.stream).poll_read(context, &mut read))?;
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
