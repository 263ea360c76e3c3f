//! Prepares a cgroup v2 for children with limits, for a node in a container and for the nodes of a local cluster.
//! [`freezer`] suspends a cgroup of either version, and [`Membership`] says which cgroups a process is in.

#![warn(missing_docs)]

pub mod freezer;
mod membership;
pub mod wait;

use std::path::{Path, PathBuf};
use std::{fs, io};

pub use membership::{Membership, OWN_MEMBERSHIPS};

/// Where the host mounts cgroup v2, or the hierarchies of cgroup v1.
pub const CGROUP_MOUNT: &str = "/sys/fs/cgroup";

/// The cgroup v2 leaf for the processes of a cgroup that enables controllers. Container engines put `docker exec` there
/// too, with PID 1.
pub const LEAF: &str = "init";

/// A failed operation on a cgroup's files.
#[derive(Debug, thiserror::Error)]
#[error("failed to {action}")]
pub struct Error {
    /// The operation and its object, such as "create /a/b".
    pub action: String,
    /// The kernel's answer.
    pub source: io::Error,
}

/// The directory of the systemd scope that holds a process with this `/proc/PID/cgroup`, directly or in its [`LEAF`], if
/// the scope's name has this prefix. `mount` is where cgroup v2 is mounted.
pub fn scope_of(cgroups: &str, mount: &Path, prefix: &str) -> Option<PathBuf> {
    let path = mount.join(Membership::v2(cgroups)?.relative_path());
    let scope = if path.ends_with(LEAF) { path.parent()? } else { &path };
    scope.file_name()?.to_str()?.starts_with(prefix).then(|| scope.to_owned())
}

/// Moves all processes of a cgroup v2 into its child `init` and enables the controllers, which the kernel allows only in
/// a cgroup without processes.
pub fn delegate_cgroup(root: &Path) -> Result<(), Error> {
    let leaf = root.join(LEAF);
    fs::create_dir_all(&leaf).map_err(failed("create", &leaf))?;
    // In one write: with processes left, `cpu` alone would succeed and make the subtree unusable for `memory`.
    let controllers = controllers(root)?.join(" ");
    // `docker exec` may enter the cgroup at any time.
    let enabled = wait::retry_while_busy(|| {
        for pid in fs::read_to_string(root.join("cgroup.procs"))?.lines() {
            // It may have exited. If it stays, the next write fails.
            let _ = fs::write(leaf.join("cgroup.procs"), pid);
        }
        fs::write(root.join("cgroup.subtree_control"), &controllers)
    });
    enabled.map_err(failed("enable the controllers of", root))
}

/// The controllers of a cgroup v2, as written to enable them.
pub fn controllers(directory: &Path) -> Result<Vec<String>, Error> {
    let path = directory.join("cgroup.controllers");
    let names = fs::read_to_string(&path).map_err(failed("read", &path))?;
    Ok(names.split_whitespace().map(|name| format!("+{name}")).collect())
}

fn failed(action: &str, path: &Path) -> impl FnOnce(io::Error) -> Error {
    move |source| Error { action: format!("{action} {}", path.display()), source }
}
