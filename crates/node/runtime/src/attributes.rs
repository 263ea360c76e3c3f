//! Extended attributes of files.
#![allow(unsafe_code, reason = "extended attributes have no safe wrapper")]

use std::ffi::{CStr, CString};
use std::io::{Error, Result};
use std::os::fd::AsRawFd;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use nix::libc;

/// Linux's limit for a value and for a list of names (`XATTR_SIZE_MAX`, `XATTR_LIST_MAX`).
const BYTES_MAX: usize = 64 * 1024;

fn c_string(bytes: &[u8]) -> Result<CString> {
    CString::new(bytes).map_err(Error::other)
}

/// Truncates `buffer` to the length that a system call returned, or returns its error.
fn filled(mut buffer: Vec<u8>, answer: libc::ssize_t) -> Result<Vec<u8>> {
    let length = usize::try_from(answer).map_err(|_| Error::last_os_error())?;
    buffer.truncate(length);
    Ok(buffer)
}

/// `None` if the attribute is missing or the filesystem has no xattr support.
fn optional(value: Result<Vec<u8>>) -> Result<Option<Vec<u8>>> {
    match value {
        Ok(value) => Ok(Some(value)),
        Err(e) if matches!(e.raw_os_error(), Some(libc::ENODATA | libc::ENOTSUP)) => Ok(None),
        Err(e) => Err(e),
    }
}

/// The value of an attribute; links are not followed.
pub(crate) fn get(path: &Path, name: &str) -> Result<Option<Vec<u8>>> {
    let (path, name) = (c_string(path.as_os_str().as_bytes())?, c_string(name.as_bytes())?);
    let mut buffer = vec![0; BYTES_MAX];
    // SAFETY: both names are C strings, and the length passed is that of the buffer.
    let answer =
        unsafe { libc::lgetxattr(path.as_ptr(), name.as_ptr(), buffer.as_mut_ptr().cast(), buffer.len()) };
    optional(filled(buffer, answer))
}

fn get_open(file: &impl AsRawFd, name: &CStr) -> Result<Option<Vec<u8>>> {
    let mut buffer = vec![0; BYTES_MAX];
    // SAFETY: the descriptor is open, the name is a C string, and the length passed is that of the buffer.
    let answer =
        unsafe { libc::fgetxattr(file.as_raw_fd(), name.as_ptr(), buffer.as_mut_ptr().cast(), buffer.len()) };
    optional(filled(buffer, answer))
}

/// Sets an attribute of an open file.
pub(crate) fn set(file: &impl AsRawFd, name: impl AsRef<[u8]>, value: &[u8]) -> Result<()> {
    let name = c_string(name.as_ref())?;
    // SAFETY: the descriptor is open, the name is a C string, and the value's length is its own.
    let answer =
        unsafe { libc::fsetxattr(file.as_raw_fd(), name.as_ptr(), value.as_ptr().cast(), value.len(), 0) };
    match answer {
        0 => Ok(()),
        _ => Err(Error::last_os_error()),
    }
}

/// Sets an attribute by path, following symlinks.
pub(crate) fn set_at(path: &Path, name: &str, value: &[u8]) -> Result<()> {
    let (path, name) = (c_string(path.as_os_str().as_bytes())?, c_string(name.as_bytes())?);
    // SAFETY: path and name are C strings, and the value's length is its own.
    let answer =
        unsafe { libc::setxattr(path.as_ptr(), name.as_ptr(), value.as_ptr().cast(), value.len(), 0) };
    match answer {
        0 => Ok(()),
        _ => Err(Error::last_os_error()),
    }
}

/// Whether an image may set this xattr: only user attributes and file capabilities. Others, such as LSM labels and
/// overlayfs metadata, belong to the node.
pub(crate) fn is_of_file(name: &[u8]) -> bool {
    name.starts_with(b"user.") || name == b"security.capability"
}

/// Sets an xattr of an image's file, unless the filesystem cannot store it, as NFS cannot. The file still works, but a
/// program without its capabilities may not, so that is logged.
pub(crate) fn set_if_supported(file: &impl AsRawFd, name: &[u8], value: &[u8]) -> Result<()> {
    match set(file, name, value) {
        Err(e) if e.raw_os_error() == Some(libc::ENOTSUP) => {
            if !name.starts_with(b"user.") {
                let file =
                    std::fs::read_link(format!("/proc/self/fd/{}", file.as_raw_fd())).unwrap_or_default();
                tracing::warn!(?file, "dropping file capabilities, which the filesystem cannot store");
            }
            Ok(())
        }
        other => other,
    }
}

/// Copies the xattrs that [`is_of_file`] allows and the filesystem supports.
pub(crate) fn copy(from: &impl AsRawFd, to: &impl AsRawFd) -> Result<()> {
    let mut names = vec![0u8; BYTES_MAX];
    // SAFETY: the descriptor is open, and the length passed is that of the buffer.
    let answer = unsafe { libc::flistxattr(from.as_raw_fd(), names.as_mut_ptr().cast(), names.len()) };
    let Some(names) = optional(filled(names, answer))? else { return Ok(()) };
    for name in names.split_inclusive(|byte| *byte == 0) {
        let name = CStr::from_bytes_with_nul(name).map_err(Error::other)?;
        if !is_of_file(name.to_bytes()) {
            continue;
        }
        let Some(value) = get_open(from, name)? else { continue };
        set_if_supported(to, name.to_bytes(), &value)?;
    }
    Ok(())
}
