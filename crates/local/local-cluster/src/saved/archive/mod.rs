//! A snapshot as one file.
//!
//! ```text
//! magic  version:u32  deflate(manifest:bytes entries:u64 bytes:u64 data-bytes:u64 entry* 0:u8)  SHA-256 of all before
//! ```
//!
//! The checksum is verified before anything is extracted. It detects damage and does not authenticate, so extraction
//! trusts nothing: it creates only what a snapshot can have, and no more than the archive announced. The format is not
//! tar, whose extensions for holes, attributes and long names would each need the same care.

#[cfg(any(test, feature = "fuzzing"))]
pub mod fuzz;
#[cfg(test)]
mod tests;

use std::fs::File;
use std::io::{self, BufReader, BufWriter, ErrorKind, Read, Seek, SeekFrom, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use flate2::Compression;
use flate2::read::DeflateDecoder;
use flate2::write::DeflateEncoder;
use isopod_dir_tree::copy::{Entry, Kind, Source, Totals, Writer, content, invalid, walk};
use isopod_files::atomic::Options;
use ring::digest::{self, SHA256};
use rustix::io::Errno;

use crate::saved::error::{Context, Error};
use crate::saved::layout::{self, IMAGES, MANIFEST, NODES, ROOT};
use crate::saved::manifest::{Manifest, VERSION};
use crate::saved::store::{Draft, Snapshot};
use crate::saved::{Progress, copy};
use isopod_dir_tree::copy::records::{Decoder, Encoder};

/// The line break shows a transfer that converted the file as text.
const MAGIC: &[u8; 24] = b"isopod cluster snapshot\n";
const HEADER_BYTES: u64 = MAGIC.len() as u64 + 4;
const CHECKSUM_BYTES: u64 = 32;
/// Enough for the UIDs of 150,000 pods, the most that Kubernetes supports.
const MANIFEST_BYTES_MAX: usize = 16 << 20;

/// What an archive announces about its entries.
#[derive(Clone, Copy, Debug, Default)]
struct Contents {
    totals: Totals,
    /// The disk space of the files. A filesystem that compresses makes this too low.
    data_bytes: u64,
}

impl Snapshot {
    /// Writes the snapshot to a file that only its owner can read, replacing it once it is complete.
    ///
    /// # Errors
    /// The snapshot is damaged, the file cannot be written, or `progress` failed.
    pub fn export(&self, path: &Path, progress: &mut Progress<'_>) -> Result<(), Error> {
        self.verify()?;
        let source = Source::plain(&self.dir);
        let is_listed = |entry: &Entry| entry.path != Path::new("") && entry.path != Path::new(MANIFEST);
        let mut contents = Contents::default();
        walk(&source, &mut |entry, file| {
            if is_listed(entry) {
                contents.totals.add(entry);
                contents.data_bytes += file.map_or(0, |file| file.data_bytes);
            }
            Ok(())
        })?;
        let (mut done, total) = (0, contents.data_bytes);
        let mut written = |bytes| {
            done += bytes;
            progress(done.min(total), total)
        };
        let entries = |encoder: &mut Encoder<&mut dyn Write>| {
            let walked = walk(&source, &mut |entry, file| {
                if !is_listed(entry) {
                    return Ok(());
                }
                encoder.entry(entry)?;
                file.map_or(Ok(()), |file| encoder.content(&file.file, &mut written))
            });
            walked.map_err(io::Error::other)
        };
        write(path, self.manifest(), contents, entries).context("write", path)
    }
}

fn write(
    path: &Path,
    manifest: &Manifest,
    contents: Contents,
    entries: impl FnOnce(&mut Encoder<&mut dyn Write>) -> io::Result<()>,
) -> io::Result<()> {
    isopod_files::atomic::write_with(path, Options::PRIVATE, |file| {
        let mut hashed = Hashed { file, hash: digest::Context::new(&SHA256) };
        hashed.write_all(MAGIC)?;
        hashed.write_all(&VERSION.to_be_bytes())?;
        let mut body = BufWriter::new(DeflateEncoder::new(hashed, Compression::fast()));
        let mut encoder = Encoder::<&mut dyn Write>(&mut body);
        encoder.bytes(&manifest.encode()?)?;
        for number in [contents.totals.entries, contents.totals.bytes, contents.data_bytes] {
            encoder.number(number)?;
        }
        entries(&mut encoder)?;
        encoder.end()?;
        let Hashed { file, hash } = body.into_inner()?.finish()?;
        file.write_all(hash.finish().as_ref())
    })
}

/// Hashes what is written to a file.
struct Hashed<'a> {
    file: &'a mut File,
    hash: digest::Context,
}

impl Write for Hashed<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let length = self.file.write(bytes)?;
        self.hash.update(&bytes[..length]);
        Ok(length)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

/// An exported snapshot whose checksum is right.
pub struct Archive {
    path: PathBuf,
    manifest: Manifest,
    contents: Contents,
    decoder: Decoder<BufReader<DeflateDecoder<File>>>,
}

impl Archive {
    /// Verifies the file and reads its manifest.
    ///
    /// # Errors
    /// It is not an exported snapshot, is damaged or newer, or `progress` failed.
    pub fn open(path: &Path, progress: &mut Progress<'_>) -> Result<Self, Error> {
        if !path.metadata().context("open", path)?.is_file() {
            return Err(Error::NotAnArchive(path.to_owned()));
        }
        let mut file = File::open(path).context("open", path)?;
        let mut header = Vec::new();
        (&file).take(HEADER_BYTES).read_to_end(&mut header).context("read", path)?;
        let version =
            header.strip_prefix(MAGIC).and_then(|rest| rest.try_into().ok()).map(u32::from_be_bytes);
        match version {
            None => return Err(Error::NotAnArchive(path.to_owned())),
            Some(version) if version > VERSION => {
                return Err(Error::Newer { path: path.to_owned(), version });
            }
            Some(_) => {}
        }
        if !has_checksum(&file, progress).context("read", path)? {
            return Err(Error::damaged(path, "its checksum does not match; the file may be incomplete"));
        }
        file.seek(SeekFrom::Start(HEADER_BYTES)).context("read", path)?;
        let mut decoder = Decoder(BufReader::new(DeflateDecoder::new(file)));
        let damaged = |error| Error::damaged(path, error);
        let manifest = Manifest::decode(&decoder.bytes(MANIFEST_BYTES_MAX).map_err(damaged)?, path)?;
        let mut number = || decoder.number().map_err(damaged);
        let contents =
            Contents { totals: Totals { entries: number()?, bytes: number()? }, data_bytes: number()? };
        Ok(Self { path: path.to_owned(), manifest, contents, decoder })
    }

    /// Its description, as its author wrote it.
    #[must_use]
    pub fn manifest(&self) -> &Manifest {
        &self.manifest
    }

    /// About how much disk space it takes once extracted.
    #[must_use]
    pub fn disk_bytes(&self) -> u64 {
        self.contents.totals.disk_bytes(self.contents.data_bytes)
    }

    /// Extracts the nodes and images. Nothing outside of the draft is created or changed.
    ///
    /// # Errors
    /// The archive has an entry that no snapshot has, a file cannot be written, or `progress` failed.
    pub fn extract(mut self, draft: &Draft, progress: &mut Progress<'_>) -> Result<(), Error> {
        let mut writer = Writer::open(&draft.dir).context("open", &draft.dir)?;
        let disk = rustix::fs::statvfs(&draft.dir).context("measure", &draft.dir)?;
        // Whatever the archive announced, it must not fill the disk that running clusters write to.
        let room = (disk.f_bavail * disk.f_frsize / 2).max(self.contents.data_bytes);
        let (announced, total) = (self.contents.totals, self.contents.data_bytes);
        let (mut totals, mut done) = (Totals::default(), 0);
        let mut writing = |bytes| {
            done += bytes;
            if done > room { Err(ErrorKind::StorageFull.into()) } else { progress(done.min(total), total) }
        };
        while let Some(entry) = self.decoder.entry().map_err(|error| Error::damaged(&self.path, error))? {
            totals.add(&entry);
            if totals.entries > announced.entries || totals.bytes > announced.bytes {
                return Err(Error::damaged(&self.path, "it is larger than its header says"));
            }
            let size = if let Kind::File { size } = entry.kind { size } else { 0 };
            let added = check(&entry, &self.manifest.nodes).and_then(|()| writing(0)).and_then(|()| {
                writer.add(&entry, &mut |file| self.decoder.content(file, size, &mut writing))
            });
            match added {
                Err(error) if is_damage(&error) => {
                    return Err(Error::damaged(&self.path, format_args!("{:?}: {error}", entry.path)));
                }
                added => added.context("extract", &entry.path)?,
            }
        }
        if totals != announced {
            return Err(Error::damaged(&self.path, "it is smaller than its header says"));
        }
        writer.finish().context("write", &draft.dir)?;
        self.manifest.check(copy::measure(&draft.dir, &self.manifest.nodes)?, &self.path)
    }
}

fn has_checksum(file: &File, progress: &mut Progress<'_>) -> io::Result<bool> {
    let Some(end) = file.metadata()?.len().checked_sub(CHECKSUM_BYTES) else { return Ok(false) };
    let mut hash = digest::Context::new(&SHA256);
    for start in (0..end).step_by(content::CHUNK_BYTES as usize) {
        hash.update(&content::read(file, &(start..end.min(start + content::CHUNK_BYTES)))?);
        progress(start, end)?;
    }
    let mut stored = [0; CHECKSUM_BYTES as usize];
    file.read_exact_at(&mut stored, end)?;
    Ok(hash.finish().as_ref() == stored)
}

/// Refuses an entry that is not part of the images or of a node's root, or that would redirect commands on the host.
fn check(entry: &Entry, nodes: &[String]) -> io::Result<()> {
    let mut parts = entry.path.iter();
    let is_skeleton = match (parts.next(), parts.next(), parts.next()) {
        (Some(top), below, _) if top == IMAGES => below.is_none(),
        (Some(top), None, _) if top == NODES => true,
        (Some(top), Some(node), root)
            if top == NODES
                && nodes.iter().any(|name| node == name.as_str())
                && root.is_none_or(|it| it == ROOT) =>
        {
            layout::is_skeleton(parts.as_path())
        }
        _ => return Err(invalid("not part of a snapshot")),
    };
    if is_skeleton && entry.kind != Kind::Directory { Err(invalid("not a directory")) } else { Ok(()) }
}

/// Whether the archive is at fault, rather than this machine.
fn is_damage(error: &io::Error) -> bool {
    use ErrorKind::{AlreadyExists, InvalidData, InvalidInput, NotFound, UnexpectedEof};
    matches!(error.kind(), AlreadyExists | InvalidData | InvalidInput | NotFound | UnexpectedEof)
        || matches!(Errno::from_io_error(error), Some(Errno::LOOP | Errno::NOTDIR))
}
