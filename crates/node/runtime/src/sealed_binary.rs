//! Runs a shim so that its containers can neither change nor execute its binary (CVE-2019-5736).
//!
//! A container's first process is a fork of the shim, so until `execve` its `/proc/self/exe` is the node's binary. That
//! link leads through the mount from which the shims' parent was executed. That is therefore a mount of its own, of
//! that one file: read-only from the start, and `noexec` once a shim runs. The mount is in no mount namespace, so no
//! capability lets a container remount or bind it.
//!
//! A copy in a sealed memfd would cost the binary's size in memory. Under a read-only overlay, as runc has it, the file
//! itself would not count as being executed, so overwriting it in place would crash the shims.
#![allow(clippy::disallowed_types, reason = "the deadline is that of the program's caller")]

use std::os::fd::{AsRawFd, OwnedFd};
use std::path::{Path, PathBuf};

use nix::fcntl::{OFlag, open};
use nix::libc::{MOUNT_ATTR_NOEXEC, MOUNT_ATTR_RDONLY};
use nix::mount::MsFlags;
use nix::sys::stat::Mode;
use tokio::process::Command;

use isopod_shim::error::{Context, Error};
use isopod_shim::trees::{self, Depth};

/// A detached, read-only mount of a program.
pub(crate) struct SealedBinary {
    path: PathBuf,
    mount: OwnedFd,
}

impl SealedBinary {
    pub(crate) fn open(path: &Path) -> Result<Self, Error> {
        let what = || format!("make a read-only mount of {}", path.display());
        let file = open(path, OFlag::O_PATH | OFlag::O_CLOEXEC, Mode::empty()).what(what)?;
        let mount = trees::clone(&file, Depth::Top).what(what)?;
        // As a peer of the program's mount, usually `/`, it could become the master of volumes from there. Linux 6.1
        // and 6.12 propagate nothing to the slaves of a detached mount.
        trees::set_propagation(&mount, MsFlags::MS_PRIVATE).what(what)?;
        trees::set_attributes(&mount, MOUNT_ATTR_RDONLY, Depth::Top).what(what)?;
        Ok(Self { path: path.to_owned(), mount })
    }

    /// A command that executes the program through the mount.
    pub(crate) fn command(&self) -> Command {
        let mut command = Command::new(format!("/proc/self/fd/{}", self.mount.as_raw_fd()));
        command.arg0(&self.path);
        command
    }

    /// Makes every later `execve` through the mount fail. The process must have answered by now: when `spawn` returns,
    /// the kernel may not have mapped the program yet.
    pub(crate) fn forbid_execution(&self) -> Result<(), Error> {
        trees::set_attributes(&self.mount, MOUNT_ATTR_NOEXEC, Depth::Top)
            .what(|| format!("forbid the execution of {} by containers", self.path.display()))
    }
}
