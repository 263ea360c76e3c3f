//! procfs, sysfs and mqueue on a node that is root only inside a user namespace.
//!
//! There the kernel mounts them only for PID, network and IPC namespaces that the node created. procfs and sysfs must
//! also keep the flags of the node's own mounts, and reveal nothing that the host has covered in those. Where that is
//! impossible the node's mount is bound, as crun does.

use std::os::fd::OwnedFd;
use std::path::Path;

use nix::libc;
use nix::mount::MsFlags;
use nix::sys::statvfs::{FsFlags, statvfs};

use super::root::open_path;
use crate::trees::{self, Depth};

/// A detached mount in place of a new `filesystem`, which the kernel refused. `create` tries a new one with other
/// `MOUNT_ATTR_*` flags.
pub(super) fn substitute(
    filesystem: &str,
    attributes: u64,
    has_pid_namespace: bool,
    create: &dyn Fn(u64) -> nix::Result<OwnedFd>,
) -> nix::Result<OwnedFd> {
    let of_node = Path::new(match filesystem {
        "proc" => "/proc",
        "sysfs" => "/sys",
        "mqueue" => "/dev/mqueue",
        _ => return Err(nix::Error::EPERM),
    });
    // The queues work without the mount.
    if !of_node.exists() {
        return trees::new_filesystem("tmpfs", &["source=tmpfs", "ro"], libc::MOUNT_ATTR_RDONLY);
    }
    match create(attributes | locked_attributes(statvfs(of_node)?.flags())) {
        // The node's procfs shows the processes of the node's PID namespace.
        Err(nix::Error::EPERM) if !(filesystem == "proc" && has_pid_namespace) => {}
        created => return created,
    }
    let tree = trees::clone_tree(&open_path(of_node)?)?;
    trees::set_propagation(&tree, MsFlags::MS_PRIVATE | MsFlags::MS_REC)?;
    trees::set_attributes(&tree, attributes, Depth::Recursive)?;
    Ok(tree)
}

/// The attributes that a new mount must share with one that has these flags.
fn locked_attributes(flags: FsFlags) -> u64 {
    let pairs = [
        (flags.contains(FsFlags::ST_RDONLY), libc::MOUNT_ATTR_RDONLY),
        (flags.contains(FsFlags::ST_NODIRATIME), libc::MOUNT_ATTR_NODIRATIME),
        (flags.contains(FsFlags::ST_NOATIME), libc::MOUNT_ATTR_NOATIME),
        (!flags.intersects(FsFlags::ST_NOATIME | FsFlags::ST_RELATIME), libc::MOUNT_ATTR_STRICTATIME),
    ];
    pairs.into_iter().filter(|(is_set, _)| *is_set).fold(0, |all, (_, attribute)| all | attribute)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn atime_and_read_only_mount_flags_are_inherited() {
        assert_eq!(locked_attributes(FsFlags::ST_RELATIME | FsFlags::ST_NOSUID), 0);
        assert_eq!(locked_attributes(FsFlags::empty()), libc::MOUNT_ATTR_STRICTATIME);
        assert_eq!(
            locked_attributes(FsFlags::ST_NOATIME | FsFlags::ST_RDONLY),
            libc::MOUNT_ATTR_NOATIME | libc::MOUNT_ATTR_RDONLY
        );
    }

    #[test]
    fn host_proc_is_not_substituted_in_a_private_pid_namespace() {
        let refused = substitute("proc", 0, true, &|_| Err(nix::Error::EPERM));
        assert_eq!(refused.err(), Some(nix::Error::EPERM));
    }
}
