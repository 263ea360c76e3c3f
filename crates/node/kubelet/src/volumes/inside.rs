//! Safe access to a volume that a container may write concurrently.
//!
//! A symlink could replace a directory between the check of a path and its use. So paths are not checked: the kernel
//! resolves them beneath the volume's root, which neither symlinks nor `..` can escape.

use isopod_dir_tree::open_confined;
use std::fs::File;
use std::io::{self, Read};
use std::os::fd::{AsFd, OwnedFd};
use std::path::Path;

use nix::fcntl::{OFlag, OpenHow, ResolveFlag};

/// Opens `path` with `root` as the root directory for resolution.
fn open(root: &impl AsFd, path: &Path, flags: OFlag) -> nix::Result<OwnedFd> {
    resolve(root, path, flags, ResolveFlag::RESOLVE_IN_ROOT)
}

/// Opens `path` below `root`. Fails with `EXDEV` if a symlink or `..` escapes it.
pub(super) fn open_below(root: &impl AsFd, path: &Path, flags: OFlag) -> nix::Result<OwnedFd> {
    resolve(root, path, flags, ResolveFlag::RESOLVE_BENEATH)
}

fn resolve(root: &impl AsFd, path: &Path, flags: OFlag, bounds: ResolveFlag) -> nix::Result<OwnedFd> {
    let how =
        OpenHow::new().flags(flags | OFlag::O_CLOEXEC).resolve(bounds | ResolveFlag::RESOLVE_NO_MAGICLINKS);
    open_confined(root, path, how)
}

/// Reads a file of the volume, which must not be longer than `max` bytes.
pub(crate) fn read(volume: &Path, path: &str, max: u64) -> io::Result<Vec<u8>> {
    let root = File::open(volume)?;
    let file = isopod_dir_tree::reopen_regular(open(&root, Path::new(path), OFlag::O_PATH)?.as_fd())?;
    let mut content = Vec::new();
    file.take(max + 1).read_to_end(&mut content)?;
    if content.len() as u64 > max {
        return Err(io::Error::new(io::ErrorKind::FileTooLarge, format!("longer than {max} bytes")));
    }
    Ok(content)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;
    use std::os::unix::fs::symlink;

    #[test]
    fn reads_files_of_the_volume_only() {
        let tmp = tempfile::tempdir().unwrap();
        let volume = tmp.path().join("volume");
        fs::create_dir_all(volume.join("dir")).unwrap();
        fs::write(tmp.path().join("f"), "outside").unwrap();
        fs::write(volume.join("f"), "inside").unwrap();
        symlink("/f", volume.join("absolute")).unwrap();
        symlink("../../../f", volume.join("dir/up")).unwrap();
        nix::unistd::mkfifo(&volume.join("pipe"), nix::sys::stat::Mode::S_IRWXU).unwrap();
        for path in ["f", "/f", "../f", "absolute", "dir/up"] {
            assert_eq!(read(&volume, path, 6).unwrap(), b"inside", "{path}");
        }
        for path in ["none", "dir", "pipe"] {
            assert!(read(&volume, path, 6).is_err(), "{path}");
        }
        assert_eq!(read(&volume, "f", 5).unwrap_err().kind(), io::ErrorKind::FileTooLarge);
    }

    /// Opening a socket would fail with ENXIO.
    #[test]
    fn a_special_file_in_a_volume_is_not_opened() {
        let volume = tempfile::tempdir().unwrap();
        std::os::unix::net::UnixListener::bind(volume.path().join("socket")).unwrap();
        assert_eq!(read(volume.path(), "socket", 6).unwrap_err().kind(), io::ErrorKind::InvalidInput);
    }
}
