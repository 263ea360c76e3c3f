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

use std::os::fd::AsFd;
use std::path::{Path, PathBuf};

use nix::mount::{MntFlags, umount2};
use nix::unistd::{chdir, pivot_root};
use serde::{Deserialize, Serialize};

use super::error::{FailedTo, ShimError};
use super::stage::{self, STAGING, Tree};
use crate::spec::StagedMount;

/// The file in a bundle that holds a [`BareRoot`].
pub(crate) const BARE_ROOT: &str = "root.json";

/// The container-specific content of the minimal root.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct BareRoot {
    /// The pod's user namespace.
    pub(crate) userns: PathBuf,
    /// Targets are paths in the new root.
    pub(crate) staged: Vec<StagedMount>,
}

/// Switches the calling process to a minimal root if the bundle specifies one. Returns the bundle's path afterwards.
/// The process must be single-threaded, and goes on to create the container.
pub(crate) fn enter(bundle: &Path, shim_dir: &Path) -> Result<PathBuf, ShimError> {
    let bytes = match std::fs::read(bundle.join(BARE_ROOT)) {
        Ok(bytes) => bytes,
        Err(e) if e.kind() == std::io::ErrorKind::NotFound => {
            return Ok(bundle.to_owned());
        }
        Err(e) => return Err(e).failed_to(format_args!("read {BARE_ROOT}")),
    };
    let root: BareRoot = serde_json::from_slice(&bytes).failed_to(format_args!("read {BARE_ROOT}"))?;
    let userns = std::fs::File::open(&root.userns)
        .failed_to(format_args!("open the user namespace {}", root.userns.display()))?;
    let always = [("/proc", "/proc"), ("/sys", "/sys")].map(|(from, to)| StagedMount::plain(from, to));
    let for_us = [StagedMount::plain(bundle, "/bundle")];
    let staged: Vec<StagedMount> = always.into_iter().chain(for_us).chain(root.staged).collect();
    // Clone while still in the host's mount namespace, so that later host mounts propagate to the container.
    let trees = staged
        .iter()
        .map(|staged| Tree::open(staged, Some(userns.as_fd())))
        .collect::<Result<Vec<_>, _>>()?;
    let new = shim_dir.join(STAGING);
    stage::own_mounts(&new, "mode=0755")?;
    for (staged, tree) in staged.iter().zip(trees) {
        let target = staged.target.strip_prefix("/").unwrap_or(&staged.target);
        tree.put(&new.join(target))?;
    }
    chdir(&new)
        .and_then(|()| pivot_root(".", "."))
        .and_then(|()| umount2(".", MntFlags::MNT_DETACH))
        .and_then(|()| chdir("/"))
        .failed_to(format_args!("change root to {}", new.display()))?;
    Ok(PathBuf::from("/bundle"))
}
