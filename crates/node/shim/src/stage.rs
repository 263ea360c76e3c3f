//! Opens mount sources by file descriptor, to prevent symlink races.
//!
//! An OCI spec names sources by path, so anyone with write access could replace a `hostPath` with a symlink between the
//! kubelet's check and the mount. The spec therefore has a placeholder for such a source. Here the source is opened once
//! and compared with what the kubelet checked, and the mount is a clone through that descriptor.
//!
//! A bind mount made by the kubelet would give the same protection with every runtime. But for a pod that mounts `/` it
//! would duplicate all host mounts, and unmounting it would also unmount those below it wherever mounts propagate.
//! Runtimes that ignore the annotation mount by path, as with the upstream kubelet.

use std::os::fd::OwnedFd;
use std::path::Path;

use nix::fcntl::{OFlag, open};
use nix::sys::stat::{Mode, fstat};

use crate::error::{Context, Error};
use crate::protocol::StagedMount;

/// The file in a bundle that lists the mounts to stage.
pub const STAGED: &str = "staged.json";
/// The directory of the placeholders, in a shim's directory. Shims of earlier releases attach the sources there.
pub const STAGING: &str = "m";

/// The staged mounts of a bundle.
pub(super) fn read(bundle: &Path) -> Result<Vec<StagedMount>, Error> {
    match std::fs::read(bundle.join(STAGED)) {
        Err(e) if e.kind() == std::io::ErrorKind::NotFound => Ok(Vec::new()),
        read => read.and_then(|bytes| Ok(serde_json::from_slice(&bytes)?)).what(|| format!("read {STAGED}")),
    }
}

/// Opens a source with `O_PATH`, and verifies its identity.
pub(super) fn open_source(staged: &StagedMount) -> Result<OwnedFd, Error> {
    let shown = staged.source.display();
    let found = open(&staged.source, OFlag::O_PATH | OFlag::O_CLOEXEC, Mode::empty())
        .what(|| format!("open {shown}"))?;
    let stat = fstat(&found).what(|| format!("stat {shown}"))?;
    match staged.identity.is_some_and(|wanted| wanted != (stat.st_dev, stat.st_ino)) {
        true => Err(Error::Precondition(format!("{shown} was replaced after it was checked"))),
        false => Ok(found),
    }
}
