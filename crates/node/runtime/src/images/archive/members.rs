//! Random access to the members of an archive, which is decompressed into a temporary file if necessary.

use std::cell::Cell;
use std::collections::HashMap;
use std::fs::File;
use std::io::{BufRead, BufReader, Read, Seek, SeekFrom, Write};
use std::os::unix::fs::FileExt;
use std::path::Path;

use isopod_host::reserve::Reserve;

use super::compression::decompressed;
use crate::images::{DOCUMENT_BYTES_MAX, ImageStore};
use isopod_shim::error::{Context, Error};

/// Limit on the files in an archive; an image has a few per layer.
pub(super) const MEMBERS_MAX: usize = 100_000;

/// Limit on the headers of all members. The `tar` crate reads a long name or a PAX header of any size into memory.
const HEADERS_BYTES_MAX: usize = 64 << 20;

/// Limit on the decompressed size of an archive, which may hold several images.
const ARCHIVE_BYTES_MAX: u64 = 512 << 30;

/// How much of a compressed archive is decompressed and written at once.
const COPY_BYTES: usize = 256 << 10;

/// A tar file consists of blocks of this size, and ends with an empty one.
const BLOCK_BYTES: u64 = 512;

/// A tar file with an index of its members.
pub(super) struct Archive {
    file: File,
    members: HashMap<String, Member>,
    /// The file stops before its last block. What it has may still suffice.
    pub(super) is_truncated: bool,
}

enum Member {
    File {
        offset: u64,
        size: u64,
    },
    /// `docker save` of old versions links layers that images share.
    Link(String),
}

impl Archive {
    pub(super) fn open(store: &ImageStore, path: &Path) -> Result<Self, Error> {
        let what = || format!("read {}", path.display());
        let file = File::open(path).what(|| format!("open {}", path.display()))?;
        let plain = match decompressed(&file, path)? {
            Some(content) => {
                let mut plain = store.temporary()?;
                let mut content = BufReader::with_capacity(COPY_BYTES, content.take(ARCHIVE_BYTES_MAX + 1));
                let (reserve, mut bytes) = (Reserve::of(&store.root), 0);
                while let chunk @ [_, ..] = content.fill_buf().what(what)? {
                    let length = chunk.len();
                    let written = reserve.require_room(&store.root).and_then(|()| plain.write_all(chunk));
                    written.what(|| format!("decompress {}", path.display()))?;
                    content.consume(length);
                    bytes += length as u64;
                }
                if bytes > ARCHIVE_BYTES_MAX {
                    let message =
                        format!("{} unpacks to more than {ARCHIVE_BYTES_MAX} bytes", path.display());
                    return Err(Error::TooLarge(message));
                }
                Some(plain)
            }
            None => None,
        };
        let mut file = plain.unwrap_or(file);
        file.seek(SeekFrom::Start(0)).what(what)?;
        let (mut members, mut end) = (HashMap::new(), 0);
        let left = Cell::new(HEADERS_BYTES_MAX);
        let mut archive = tar::Archive::new(HeaderReader { file: &file, left: &left });
        for entry in archive.entries_with_seek().what(what)? {
            // The error's own text quotes the file.
            let entry = entry.map_err(|_| match left.get() {
                0 => Error::TooLarge(format!(
                    "{} has more than {HEADERS_BYTES_MAX} bytes of headers",
                    path.display()
                )),
                _ => Error::Invalid(format!("{} is not a tar archive, or is truncated", path.display())),
            })?;
            end = entry.raw_file_position().saturating_add(entry.size());
            let name = normalise(&String::from_utf8_lossy(&entry.path_bytes()));
            let member = match entry.header().entry_type() {
                tar::EntryType::Regular | tar::EntryType::Continuous => {
                    Member::File { offset: entry.raw_file_position(), size: entry.size() }
                }
                tar::EntryType::Symlink | tar::EntryType::Link => {
                    let target = entry.link_name_bytes().unwrap_or_default();
                    let target = String::from_utf8_lossy(&target).into_owned();
                    let base = match entry.header().entry_type() {
                        tar::EntryType::Symlink => name.rsplit_once('/').map_or("", |(dir, _)| dir),
                        _ => "",
                    };
                    Member::Link(normalise(&format!("{base}/{target}")))
                }
                _ => continue,
            };
            members.insert(name, member);
            if members.len() > MEMBERS_MAX {
                return Err(Error::TooLarge(format!(
                    "{} has more than {MEMBERS_MAX} members",
                    path.display()
                )));
            }
        }
        let is_truncated = file.metadata().what(what)?.len() / BLOCK_BYTES <= end.div_ceil(BLOCK_BYTES);
        Ok(Self { file, members, is_truncated })
    }

    pub(super) fn has(&self, name: &str) -> bool {
        self.members.contains_key(&normalise(name))
    }

    pub(super) fn member(&self, name: &str) -> Result<Section<'_>, Error> {
        let mut name = normalise(name);
        for _ in 0..8 {
            match self.members.get(&name) {
                Some(Member::File { offset, size }) => {
                    return Ok(Section { file: &self.file, at: *offset, end: offset + size });
                }
                Some(Member::Link(target)) => name = target.clone(),
                None => break,
            }
        }
        Err(Error::Invalid(format!("the archive has no file {name:?}")))
    }

    pub(super) fn document(&self, name: &str) -> Result<Vec<u8>, Error> {
        let mut section = self.member(name)?;
        if section.end - section.at > DOCUMENT_BYTES_MAX {
            return Err(Error::TooLarge(format!("{name} has more than {DOCUMENT_BYTES_MAX} bytes")));
        }
        let mut bytes = Vec::new();
        section.read_to_end(&mut bytes).what(|| format!("read {name}"))?;
        Ok(bytes)
    }
}

/// Reads a limited number of bytes. They are all headers, since the content of members is skipped by seeking.
struct HeaderReader<'a> {
    file: &'a File,
    left: &'a Cell<usize>,
}

impl Read for HeaderReader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> std::io::Result<usize> {
        if self.left.get() == 0 {
            return Err(std::io::ErrorKind::FileTooLarge.into());
        }
        let n = self.file.read(buffer)?;
        self.left.set(self.left.get().saturating_sub(n));
        Ok(n)
    }
}

impl Seek for HeaderReader<'_> {
    fn seek(&mut self, to: SeekFrom) -> std::io::Result<u64> {
        self.file.seek(to)
    }
}

/// Part of a file.
pub(super) struct Section<'a> {
    file: &'a File,
    pub(super) at: u64,
    end: u64,
}

impl Read for Section<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> std::io::Result<usize> {
        let left = usize::try_from(self.end - self.at).unwrap_or(usize::MAX);
        let wanted = buffer.len().min(left);
        let n = self.file.read_at(&mut buffer[..wanted], self.at)?;
        if n == 0 && wanted > 0 {
            return Err(std::io::ErrorKind::UnexpectedEof.into());
        }
        self.at += n as u64;
        Ok(n)
    }
}

/// Removes `.`, `..` and doubled slashes.
pub(super) fn normalise(path: &str) -> String {
    let mut parts: Vec<&str> = Vec::new();
    for part in path.split('/') {
        match part {
            "" | "." => {}
            ".." => drop(parts.pop()),
            part => parts.push(part),
        }
    }
    parts.join("/")
}
