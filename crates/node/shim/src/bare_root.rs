//! A minimal root directory in which containers with a user namespace are created.
//!
//! The pod's root user creates the container's mounts but is unprivileged on the host, so it could not traverse the
//! directories that lead to the mount sources. The creating process therefore first switches to its own root, a tmpfs
//! with the layout below. Everything is attached there by file descriptor, as idmapped mounts. From then on other host
//! files are unreachable, wherever a mount or symlink points.
//!
//! | path | content |
//! |---|---|
//! | `/rootfs` | the root filesystem |
//! | `/m`, `/v` | mount sources: the runtime's and the pod's |
//! | `/ns` | namespaces to join |
//! | `/dev` | the container's devices |
//! | `/proc`, `/sys` | the host's: without them the kernel lets the pod's root user mount neither |
//! | `/bundle` | the OCI spec |

use std::fs::File;
use std::os::fd::{AsFd, OwnedFd};
use std::path::{Path, PathBuf};

use nix::mount::{MsFlags, mount};
use serde::{Deserialize, Serialize};

use super::mount_namespace::{MountNamespace, Origin, change_root};
use super::rootfs::is_dir;
use super::stage::{self, STAGING};
use crate::error::{Context, Error};
use crate::protocol::StagedMount;
use crate::trees;

/// The file in a bundle that holds a [`BareRoot`].
pub const BARE_ROOT: &str = "root.json";

/// The container-specific content of the minimal root.
#[derive(Debug, Serialize, Deserialize)]
pub struct BareRoot {
    /// The pod's user namespace.
    pub userns: PathBuf,
    /// Targets are paths in the new root.
    pub staged: Vec<StagedMount>,
}

/// Switches the calling process to a minimal root if the bundle specifies one. Returns the bundle's path afterwards.
/// The process must be single-threaded, and goes on to create the container.
pub(crate) fn enter(bundle: &Path, shim_dir: &Path) -> Result<PathBuf, Error> {
    let bytes = match std::fs::read(bundle.join(BARE_ROOT)) {
        Ok(bytes) => bytes,
        Err(e) if e.kind() == std::io::ErrorKind::NotFound => {
            return Ok(bundle.to_owned());
        }
        Err(e) => return Err(e).what(|| format!("read {BARE_ROOT}")),
    };
    let root: BareRoot = serde_json::from_slice(&bytes).what(|| format!("read {BARE_ROOT}"))?;
    let userns =
        File::open(&root.userns).what(|| format!("open the user namespace {}", root.userns.display()))?;
    let always = [("/proc", "/proc"), ("/sys", "/sys")].map(|(from, to)| StagedMount::plain(from, to));
    let for_us = [StagedMount::plain(bundle, "/bundle")];
    let staged: Vec<StagedMount> = always.into_iter().chain(for_us).chain(root.staged).collect();
    let namespace = MountNamespace::create(Origin::Template)?;
    let clone_all = || staged.iter().map(|staged| clone(staged, &userns)).collect::<Result<Vec<_>, _>>();
    let clones = namespace.on_node(clone_all).what(|| "reach the node's mounts".to_owned())??;
    let staging = shim_dir.join(STAGING);
    let new = namespace.mount_point(&staging);
    mount_tmpfs(new)?;
    for (staged, tree) in staged.iter().zip(clones) {
        let target = new.join(staged.target.strip_prefix("/").unwrap_or(&staged.target));
        create_mount_point(&tree, &target).what(|| format!("create {}", target.display()))?;
        match trees::attach(&tree, &target) {
            Err(nix::Error::ELOOP) => {
                let tree = namespace.on_node_copy(|| clone(staged, &userns));
                trees::attach(&tree.what(|| "copy the node's mounts".to_owned())??, &target)
            }
            attached => attached,
        }
        .what(|| format!("mount {}", staged.source.display()))?;
    }
    change_root(new)?;
    Ok(PathBuf::from("/bundle"))
}

/// A detached clone of the mounts at a source, idmapped if `staged` requests that.
fn clone(staged: &StagedMount, userns: &File) -> Result<OwnedFd, Error> {
    let tree = trees::clone_tree(&stage::open_source(staged)?)
        .what(|| format!("clone the mounts at {}", staged.source.display()))?;
    if staged.mapped {
        trees::map_ids(&tree, userns.as_fd())
            .map_err(|source| Error::Shim(format!("the filesystem of {} does not support idmapped mounts, which a user namespace requires: {source}", staged.source.display())))?;
    }
    Ok(tree)
}

/// Mounts a tmpfs that the host does not see.
fn mount_tmpfs(dir: &Path) -> Result<(), Error> {
    let none: Option<&str> = None;
    mount(none, "/", none, MsFlags::MS_REC | MsFlags::MS_SLAVE, none)
        .what(|| "stop mount propagation to the host".to_owned())?;
    std::fs::create_dir_all(dir).what(|| format!("create {}", dir.display()))?;
    let flags = MsFlags::MS_NOSUID | MsFlags::MS_NODEV | MsFlags::MS_NOEXEC;
    mount(Some("isopod"), dir, Some("tmpfs"), flags, Some("mode=0755"))
        .what(|| format!("mount {}", dir.display()))
}

fn create_mount_point(tree: &OwnedFd, target: &Path) -> std::io::Result<()> {
    std::fs::create_dir_all(target.parent().unwrap_or(target))?;
    if is_dir(tree)? { std::fs::create_dir_all(target) } else { File::create(target).map(drop) }
}
