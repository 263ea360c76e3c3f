//! The engine's disk abstraction: a flat directory in which every operation whose ordering matters after a crash is
//! explicit.
//!
//! [`DiskStorage`] is a real directory. [`SimStorage`] is in memory and, on a simulated crash, loses unsynced data in
//! all the ways a disk can. The engine's crash tests run on it.

mod direct;
mod disk;
mod sim;
mod values;

use std::io;
use std::time::Duration;

pub use disk::DiskStorage;
pub use sim::{Fault, SimStorage};
pub(crate) use values::{offset_in, open_values};

/// The unit that a disk writes whole or not at all, in bytes.
pub(crate) const SECTOR_BYTES: usize = 512;

/// A directory of files.
pub trait Storage: Send + Sync + 'static {
    /// Names of all files, sorted.
    fn list(&self) -> io::Result<Vec<String>>;

    /// Creates a file, or opens and empties it. Durable only after [`File::sync`] and [`Storage::sync_dir`].
    fn create(&self, name: &str) -> io::Result<Box<dyn File>>;

    /// Opens a file for reading and writing.
    fn open(&self, name: &str) -> io::Result<Box<dyn File>>;

    /// Renames a file over whatever has the new name. Durable only after [`Storage::sync_dir`].
    fn rename(&self, from: &str, to: &str) -> io::Result<()>;

    /// Removes a file. Durable only after [`Storage::sync_dir`].
    fn remove(&self, name: &str) -> io::Result<()>;

    /// Makes creations, renames and removals durable.
    fn sync_dir(&self) -> io::Result<()>;

    /// The free space in bytes, if known. It must be cheap, since it is called whenever the WAL grows.
    fn space(&self) -> io::Result<Option<u64>>;

    /// The path that names a file in messages.
    fn path(&self, name: &str) -> String;

    /// A monotonic clock for the time that a series of reads takes, and for the pauses between writes. In a simulation,
    /// only slow reads and [`SimStorage::pause`] advance it.
    fn clock(&self) -> Duration;
}

/// An open file. It stays readable when it is renamed or removed.
pub trait File: Send + Sync {
    /// Size in bytes.
    fn size(&self) -> io::Result<u64>;

    /// Reads until `buffer` is full or the file ends; the number of bytes read.
    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<usize>;

    /// The same without the page cache where that is possible, so that it shows what the disk has.
    fn read_disk_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<usize> {
        self.read_at(offset, buffer)
    }

    /// Writes all of `data`. A few whole blocks may go to the disk at once, since they are likely to be synced next.
    fn write_at(&mut self, offset: u64, data: &[u8]) -> io::Result<()>;

    /// Whether a few sectors go to the disk without the rest of their blocks.
    fn writes_sectors(&self) -> bool {
        false
    }

    /// Reserves space up to a length, filled with zeros, so that later writes neither fail for lack of it nor
    /// change metadata. A storage that cannot may do nothing.
    fn allocate(&mut self, length: u64) -> io::Result<()>;

    /// Takes disk space for a range without changing the file's size.
    fn reserve(&mut self, offset: u64, length: u64) -> io::Result<()>;

    /// The disk space that the file takes, including what is reserved beyond its end.
    fn disk_bytes(&self) -> io::Result<u64>;

    /// Cuts the file to a length, which releases what was reserved beyond that, or extends it with zeros.
    fn truncate(&mut self, length: u64) -> io::Result<()>;

    /// Makes the content durable. After an error, the state of all unsynced writes is unknown, and a retry proves
    /// nothing: the kernel may have dropped the dirty pages. A real file that was deleted cannot be made durable.
    fn sync(&mut self) -> io::Result<()>;
}

/// Another program has deleted a file that is being written.
#[derive(Debug, thiserror::Error)]
#[error(
    "the file was deleted: replace this member; only if no other member has the data, save a snapshot before this \
     process stops, and restore it"
)]
pub(crate) struct Deleted;

/// Whether an error says that the disk is full, or the user's quota of it.
pub(crate) fn is_full(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded | io::ErrorKind::FileTooLarge
    )
}
