//! Accepts any `:authority` from gRPC clients on a Unix socket.
//!
//! Most device plugins and other gRPC clients send the path of the socket as the authority. The `h2` crate resets such
//! a request before a service sees it, so the header is replaced on the way in. HPACK has state that spans requests,
//! so each header block is decoded, and passed on as literals.

use std::io::{self, ErrorKind};
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::{Bytes, BytesMut};
use loona_hpack::encoder::encode_integer;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::UnixStream;
use tokio_util::codec::{Decoder, FramedRead};
use tokio_util::io::StreamReader;

pub(crate) const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
pub(crate) const HEADERS: u8 = 1;
const CONTINUATION: u8 = 9;
pub(crate) const END_STREAM: u8 = 0x1;
pub(crate) const END_HEADERS: u8 = 0x4;
const PADDED: u8 = 0x8;
const PRIORITY: u8 = 0x20;
const FRAME_HEADER_BYTES: usize = 9;
const PRIORITY_BYTES: usize = 5;

/// The defaults of HTTP/2, which the servers do not raise.
const PAYLOAD_BYTES_MAX: usize = 16 << 10;
const TABLE_BYTES_MAX: usize = 4 << 10;
/// Limit on a header block, before and after decoding.
const BLOCK_BYTES_MAX: usize = 64 << 10;

/// The server's end of an HTTP/2 connection on which every request has the authority `localhost`.
pub struct AnyAuthority(StreamReader<FramedRead<UnixStream, Rewriter>, Bytes>);

impl AnyAuthority {
    /// Wraps a connection from which nothing has been read.
    pub fn new(stream: UnixStream) -> Self {
        Self(StreamReader::new(FramedRead::new(stream, Rewriter::new())))
    }

    fn socket(&mut self) -> Pin<&mut UnixStream> {
        Pin::new(self.0.get_mut().get_mut())
    }
}

impl AsyncRead for AnyAuthority {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(cx, buf)
    }
}

impl AsyncWrite for AnyAuthority {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        self.socket().poll_write(cx, buf)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.socket().poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.socket().poll_shutdown(cx)
    }
}

impl tonic::transport::server::Connected for AnyAuthority {
    type ConnectInfo = ();

    fn connect_info(&self) {}
}

/// A header block whose last frame has not arrived.
struct Block {
    stream: u32,
    /// `END_STREAM` or 0.
    end_stream: u8,
    encoded: Vec<u8>,
}

struct Rewriter {
    preface_seen: bool,
    hpack: loona_hpack::Decoder<'static>,
    unfinished: Option<Block>,
}

impl Rewriter {
    fn new() -> Self {
        let mut hpack = loona_hpack::Decoder::new();
        hpack.set_max_allowed_table_size(TABLE_BYTES_MAX);
        Self { preface_seen: false, hpack, unfinished: None }
    }

    /// The frames that replace a complete block.
    fn rewrite(&mut self, block: &Block) -> io::Result<Bytes> {
        let mut literals = Vec::new();
        let decoded = self.hpack.decode_with_cb(&block.encoded, |name, value| {
            if literals.len() > BLOCK_BYTES_MAX {
                return;
            }
            literals.push(0);
            for text in [&*name, if *name == *b":authority" { b"localhost" } else { &*value }] {
                literals.extend(encode_integer(text.len(), 7));
                literals.extend(text);
            }
        });
        decoded.map_err(|error| io::Error::new(ErrorKind::InvalidData, error))?;
        if literals.len() > BLOCK_BYTES_MAX {
            return Err(invalid("the header block is too large"));
        }
        let (mut frames, mut rest) = (Vec::new(), &literals[..]);
        let (mut kind, mut flags) = (HEADERS, block.end_stream);
        while rest.len() > PAYLOAD_BYTES_MAX {
            frames.extend(frame(kind, flags, block.stream, &rest[..PAYLOAD_BYTES_MAX]));
            (kind, flags, rest) = (CONTINUATION, 0, &rest[PAYLOAD_BYTES_MAX..]);
        }
        frames.extend(frame(kind, flags | END_HEADERS, block.stream, rest));
        Ok(frames.into())
    }
}

impl Decoder for Rewriter {
    type Item = Bytes;
    type Error = io::Error;

    fn decode(&mut self, input: &mut BytesMut) -> io::Result<Option<Bytes>> {
        if !self.preface_seen {
            self.preface_seen = input.len() >= PREFACE.len();
            return Ok(self.preface_seen.then(|| input.split_to(PREFACE.len()).freeze()));
        }
        while let Some(&[l0, l1, l2, kind, flags, s0, s1, s2, s3]) = input.first_chunk::<FRAME_HEADER_BYTES>()
        {
            let length = u32::from_be_bytes([0, l0, l1, l2]) as usize;
            let stream = u32::from_be_bytes([s0, s1, s2, s3]);
            if length > PAYLOAD_BYTES_MAX {
                return Err(invalid("the frame is too large"));
            }
            if input.len() < FRAME_HEADER_BYTES + length {
                break;
            }
            let whole = input.split_to(FRAME_HEADER_BYTES + length).freeze();
            let payload = &whole[FRAME_HEADER_BYTES..];
            let block = match (kind, self.unfinished.take()) {
                (HEADERS, None) => {
                    let encoded =
                        fragment(flags, payload).ok_or_else(|| invalid("the frame is too short"))?;
                    Block { stream, end_stream: flags & END_STREAM, encoded: encoded.to_vec() }
                }
                (CONTINUATION, Some(mut block)) if block.stream == stream => {
                    block.encoded.extend(payload);
                    block
                }
                (_, Some(_)) => return Err(invalid("a header block is interrupted")),
                (_, None) => return Ok(Some(whole)),
            };
            if block.encoded.len() > BLOCK_BYTES_MAX {
                return Err(invalid("the header block is too large"));
            }
            if flags & END_HEADERS != 0 {
                return self.rewrite(&block).map(Some);
            }
            self.unfinished = Some(block);
        }
        Ok(None)
    }
}

/// The payload of a HEADERS frame without padding and priority.
fn fragment(flags: u8, mut payload: &[u8]) -> Option<&[u8]> {
    if flags & PADDED != 0 {
        let (padding, rest) = payload.split_first()?;
        payload = &rest[..rest.len().checked_sub(usize::from(*padding))?];
    }
    payload.get(if flags & PRIORITY == 0 { 0 } else { PRIORITY_BYTES }..)
}

pub(crate) fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    [&(payload.len() as u32).to_be_bytes()[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
}

fn invalid(why: &'static str) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, why)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What the server reads when the frames arrive byte by byte.
    fn rewritten(frames: &[Vec<u8>]) -> io::Result<Vec<u8>> {
        let (mut rewriter, mut input, mut output) = (Rewriter::new(), BytesMut::new(), Vec::new());
        for byte in PREFACE.iter().chain(frames.iter().flatten()) {
            input.extend([byte]);
            output.extend(rewriter.decode(&mut input)?.into_iter().flatten());
        }
        Ok(output.strip_prefix(PREFACE).unwrap().to_vec())
    }

    const LOCALHOST: &[u8] = b"\x00\x0a:authority\x09localhost";

    #[test]
    fn an_authority_from_the_dynamic_table_is_replaced_too() {
        // The Huffman-coded authority of RFC 7541, C.4.1, and a reference to it.
        let first = b"\x41\x8c\xf1\xe3\xc2\xe5\xf2\x3a\x6b\xa0\xab\x90\xf4\xff";
        let data = frame(0, END_STREAM, 1, b"body");
        let sent =
            [frame(HEADERS, END_HEADERS, 1, first), data.clone(), frame(HEADERS, END_HEADERS, 3, b"\xbe")];
        let read =
            [frame(HEADERS, END_HEADERS, 1, LOCALHOST), data, frame(HEADERS, END_HEADERS, 3, LOCALHOST)];
        assert_eq!(rewritten(&sent).unwrap(), read.concat());
    }

    #[test]
    fn a_padded_block_in_two_frames_is_joined() {
        let sent = [
            frame(HEADERS, END_STREAM | PADDED | PRIORITY, 1, b"\x02prio.\x41\x02/pp"),
            frame(CONTINUATION, END_HEADERS, 1, b"s"),
        ];
        assert_eq!(rewritten(&sent).unwrap(), frame(HEADERS, END_STREAM | END_HEADERS, 1, LOCALHOST));
    }

    #[test]
    fn a_block_that_outgrows_a_frame_is_continued() {
        // One byte stands for `:method: GET`.
        let literals = b"\x00\x07:method\x03GET".repeat(2000);
        let (head, tail) = literals.split_at(PAYLOAD_BYTES_MAX);
        let read = [frame(HEADERS, END_STREAM, 1, head), frame(CONTINUATION, END_HEADERS, 1, tail)];
        assert_eq!(
            rewritten(&[frame(HEADERS, END_STREAM | END_HEADERS, 1, &[0x82; 2000])]).unwrap(),
            read.concat()
        );
    }

    #[test]
    fn malformed_and_oversized_input_ends_the_connection() {
        let full = frame(CONTINUATION, 0, 1, &[0x82; PAYLOAD_BYTES_MAX]);
        for frames in [
            vec![frame(0, 0, 1, &[0; PAYLOAD_BYTES_MAX + 1])],
            vec![frame(HEADERS, END_HEADERS | PADDED, 1, b"\x05x")],
            vec![frame(HEADERS, END_HEADERS, 1, b"\xbe")],
            vec![frame(HEADERS, END_HEADERS, 1, &[0x82; PAYLOAD_BYTES_MAX])],
            vec![frame(HEADERS, 0, 1, b"\x82"), frame(CONTINUATION, END_HEADERS, 3, b"")],
            vec![frame(HEADERS, 0, 1, b"\x82"), full.repeat(4)],
        ] {
            assert_eq!(rewritten(&frames).unwrap_err().kind(), ErrorKind::InvalidData);
        }
    }
}
