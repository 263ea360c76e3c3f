//! Relays a response body to the client. A close-delimited body is sent with chunked encoding.

use super::answer::Length;
use super::chunks::{Chunks, InvalidChunk};
use std::io::Write;

/// The remainder of a response body.
pub(super) enum Body {
    Bytes(u64),
    Chunked(Chunks),
    /// Close-delimited; holds whether the backend has closed the connection.
    UntilClose(bool),
}

fn push_chunk(output: &mut Vec<u8>, data: &[u8]) {
    let _ = write!(output, "{:x}\r\n", data.len());
    output.extend_from_slice(data);
    output.extend_from_slice(b"\r\n");
}

const LAST_CHUNK: &[u8] = b"0\r\n\r\n";

impl Body {
    pub(super) fn new(length: Length) -> Self {
        match length {
            Length::Bytes(bytes) => Self::Bytes(bytes),
            Length::Chunked => Self::Chunked(Chunks::new()),
            Length::UntilClose => Self::UntilClose(false),
        }
    }

    pub(super) fn is_done(&self) -> bool {
        match self {
            Self::Bytes(left) => *left == 0,
            Self::Chunked(chunks) => chunks.is_done(),
            Self::UntilClose(closed) => *closed,
        }
    }

    /// Moves what belongs to the body from `input` to `output`.
    pub(super) fn take(&mut self, input: &mut Vec<u8>, output: &mut Vec<u8>) -> Result<(), InvalidChunk> {
        match self {
            Self::Bytes(left) => {
                let count = input.len().min(usize::try_from(*left).unwrap_or(usize::MAX));
                *left -= count as u64;
                if output.is_empty() && count == input.len() {
                    std::mem::swap(input, output);
                } else {
                    output.extend_from_slice(&input[..count]);
                    input.drain(..count);
                }
            }
            Self::Chunked(chunks) => {
                let mut rest = &input[..];
                while let Some(data) = chunks.next(&mut rest)? {
                    push_chunk(output, data);
                }
                if chunks.is_done() {
                    output.extend_from_slice(LAST_CHUNK);
                }
                let taken = input.len() - rest.len();
                input.drain(..taken);
            }
            Self::UntilClose(_) => {
                if !input.is_empty() {
                    push_chunk(output, input);
                    input.clear();
                }
            }
        }
        Ok(())
    }

    /// Handles the backend closing the connection. Returns whether that completes the body.
    pub(super) fn end(&mut self, output: &mut Vec<u8>) -> bool {
        let Self::UntilClose(closed) = self else { return false };
        *closed = true;
        output.extend_from_slice(LAST_CHUNK);
        true
    }
}
