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
    /// The device number of its file system.
    device: Vec<u8>,
    /// The directory of that file system that is mounted.
    root: PathBuf,
    /// Its files have SELinux labels.
    pub(super) labelled: bool,
}

/// All mounts, in the kernel's order.
pub(super) fn read() -> Vec<Mount> {
    parse(&fs::read("/proc/self/mountinfo").unwrap_or_default())
}

/// Parses bytes, because any mount on the host may have a path that is not UTF-8.
fn parse(table: &[u8]) -> Vec<Mount> {
    let mount = |line: &[u8]| {
        let mut fields = line.split(|byte| *byte == b' ');
        let device = fields.nth(2)?.to_vec();
        let (root, point) = (unescape(fields.next()?), unescape(fields.next()?));
        let optional: Vec<&[u8]> = fields.by_ref().take_while(|field| *field != b"-").collect();
        let shared = optional.iter().any(|field| field.starts_with(b"shared:"));
        let labelled = fields.nth(2)?.split(|byte| *byte == b',').any(|option| option == b"seclabel");
        Some(Mount { point, shared, device, root, labelled })
    };
    table.split(|byte| *byte == b'\n').filter_map(mount).collect()
}

/// The mount that contains a resolved path. Of stacked mounts, the last one is visible.
pub(super) fn containing<'a>(table: &'a [Mount], path: &Path) -> Option<&'a Mount> {
    let holders = table.iter().filter(|mount| path.starts_with(&mount.point));
    holders.max_by_key(|mount| mount.point.components().count())
}

/// The other mount points that show the directory at a resolved path.
pub(super) fn references(table: &[Mount], path: &Path) -> Vec<PathBuf> {
    let Some(holder) = containing(table, path) else { return Vec::new() };
    let root = holder.root.join(path.strip_prefix(&holder.point).unwrap_or(path));
    let same = table.iter().filter(|mount| mount.device == holder.device && mount.root == root);
    same.map(|mount| mount.point.clone()).filter(|point| point != path).collect()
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
        let table = b"1 0 8:1 / /a\\040b\\134040 rw shared:1 - ext4 /dev/a rw,seclabel\n\
            2 1 0:5 / /caf\xe9 rw master:1 - tmpfs shared:x rw\n";
        let found: Vec<_> = parse(table).into_iter().map(|m| (m.point, m.shared, m.labelled)).collect();
        let path = |point: &[u8]| PathBuf::from(OsStr::from_bytes(point));
        assert_eq!(found, [(path(b"/a b\\040"), true, true), (path(b"/caf\xe9"), false, false)]);
    }

    #[test]
    fn references_share_device_and_root() {
        let table = parse(
            b"1 0 8:1 / / rw - ext4 a rw\n2 1 8:2 / /staged rw - ext4 b rw\n3 1 8:2 / /pod rw - ext4 b rw\n\
            4 1 8:2 /sub /part rw - ext4 b rw\n5 1 8:1 /data /bound rw - ext4 a rw\n",
        );
        let check = |path: &str| references(&table, Path::new(path));
        assert_eq!([check("/staged"), check("/data")], [[Path::new("/pod")], [Path::new("/bound")]]);
        assert!(check("/other").is_empty());
    }
}
