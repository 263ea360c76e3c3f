//! The encoding of entries, in archives of local clusters and between nodes.
//!
//! ```text
//! entry   = kind:u8 path:bytes mode:u32 uid:u32 gid:u32 seconds:i64 nanos:u32 count:u32 (name:bytes value:bytes)* body
//! body    = size:u64 (data:bytes offset:u64)* 0:u32    for a file; what no data covers is a hole
//!         | target:bytes                               for a link
//! bytes   = length:u32 u8*
//! ```
//!
//! Numbers are big-endian, and a kind of 0 ends the entries. Every length is checked before memory is allocated for it.

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, Read, Write};
use std::ops::Range;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::fs::FileExt;
use std::path::{Component, Path, PathBuf};

use crate::copy::content::{self, CHUNK_BYTES};
use crate::copy::{Entry, Kind, Metadata, invalid, is_portable_xattr};

/// Enough for the deepest tree with the longest names.
const PATH_BYTES_MAX: usize = 64 << 10;
/// For all attributes of one file together. Linux limits each value to 64 KiB.
const XATTRS_BYTES_MAX: usize = 256 << 10;

const END: u8 = 0;
const DIRECTORY: u8 = b'd';
const FILE: u8 = b'f';
const SYMLINK: u8 = b'l';
const HARD_LINK: u8 = b'h';
const FIFO: u8 = b'p';
const WHITEOUT: u8 = b'w';

/// Writes entries.
pub struct Encoder<W>(pub W);

impl<W: Write> Encoder<W> {
    /// Writes a field with its length.
    pub fn bytes(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.length(bytes.len())?;
        self.0.write_all(bytes)
    }

    /// Writes a number.
    pub fn number(&mut self, number: u64) -> io::Result<()> {
        self.0.write_all(&number.to_be_bytes())
    }

    fn length(&mut self, length: usize) -> io::Result<()> {
        self.0.write_all(&u32::try_from(length).map_err(io::Error::other)?.to_be_bytes())
    }

    /// The [content](Self::content) of a file must follow.
    pub fn entry(&mut self, Entry { path, kind, metadata }: &Entry) -> io::Result<()> {
        self.0.write_all(&[match kind {
            Kind::Directory => DIRECTORY,
            Kind::File { .. } => FILE,
            Kind::Symlink { .. } => SYMLINK,
            Kind::HardLink { .. } => HARD_LINK,
            Kind::Fifo => FIFO,
            Kind::Whiteout => WHITEOUT,
        }])?;
        self.bytes(path.as_os_str().as_bytes())?;
        self.0.write_all([metadata.mode, metadata.uid, metadata.gid].map(u32::to_be_bytes).as_flattened())?;
        self.0.write_all(&metadata.modified_seconds.to_be_bytes())?;
        self.0.write_all(&metadata.modified_nanos.to_be_bytes())?;
        self.length(metadata.xattrs.len())?;
        for (name, value) in &metadata.xattrs {
            self.bytes(name)?;
            self.bytes(value)?;
        }
        match kind {
            Kind::File { size } => self.number(*size),
            Kind::Symlink { target } | Kind::HardLink { target } => self.bytes(target.as_os_str().as_bytes()),
            Kind::Directory | Kind::Fifo | Kind::Whiteout => Ok(()),
        }
    }

    /// `written` receives the length of each piece.
    pub fn content(&mut self, file: &File, written: &mut dyn FnMut(u64) -> io::Result<()>) -> io::Result<()> {
        content::chunks(file, file.metadata()?.len(), &mut |chunk| {
            self.piece(chunk.start, &content::read(file, &chunk)?)?;
            written(chunk.end - chunk.start)
        })?;
        self.end_content()
    }

    /// Writes a part of a file's content, which is not empty and has at most [`CHUNK_BYTES`].
    pub fn piece(&mut self, offset: u64, data: &[u8]) -> io::Result<()> {
        self.bytes(data)?;
        self.number(offset)
    }

    /// Follows the last [piece](Self::piece) of a file.
    pub fn end_content(&mut self) -> io::Result<()> {
        self.bytes(&[])
    }

    /// Ends the entries.
    pub fn end(&mut self) -> io::Result<()> {
        self.0.write_all(&[END])
    }
}

/// Reads entries that may come from anyone.
pub struct Decoder<R>(pub R);

impl<R: Read> Decoder<R> {
    fn array<const N: usize>(&mut self) -> io::Result<[u8; N]> {
        let mut bytes = [0; N];
        self.0.read_exact(&mut bytes)?;
        Ok(bytes)
    }

    fn word(&mut self) -> io::Result<u32> {
        self.array().map(u32::from_be_bytes)
    }

    /// Reads a number.
    pub fn number(&mut self) -> io::Result<u64> {
        self.array().map(u64::from_be_bytes)
    }

    /// Reads a field of at most this length.
    pub fn bytes(&mut self, length_max: usize) -> io::Result<Vec<u8>> {
        let length = self.word()? as usize;
        if length > length_max {
            return Err(invalid(format!("a field has {length} bytes, more than the limit of {length_max}")));
        }
        let mut bytes = vec![0; length];
        self.0.read_exact(&mut bytes)?;
        Ok(bytes)
    }

    fn path(&mut self) -> io::Result<PathBuf> {
        Ok(OsString::from_vec(self.bytes(PATH_BYTES_MAX)?).into())
    }

    /// A path that names something inside the tree.
    fn inner_path(&mut self) -> io::Result<PathBuf> {
        let path = self.path()?;
        let is_plain = path.components().all(|part| matches!(part, Component::Normal(_)));
        if !is_plain || path == Path::new("") {
            return Err(invalid(format!("the path {path:?} is not inside the snapshot")));
        }
        Ok(path)
    }

    /// The next entry, or `None` at the end. The [content](Self::content) of a file must be read next.
    pub fn entry(&mut self) -> io::Result<Option<Entry>> {
        let [tag] = self.array()?;
        if tag == END {
            return Ok(None);
        }
        let path = self.inner_path()?;
        self.rest_of_entry(tag, path).map(Some)
    }

    /// The entry of the tree's own directory.
    pub fn root(&mut self) -> io::Result<Entry> {
        match (self.array()?, self.path()?) {
            ([DIRECTORY], path) if path == Path::new("") => self.rest_of_entry(DIRECTORY, path),
            _ => Err(invalid("the tree does not begin with its root")),
        }
    }

    fn rest_of_entry(&mut self, tag: u8, path: PathBuf) -> io::Result<Entry> {
        let metadata = Metadata {
            mode: self.word()? & 0o7777,
            uid: self.word()?,
            gid: self.word()?,
            modified_seconds: self.array().map(i64::from_be_bytes)?,
            modified_nanos: self.word()?,
            xattrs: self.xattrs()?,
        };
        let kind = match tag {
            DIRECTORY => Kind::Directory,
            FILE => Kind::File { size: self.number()? },
            SYMLINK => Kind::Symlink { target: self.path()? },
            HARD_LINK => Kind::HardLink { target: self.inner_path()? },
            FIFO => Kind::Fifo,
            WHITEOUT => Kind::Whiteout,
            _ => return Err(invalid(format!("{path:?} has the unknown type {tag}"))),
        };
        Ok(Entry { path, kind, metadata })
    }

    fn xattrs(&mut self) -> io::Result<Vec<(Vec<u8>, Vec<u8>)>> {
        let (mut xattrs, mut left) = (Vec::new(), XATTRS_BYTES_MAX);
        for _ in 0..self.word()? {
            let name = self.bytes(left)?;
            let value = self.bytes(left - name.len())?;
            left -= name.len() + value.len();
            if !is_portable_xattr(&name) {
                return Err(invalid(format!("the attribute {} is not allowed", name.escape_ascii())));
            }
            xattrs.push((name, value));
        }
        Ok(xattrs)
    }

    /// Writes at most `size` bytes to `file`. `writing` receives the length of each piece beforehand.
    pub fn content(
        &mut self,
        file: &File,
        size: u64,
        writing: &mut dyn FnMut(u64) -> io::Result<()>,
    ) -> io::Result<()> {
        let mut end = 0;
        while let Some((offset, data)) = self.piece(end..size)? {
            end = offset + data.len() as u64;
            writing(data.len() as u64)?;
            file.write_all_at(&data, offset)?;
        }
        Ok(())
    }

    /// The next part of a file's content with its offset, which must lie `within` that range. `None` at the end.
    pub fn piece(&mut self, within: Range<u64>) -> io::Result<Option<(u64, Vec<u8>)>> {
        let data = self.bytes(CHUNK_BYTES as usize)?;
        if data.is_empty() {
            return Ok(None);
        }
        let offset = self.number()?;
        let end = offset.checked_add(data.len() as u64);
        match end.is_some_and(|end| offset >= within.start && end <= within.end) {
            true => Ok(Some((offset, data))),
            false => Err(invalid("it has data beyond its size")),
        }
    }
}
