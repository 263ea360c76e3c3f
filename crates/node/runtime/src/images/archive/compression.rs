//! The compressions of a whole archive: those of layers, and bzip2 and LZ4, which k3s reads in its `images` directory.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read};
use std::os::unix::fs::FileExt;
use std::path::Path;

use bzip2::bufread::MultiBzDecoder;
use lz4_flex::frame::FrameDecoder;

use crate::images::pipeline::{decompress, is_compressed};
use isopod_shim::error::{Context, Error};

/// The content of an archive; `None` if it is not compressed.
pub(super) fn decompressed<'a>(file: &'a File, path: &Path) -> Result<Option<Box<dyn Read + 'a>>, Error> {
    let what = || format!("read {}", path.display());
    let mut start = [0; 10];
    file.read_at(&mut start, 0).what(what)?;
    match start {
        // With the magic of the first block, since a tar file starts with a name.
        [b'B', b'Z', b'h', b'1'..=b'9', 0x31, 0x41, 0x59, 0x26, 0x53, 0x59] => {
            Ok(Some(Box::new(MultiBzDecoder::new(BufReader::new(file)))))
        }
        [0x04, 0x22, 0x4d, 0x18, ..] | [0x02, 0x21, 0x4c, 0x18, ..] => {
            Ok(Some(Box::new(Lz4Frames(FrameDecoder::new(BufReader::new(file))))))
        }
        // Neither containerd nor k3s reads it.
        [0xfd, b'7', b'z', b'X', b'Z', 0, ..] => Err(Error::Invalid(format!(
            "{} is compressed with xz: only gzip, zstd, bzip2 and LZ4 are read",
            path.display()
        ))),
        _ if is_compressed(file).what(what)? => Ok(Some(decompress(file)?)),
        _ => Ok(None),
    }
}

/// Goes on after the end of a frame, at which the decoder stops.
struct Lz4Frames<'a>(FrameDecoder<BufReader<&'a File>>);

impl Read for Lz4Frames<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            let length = self.0.read(buffer)?;
            if length > 0 || buffer.is_empty() || self.0.get_mut().fill_buf()?.is_empty() {
                return Ok(length);
            }
        }
    }
}
