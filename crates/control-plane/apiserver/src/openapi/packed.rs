//! Precompressed fragments that are reused in many documents.
//!
//! A fragment is a self-contained, byte-aligned DEFLATE stream (RFC 1951) without a final block. Concatenated between a
//! header and a checksum, fragments form a valid gzip stream. For clients that do not accept gzip they are decompressed
//! chunk by chunk.

use std::io::{Read as _, Write as _};
use std::sync::Arc;

use bytes::buf::Reader;
use bytes::{Buf as _, Bytes};
use flate2::Crc;
use flate2::bufread::DeflateDecoder;
use flate2::write::DeflateEncoder;

use crate::limits;

/// A higher level than for other responses, since pieces are compressed once and cached.
const LEVEL: flate2::Compression = flate2::Compression::new(4);

/// A compressed piece.
#[derive(Debug)]
pub(super) struct Packed {
    bytes: Bytes,
    /// The checksum and length of the uncompressed text.
    crc: Crc,
    len: usize,
}

/// Compresses pieces in sequence. The compressor's state is much larger than most pieces, so it is created lazily and
/// reused.
#[derive(Default)]
pub(super) struct Packer {
    encoder: Option<DeflateEncoder<Vec<u8>>>,
    crc: Crc,
    len: usize,
}

impl Packer {
    /// Adds to the piece.
    pub(super) fn write(&mut self, text: &[u8]) {
        let encoder = self.encoder.get_or_insert_with(|| DeflateEncoder::new(Vec::new(), LEVEL));
        encoder.write_all(text).expect("memory takes every byte");
        self.crc.update(text);
        self.len += text.len();
    }

    /// Whether nothing has been added yet.
    pub(super) fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Finishes the current piece and starts a new one.
    pub(super) fn take(&mut self) -> Packed {
        let mut bytes = Vec::new();
        if let Some(encoder) = &mut self.encoder {
            // The encoder's final block goes to the discarded buffer.
            encoder.flush().expect("memory takes every byte");
            bytes = std::mem::take(encoder.get_mut());
            encoder.reset(Vec::new()).expect("memory takes every byte");
        }
        let crc = std::mem::take(&mut self.crc);
        Packed { bytes: bytes.into_boxed_slice().into(), crc, len: std::mem::take(&mut self.len) }
    }
}

impl Packed {
    /// The uncompressed length.
    pub(super) fn len(&self) -> usize {
        self.len
    }
}

/// A part of a document.
#[derive(Debug)]
enum Piece {
    Text(Vec<u8>),
    Packed(Arc<Packed>),
}

/// A document as a sequence of pieces.
#[derive(Debug, Default)]
pub(super) struct Pieces(Vec<Piece>);

impl Pieces {
    /// Adds short, uncompressed text that is specific to this document.
    pub(super) fn text(&mut self, text: impl Into<Vec<u8>>) {
        self.0.push(Piece::Text(text.into()));
    }

    pub(super) fn packed(&mut self, piece: &Arc<Packed>) {
        self.0.push(Piece::Packed(Arc::clone(piece)));
    }

    /// The whole document, compressed.
    pub(super) fn gzip(&self) -> Bytes {
        let mut out = vec![0x1f, 0x8b, 8, 0, 0, 0, 0, 0, 0, 0xff];
        let mut whole = Crc::new();
        for piece in &self.0 {
            match piece {
                Piece::Text(text) => {
                    // Deflate stored blocks, each preceded by its length and the length's complement.
                    for chunk in text.chunks(usize::from(u16::MAX)) {
                        let length = chunk.len() as u16;
                        out.push(0);
                        out.extend(length.to_le_bytes());
                        out.extend((!length).to_le_bytes());
                        out.extend_from_slice(chunk);
                    }
                    whole.update(text);
                }
                Piece::Packed(piece) => {
                    out.extend_from_slice(&piece.bytes);
                    whole.combine(&piece.crc);
                }
            }
        }
        // An empty last block.
        out.extend([3, 0]);
        out.extend(whole.sum().to_le_bytes());
        out.extend(whole.amount().to_le_bytes());
        out.into()
    }

    /// The whole document, uncompressed, in chunks.
    pub(super) fn plain(self) -> Plain {
        Plain { pieces: self.0.into_iter(), open: None }
    }
}

/// Unpacks pieces one after the other.
pub(super) struct Plain {
    pieces: std::vec::IntoIter<Piece>,
    open: Option<(DeflateDecoder<Reader<Bytes>>, usize)>,
}

impl Iterator for Plain {
    type Item = Bytes;

    fn next(&mut self) -> Option<Bytes> {
        loop {
            if let Some((decoder, left)) = self.open.as_mut().filter(|(_, left)| *left > 0) {
                let mut chunk = vec![0; (*left).min(limits::RESPONSE_CHUNK_BYTES)];
                decoder.read_exact(&mut chunk).expect("it was packed here");
                *left -= chunk.len();
                return Some(chunk.into());
            }
            match self.pieces.next()? {
                Piece::Text(text) if text.is_empty() => {}
                Piece::Text(text) => return Some(text.into()),
                Piece::Packed(piece) => {
                    self.open = Some((DeflateDecoder::new(piece.bytes.clone().reader()), piece.len));
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn compressed_pieces_join_into_one_gzip_member() {
        let long: String = (0..50_000).map(|number| format!("{number},")).collect();
        let mut packer = Packer::default();
        let mut packed = |text: &str| {
            text.as_bytes().chunks(1000).for_each(|chunk| packer.write(chunk));
            Arc::new(packer.take())
        };
        let (other, one) = (packed(""), packed(&long));
        assert!(packed(&long).bytes == one.bytes, "a piece does not refer to those before it");
        let pieces = || {
            let mut pieces = Pieces::default();
            pieces.text("head ");
            [&one, &other, &one].into_iter().for_each(|piece| pieces.packed(piece));
            pieces.text("x".repeat(70_000));
            pieces.text("");
            pieces.packed(&one);
            pieces
        };
        let want = format!("head {long}{long}{}{long}", "x".repeat(70_000));
        let mut read = String::new();
        let packed = pieces().gzip();
        assert!(packed.len() < want.len() / 2);
        // A single gzip member, because some clients read only the first.
        flate2::read::GzDecoder::new(&*packed).read_to_string(&mut read).unwrap();
        assert!(read == want);
        assert!(pieces().plain().flatten().eq(want.bytes()));
    }
}
