//! Opens a file that a container or an image may have replaced with something else.
//!
//! Opening a device node runs its driver with the opener's rights, and opening a FIFO blocks. So the type is checked
//! on an `O_PATH` descriptor, which opens nothing, and only that inode is then opened.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use rustix::fs::{FileType, Mode, OFlags, fstat, open};

/// Opens the file behind an `O_PATH` descriptor for reading. Fails with `InvalidInput` unless it is a regular file.
pub fn reopen_regular(handle: BorrowedFd<'_>) -> io::Result<File> {
    reopen(handle, File::options().read(true))
}

/// Opens an existing file. Fails with `InvalidInput` unless it is a regular file, so also if it is a symlink.
pub fn open_regular(path: &Path, options: &mut OpenOptions) -> io::Result<File> {
    let handle = open(path, OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC, Mode::empty())?;
    reopen(handle.as_fd(), options)
}

fn reopen(handle: BorrowedFd<'_>, options: &mut OpenOptions) -> io::Result<File> {
    if FileType::from_raw_mode(fstat(handle)?.st_mode) != FileType::RegularFile {
        return Err(io::Error::new(io::ErrorKind::InvalidInput, "not a regular file"));
    }
    // Without the flag, a lease on the file would delay this call.
    options.custom_flags(nix::libc::O_NONBLOCK).open(format!("/proc/self/fd/{}", handle.as_raw_fd()))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Opening a socket fails with ENXIO, so `InvalidInput` shows that it was not tried.
    #[test]
    fn special_files_are_refused_without_being_opened() {
        let dir = tempfile::tempdir().unwrap();
        let at = |name: &str| dir.path().join(name);
        std::fs::write(at("file"), "text").unwrap();
        std::os::unix::fs::symlink("file", at("link")).unwrap();
        std::os::unix::net::UnixListener::bind(at("socket")).unwrap();
        nix::unistd::mkfifo(&at("fifo"), nix::sys::stat::Mode::S_IRWXU).unwrap();
        let read = |name: &str| open_regular(&at(name), File::options().read(true));
        for name in ["socket", "fifo", "link", "."] {
            assert_eq!(read(name).unwrap_err().kind(), io::ErrorKind::InvalidInput, "{name}");
        }
        assert_eq!(read("missing").unwrap_err().kind(), io::ErrorKind::NotFound);
        assert_eq!(io::read_to_string(read("file").unwrap()).unwrap(), "text");
    }
}
