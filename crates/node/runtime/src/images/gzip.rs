//! gzip decompression of streams with several members, which may be padded with zeros, as bsdtar does in a pipe.

use std::io::{BufRead, BufReader, Read, Result};

use flate2::bufread::GzDecoder;

/// The buffer for the compressed stream, as in `flate2::read`.
const BUFFER_BYTES: usize = 32 * 1024;

/// Decompresses a sequence of gzip members.
pub(super) struct Members<R>(Option<GzDecoder<BufReader<R>>>);

impl<R: Read> Members<R> {
    pub(super) fn new(source: R) -> Self {
        Self(Some(GzDecoder::new(BufReader::with_capacity(BUFFER_BYTES, source))))
    }
}

impl<R: Read> Read for Members<R> {
    fn read(&mut self, buffer: &mut [u8]) -> Result<usize> {
        while let Some(member) = &mut self.0 {
            let n = member.read(buffer)?;
            if n > 0 || buffer.is_empty() {
                return Ok(n);
            }
            let has_more = member.get_mut().fill_buf()?.first().is_some_and(|byte| *byte != 0);
            self.0 = self.0.take().filter(|_| has_more).map(|member| GzDecoder::new(member.into_inner()));
        }
        Ok(0)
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
}
