//! Where a repository's files are kept.

use std::fs::{self, File};
use std::io::{self, IoSlice, Read, Seek, SeekFrom, Write};
use std::ops::Range;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use isopod_dir_tree::for_each_file;

/// In the name of a file that is being written, as with restic.
const PARTIAL: &str = "-tmp-";

/// A directory or a bucket. Paths are relative, with slashes.
pub trait Store: Send + Sync + 'static {
    /// Names it in messages.
    fn location(&self) -> String;
    /// The names and sizes of the files at any depth below a folder. A missing folder has none.
    fn list(&self, folder: &str) -> io::Result<Vec<(String, u64)>>;
    /// A file, or as much of a range as it has. Fails with `NotFound` if it is missing.
    fn read(&self, path: &str, range: Option<Range<u64>>) -> io::Result<Bytes>;
    /// Stores a file, durably and either whole or not at all.
    fn write(&self, path: &str, parts: &[Bytes]) -> io::Result<()>;
    /// Copies a file within the store. Returns false if the store cannot do that.
    fn copy(&self, _from: &str, _to: &str) -> io::Result<bool> {
        Ok(false)
    }
    /// Removes a file. A missing one is not an error.
    fn remove(&self, path: &str) -> io::Result<()>;
    /// Whether each read costs a round trip, so that reading ahead pays.
    fn is_remote(&self) -> bool;
    /// Waits for listings and reads to agree, after so many earlier pauses. Returns false if it is no use.
    fn pause(&self, _earlier_pauses: u32) -> bool {
        false
    }
    /// The same store for requests whose failure does not matter, if this one would wait for an outage to end.
    fn without_waiting(&self) -> Option<Arc<dyn Store>> {
        None
    }
    /// Removes what interrupted writes have left. Nobody else is writing.
    fn remove_leftovers(&self) -> io::Result<()> {
        Ok(())
    }
}

/// A directory of this machine.
pub struct Directory(pub PathBuf);

impl Store for Directory {
    fn location(&self) -> String {
        self.0.display().to_string()
    }

    fn list(&self, folder: &str) -> io::Result<Vec<(String, u64)>> {
        let mut found = Vec::new();
        for_each_file(&self.0.join(folder), &mut |entry, metadata| {
            found.extend(entry.file_name().into_string().ok().map(|name| (name, metadata.len())));
            Ok(())
        })?;
        Ok(found)
    }

    fn read(&self, path: &str, range: Option<Range<u64>>) -> io::Result<Bytes> {
        let Some(range) = range else { return Ok(fs::read(self.0.join(path))?.into()) };
        let mut file = File::open(self.0.join(path))?;
        file.seek(SeekFrom::Start(range.start))?;
        let mut bytes = Vec::with_capacity((range.end - range.start) as usize);
        file.take(range.end - range.start).read_to_end(&mut bytes)?;
        Ok(bytes.into())
    }

    fn write(&self, path: &str, parts: &[Bytes]) -> io::Result<()> {
        let partial = self.0.join(format!("{path}{PARTIAL}{:016x}", rand::random::<u64>()));
        let path = self.0.join(path);
        let dir = path.parent().unwrap_or(&self.0);
        create_directory(dir)?;
        let written = write_new(&partial, parts).and_then(|()| fs::rename(&partial, &path));
        if written.is_err() {
            // Report the first error.
            let _ = fs::remove_file(&partial);
        }
        written?;
        File::open(dir)?.sync_all()
    }

    fn remove(&self, path: &str) -> io::Result<()> {
        let path = self.0.join(path);
        match fs::remove_file(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            Err(error) => Err(error),
            // After a power failure, an index must not be back without its packs.
            Ok(()) => File::open(path.parent().unwrap_or(&self.0))?.sync_all(),
        }
    }

    fn is_remote(&self) -> bool {
        false
    }

    fn remove_leftovers(&self) -> io::Result<()> {
        ["data", "index", "snapshots"].iter().try_for_each(|folder| {
            for_each_file(&self.0.join(folder), &mut |entry, _| {
                let is_partial = entry.file_name().to_string_lossy().contains(PARTIAL);
                if is_partial { fs::remove_file(entry.path()) } else { Ok(()) }
            })
        })
    }
}

fn write_new(path: &Path, parts: &[Bytes]) -> io::Result<()> {
    let mut file = File::options().write(true).create_new(true).mode(0o400).open(path)?;
    let mut slices: Vec<_> =
        parts.iter().filter(|part| !part.is_empty()).map(|part| IoSlice::new(part)).collect();
    let mut rest = &mut slices[..];
    while !rest.is_empty() {
        match file.write_vectored(rest)? {
            0 => return Err(io::ErrorKind::WriteZero.into()),
            written => IoSlice::advance_slices(&mut rest, written),
        }
    }
    file.sync_all()
}

/// Creates a directory and its parents, durably.
fn create_directory(dir: &Path) -> io::Result<()> {
    let Some(parent) = dir.parent().filter(|_| !dir.is_dir()) else { return Ok(()) };
    create_directory(parent)?;
    match fs::DirBuilder::new().mode(0o700).create(dir) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => Err(error),
        _ => File::open(parent)?.sync_all(),
    }
}
