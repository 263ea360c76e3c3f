//! Direct I/O for small writes, and for reads that verify the disk.
//!
//! A few blocks that are fsynced immediately reach the disk sooner if they bypass the page cache: caching them and
//! finding the dirty pages takes longer than the copy it saves. Large writes are faster through the page cache, which
//! splits them up for the disk.

use std::fs;
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileExt, OpenOptionsExt};

use super::SECTOR_BYTES;

/// The alignment of a direct write's offset, length and buffer that suits every disk, in bytes.
const BLOCK_BYTES: usize = 4096;
/// Writes up to this size are direct, in bytes.
const DIRECT_BYTES_MAX: usize = 16 << 10;

/// A file's `O_DIRECT` handle, if it has one.
#[derive(Default)]
pub(super) enum Direct {
    #[default]
    Untried,
    /// The filesystem does not support direct I/O, or it failed.
    Impossible,
    Open {
        file: fs::File,
        memory: AlignedBuffer,
        /// Until the disk or the filesystem has rejected a part of a block.
        takes_sectors: bool,
    },
}

impl Direct {
    /// Whether a direct write may be aligned only to sectors.
    pub(super) fn writes_sectors(&self) -> bool {
        matches!(self, Direct::Open { takes_sectors: true, .. })
    }

    /// Writes a few whole blocks or sectors directly. Returns false if they must go through the page cache.
    ///
    /// # Errors
    /// An I/O error, after which the write may be partial.
    pub(super) fn write_at(&mut self, cached: &fs::File, offset: u64, data: &[u8]) -> io::Result<bool> {
        let is_aligned = |unit: usize| data.len().is_multiple_of(unit) && offset.is_multiple_of(unit as u64);
        let whole = is_aligned(if self.writes_sectors() { SECTOR_BYTES } else { BLOCK_BYTES });
        if !whole || data.is_empty() || data.len() > DIRECT_BYTES_MAX {
            return Ok(false);
        }
        if let Direct::Untried = self {
            *self = Direct::open(cached);
        }
        let Direct::Open { file, memory, takes_sectors } = self else { return Ok(false) };
        match file.write_all_at(memory.fill(data), offset) {
            Ok(()) => Ok(true),
            Err(error) if error.kind() == io::ErrorKind::InvalidInput && !is_aligned(BLOCK_BYTES) => {
                *takes_sectors = false;
                Ok(false)
            }
            // Some filesystems reject direct I/O only at the first write.
            Err(error) if error.kind() == io::ErrorKind::InvalidInput => {
                *self = Direct::Impossible;
                Ok(false)
            }
            Err(error) => Err(error),
        }
    }

    /// Reopens the file, which may have been renamed since it was opened.
    fn open(cached: &fs::File) -> Direct {
        let path = format!("/proc/self/fd/{}", cached.as_raw_fd());
        match fs::OpenOptions::new().write(true).custom_flags(nix::libc::O_DIRECT).open(path) {
            Ok(file) => Direct::Open { file, memory: AlignedBuffer::new(), takes_sectors: true },
            Err(error) => {
                tracing::debug!(%error, "filesystem does not support direct I/O, using buffered writes");
                Direct::Impossible
            }
        }
    }
}

/// Fills `buffer` from the disk. `None` if the filesystem has no direct I/O, or the file ends before.
pub(super) fn read_at(cached: &fs::File, offset: u64, buffer: &mut [u8]) -> io::Result<Option<usize>> {
    let path = format!("/proc/self/fd/{}", cached.as_raw_fd());
    let Ok(file) = fs::OpenOptions::new().read(true).custom_flags(nix::libc::O_DIRECT).open(path) else {
        return Ok(None);
    };
    let skipped = offset as usize % BLOCK_BYTES;
    let length = (skipped + buffer.len()).next_multiple_of(BLOCK_BYTES);
    let mut memory = vec![0; length + BLOCK_BYTES];
    let start = memory.as_ptr().align_offset(BLOCK_BYTES);
    let blocks = &mut memory[start..][..length];
    match file.read_at(blocks, offset - skipped as u64) {
        Ok(count) if count >= skipped + buffer.len() => {
            buffer.copy_from_slice(&blocks[skipped..][..buffer.len()]);
            Ok(Some(buffer.len()))
        }
        Err(error) if ![io::ErrorKind::InvalidInput, io::ErrorKind::Interrupted].contains(&error.kind()) => {
            Err(error)
        }
        // The ordinary read finds out whether the file has ended.
        _ => Ok(None),
    }
}

/// A buffer aligned for direct I/O.
pub(super) struct AlignedBuffer {
    bytes: Vec<u8>,
    start: usize,
}

impl AlignedBuffer {
    fn new() -> AlignedBuffer {
        let bytes = vec![0; DIRECT_BYTES_MAX + BLOCK_BYTES];
        let start = bytes.as_ptr().align_offset(BLOCK_BYTES);
        AlignedBuffer { bytes, start }
    }

    /// Takes a copy of `data`.
    fn fill(&mut self, data: &[u8]) -> &[u8] {
        let copy = &mut self.bytes[self.start..self.start + data.len()];
        copy.copy_from_slice(data);
        copy
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Buffered reads see both direct and buffered writes.
    #[test]
    fn buffered_reads_see_both_direct_and_buffered_writes() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        let options = || fs::OpenOptions::new().read(true).write(true).create(true).truncate(false).clone();
        let (file, mut direct) = (options().open(&path).unwrap(), Direct::default());
        let renamed = dir.path().join("renamed");
        fs::rename(&path, &renamed).unwrap();
        let mut expected = vec![0; 40 << 10];
        for (number, (offset, length)) in [
            (0, 4096),
            (4096, 20 << 10),
            (8192, 8192),
            (100, 4096),
            (0, 16 << 10),
            (8192, 100),
            (3584, 1024),
            (0, 4096),
        ]
        .into_iter()
        .enumerate()
        {
            let data = vec![number as u8 + 1; length];
            let small = offset % 512 == 0 && length % 512 == 0 && length <= DIRECT_BYTES_MAX;
            let taken = direct.write_at(&file, offset, &data).unwrap();
            assert!(small || !taken, "write {number}");
            if !taken {
                file.write_all_at(&data, offset).unwrap();
            }
            expected[offset as usize..][..length].copy_from_slice(&data);
            let mut read = vec![0; 40 << 10];
            let count = file.read_at(&mut read, 0).unwrap();
            assert_eq!(read[..count], expected[..count], "write {number}");
        }
        assert_eq!(fs::read(renamed).unwrap().len(), 24 << 10);
    }

    #[test]
    fn direct_write_is_declined_where_direct_io_is_unsupported() {
        let file = fs::OpenOptions::new().write(true).open("/dev/null").unwrap();
        let mut direct = Direct::Impossible;
        assert!(!direct.write_at(&file, 0, &[0; 4096]).unwrap());
    }
}
