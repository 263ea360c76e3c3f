//! A stream that makes hyper accept what Go's `net/http` or nginx accepts.
//!
//! hyper refuses a message before a handler sees it, so the bytes are repaired on their way in. Valid messages are
//! inspected in the reader's buffer and not copied. What cannot be repaired is passed on for hyper to refuse.
//!
//! The stream also closes lingeringly within an HTTP/1 request: closing a socket with unread data resets the
//! connection, and a client that is still sending would lose the response.

mod http1;
mod http2;
mod huffman;
mod lines;
mod target;
#[cfg(test)]
mod tests;

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use hyper::body::{Buf, Bytes};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::unread::LingerTimer;
use http1::Messages;
use http2::{Frames, PseudoHeader};
pub use target::{RawTarget, restore_target};

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

/// Whose parser to match.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Dialect {
    /// Any printable bytes in the target, and any minor version.
    Go,
    /// Also extra spaces in the request line, and header lines without a colon or with an invalid name.
    Nginx,
}

/// What to do with the next bytes.
enum Step {
    Pass(usize),
    Replace(usize, Vec<u8>),
    Incomplete,
    /// They and all others are no concern of HTTP's parser.
    Opaque,
    /// They and all others are left for hyper to refuse.
    Invalid,
}

enum Scanner {
    /// The protocol is not known yet.
    Start {
        dialect: Dialect,
        repairs_http2: Option<PseudoHeader>,
    },
    Http1(Messages),
    Http2(Frames),
    Opaque,
    Invalid,
}

impl Scanner {
    fn step(&mut self, input: &[u8]) -> Step {
        match self {
            Self::Start { dialect, repairs_http2 } => {
                *self = match input.starts_with(PREFACE) {
                    true => repairs_http2
                        .map_or(Self::Opaque, |header| Self::Http2(Frames::after(PREFACE, header))),
                    false if PREFACE.starts_with(input) => return Step::Incomplete,
                    false => Self::Http1(Messages::requests(*dialect)),
                };
                self.step(input)
            }
            Self::Http1(messages) => messages.step(input),
            Self::Http2(frames) => frames.step(input),
            Self::Opaque | Self::Invalid => Step::Pass(input.len()),
        }
    }

    /// Returns how many bytes at the start of `input` are unchanged. What follows them goes to `repaired`, except for an
    /// incomplete end of at most `held_max` bytes, whose length is returned too.
    fn scan(&mut self, input: &[u8], held_max: usize, repaired: &mut Vec<u8>) -> io::Result<(usize, usize)> {
        let (mut rest, mut unchanged) = (input, None);
        while !rest.is_empty() {
            match self.step(rest) {
                Step::Pass(count) => {
                    if unchanged.is_some() {
                        repaired.extend_from_slice(&rest[..count]);
                    }
                    rest = &rest[count..];
                }
                Step::Replace(count, bytes) => {
                    unchanged.get_or_insert(input.len() - rest.len());
                    repaired.extend(bytes);
                    rest = &rest[count..];
                }
                Step::Incomplete if rest.len() <= held_max => break,
                Step::Opaque => *self = Self::Opaque,
                Step::Incomplete | Step::Invalid => {
                    *self = match self {
                        Self::Http2(frames) if frames.has_placeholders() => {
                            return Err(io::Error::new(io::ErrorKind::InvalidData, "invalid header block"));
                        }
                        Self::Http2(_) => Self::Opaque,
                        _ => Self::Invalid,
                    };
                }
            }
        }
        Ok((unchanged.unwrap_or(input.len() - rest.len()), rest.len()))
    }
}

/// The outcome of [`repair_response`].
#[derive(Debug, PartialEq, Eq)]
pub enum Repair {
    /// The input has changed.
    Done,
    /// More of the head is needed.
    Incomplete,
    /// There is nothing that could be repaired.
    Impossible,
}

/// Repairs the response head at the start of `input`, as [`Tolerant::response`] would.
pub fn repair_response(input: &mut Vec<u8>) -> Repair {
    let (mut scanner, mut repaired) = (Scanner::Http1(Messages::response()), Vec::new());
    match scanner.scan(input, usize::MAX, &mut repaired) {
        _ if matches!(scanner, Scanner::Http1(_)) => Repair::Incomplete,
        Ok((unchanged, _)) if unchanged < input.len() => {
            input.truncate(unchanged);
            input.extend(repaired);
            Repair::Done
        }
        _ => Repair::Impossible,
    }
}

/// A stream whose input is repaired for hyper.
pub struct Tolerant<S> {
    stream: S,
    scanner: Scanner,
    /// An incomplete line or header block.
    held: Vec<u8>,
    held_max: usize,
    /// What the reader gets next.
    ready: Bytes,
    is_server: bool,
    lingering: Option<LingerTimer>,
}

impl<S> Tolerant<S> {
    fn with(stream: S, scanner: Scanner, held_max: usize) -> Self {
        let is_server = matches!(scanner, Scanner::Start { .. });
        Self { stream, scanner, held: Vec::new(), held_max, ready: Bytes::new(), is_server, lingering: None }
    }

    /// A server's end of a connection, whose requests must go through [`restore_target`]. Lines and header blocks are
    /// repaired up to `head_bytes_max`.
    pub fn server(stream: S, dialect: Dialect, head_bytes_max: usize) -> Self {
        Self::with(
            stream,
            Scanner::Start { dialect, repairs_http2: Some(PseudoHeader::Path) },
            head_bytes_max,
        )
    }

    /// The same in Go's dialect and only for HTTP/1, which needs no [`restore_target`].
    pub fn http1_server(stream: S) -> Self {
        Self::with(stream, Scanner::Start { dialect: Dialect::Go, repairs_http2: None }, u16::MAX.into())
    }

    /// As [`Self::http1_server`], and accepts any `:authority` in HTTP/2, as grpc-go does.
    pub fn grpc_server(stream: S) -> Self {
        let repairs_http2 = Some(PseudoHeader::Authority);
        Self::with(stream, Scanner::Start { dialect: Dialect::Go, repairs_http2 }, u16::MAX.into())
    }

    /// A client's end of an HTTP/1 connection, for one response in nginx's dialect.
    pub fn response(stream: S, head_bytes_max: usize) -> Self {
        Self::with(stream, Scanner::Http1(Messages::response()), head_bytes_max)
    }

    /// The stream, and the bytes that were taken from it and not read.
    pub fn into_parts(self) -> (S, Vec<u8>) {
        (self.stream, [&self.ready[..], &self.held[..]].concat())
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Tolerant<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let (this, start) = (self.get_mut(), buffer.filled().len());
        while buffer.filled().len() == start && buffer.remaining() > 0 {
            if !this.ready.is_empty() {
                let count = this.ready.len().min(buffer.remaining());
                buffer.put_slice(&this.ready[..count]);
                this.ready.advance(count);
                if this.ready.is_empty() {
                    this.ready = Bytes::new();
                }
                break;
            }
            ready!(Pin::new(&mut this.stream).poll_read(cx, buffer))?;
            let (new, mut repaired) = (&buffer.filled()[start..], Vec::new());
            if new.is_empty() {
                // An incomplete line or frame is of no use to the reader.
                break;
            } else if this.held.is_empty() {
                let (unchanged, held) = this.scanner.scan(new, this.held_max, &mut repaired)?;
                this.held.extend_from_slice(&new[new.len() - held..]);
                buffer.set_filled(start + unchanged);
            } else {
                this.held.extend_from_slice(new);
                buffer.set_filled(start);
                let (unchanged, held) = this.scanner.scan(&this.held, this.held_max, &mut repaired)?;
                if held < this.held.len() {
                    let rest = this.held.split_off(this.held.len() - held);
                    let mut done = std::mem::replace(&mut this.held, rest);
                    done.truncate(unchanged);
                    done.append(&mut repaired);
                    repaired = done;
                }
            }
            if !repaired.is_empty() {
                this.ready = repaired.into();
            }
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncWrite for Tolerant<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(cx, parts)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if this.lingering.is_none() {
            ready!(Pin::new(&mut this.stream).poll_shutdown(cx))?;
        }
        let is_within_request = match &this.scanner {
            Scanner::Http1(messages) => !messages.is_between_requests(),
            scanner => matches!(scanner, Scanner::Invalid),
        };
        if !this.is_server || !is_within_request {
            return Poll::Ready(Ok(()));
        }
        let timer = this.lingering.get_or_insert_with(LingerTimer::start);
        let mut bytes = [0; 16 << 10];
        while !timer.is_over(cx) {
            let mut dropped = ReadBuf::new(&mut bytes);
            match ready!(Pin::new(&mut this.stream).poll_read(cx, &mut dropped)) {
                Ok(()) if !dropped.filled().is_empty() => timer.moved(),
                _ => break,
            }
        }
        Poll::Ready(Ok(()))
    }
}
