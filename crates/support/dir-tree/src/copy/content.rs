//! Copies the content of files, keeping their holes.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::Path;

use rustix::fs::{Mode, OFlags, SeekFrom, copy_file_range, ioctl_ficlone, seek};
use rustix::io::Errno;

/// The most that is copied between two reports of progress, and so held in memory.
pub const CHUNK_BYTES: u64 = 1 << 20;

/// Whether files in this directory can share their blocks, as on XFS and Btrfs.
pub fn has_reflinks(dir: &Path) -> bool {
    let unnamed = || rustix::fs::open(dir, OFlags::TMPFILE | OFlags::RDWR | OFlags::CLOEXEC, Mode::RUSR);
    unnamed().and_then(|to| ioctl_ficlone(to, unnamed()?)).is_ok()
}

/// Calls `each` with the parts of the first `size` bytes that are not holes, in pieces of at most [`CHUNK_BYTES`].
pub fn chunks(file: &File, size: u64, each: &mut dyn FnMut(Range<u64>) -> io::Result<()>) -> io::Result<()> {
    let mut at = 0;
    while at < size {
        at = match seek(file, SeekFrom::Data(at)) {
            Err(Errno::NXIO) => break,
            start => start?,
        };
        let hole = seek(file, SeekFrom::Hole(at))?.min(size);
        while at < hole {
            let end = hole.min(at + CHUNK_BYTES);
            each(at..end)?;
            at = end;
        }
    }
    Ok(())
}

/// Reads one of the [`chunks`].
pub fn read(file: &File, chunk: &Range<u64>) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; (chunk.end - chunk.start) as usize];
    file.read_exact_at(&mut bytes, chunk.start)?;
    Ok(bytes)
}

/// Fills the empty file `to`, by reflink if possible. `copied` receives the length of each piece that was written.
pub fn copy(from: &File, to: &File, copied: &mut dyn FnMut(u64) -> io::Result<()>) -> io::Result<()> {
    if ioctl_ficlone(to, from).is_ok() {
        return Ok(());
    }
    chunks(from, from.metadata()?.len(), &mut |chunk| {
        let length = chunk.end - chunk.start;
        let (mut read_at, mut write_at) = (chunk.start, chunk.start);
        // The kernel copies less, or nothing, between filesystems and on errors. The plain way then reports those.
        let _ = copy_file_range(from, Some(&mut read_at), to, Some(&mut write_at), length as usize);
        if read_at < chunk.end {
            to.write_all_at(&read(from, &(read_at..chunk.end))?, read_at)?;
        }
        copied(length)
    })
}
