//! zstd decompression of multi-frame streams, including skippable frames (as in zstd:chunked).

use std::io::{BufRead, Error, ErrorKind, Read, Result};
use std::sync::atomic::{AtomicUsize, Ordering};

use zstd::zstd_safe::{DCtx, DParameter, InBuffer, OutBuffer, get_error_name};

/// Limit on the decoder's window: 128 MiB, as in the `zstd` tool.
const WINDOW_LOG_MAX: u32 = 27;
/// What a server with a few pods needs for itself.
const NODE_BYTES: u64 = 48 << 20;
/// The largest window of zstd's ordinary levels, and the decoder's other buffers. Every node tries such a layer.
const DECODER_BYTES_MIN: u64 = 9 << 20;

static DECODER_BYTES_MAX: AtomicUsize = AtomicUsize::new(usize::MAX);

/// Makes this process refuse a zstd layer whose window does not fit in this much memory, since the kernel would otherwise
/// kill the process at each attempt.
pub fn limit_zstd_windows(memory_bytes: u64) {
    let bytes = memory_bytes.saturating_sub(NODE_BYTES).max(DECODER_BYTES_MIN);
    DECODER_BYTES_MAX.store(usize::try_from(bytes).unwrap_or(usize::MAX), Ordering::Relaxed);
}

/// Decompresses a sequence of zstd frames.
pub(super) struct Frames<R> {
    source: R,
    decoder: DCtx<'static>,
    is_in_frame: bool,
    /// The output of the current frame. A window takes memory only as it fills.
    frame_bytes: usize,
    decoder_bytes_max: usize,
}

impl<R: BufRead> Frames<R> {
    pub(super) fn new(source: R) -> Result<Self> {
        let mut decoder = DCtx::try_create().ok_or(ErrorKind::OutOfMemory)?;
        decoder.set_parameter(DParameter::WindowLogMax(WINDOW_LOG_MAX)).map_err(error_of)?;
        let decoder_bytes_max = DECODER_BYTES_MAX.load(Ordering::Relaxed);
        Ok(Self { source, decoder, is_in_frame: false, frame_bytes: 0, decoder_bytes_max })
    }

    fn check_memory(&self) -> Result<()> {
        if self.frame_bytes.min(self.decoder.sizeof()) <= self.decoder_bytes_max {
            return Ok(());
        }
        let window = self.decoder.sizeof() >> 20;
        let message = format!(
            "the layer's zstd window of {window} MiB does not fit in this node's memory; compress it with a smaller window"
        );
        Err(Error::other(message))
    }
}

fn error_of(code: usize) -> Error {
    Error::other(get_error_name(code))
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
            let is_at_end = input.is_empty();
            let (mut input, mut output) = (InBuffer::around(input), OutBuffer::around(&mut *buffer));
            let remaining = self.decoder.decompress_stream(&mut output, &mut input).map_err(error_of)?;
            let (read, written) = (input.pos(), output.pos());
            self.source.consume(read);
            self.is_in_frame = remaining > 0;
            self.frame_bytes = if self.is_in_frame { self.frame_bytes.saturating_add(written) } else { 0 };
            self.check_memory()?;
            if written > 0 {
                return Ok(written);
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

    #[test]
    fn a_frame_is_refused_only_if_it_fills_a_window_beyond_the_memory_limit() {
        let decode = |window_log, mebibytes: u64| {
            let mut encoder = zstd::Encoder::new(Vec::new(), 1).unwrap();
            encoder.window_log(window_log).unwrap();
            std::io::copy(&mut std::io::repeat(7).take(mebibytes << 20), &mut encoder).unwrap();
            let stream = encoder.finish().unwrap();
            let mut frames = Frames { decoder_bytes_max: 9 << 20, ..Frames::new(stream.as_slice()).unwrap() };
            std::io::copy(&mut frames, &mut std::io::sink()).map_err(|error| error.to_string())
        };
        assert_eq!([decode(23, 12), decode(27, 8)], [Ok(12 << 20), Ok(8 << 20)]);
        assert!(decode(27, 12).unwrap_err().contains("window of 128 MiB does not fit"));
    }
}
