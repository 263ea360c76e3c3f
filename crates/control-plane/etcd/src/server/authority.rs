//! Accepts any value in the HTTP/2 `:authority` header, as etcd does.
//!
//! etcdctl 3.4 sends the whole endpoint URL, and other clients a socket path. The HTTP/2 library here rejects a request
//! whose `:authority` is not a host and port before any handler runs. No response depends on the value, so it is
//! overwritten in the byte stream with a host name of the same length.
//!
//! Both ends cache headers in a size-limited HPACK table. The replacement must not be longer than the client's value,
//! or it would be evicted while the client still refers to it: see [`letter`].

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::stream::PREFACE;

// RFC 9113, section 6.
const HEADERS: u8 = 1;
const CONTINUATION: u8 = 9;
const PADDED: u8 = 0x8;
const PRIORITY: u8 = 0x20;
const FRAME_HEAD_BYTES: usize = 9;
const PRIORITY_BYTES: usize = 5;

/// The index of `:authority` in HPACK's static table (RFC 7541, appendix A).
const AUTHORITY: u8 = 1;
/// The byte of a host that `left` bytes are left of.
///
/// In Huffman's code that is an X, which fills a byte, and at the end `!` with padding, which fill two: a byte less
/// than the text takes, as no host comes out shorter.
fn letter(is_coded: bool, left: usize) -> u8 {
    match left {
        _ if !is_coded => b'X',
        1 => 0x3f,
        2 => 0xfe,
        _ => 0xfc,
    }
}

/// A connection whose `:authority` headers are overwritten.
pub(super) struct AnyAuthority<S> {
    stream: S,
    frames: Frames,
}

impl<S> AnyAuthority<S> {
    pub(super) fn new(stream: S) -> Self {
        Self { stream, frames: Frames::default() }
    }
}

/// The parser's position in a connection's frames.
#[derive(Default)]
struct Frames {
    /// Bytes of the preface read so far.
    preface: usize,
    is_http1: bool,
    /// Bytes of the frame header read so far, and the header.
    read: usize,
    head: [u8; FRAME_HEAD_BYTES],
    /// Bytes left in the frame.
    left: usize,
    has_fields: bool,
    /// What comes before the fields, and after them.
    is_padded: bool,
    priority: usize,
    padding: usize,
    /// A header block may continue in the next frame.
    field: Field,
}

impl Frames {
    /// Parses the next bytes, rewriting them in place.
    fn pass(&mut self, mut bytes: &mut [u8]) {
        while !self.is_http1 && !bytes.is_empty() {
            let taken = match self.left {
                0 => {
                    self.outside(bytes[0]);
                    1
                }
                left if !self.has_fields => {
                    let taken = left.min(bytes.len());
                    self.left -= taken;
                    taken
                }
                _ => {
                    self.within(&mut bytes[0]);
                    1
                }
            };
            bytes = &mut bytes[taken..];
        }
    }

    fn outside(&mut self, byte: u8) {
        if let Some(expected) = PREFACE.get(self.preface) {
            self.preface += 1;
            self.is_http1 = byte != *expected;
            return;
        }
        self.head[self.read] = byte;
        self.read = (self.read + 1) % FRAME_HEAD_BYTES;
        if self.read == 0 {
            let [a, b, c, kind, flags, ..] = self.head;
            self.left = u32::from_be_bytes([0, a, b, c]) as usize;
            self.has_fields = matches!(kind, HEADERS | CONTINUATION);
            self.is_padded = kind == HEADERS && flags & PADDED != 0;
            self.priority = if kind == HEADERS && flags & PRIORITY != 0 { PRIORITY_BYTES } else { 0 };
            self.padding = 0;
            if kind == HEADERS {
                self.field = Field::Begin;
            }
        }
    }

    fn within(&mut self, byte: &mut u8) {
        self.left -= 1;
        if self.is_padded {
            self.is_padded = false;
            self.padding = usize::from(*byte);
        } else if self.priority > 0 {
            self.priority -= 1;
        } else if self.left >= self.padding {
            self.field = self.field.step(byte);
        }
    }
}

/// The position in a header block (RFC 7541, section 6).
#[derive(Clone, Copy, Debug, Default)]
enum Field {
    #[default]
    Begin,
    /// In an integer that ends the field: a header index or a table size.
    Number,
    /// In the index of a name other than `:authority`.
    Name,
    /// Before the length of a string literal.
    Length(Text),
    /// In a multi-byte length, after this many bits.
    LongLength {
        text: Text,
        length: usize,
        bits: u32,
        is_coded: bool,
    },
    Text {
        text: Text,
        left: usize,
        is_coded: bool,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Text {
    Name,
    Value,
    Authority,
}

impl Field {
    /// Takes the next byte, and overwrites it if it belongs to an authority.
    fn step(self, byte: &mut u8) -> Field {
        let ends = *byte & 0x80 == 0;
        match self {
            // One of four representations, each with an integer prefix in the low bits that continues if all are set.
            Field::Begin => match *byte {
                0x80.. => number(*byte, 0x7f, Field::Number, Field::Begin),
                0x40.. => literal(*byte, 0x3f),
                0x20.. => number(*byte, 0x1f, Field::Number, Field::Begin),
                _ => literal(*byte, 0x0f),
            },
            Field::Number if ends => Field::Begin,
            Field::Name if ends => Field::Length(Text::Value),
            Field::Number | Field::Name => self,
            Field::Length(text) => {
                // The high bit indicates Huffman coding.
                let is_coded = !ends;
                match usize::from(*byte & 0x7f) {
                    0x7f => Field::LongLength { text, length: 0x7f, bits: 0, is_coded },
                    left => Field::text(text, left, is_coded),
                }
            }
            Field::LongLength { text, length, bits, is_coded } => {
                // The transport rejects longer strings.
                let more = usize::from(*byte & 0x7f).checked_shl(bits).unwrap_or(0);
                let length = length.saturating_add(more);
                match ends {
                    true => Field::text(text, length, is_coded),
                    false => Field::LongLength { text, length, bits: bits + 7, is_coded },
                }
            }
            Field::Text { text, left, is_coded } => {
                if text == Text::Authority {
                    *byte = letter(is_coded, left);
                }
                Field::text(text, left - 1, is_coded)
            }
        }
    }

    fn text(text: Text, left: usize, is_coded: bool) -> Field {
        match (left, text) {
            (0, Text::Name) => Field::Length(Text::Value),
            (0, _) => Field::Begin,
            _ => Field::Text { text, left, is_coded },
        }
    }
}

fn number(byte: u8, mask: u8, goes_on: Field, ends: Field) -> Field {
    if byte & mask == mask { goes_on } else { ends }
}

fn literal(byte: u8, mask: u8) -> Field {
    let next = match byte & mask {
        0 => Text::Name,
        AUTHORITY => Text::Authority,
        _ => Text::Value,
    };
    number(byte, mask, Field::Name, Field::Length(next))
}

impl<S: AsyncRead + Unpin> AsyncRead for AnyAuthority<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        ready!(Pin::new(&mut self.stream).poll_read(cx, buffer))?;
        self.frames.pass(&mut buffer.filled_mut()[before..]);
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for AnyAuthority<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, data: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, data)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        data: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(cx, data)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn frame(kind: u8, flags: u8, payload: &[u8]) -> Vec<u8> {
        let length = u32::try_from(payload.len()).unwrap().to_be_bytes();
        [&length[1..], &[kind, flags, 0, 0, 0, 1], payload].concat()
    }

    /// Checks the output for input that arrives in chunks of any size.
    fn check(frames: &[Vec<u8>], expected: &[Vec<u8>]) {
        let sent = [&PREFACE[..], &frames.concat()].concat();
        let expected = [&PREFACE[..], &expected.concat()].concat();
        for size in 1..=sent.len() {
            let (mut seen, mut place) = (sent.clone(), Frames::default());
            seen.chunks_mut(size).for_each(|piece| place.pass(piece));
            assert_eq!(seen, expected, "in pieces of {size}");
        }
    }

    /// `:method: GET`, `:scheme: http`, `:path: /`, and an authority.
    fn fields(authority: &[u8]) -> Vec<u8> {
        [&[0x82, 0x86, 0x84, 0x41][..], authority].concat()
    }

    #[test]
    fn only_http2_authority_headers_are_rewritten() {
        let plain = fields(b"\x09http://me");
        let hidden = fields(b"\x09XXXXXXXXX");
        // RFC 7541, C.4.1: www.example.com.
        let coded = fields(&[0x8c, 0xf1, 0xe3, 0xc2, 0xe5, 0xf2, 0x3a, 0x6b, 0xa0, 0xab, 0x90, 0xf4, 0xff]);
        // Ten times X, and `!`.
        let coded_hidden = fields(&[&[0x8c][..], &[0xfc; 10], &[0xfe, 0x3f]].concat());
        // A table size update, a literal name and value, an indexed name with a long value, and a high index.
        let value = [b'v'; 300];
        let others =
            [b"\x3f\xe1\x1f\x40\x03abc\x01d\x04\x7f\xad\x01", &value[..], b"\xff\x03\x0f\x10\x01e"].concat();
        let data = frame(0, PADDED, &plain);
        let padded = |fields: &[u8]| {
            frame(
                HEADERS,
                PADDED | PRIORITY,
                &[b"\x0a\0\0\0\0\x10", fields, &fields[3..], &others[..10]].concat(),
            )
        };
        let around = |fields: &[u8]| frame(HEADERS, 4, &[&others, fields, &others].concat());
        let split = |fields: &[u8]| {
            let (begin, end) = fields.split_at(8);
            [frame(HEADERS, 0, begin), frame(CONTINUATION, 0, &[]), frame(CONTINUATION, 4, end)].concat()
        };
        let all = |plain: &[u8], coded: &[u8]| {
            vec![frame(4, 0, &[]), padded(plain), data.clone(), around(plain), around(coded), split(plain)]
        };
        check(&all(&plain, &coded), &all(&hidden, &coded_hidden));
    }

    #[test]
    fn http_1_requests_pass_through_unchanged() {
        let mut request = b"PRI / HTTP/1.1\r\nhost: me\r\n\r\n".to_vec();
        let sent = request.clone();
        Frames::default().pass(&mut request);
        assert_eq!(request, sent);
    }
}
