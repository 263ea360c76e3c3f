//! A tar reader that behaves like Go's `archive/tar`, which images are built and tested against.
//!
//! The `tar` crate splits PAX records at newlines, which binary extended attributes can contain, and rejects blank
//! numeric fields.

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom, Write};

use super::files::WriteBehind;
use super::header::{self, BLOCK_BYTES, Block, Header, Kind, Records};
use isopod_shim::error::{Context, Error};

/// Limit on the headers of one entry, since long names, PAX records and sparse maps are read into memory.
const HEADERS_BYTES_MAX: u64 = 1 << 20;
/// How much of a file is written at once.
const COPY_BYTES: usize = 256 << 10;

/// A tar stream.
pub(super) struct Reader<R> {
    stream: R,
    /// Bytes of the current entry that are not read yet, and the padding after them.
    unread: u64,
    padding: u64,
    /// The bytes left for further headers of the current entry.
    budget: u64,
    /// Offset and length of the stored parts of the current entry, if it is a sparse file.
    sparse: Option<Vec<(u64, u64)>>,
    buffer: Vec<u8>,
}

impl<R: Read> Reader<R> {
    pub(super) fn new(stream: R) -> Self {
        Self { stream, unread: 0, padding: 0, budget: 0, sparse: None, buffer: Vec::new() }
    }

    /// The next entry, with long names and PAX records applied. A sparse file is a file of its full size.
    pub(super) fn next_entry(&mut self) -> Result<Option<Header>, Error> {
        self.budget = HEADERS_BYTES_MAX;
        let (mut pax, mut name, mut link) = (Records::new(), Vec::new(), Vec::new());
        while let Some(block) = self.next_block()? {
            let mut entry = Header::parse(&block)?;
            self.begin(&entry)?;
            match entry.kind {
                Kind::Pax => pax = header::records(&self.read_header(self.unread)?)?,
                Kind::GnuLongName => name = header::text(&self.read_header(self.unread)?).to_vec(),
                Kind::GnuLongLink => link = header::text(&self.read_header(self.unread)?).to_vec(),
                Kind::PaxGlobal => return self.read_header(self.unread).map(|_| Some(entry)),
                _ => {
                    entry.merge(pax)?;
                    for (field, long) in [(&mut entry.name, name), (&mut entry.link, link)] {
                        if !long.is_empty() {
                            *field = long;
                        }
                    }
                    if entry.is_untyped && entry.name.ends_with(b"/") {
                        entry.kind = Kind::Directory;
                    }
                    self.begin(&entry)?;
                    self.sparse = self.sparse_map(&mut entry, &block)?;
                    return Ok(Some(entry));
                }
            }
        }
        Ok(None)
    }

    /// Whether the stream has only parts of the current entry.
    pub(super) fn is_sparse(&self) -> bool {
        self.sparse.is_some()
    }

    /// Writes the content of the current entry to an empty file. Holes stay holes.
    pub(super) fn copy_to(&mut self, entry: &Header, mut file: &File) -> Result<(), Error> {
        let (what, mut to) = (|| "write file".to_owned(), WriteBehind::new(file));
        match self.sparse.take() {
            None => self.copy(self.unread, &mut to).what(what)?,
            Some(parts) => {
                for (offset, length) in parts {
                    file.seek(SeekFrom::Start(offset)).what(what)?;
                    self.copy(length, &mut to).what(what)?;
                }
                file.set_len(entry.stored_bytes()?).what(what)?;
            }
        }
        to.flush().what(what)
    }

    /// The content of the current entry, which is small and not sparse.
    pub(super) fn content(&mut self) -> Result<Vec<u8>, Error> {
        let mut bytes = Vec::new();
        self.copy(self.unread, &mut bytes).what(reading)?;
        Ok(bytes)
    }

    fn begin(&mut self, entry: &Header) -> Result<(), Error> {
        self.unread = entry.stored_bytes()?;
        self.padding = self.unread.next_multiple_of(BLOCK_BYTES as u64) - self.unread;
        Ok(())
    }

    /// Copies a part of the current entry's content.
    fn copy(&mut self, mut length: u64, to: &mut impl Write) -> io::Result<()> {
        while length > 0 {
            let wanted = length.min(self.unread).min(COPY_BYTES as u64) as usize;
            if self.buffer.len() < wanted {
                self.buffer.resize(wanted, 0);
            }
            let read = self.stream.read(&mut self.buffer[..wanted])?;
            if read == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            to.write_all(&self.buffer[..read])?;
            length -= read as u64;
            self.unread -= read as u64;
        }
        Ok(())
    }

    fn spend(&mut self, bytes: u64) -> Result<(), Error> {
        self.budget = self.budget.checked_sub(bytes).ok_or_else(|| {
            Error::TooLarge(format!("the headers of an entry have more than {HEADERS_BYTES_MAX} bytes"))
        })?;
        Ok(())
    }

    /// Reads content that describes an entry.
    fn read_header(&mut self, length: u64) -> Result<Vec<u8>, Error> {
        self.spend(length)?;
        let mut bytes = Vec::new();
        self.copy(length, &mut bytes).what(reading)?;
        Ok(bytes)
    }

    /// Up to `length` bytes; fewer at the end of the stream.
    fn read_some(&mut self, length: u64) -> Result<Vec<u8>, Error> {
        let mut bytes = Vec::with_capacity(BLOCK_BYTES);
        self.stream.by_ref().take(length).read_to_end(&mut bytes).what(reading)?;
        Ok(bytes)
    }

    /// Skips to the next header. The last padding and the two blocks of zeros at the end may be missing.
    fn next_block(&mut self) -> Result<Option<Block>, Error> {
        self.copy(self.unread, &mut io::sink()).what(reading)?;
        let padding = std::mem::take(&mut self.padding);
        self.read_some(padding)?;
        self.spend(BLOCK_BYTES as u64)?;
        let is_zero = |bytes: &[u8]| bytes.iter().all(|byte| *byte == 0);
        let bytes = self.read_some(BLOCK_BYTES as u64)?;
        if !is_zero(&bytes) {
            return whole(bytes).map(Some);
        }
        match is_zero(&self.read_some(BLOCK_BYTES as u64)?) {
            true => Ok(None),
            false => Err(Error::invalid("data after a block of zeros in a tar stream")),
        }
    }

    /// Reads the map of a sparse file in one of GNU's four formats, and corrects the entry's name, kind and size.
    fn sparse_map(&mut self, entry: &mut Header, block: &Block) -> Result<Option<Vec<(u64, u64)>>, Error> {
        let version = (entry.record("GNU.sparse.major"), entry.record("GNU.sparse.minor"));
        let numbers = match (entry.kind, version, entry.record("GNU.sparse.map")) {
            (Kind::GnuSparse, ..) => self.old_gnu_map(block)?,
            (Kind::File, (Some(b"1"), Some(b"0")), _) => self.map_in_content()?,
            (Kind::File, (Some(b"0"), Some(b"0" | b"1")), None) => Vec::new(),
            (Kind::File, (Some(b"0"), Some(b"0" | b"1")) | (None, None), Some(list)) => {
                list.split(|byte| *byte == b',').map(header::decimal).collect::<Result<_, _>>()?
            }
            _ => return Ok(None),
        };
        entry.size = match entry.record("GNU.sparse.size").or(entry.record("GNU.sparse.realsize")) {
            _ if entry.kind == Kind::GnuSparse => header::number(&block[483..495])?,
            Some(size) => header::decimal(size)?,
            None => entry.size,
        };
        if let Some(name) = entry.record("GNU.sparse.name") {
            entry.name = name.to_vec();
        }
        entry.kind = Kind::File;
        let parts = ordered_parts(&numbers, entry.stored_bytes()?);
        let is_all_stored =
            |parts: &Vec<(u64, u64)>| parts.iter().map(|part| part.1).sum::<u64>() == self.unread;
        parts.filter(is_all_stored).map(Some).ok_or_else(invalid_map)
    }

    /// Four parts fit in the header, and 21 in each block that extends it.
    fn old_gnu_map(&mut self, block: &Block) -> Result<Vec<i64>, Error> {
        let (mut numbers, mut fields, mut is_extended) =
            (Vec::new(), block[386..482].to_vec(), block[482] != 0);
        loop {
            for field in fields.chunks(24).take_while(|part| part[0] != 0).flat_map(|part| part.chunks(12)) {
                numbers.push(header::number(field)?);
            }
            if !is_extended {
                return Ok(numbers);
            }
            self.spend(BLOCK_BYTES as u64)?;
            let extension = whole(self.read_some(BLOCK_BYTES as u64)?)?;
            (fields, is_extended) = (extension[..504].to_vec(), extension[504] != 0);
        }
    }

    /// Format 1.0: the count of parts, then offsets and lengths, one number a line, padded to whole blocks.
    fn map_in_content(&mut self) -> Result<Vec<i64>, Error> {
        let (mut numbers, mut line) = (Vec::new(), Vec::new());
        loop {
            for byte in self.read_header(BLOCK_BYTES as u64)? {
                if byte != b'\n' {
                    line.push(byte);
                    continue;
                }
                numbers.push(header::decimal(&std::mem::take(&mut line))?);
                let count = usize::try_from(numbers[0]).map_err(|_| invalid_map())?;
                if (numbers.len() - 1) / 2 == count {
                    return Ok(numbers.split_off(1));
                }
            }
        }
    }
}

/// Offsets and lengths as pairs, if they ascend without overlap within a file of this size.
fn ordered_parts(numbers: &[i64], size: u64) -> Option<Vec<(u64, u64)>> {
    let (pairs, []) = numbers.as_chunks::<2>() else { return None };
    let mut end = 0;
    let part = |[offset, length]: &[i64; 2]| {
        let (offset, length) = (u64::try_from(*offset).ok()?, u64::try_from(*length).ok()?);
        let follows = offset >= end;
        end = offset + length;
        (follows && end <= size).then_some((offset, length))
    };
    pairs.iter().map(part).collect()
}

fn whole(bytes: Vec<u8>) -> Result<Block, Error> {
    Block::try_from(bytes).map_err(|_| io::Error::from(io::ErrorKind::UnexpectedEof)).what(reading)
}

fn reading() -> String {
    "read layer".to_owned()
}

fn invalid_map() -> Error {
    Error::invalid("invalid sparse map in a tar stream")
}
