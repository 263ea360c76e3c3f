//! Lets an ordinary user manage local clusters with the same code as root.
//!
//! Each command gets a user namespace of its own, which the clusters that it starts inherit. All have the same ID map, so
//! any command can copy and delete the files of any cluster. The network namespace stays the host's.

use crate::cgroup;
use crate::ids::IdMapping;
use crate::namespaces::{self, Holder};
use anyhow::{Context, Result};
use nix::sched::{CloneFlags, unshare};
use nix::unistd::geteuid;
use std::sync::atomic::{AtomicBool, Ordering};

static HAS_ENTERED: AtomicBool = AtomicBool::new(false);

/// Whether the user is not the host's root, also if this process has since become root of a user namespace.
pub fn is_ordinary_user() -> bool {
    !geteuid().is_root() || HAS_ENTERED.load(Ordering::Relaxed) || crate::is_in_rootless_namespaces()
}

/// Makes an ordinary user's process root of a new user and mount namespace; does nothing for root or a second time. With
/// `starts_cluster`, it also moves to a delegated cgroup, if the user can have one. The process must have one thread.
pub fn enter_for_local_clusters(starts_cluster: bool) -> Result<()> {
    if geteuid().is_root() {
        return Ok(());
    }
    let mapping = IdMapping::of_this_user()?;
    // Only a process outside the namespace can write its ID maps.
    let holder = Holder::start(&mapping, false)?;
    if starts_cluster {
        // The cluster finds the scope as its caller's cgroup.
        cgroup::create_scope();
    }
    namespaces::join_only(holder.process().pid, &["user"])?;
    HAS_ENTERED.store(true, Ordering::Relaxed);
    // For trial mounts, which tell whether overlayfs works.
    unshare(CloneFlags::CLONE_NEWNS).context("failed to create a mount namespace")
}
