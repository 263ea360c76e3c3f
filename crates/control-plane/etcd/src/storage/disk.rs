//! Storage in a real directory.

use std::fs;
use std::io;
use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use super::direct::{self, Direct};
use super::{Deleted, File, Storage};

/// A directory, locked against a second process for as long as this value lives.
#[derive(Debug)]
pub struct DiskStorage {
    dir: PathBuf,
    /// Open on the directory, for syncing it.
    handle: fs::File,
    opened: Instant,
    /// Holds the lock. The kernel drops it with the process, however that ends.
    _lock: nix::fcntl::Flock<fs::File>,
}

/// The file that carries the lock. Its content means nothing.
const LOCK_FILE: &str = "lock";

impl DiskStorage {
    /// Opens a directory, making it (mode 0700) if need be, and locks it.
    ///
    /// # Errors
    /// `WouldBlock` if another process holds the lock.
    pub fn open(dir: &Path) -> io::Result<DiskStorage> {
        if !dir.is_dir() {
            fs::DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
        }
        let lock = options().create(true).truncate(false).open(dir.join(LOCK_FILE))?;
        let lock = nix::fcntl::Flock::lock(lock, nix::fcntl::FlockArg::LockExclusiveNonblock)
            .map_err(|(_, errno)| io::Error::from(errno))?;
        Ok(DiskStorage {
            dir: dir.to_owned(),
            handle: fs::File::open(dir)?,
            opened: Instant::now(),
            _lock: lock,
        })
    }
}

fn options() -> fs::OpenOptions {
    let mut options = fs::OpenOptions::new();
    options.read(true).write(true).mode(0o600);
    options
}

impl Storage for DiskStorage {
    fn clock(&self) -> Duration {
        self.opened.elapsed()
    }

    fn list(&self) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in fs::read_dir(&self.dir)? {
            match entry?.file_name().into_string() {
                Ok(name) if name != LOCK_FILE => names.push(name),
                // Not one of the store's files.
                _ => {}
            }
        }
        names.sort();
        Ok(names)
    }

    fn create(&self, name: &str) -> io::Result<Box<dyn File>> {
        Ok(DiskFile::boxed(options().create(true).truncate(true).open(self.dir.join(name))?))
    }

    fn open(&self, name: &str) -> io::Result<Box<dyn File>> {
        Ok(DiskFile::boxed(options().open(self.dir.join(name))?))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        fs::rename(self.dir.join(from), self.dir.join(to))
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        fs::remove_file(self.dir.join(name))
    }

    fn sync_dir(&self) -> io::Result<()> {
        self.handle.sync_all()
    }

    fn space(&self) -> io::Result<Option<u64>> {
        let space = nix::sys::statvfs::fstatvfs(&self.handle)?;
        // The space available to unprivileged users, since filesystems perform badly in their reserved blocks.
        Ok(Some(space.blocks_available() * space.fragment_size()))
    }

    fn path(&self, name: &str) -> String {
        self.dir.join(name).display().to_string()
    }
}

struct DiskFile {
    file: fs::File,
    direct: Direct,
    /// Some FUSE filesystems report no links for any file.
    had_name: bool,
}

/// Asks for nothing else: after a query of a file's times, Linux updates its inode with the next write.
fn has_name(file: &fs::File) -> bool {
    use rustix::fs::{AtFlags, StatxFlags, statx};
    !statx(file, "", AtFlags::EMPTY_PATH, StatxFlags::NLINK).is_ok_and(|found| found.stx_nlink == 0)
}

impl DiskFile {
    fn boxed(file: fs::File) -> Box<dyn File> {
        Box::new(DiskFile { had_name: has_name(&file), file, direct: Direct::default() })
    }
}

/// Requests read values on the async runtime's workers, which may only copy from the page cache.
fn read_some(file: &fs::File, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
    if isopod_files::blocking::is_worker() {
        let flags = rustix::io::ReadWriteFlags::NOWAIT;
        // Some kernels report a page that is not cached as the end of the file.
        if let Ok(count @ 1..) = rustix::io::preadv2(file, &mut [io::IoSliceMut::new(buffer)], offset, flags)
        {
            return Ok(count);
        }
    }
    isopod_files::blocking::run(|| file.read_at(buffer, offset))
}

impl File for DiskFile {
    fn size(&self) -> io::Result<u64> {
        Ok(self.file.metadata()?.len())
    }

    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<usize> {
        let mut done = 0;
        while done < buffer.len() {
            match read_some(&self.file, &mut buffer[done..], offset + done as u64) {
                Ok(0) => break,
                Ok(count) => done += count,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(done)
    }

    fn read_disk_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<usize> {
        direct::read_at(&self.file, offset, buffer)?.map_or_else(|| self.read_at(offset, buffer), Ok)
    }

    fn write_at(&mut self, offset: u64, data: &[u8]) -> io::Result<()> {
        if self.direct.write_at(&self.file, offset, data)? {
            return Ok(());
        }
        self.file.write_all_at(data, offset)
    }

    fn writes_sectors(&self) -> bool {
        self.direct.writes_sectors()
    }

    fn allocate(&mut self, length: u64) -> io::Result<()> {
        use nix::errno::Errno;
        let length = i64::try_from(length).map_err(|_| io::Error::from(io::ErrorKind::InvalidInput))?;
        match nix::fcntl::fallocate(&self.file, nix::fcntl::FallocateFlags::empty(), 0, length) {
            // Some filesystems cannot; the file then grows as it is written.
            Ok(()) | Err(Errno::EOPNOTSUPP | Errno::ENOSYS) => Ok(()),
            Err(errno) => Err(errno.into()),
        }
    }

    fn reserve(&mut self, offset: u64, length: u64) -> io::Result<()> {
        let signed = |bytes| i64::try_from(bytes).map_err(|_| io::Error::from(io::ErrorKind::InvalidInput));
        let flags = nix::fcntl::FallocateFlags::FALLOC_FL_KEEP_SIZE;
        Ok(nix::fcntl::fallocate(&self.file, flags, signed(offset)?, signed(length)?)?)
    }

    fn disk_bytes(&self) -> io::Result<u64> {
        // `st_blocks` has this unit on every filesystem.
        Ok(self.file.metadata()?.blocks() * 512)
    }

    fn truncate(&mut self, length: u64) -> io::Result<()> {
        self.file.set_len(length)
    }

    fn sync(&mut self) -> io::Result<()> {
        self.file.sync_data()?;
        if self.had_name && !has_name(&self.file) { Err(io::Error::other(Deleted)) } else { Ok(()) }
    }
}
