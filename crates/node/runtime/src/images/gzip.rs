//! gzip decompression of streams with several members, which may be padded with zeros, as bsdtar does in a pipe.
//!
//! sirocco inflates layers twice as fast as zlib-rs, which `flate2` uses for everything else.

use std::io::{BufRead, Read, Result};
use std::ops::Range;

use sirocco::Format;
use sirocco::inflate::Decoder;

/// The decoder's output, which starts with the 32 KiB that it may refer back to.
const BUFFER_BYTES: usize = 256 << 10;

/// Where the decoder has stopped.
#[derive(Clone, Copy, PartialEq, Eq)]
enum EndOf {
    Input,
    Buffer,
    Member,
}

/// Decompresses a sequence of gzip members. They share the decoder, since eStargz has a member for each file.
pub(super) struct Members<R> {
    source: R,
    decoder: Box<Decoder>,
    buffer: Vec<u8>,
    unread: Range<usize>,
    stop: EndOf,
}

impl<R: BufRead> Members<R> {
    pub(super) fn new(source: R) -> Self {
        let decoder = Box::new(Decoder::new(Format::Gzip));
        Self { source, decoder, buffer: vec![0; BUFFER_BYTES], unread: 0..0, stop: EndOf::Input }
    }
}

impl<R: BufRead> Read for Members<R> {
    fn read(&mut self, to: &mut [u8]) -> Result<usize> {
        while self.unread.is_empty() {
            let input = self.source.fill_buf()?;
            match self.stop {
                EndOf::Member if input.first().is_none_or(|byte| *byte == 0) => return Ok(0),
                EndOf::Buffer => _ = self.decoder.make_room(&mut self.buffer),
                EndOf::Member | EndOf::Input => {}
            }
            let base = self.buffer.as_ptr().addr();
            let progress = self.decoder.decompress(input, &mut self.buffer, input.is_empty())?;
            let start = progress.output.as_ptr().addr() - base;
            self.unread = start..start + progress.output.len();
            self.stop = match (progress.done, progress.full) {
                (true, _) => EndOf::Member,
                (false, true) => EndOf::Buffer,
                (false, false) => EndOf::Input,
            };
            self.source.consume(progress.consumed);
        }
        let length = (&self.buffer[self.unread.clone()]).read(to)?;
        self.unread.start += length;
        Ok(length)
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;

    fn compress(bytes: &[u8]) -> Vec<u8> {
        let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
        encoder.write_all(bytes).unwrap();
        encoder.finish().unwrap()
    }

    #[test]
    fn members_are_concatenated_and_padding_is_ignored() {
        let members = [compress(b"one "), compress(b""), compress(b"two")].concat();
        let read = |stream: &[u8]| std::io::read_to_string(Members::new(stream)).ok();
        assert_eq!(read(&[&members[..], &[0; 500]].concat()).as_deref(), Some("one two"));
        assert_eq!(read(&[&members[..], b"garbage"].concat()), None);
        assert_eq!(read(&members[..members.len() - 1]), None);
    }

    #[test]
    fn large_members_are_decoded_from_input_of_any_size_and_their_checksum_is_verified() {
        let content = (0..60_000_u64).map(|n| format!("{} ", n * n)).collect::<String>();
        let parts = [&content[..BUFFER_BYTES], &content];
        let mut stream = parts.map(|part| compress(part.as_bytes())).concat();
        let read = |stream: &[u8], capacity| {
            std::io::read_to_string(Members::new(std::io::BufReader::with_capacity(capacity, stream))).ok()
        };
        for capacity in [7, 4096, 1 << 20] {
            assert!(read(&stream, capacity) == Some(parts.concat()), "{capacity}");
        }
        let checksum = stream.len() - 8;
        stream[checksum] ^= 1;
        assert_eq!(read(&stream, 4096), None);
    }
}
