//! Replacement of a file that must work on a full disk, as one that a start or the freeing of space depends on.
//!
//! The spare `.NAME.spare` holds an inode and enough blocks. If the disk has none, the spare is overwritten and exchanged
//! with the file, which becomes the next spare. A copy-on-write filesystem may need space even to overwrite.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use rustix::fs::{CWD, OFlags, RenameFlags, renameat_with};

use crate::atomic::{Durability, Options, hidden_path, is_full, sync_parent, write};

/// A spare grows in steps of a usual block.
const BLOCK_BYTES: usize = 4096;

fn spare_path(path: &Path) -> PathBuf {
    hidden_path(path, "spare")
}

/// Like [`write()`], but on a full disk it still works for content that is no larger than an earlier one.
///
/// Writers must exclude each other. On a full disk, a reader that stays open during two writes may see a mix.
///
/// # Errors
/// As for [`write()`].
pub fn write_reserved(path: &Path, content: impl AsRef<[u8]>, options: Options) -> io::Result<()> {
    let (content, spare) = (content.as_ref(), spare_path(path));
    match write(path, content, options) {
        Ok(()) => {
            let wanted = content.len().next_multiple_of(BLOCK_BYTES);
            let blocks_of = |spare: fs::Metadata| (spare.len() as usize).next_multiple_of(BLOCK_BYTES);
            if fs::symlink_metadata(&spare).map_or(0, blocks_of) < wanted {
                // Without space for it, the next write tries again.
                let _ = write(
                    &spare,
                    vec![b' '; wanted],
                    Options { durability: Durability::ProcessCrash, ..options },
                );
            }
            Ok(())
        }
        Err(error) if is_full(&error) => replace_by_spare(path, &spare, content, options).map_err(|_| error),
        Err(error) => Err(error),
    }
}

/// Removes a file of [`write_reserved`], and keeps its space for the next write.
///
/// # Errors
/// The file does not exist, or the directory is not writable.
pub fn remove_reserved(path: &Path) -> io::Result<()> {
    let spare = spare_path(path);
    if spare.exists() { fs::remove_file(path) } else { fs::rename(path, spare) }
}

fn replace_by_spare(path: &Path, spare: &Path, content: &[u8], options: Options) -> io::Result<()> {
    let mut file: File =
        OpenOptions::new().write(true).custom_flags(OFlags::NOFOLLOW.bits() as i32).open(spare)?;
    // A copy of the directory may share it.
    if file.metadata()?.nlink() != 1 {
        return Err(io::ErrorKind::AlreadyExists.into());
    }
    file.write_all(content)?;
    file.set_len(content.len() as u64)?;
    let is_synced = options.durability == Durability::PowerFailure;
    if is_synced {
        file.sync_all()?;
    }
    // The file may not exist, and NFS cannot exchange.
    renameat_with(CWD, spare, CWD, path, RenameFlags::EXCHANGE).or_else(|_| fs::rename(spare, path))?;
    if is_synced { sync_parent(path) } else { Ok(()) }
}
