//! The kubelet's mount table, from `/proc/self/mountinfo` (see `proc_pid_mountinfo(5)`).
//!
//! The kernel lists mount points with all symlinks resolved, so a path must be resolved before it is compared with
//! them. The root directory keeps its configured spelling everywhere else: PersistentVolumes and CSI drivers have
//! recorded it.

use std::ffi::OsString;
use std::fs;
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};

/// One line of the table.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Mount {
    pub(super) point: PathBuf,
    /// It propagates mounts to its peers.
    pub(super) shared: bool,
}

/// All mounts, in the kernel's order.
pub(super) fn read() -> Vec<Mount> {
    parse(&fs::read("/proc/self/mountinfo").unwrap_or_default())
}

/// Parses bytes, because any mount on the host may have a path that is not UTF-8.
fn parse(table: &[u8]) -> Vec<Mount> {
    let mount = |line: &[u8]| {
        let mut fields = line.split(|byte| *byte == b' ');
        let point = unescape(fields.nth(4)?);
        let shared = fields.take_while(|field| *field != b"-").any(|field| field.starts_with(b"shared:"));
        Some(Mount { point, shared })
    };
    table.split(|byte| *byte == b'\n').filter_map(mount).collect()
}

fn unescape(mut field: &[u8]) -> PathBuf {
    let mut path = Vec::with_capacity(field.len());
    loop {
        field = match field {
            [b'\\', a @ b'0'..=b'3', b @ b'0'..=b'7', c @ b'0'..=b'7', rest @ ..] => {
                path.push((a - b'0') * 64 + (b - b'0') * 8 + (c - b'0'));
                rest
            }
            [byte, rest @ ..] => {
                path.push(*byte);
                rest
            }
            [] => return OsString::from_vec(path).into(),
        };
    }
}

/// Resolves a host directory, which may itself be a symlink, to its path in the mount table.
pub(super) fn resolve(directory: &Path) -> PathBuf {
    // Nothing is mounted at a path that does not exist.
    fs::canonicalize(directory).unwrap_or_else(|_| directory.to_owned())
}

/// Resolves a possible mount point to its path in the mount table. The last component is not accessed: it may be an NFS
/// mount that hangs, or a symlink to mounts that are not the kubelet's.
pub(super) fn resolve_parent(path: &Path) -> PathBuf {
    match (path.parent(), path.file_name()) {
        (Some(parent), Some(name)) => resolve(parent).join(name),
        _ => resolve(path),
    }
}

#[cfg(test)]
mod tests {
    use std::ffi::OsStr;
    use std::os::unix::ffi::OsStrExt;

    use super::*;

    #[test]
    fn parses_escapes_and_paths_that_are_not_utf8() {
        let table = b"1 0 8:1 / /a\\040b\\134040 rw shared:1 - ext4 /dev/a rw\n\
            2 1 0:5 / /caf\xe9 rw master:1 - tmpfs shared:x rw\n";
        let mount = |point: &[u8], shared| Mount { point: OsStr::from_bytes(point).into(), shared };
        assert_eq!(parse(table), [mount(b"/a b\\040", true), mount(b"/caf\xe9", false)]);
    }
}
