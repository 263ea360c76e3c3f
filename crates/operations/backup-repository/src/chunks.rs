//! Cuts the files of a stream into chunks. A hole becomes blobs of zeros whose names are known, and is never read.

use std::io::{self, Read};
use std::sync::OnceLock;

use isopod_dir_tree::transfer::{Content, Listing, Receiver};
use rustic_cdc::{Rabin64, RollingHash64};
use rustic_core::Id;
use rustic_core::repofile::{Chunker, ConfigFile};

use crate::error::Error;
use crate::keys::hash;

/// The blobs of zeros have the powers of two between these lengths. The second is restic's longest chunk.
const ZEROS_BYTES_MIN: u64 = 64 << 10;
pub(crate) const ZEROS_BYTES_MAX: u64 = 8 << 20;
const ZEROS_LENGTHS: usize = (ZEROS_BYTES_MAX / ZEROS_BYTES_MIN).ilog2() as usize + 1;
/// restic's rolling hash covers 64 bytes.
const WINDOW_BITS: u32 = 6;

/// The name of the blob of so many zeros, as a [`Chunk::Zeros`] has them.
pub(crate) fn zeros_id(bytes: u64) -> Id {
    static IDS: [OnceLock<Id>; ZEROS_LENGTHS] = [const { OnceLock::new() }; ZEROS_LENGTHS];
    *IDS[(bytes / ZEROS_BYTES_MIN).ilog2() as usize].get_or_init(|| hash(&vec![0; bytes as usize]))
}

/// The length of a blob, if it is one of those.
pub(crate) fn zeros_length(id: &Id) -> Option<u64> {
    (0..ZEROS_LENGTHS).map(|shift| ZEROS_BYTES_MIN << shift).find(|bytes| zeros_id(*bytes) == *id)
}

/// A stream of trees that are to be saved. It is unusable after an error.
pub struct Stream {
    receiver: Receiver<Box<dyn Read + Send>>,
    /// Called with the number of bytes that were read.
    progress: Box<dyn Fn(u64) + Send>,
}

impl Stream {
    /// Begins to read a stream, which should be buffered.
    pub fn new(from: impl Read + Send + 'static, progress: impl Fn(u64) + Send + 'static) -> Self {
        let from: Box<dyn Read + Send> = Box::new(from);
        Self { receiver: Receiver::new(from), progress: Box::new(progress) }
    }

    /// Begins the next tree.
    pub fn listing(&mut self) -> io::Result<Listing> {
        self.receiver.listing().map_err(explained)
    }

    /// Ends a tree, and says whether it is consistent.
    pub(crate) fn end_tree(&mut self) -> io::Result<bool> {
        self.receiver.end_tree().map_err(explained)
    }
}

fn explained(error: io::Error) -> io::Error {
    match error.kind() {
        io::ErrorKind::UnexpectedEof => {
            io::Error::new(io::ErrorKind::ConnectionAborted, "the connection was lost")
        }
        _ => error,
    }
}

pub(crate) enum Chunk {
    Data(Vec<u8>),
    Zeros(u64),
}

/// Where the chunks of a repository end.
pub(crate) enum Boundaries {
    /// At the multiples of a length.
    Fixed(usize),
    /// Where the content's rolling hash has none of the bits of `mask`.
    Content { hash: Box<Rabin64>, mask: u64, bytes_min: usize, bytes_max: usize },
}

impl Boundaries {
    pub(crate) fn of(config: &ConfigFile) -> Result<Self, Error> {
        if config.chunker() == Chunker::FixedSize {
            return Ok(Self::Fixed(config.chunk_size().max(1)));
        }
        let polynomial =
            config.poly().map_err(|_| Error::Damaged("its config has no chunker polynomial".to_owned()))?;
        Ok(Self::Content {
            hash: Box::new(Rabin64::new_with_polynom(WINDOW_BITS, &polynomial)),
            mask: (config.chunk_size() as u64).saturating_sub(1),
            bytes_min: config.chunk_min_size().max(1 << WINDOW_BITS),
            bytes_max: config.chunk_max_size().max(1),
        })
    }

    /// The length of the first chunk of the data.
    fn first(&mut self, data: &[u8]) -> usize {
        let Self::Content { hash, mask, bytes_min, .. } = self else { return data.len() };
        let Some((start, rest)) = data.split_at_checked(*bytes_min) else { return data.len() };
        hash.reset_and_prefill_window(&mut start[start.len() - (1 << WINDOW_BITS)..].iter().copied());
        let is_boundary = |byte: &u8| {
            let is_boundary = hash.hash & *mask == 0;
            hash.slide(*byte);
            is_boundary
        };
        start.len() + rest.iter().position(is_boundary).unwrap_or(rest.len())
    }
}

/// The chunks of the stream's next file.
pub(crate) struct FileChunks {
    content: Content,
    bytes: u64,
    /// What was read beyond the last chunk.
    ahead: Vec<u8>,
}

impl FileChunks {
    pub(crate) fn new(bytes: u64) -> Self {
        Self { content: Content::new(bytes), bytes, ahead: Vec::new() }
    }

    /// Fails with `NotFound` if the file has vanished; the stream is then at the next one.
    pub(crate) fn next(
        &mut self,
        stream: &mut Stream,
        boundaries: &mut Boundaries,
    ) -> io::Result<Option<Chunk>> {
        let start = self.content.position();
        let chunk = self.read(&mut stream.receiver, boundaries).map_err(explained);
        (stream.progress)(self.content.position() - start);
        chunk
    }

    fn read(
        &mut self,
        from: &mut Receiver<impl Read>,
        boundaries: &mut Boundaries,
    ) -> io::Result<Option<Chunk>> {
        let (hole, position, mut filled) =
            (self.content.hole(from)?, self.content.position(), self.ahead.len());
        if hole >= ZEROS_BYTES_MIN && filled == 0 {
            let zeros = 1 << hole.min(ZEROS_BYTES_MAX).ilog2();
            self.content.skip(zeros);
            return Ok(Some(Chunk::Zeros(zeros)));
        }
        let room = match boundaries {
            Boundaries::Fixed(bytes) => *bytes as u64 - position % *bytes as u64,
            Boundaries::Content { bytes_max, .. } => (*bytes_max - filled) as u64,
        };
        self.ahead.resize(filled + room.min(self.bytes - position) as usize, 0);
        while filled < self.ahead.len() && self.content.hole(from)? < ZEROS_BYTES_MIN {
            filled += self.content.read(from, &mut self.ahead[filled..])?;
        }
        self.ahead.truncate(filled);
        let data = match boundaries.first(&self.ahead) {
            0 => return Ok(None),
            length if length == filled => std::mem::take(&mut self.ahead),
            length => self.ahead.drain(..length).collect(),
        };
        Ok(Some(Chunk::Data(data)))
    }
}
