//! zstd decompression of multi-frame streams, including skippable frames (as in zstd:chunked).

use std::io::{BufRead, BufReader, Error, Read, Result};

use ruzstd::decoding::errors::{FrameDecoderError, ReadFrameHeaderError};
use ruzstd::decoding::{BlockDecodingStrategy, FrameDecoder};

/// Limit on the decoder's window, as in the `zstd` tool.
const WINDOW_BYTES_MAX: u64 = 128 << 20;

/// Decompresses a sequence of zstd frames.
pub(super) struct Frames<R> {
    source: BufReader<R>,
    decoder: FrameDecoder,
    is_in_frame: bool,
}

impl<R: Read> Frames<R> {
    pub(super) fn new(source: R) -> Self {
        let mut decoder = FrameDecoder::new();
        decoder.set_max_window_size(WINDOW_BYTES_MAX);
        Self { source: BufReader::new(source), decoder, is_in_frame: false }
    }

    /// Advances to the next frame with content. Returns whether there is one.
    fn next_frame(&mut self) -> Result<bool> {
        while !self.source.fill_buf()?.is_empty() {
            match self.decoder.init(&mut self.source) {
                Ok(()) => return Ok(true),
                Err(FrameDecoderError::ReadFrameHeaderError(ReadFrameHeaderError::SkipFrame {
                    length,
                    ..
                })) => {
                    std::io::copy(&mut (&mut self.source).take(length.into()), &mut std::io::sink())?;
                }
                Err(e) => return Err(Error::other(e)),
            }
        }
        Ok(false)
    }
}

impl<R: Read> Read for Frames<R> {
    fn read(&mut self, buffer: &mut [u8]) -> Result<usize> {
        loop {
            if !self.is_in_frame && !self.next_frame()? {
                return Ok(0);
            }
            self.is_in_frame = true;
            while self.decoder.can_collect() == 0 && !self.decoder.is_finished() {
                let one = BlockDecodingStrategy::UptoBlocks(1);
                self.decoder.decode_blocks(&mut self.source, one).map_err(Error::other)?;
            }
            let n = self.decoder.read(buffer)?;
            if n > 0 || buffer.is_empty() {
                return Ok(n);
            }
            self.is_in_frame = false;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ruzstd::encoding::{CompressionLevel, compress_to_vec};

    #[test]
    fn concatenated_and_skippable_frames_are_decoded() {
        let large = vec![7; 1 << 20];
        let frame = |content: &[u8]| compress_to_vec(content, CompressionLevel::Fastest);
        // A skippable frame: magic number, length and content.
        let skipped = [&0x184D_2A50_u32.to_le_bytes()[..], &3_u32.to_le_bytes(), b"abc"].concat();
        let stream =
            [&skipped[..], &frame(b"one "), &frame(b""), &skipped, &frame(&large), &skipped].concat();
        let mut content = Vec::new();
        Frames::new(stream.as_slice()).read_to_end(&mut content).unwrap();
        assert!(content.starts_with(b"one ") && content[4..] == large);
        let cut = &stream[..stream.len() - skipped.len() - 2];
        assert!(Frames::new(cut).read_to_end(&mut content).is_err());
    }
}
