//! zstd decompression of multi-frame streams, including skippable frames (as in zstd:chunked).

use std::io::{BufRead, Error, ErrorKind, Read, Result};

use zstd::stream::raw::{DParameter, Decoder, Operation};

/// Limit on the decoder's window: 128 MiB, as in the `zstd` tool.
const WINDOW_LOG_MAX: u32 = 27;

/// Decompresses a sequence of zstd frames.
pub(super) struct Frames<R> {
    source: R,
    decoder: Decoder<'static>,
    is_in_frame: bool,
}

impl<R: BufRead> Frames<R> {
    pub(super) fn new(source: R) -> Result<Self> {
        let mut decoder = Decoder::new()?;
        decoder.set_parameter(DParameter::WindowLogMax(WINDOW_LOG_MAX))?;
        Ok(Self { source, decoder, is_in_frame: false })
    }
}

impl<R: BufRead> Read for Frames<R> {
    fn read(&mut self, buffer: &mut [u8]) -> Result<usize> {
        while !buffer.is_empty() {
            let input = self.source.fill_buf()?;
            match input.first() {
                _ if self.is_in_frame => {}
                None => break,
                Some(0x28 | 0x50..=0x5f) => {}
                // The library also reads the formats from before zstd 0.8, with other code and without the limit.
                Some(_) => return Err(Error::new(ErrorKind::InvalidData, "not a zstd frame")),
            }
            let (is_at_end, status) = (input.is_empty(), self.decoder.run_on_buffers(input, buffer)?);
            self.source.consume(status.bytes_read);
            self.is_in_frame = status.remaining > 0;
            if status.bytes_written > 0 {
                return Ok(status.bytes_written);
            }
            if is_at_end && self.is_in_frame {
                return Err(ErrorKind::UnexpectedEof.into());
            }
        }
        Ok(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn concatenated_and_skippable_frames_are_decoded() {
        let large = vec![7; 1 << 20];
        let frame = |content: &[u8]| zstd::encode_all(content, 1).unwrap();
        // A skippable frame: magic number, length and content.
        let skipped = [&0x184D_2A50_u32.to_le_bytes()[..], &3_u32.to_le_bytes(), b"abc"].concat();
        let stream =
            [&skipped[..], &frame(b"one "), &frame(b""), &skipped, &frame(&large), &skipped].concat();
        let mut content = Vec::new();
        Frames::new(stream.as_slice()).unwrap().read_to_end(&mut content).unwrap();
        assert!(content.starts_with(b"one ") && content[4..] == large);
        let cut = &stream[..stream.len() - skipped.len() - 2];
        assert!(Frames::new(cut).unwrap().read_to_end(&mut content).is_err());
    }

    #[test]
    fn large_windows_and_obsolete_formats_are_refused() {
        let read = |stream: &[u8]| std::io::read_to_string(Frames::new(stream).unwrap()).ok();
        // The magic number, a header with only a window size, and the last block with one raw byte.
        let frame = |window_log: u8| [0x28, 0xb5, 0x2f, 0xfd, 0, (window_log - 10) << 3, 9, 0, 0, b'x'];
        assert_eq!([read(&frame(27)), read(&frame(28))], [Some("x".to_owned()), None]);
        let empty_in_version_7 = [0x27, 0xb5, 0x2f, 0xfd, 0, 0, 0xc0, 0, 0];
        assert_eq!(read(&[&frame(27)[..], &empty_in_version_7].concat()), None);
    }
}
