//! The node's files that a container's mounts are made from.

use std::os::fd::OwnedFd;
use std::path::Path;

use nix::mount::MsFlags;

use super::root::open_path;
use crate::error::{Context, Error};
use crate::mount_namespace::MountNamespace;
use crate::protocol::StagedMount;
use crate::stage;
use crate::trees::{self, Depth};

/// Opens and clones sources. Its methods are for use inside [`MountNamespace::on_node`].
pub(super) struct Sources<'a> {
    pub(super) namespace: MountNamespace,
    pub(super) staged: &'a [StagedMount],
    /// Whether the root's propagation is shared, without which no mount may propagate to the host.
    pub(super) is_root_shared: bool,
}

impl Sources<'_> {
    /// Opens the source that the spec has as `path`. `what` is the operation that needs it.
    pub(super) fn open(&self, path: &Path, what: impl FnOnce() -> String) -> Result<OwnedFd, Error> {
        match self.staged.iter().find(|staged| staged.target == path) {
            Some(staged) => stage::open_source(staged),
            None => open_path(path).what(what),
        }
    }

    /// A detached clone. It is a peer of its source only if the root is shared.
    pub(super) fn clone_mounts(&self, source: &OwnedFd, depth: Depth) -> nix::Result<OwnedFd> {
        let tree = trees::clone(source, depth)?;
        if !self.is_root_shared {
            trees::set_propagation(&tree, MsFlags::MS_SLAVE | MsFlags::MS_REC)?;
        }
        Ok(tree)
    }
}
