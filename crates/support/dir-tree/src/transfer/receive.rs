//! The receiving side of a stream of trees, which may come from anyone.

use std::fs::File;
use std::io::{self, Read};

use crate::copy::invalid;
use crate::copy::records::Decoder;

use crate::transfer::listing::Listing;
use crate::transfer::{CHANGED, FAILED, GONE, OK, REASON_BYTES_MAX};

/// Reads trees from a stream, which should be buffered. After an error other than a [vanished file](Content), the
/// stream is unusable.
pub struct Receiver<R>(Decoder<R>);

/// The state of reading one file's content. It fails with `NotFound` if the file vanished before it was sent.
pub struct Content {
    size: u64,
    position: u64,
    /// The next data and its offset; `None` once there is no more.
    piece: Option<(u64, Vec<u8>)>,
}

impl Content {
    /// The start of a file of this size.
    pub fn new(size: u64) -> Self {
        Self { size, position: 0, piece: Some((0, Vec::new())) }
    }

    /// The length of the hole that comes next, which may be zero.
    pub fn hole(&mut self, from: &mut Receiver<impl Read>) -> io::Result<u64> {
        while self.piece.as_ref().is_some_and(|(start, data)| start + data.len() as u64 <= self.position) {
            self.piece = from.0.piece(self.position..self.size)?;
            if self.piece.is_none() && !from.is_present()? {
                return Err(io::ErrorKind::NotFound.into());
            }
        }
        Ok(self.piece.as_ref().map_or(self.size, |(start, _)| *start).saturating_sub(self.position))
    }

    /// Passes over the start of that [hole](Self::hole).
    pub fn skip(&mut self, bytes: u64) {
        self.position += bytes;
    }

    /// The offset of the next byte.
    pub fn position(&self) -> u64 {
        self.position
    }

    /// Reads like [`Read::read`], with zeros for holes. Once it has returned 0, the stream is at the next file.
    pub fn read(&mut self, from: &mut Receiver<impl Read>, buffer: &mut [u8]) -> io::Result<usize> {
        let hole = self.hole(from)?;
        let length = match &self.piece {
            Some((start, data)) if *start <= self.position => {
                (&data[(self.position - start) as usize..]).read(buffer)?
            }
            _ => {
                let length = hole.min(buffer.len() as u64) as usize;
                buffer[..length].fill(0);
                length
            }
        };
        self.position += length as u64;
        Ok(length)
    }
}

impl<R: Read> Receiver<R> {
    /// Begins to read a stream.
    pub fn new(from: R) -> Self {
        Self(Decoder(from))
    }

    /// Begins a tree. The content of each item that is sent must be read next, and then [the end](Self::end_tree).
    pub fn listing(&mut self) -> io::Result<Listing> {
        self.status(&[OK])?;
        Listing::read(&mut self.0.0)
    }

    /// Writes the next content to an empty file. Returns false if the file vanished before it was sent.
    pub(crate) fn fill(&mut self, file: &File, size: u64, progress: &mut dyn FnMut(u64)) -> io::Result<bool> {
        self.0.content(file, size, &mut |bytes| {
            progress(bytes);
            Ok(())
        })?;
        self.is_present()
    }

    /// Ends a tree, and says whether it is a state that the sender's had at one moment.
    pub fn end_tree(&mut self) -> io::Result<bool> {
        Ok(self.status(&[OK, CHANGED])? == OK)
    }

    fn is_present(&mut self) -> io::Result<bool> {
        Ok(self.status(&[OK, GONE])? == OK)
    }

    fn status(&mut self, expected: &[u8]) -> io::Result<u8> {
        let mut status = [0];
        self.0.0.read_exact(&mut status)?;
        match status {
            [FAILED] => {
                let reason = self.0.bytes(REASON_BYTES_MAX)?;
                Err(io::Error::other(String::from_utf8_lossy(&reason).replace(char::is_control, " ")))
            }
            [status] if expected.contains(&status) => Ok(status),
            _ => Err(invalid("the stream is not a transfer of files")),
        }
    }
}
