//! Kills what is left of a cluster whose holder and server were both killed.
//!
//! Its containers still run, but no process leads into the node's network namespace any more. New namespaces would
//! start the same pods a second time, and could not signal the old ones.

use crate::ROOTLESS_RUN_DIR;
use crate::state::StateDir;
use anyhow::{Context, Result};
use isopod_installation::process::Process;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;

/// A file in the private `/run` whose name identifies the cluster.
fn marker(state: &StateDir) -> Result<String> {
    let path = state.path();
    let directory = path.metadata().with_context(|| format!("failed to stat {}", path.display()))?;
    Ok(format!("{ROOTLESS_RUN_DIR}/cluster-{}-{}", directory.dev(), directory.ino()))
}

/// In new namespaces: lets [`kill`] find them.
pub(super) fn mark(state: &StateDir) -> Result<()> {
    let marker = marker(state)?;
    fs::write(&marker, "").with_context(|| format!("failed to create {marker}"))
}

/// The processes that this user may inspect, each with its user namespace.
fn processes() -> impl Iterator<Item = (Process, PathBuf)> {
    fs::read_dir("/proc").into_iter().flatten().flatten().filter_map(|entry| {
        let pid = entry.file_name().to_str()?.parse().ok()?;
        let namespace = fs::read_link(entry.path().join("ns/user")).ok()?;
        Some((Process::with_pid(pid)?, namespace))
    })
}

/// On the host, and only if the cluster has no [member](StateDir::member): kills all processes of its user namespace.
pub(super) fn kill(state: &StateDir) -> Result<()> {
    let marker = marker(state)?;
    let own = fs::read_link("/proc/self/ns/user").context("failed to read /proc/self/ns/user")?;
    let others: Vec<_> = processes().filter(|(_, namespace)| *namespace != own).collect();
    // Shims share the node's mounts.
    let is_marked = |process: &Process| fs::metadata(format!("/proc/{}/root{marker}", process.pid)).is_ok();
    if let Some((_, orphaned)) = others.iter().find(|(process, _)| is_marked(process)) {
        eprintln!(
            "warning: the holder of the cluster's namespaces was killed, so its containers are stopped"
        );
        others.iter().filter(|(_, namespace)| namespace == orphaned).for_each(|(process, _)| process.kill());
    }
    Ok(())
}
