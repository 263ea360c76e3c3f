//! Fuzz target for the repair of HTTP messages. See fuzz/README.md.

use std::io;
use std::pin::Pin;
use std::slice::Chunks;
use std::task::{Context, Poll};

use futures::FutureExt;
use isopod_fuzzing::Target;
use tokio::io::{AsyncRead, AsyncReadExt, ReadBuf};

use crate::{Dialect, Tolerant};

/// All fuzz targets of this crate.
pub const TARGETS: &[Target] = &[("repairs", repairs, seeds)];

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
/// The size of the reader's buffer, and so of the largest piece.
const BUFFER_BYTES: usize = 4096;

/// Input that arrives a piece at a time.
struct Pieces<'a>(Chunks<'a, u8>);

impl AsyncRead for Pieces<'_> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        buffer.put_slice(self.0.next().unwrap_or_default());
        Poll::Ready(Ok(()))
    }
}

/// What hyper gets, unless the stream ends the connection.
fn output(mut stream: Tolerant<Pieces<'_>>) -> Option<Vec<u8>> {
    let (mut output, mut buffer) = (Vec::new(), [0; BUFFER_BYTES]);
    loop {
        match stream.read(&mut buffer).now_or_never().expect("the input is ready").ok()? {
            0 => return Some(output),
            count => output.extend(&buffer[..count]),
        }
    }
}

/// The lines that could decide the length of a message.
fn framing_lines(message: &[u8]) -> Vec<Vec<u8>> {
    let lines = message.split(|byte| *byte == b'\n').map(<[u8]>::to_ascii_lowercase);
    lines
        .filter(|line| line.starts_with(b"content-length:") || line.starts_with(b"transfer-encoding:"))
        .collect()
}

/// Reads the input as requests in both dialects, as a response, and as the frames of HTTP/2.
fn repairs(data: &[u8]) {
    let Some((piece, input)) = data.split_first() else { return };
    let piece = usize::from(*piece) + 1;
    if !input.starts_with(PREFACE) {
        let pieces = || Pieces(input.chunks(piece));
        let sent = framing_lines(input);
        for stream in [
            Tolerant::server(pieces(), Dialect::Go, 64),
            Tolerant::server(pieces(), Dialect::Nginx, BUFFER_BYTES),
            Tolerant::response(pieces(), BUFFER_BYTES),
        ] {
            let output = output(stream).expect("hyper refuses invalid HTTP/1 itself");
            assert!(
                framing_lines(&output).iter().all(|line| sent.contains(line)),
                "{}",
                input.escape_ascii()
            );
        }
    }
    let frames = [PREFACE, input].concat();
    let read = |piece| output(Tolerant::server(Pieces(frames.chunks(piece)), Dialect::Go, usize::MAX));
    assert_eq!(read(piece), read(BUFFER_BYTES), "{}", input.escape_ascii());
}

fn seeds() -> Vec<Vec<u8>> {
    let seeds: [&[u8]; 5] = [
        b"\x00GET  /a?b>\"c\" HTTP/1.2\nHost: a\nb@: 1\nc\n\nPUT / HTTP/1.1\r\nContent-Length: 2\r\n\r\nab",
        b"\x06PUT /` HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n2;a\r\nab\r\n0\r\nb: 1\r\n\r\nCONNECT a:1 HTTP/1.1\n\n",
        b"\xffHTTP/1.1 100\n\nHTTP/1.2  200\x01\r\nTransfer-Encoding: identity\r\nContent-Length: 1\r\na: \x01\r\n\r\nb",
        // A path that enters the table, and a request that refers to it.
        b"\x02\0\0\x06\x01\x05\0\0\0\x01\x82\x87\x44\x02/<\0\0\x03\x01\x05\0\0\0\x03\x82\x87\xbe",
        // Padding, a priority, and a path in the Huffman code that a second frame continues.
        b"\x00\0\0\x0a\x01\x28\0\0\0\x01\x01\0\0\0\0\x10\x04\x83\x63\0\0\0\x02\x09\x04\0\0\0\x01\xff\xe7",
    ];
    seeds.map(<[u8]>::to_vec).into()
}

#[cfg(test)]
mod tests {
    #[test]
    fn fuzzed_repairs_add_no_framing_and_do_not_depend_on_packets() {
        isopod_fuzzing::run_mutations(super::TARGETS, "repairs", 20_000);
    }
}
