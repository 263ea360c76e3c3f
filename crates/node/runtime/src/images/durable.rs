//! Gets an unpacked layer onto the disk.
//!
//! Large files are written back while the layer is still being unpacked, and one `syncfs` covers the rest. That call also
//! waits for all that others have written to the file system. If they have written much, a layer with few files is
//! synced file by file instead.
#![allow(unsafe_code, reason = "sync_file_range has no safe wrapper")]

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;

use isopod_dir_tree::Walk;
use nix::fcntl::{AtFlags, OFlag, openat};
use nix::libc;
use nix::sys::stat::{Mode, fstatat};

/// An `fsync` takes about as long as writing this much, on SSDs, hard disks and SD cards alike.
const FSYNC_COST_BYTES: u64 = 1 << 20;

/// Starts to write a file's data to the disk. A failure is left for the sync to report.
pub(super) fn start_writeback(file: &File) {
    // SAFETY: the descriptor is open, and the other arguments are numbers.
    unsafe { libc::sync_file_range(file.as_raw_fd(), 0, 0, libc::SYNC_FILE_RANGE_WRITE) };
}

/// Makes a directory, its content and its name durable. `root` must have been opened before the content was written,
/// since `syncfs` reports the write errors since then.
pub(super) fn sync_tree(root: &File) -> io::Result<()> {
    let meminfo = std::fs::read_to_string("/proc/meminfo").unwrap_or_default();
    let files_max = dirty_bytes(&meminfo).unwrap_or(0) / FSYNC_COST_BYTES;
    // With all data under way, the first `fsync` commits the journal for the others too.
    let start = &mut |file: &File| {
        start_writeback(file);
        Ok(())
    };
    if visit(root, files_max, start).unwrap_or(false) && visit(root, files_max, &mut File::sync_all)? {
        return Ok(());
    }
    Ok(nix::unistd::syncfs(root)?)
}

/// What waits to be written on all file systems; Linux has no figure for one.
fn dirty_bytes(meminfo: &str) -> Option<u64> {
    let field = meminfo.lines().find_map(|line| line.strip_prefix("Dirty:"))?;
    field.trim().strip_suffix(" kB")?.parse::<u64>().ok()?.checked_mul(1024)
}

/// Opens everything below `root`, then `root` and its parent. Stops and returns false after `files_max` entries, or at
/// one that cannot be opened for a sync, such as a symlink.
fn visit(root: &File, files_max: u64, each: &mut dyn FnMut(&File) -> io::Result<()>) -> io::Result<bool> {
    let flags = OFlag::O_RDONLY | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC;
    let (mut walk, mut count) = (Walk::new(openat(root, ".", flags, Mode::empty())?)?, 0);
    while let Some(name) = walk.next().transpose()? {
        let dir = walk.directory()?;
        let kind = fstatat(dir, name.as_c_str(), AtFlags::AT_SYMLINK_NOFOLLOW)?.st_mode & libc::S_IFMT;
        count += 1;
        if count > files_max || !matches!(kind, libc::S_IFREG | libc::S_IFDIR) {
            return Ok(false);
        }
        each(&openat(dir, name.as_c_str(), flags, Mode::empty())?.into())?;
        if kind == libc::S_IFDIR {
            walk.enter(&name)?;
        }
    }
    each(root)?;
    each(&openat(root, "..", flags, Mode::empty())?.into())?;
    Ok(true)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt;

    use super::*;

    #[test]
    fn dirty_data_is_read_from_meminfo() {
        assert_eq!(dirty_bytes("Zswapped:  0 kB\nDirty:      12 kB\nWriteback:  7 kB\n"), Some(12 << 10));
        assert_eq!(dirty_bytes(""), None);
    }

    #[test]
    fn a_sync_by_files_covers_every_inode_and_name_or_is_given_up() {
        let tmp = tempfile::tempdir().unwrap();
        let at = |path: &str| tmp.path().join(path);
        std::fs::create_dir_all(at("layer/d")).unwrap();
        std::fs::write(at("layer/d/file"), "content").unwrap();
        let root = File::open(at("layer")).unwrap();
        let visited = |files_max| {
            let mut inodes = Vec::new();
            let mut note = |file: &File| file.metadata().map(|metadata| inodes.push(metadata.ino()));
            visit(&root, files_max, &mut note).unwrap().then_some(inodes)
        };
        let all = ["layer/d", "layer/d/file", "layer", ""].map(|path| at(path).metadata().unwrap().ino());
        assert_eq!([visited(2), visited(1)], [Some(all.to_vec()), None]);
        nix::unistd::mkfifo(&at("layer/d/pipe"), Mode::S_IRWXU).unwrap();
        assert_eq!(visited(9), None);
    }
}
