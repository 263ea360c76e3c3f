//! The sending side of a stream of trees.

use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::FileExt;

use crate::copy::content::{self, CHUNK_BYTES};
use crate::copy::records::Encoder;

use crate::transfer::capture::Capture;
use crate::transfer::listing::{Item, Listing};
use crate::transfer::{CHANGED, FAILED, GONE, OK, REASON_BYTES_MAX, at};

/// A run of zeros is left out in blocks of this size, and so becomes a hole.
pub(crate) const BLOCK_BYTES: usize = 4096;

/// Writes trees to a stream, which should be buffered.
pub struct Sender<W>(Encoder<W>);

/// On which side a file failed.
enum Failure {
    Read(io::Error),
    Write(io::Error),
}

impl<W: Write> Sender<W> {
    /// Begins a stream.
    pub fn new(to: W) -> Self {
        Self(Encoder(to))
    }

    /// Sends a tree. If a file cannot be read, the receiver gets the error too, and the stream is over.
    pub fn tree(&mut self, capture: &Capture) -> io::Result<()> {
        self.listing(&capture.listing)?;
        let mut is_consistent = capture.is_consistent;
        let mut source = capture.source();
        let mut buffer = vec![0; CHUNK_BYTES as usize];
        for item in capture.listing.items().filter(|item| item.is_sent) {
            let sent = source.open(&item).map_err(Failure::Read).and_then(|file| {
                let Some(file) = file else { return Ok((GONE, false)) };
                self.file(&file, &item, &mut buffer)?;
                Ok((OK, source.is_as_listed(&file, &item).map_err(Failure::Read)?))
            });
            match sent {
                Ok((status, is_as_listed)) => {
                    is_consistent &= is_as_listed;
                    self.end_file_with(status)?;
                }
                Err(Failure::Write(error)) => return Err(error),
                Err(Failure::Read(error)) => {
                    let error = at(&item.entry.path)(error);
                    self.0.end_content()?;
                    self.failure(&error.to_string())?;
                    return Err(error);
                }
            }
        }
        self.end_tree(is_consistent)
    }

    /// Sends what a file has of its listed size. The receiver reads a missing rest as zeros.
    fn file(&mut self, file: &File, item: &Item, buffer: &mut [u8]) -> Result<(), Failure> {
        let mut unwritten = None;
        let mut send = |range: std::ops::Range<u64>| {
            let mut offset = range.start;
            while offset < range.end {
                let length = file.read_at(&mut buffer[..(range.end - offset) as usize], offset)?;
                if length == 0 {
                    return Err(io::ErrorKind::UnexpectedEof.into());
                }
                let written = self.0.piece(offset, &buffer[..length]);
                written.map_err(|error| unwritten.insert(error).kind())?;
                offset += length as u64;
            }
            Ok(())
        };
        let read = match item.size() {
            // Not worth the search for holes.
            size if size <= BLOCK_BYTES as u64 => send(0..size),
            size => content::chunks(file, size, &mut send),
        };
        match (unwritten, read) {
            (Some(error), _) => Err(Failure::Write(error)),
            // The file has shrunk.
            (None, Err(error)) if is_past_end(&error) => Ok(()),
            (None, read) => read.map_err(Failure::Read),
        }
    }

    /// Tells the receiver why the next tree does not come.
    pub fn failure(&mut self, reason: &str) -> io::Result<()> {
        self.0.0.write_all(&[FAILED])?;
        self.0.bytes(&reason.as_bytes()[..reason.len().min(REASON_BYTES_MAX)])?;
        self.0.0.flush()
    }

    /// Begins a tree whose contents the caller has. For each item that is sent, its [data](Self::data) and
    /// [end](Self::end_file) must follow, and then [the tree's](Self::end_tree).
    pub fn listing(&mut self, listing: &Listing) -> io::Result<()> {
        self.0.0.write_all(&[OK])?;
        listing.write(&mut self.0.0)
    }

    /// Sends a part of a file, without the blocks that have only zeros.
    pub fn data(&mut self, mut offset: u64, mut data: &[u8]) -> io::Result<()> {
        while !data.is_empty() {
            let first = (BLOCK_BYTES - offset as usize % BLOCK_BYTES).min(data.len());
            let (is_hole, limit) = (is_zero(&data[..first]), data.len().min(CHUNK_BYTES as usize));
            let alike = data[first..limit].chunks(BLOCK_BYTES).take_while(|block| is_zero(block) == is_hole);
            let (run, rest) = data.split_at(first + alike.map(<[u8]>::len).sum::<usize>());
            if !is_hole {
                self.0.piece(offset, run)?;
            }
            (offset, data) = (offset + run.len() as u64, rest);
        }
        Ok(())
    }

    /// Follows the last data of a file.
    pub fn end_file(&mut self) -> io::Result<()> {
        self.end_file_with(OK)
    }

    fn end_file_with(&mut self, status: u8) -> io::Result<()> {
        self.0.end_content()?;
        self.0.0.write_all(&[status])
    }

    /// Follows the last file of a tree.
    pub fn end_tree(&mut self, is_consistent: bool) -> io::Result<()> {
        self.0.0.write_all(&[if is_consistent { OK } else { CHANGED }])?;
        self.0.0.flush()
    }
}

pub(crate) fn is_zero(block: &[u8]) -> bool {
    static ZEROS: [u8; BLOCK_BYTES] = [0; BLOCK_BYTES];
    block == &ZEROS[..block.len()]
}

pub(crate) fn is_past_end(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::UnexpectedEof
        || rustix::io::Errno::from_io_error(error) == Some(rustix::io::Errno::NXIO)
}
