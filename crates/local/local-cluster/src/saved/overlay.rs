//! Shares the large files of a copy's volumes with its snapshot, on filesystems without reflinks.
//!
//! The node's `lower` directory has hard links to those files, so the snapshot can be deleted. Everything else, all
//! directories included, is in the node's `root` as usual, which is both the upper directory and the mount point.
//! overlayfs copies a file up before it changes, so the links are never written.

use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::path::{Path, PathBuf};

use isopod_dir_tree::copy::{open_beneath, open_directory};
use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, unshare};

use crate::saved::error::{Context, Error};
use crate::saved::layout::{self, LOWER, ROOT, WORK};

/// Mounts the overlays of the node with this directory, if it has any, in the caller's mount namespace. Call it before
/// anything else is mounted in the node's root.
///
/// # Errors
/// An overlay cannot be mounted. The node must not start then, since its volumes would lack files.
pub fn mount_volumes(node: &Path) -> Result<(), Error> {
    let lower = node.join(LOWER);
    let mut pending = Vec::from_iter(lower.exists().then(PathBuf::new));
    while let Some(path) = pending.pop() {
        if layout::is_volume(&path) {
            mount_volume(node, &path).context("mount an overlay on", &node.join(ROOT).join(&path))?;
            continue;
        }
        let dir = lower.join(&path);
        for entry in std::fs::read_dir(&dir).context("list", &dir)? {
            pending.push(path.join(entry.context("list", &dir)?.file_name()));
        }
    }
    Ok(())
}

fn mount_volume(node: &Path, volume: &Path) -> io::Result<()> {
    std::fs::create_dir_all(node.join(WORK).join(volume))?;
    let node = open_directory(node)?;
    let open = |side: &str| open_beneath(&node, &Path::new(side).join(volume));
    let (lower, upper, work) = (open(LOWER)?, open(ROOT)?, open(WORK)?);
    // Unlike the paths, these need no escaping and cannot be redirected by symlinks.
    let path = |dir: &OwnedFd| format!("/proc/thread-self/fd/{}", dir.as_raw_fd());
    // Without redirects, a directory with shared files cannot be renamed. The kernel allows them only to the host's root.
    let features = if is_rootless() { "userxattr" } else { "redirect_dir=on" };
    let options = format!(
        "lowerdir={},upperdir={},workdir={},index=off,metacopy=off,{features}",
        path(&lower),
        path(&upper),
        path(&work)
    );
    Ok(mount(Some("overlay"), &*path(&upper), Some("overlay"), MsFlags::empty(), Some(&*options))?)
}

/// Whether an overlay can be mounted in this directory, which is tried in a mount namespace of its own.
pub(crate) fn is_supported(dir: &Path) -> bool {
    let (node, volume) = (dir.join(".overlay-check"), Path::new("volume"));
    let attempt = || -> io::Result<()> {
        for side in [LOWER, ROOT] {
            std::fs::create_dir_all(node.join(side).join(volume))?;
        }
        unshare(CloneFlags::CLONE_NEWNS)?;
        mount(None::<&str>, "/", None::<&str>, MsFlags::MS_PRIVATE | MsFlags::MS_REC, None::<&str>)?;
        mount_volume(&node, volume)?;
        // On an unsuitable filesystem, the kernel may fall back to a read-only mount.
        std::fs::write(node.join(ROOT).join(volume).join("file"), "")
    };
    let is_mounted = std::thread::scope(|scope| scope.spawn(attempt).join()).is_ok_and(|tried| tried.is_ok());
    isopod_dir_tree::remove(&node).is_ok() && is_mounted
}

fn is_rootless() -> bool {
    isopod_host::userns::current().is_some()
}

/// The prefix of the extended attributes in which these overlays keep their state.
pub(crate) fn xattr_prefix() -> &'static str {
    if is_rootless() { "user.overlay." } else { "trusted.overlay." }
}

/// Whether these overlays interpret an extended attribute.
pub(crate) fn is_own_xattr(name: &[u8]) -> bool {
    name.starts_with(xattr_prefix().as_bytes())
}
