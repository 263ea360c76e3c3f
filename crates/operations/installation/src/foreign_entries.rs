//! Refuses a data or run directory that another user has put files into, or could replace.
//!
//! Its entries are checked once, here, and not each time that one is read: the directory is closed to others afterwards.

use anyhow::{Context, Result};
use isopod_files::trusted::{Untrusted, check, check_entry};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// The entries that steer isopod, and that only it creates. The readers of `addons` and `manifests` skip single files
/// instead, so that one of those does not stop a cluster.
fn is_state(name: &str) -> bool {
    let directories =
        ["cni", "etcd", "kubelet", "network", "pki", "registry", "rootless", "runtime", "upgrade"];
    let files = [
        "admin.kubeconfig",
        "join-ca.sha256",
        "lock",
        "pending-join",
        "runs.log",
        "runtime-endpoint",
        "server.log",
        "server.pid",
    ];
    let records = ["addons", "agent", "agent-flags", "node", "rejoin", "server-flags"];
    directories.contains(&name)
        || files.contains(&name)
        || name.ends_with(".path")
        || name.strip_suffix(".json").is_some_and(|stem| records.contains(&stem))
}

/// Fails if another user has created the directory or one of its entries that matter: all of them, if others can write it.
pub fn refuse(directory: &Path) -> Result<()> {
    let refused = || format!("cannot use {}", directory.display());
    // Whatever needs the directory reports that it is unusable.
    let (Ok(metadata), Ok(entries)) = (directory.metadata(), directory.read_dir()) else { return Ok(()) };
    let (is_writable, is_closed) = (metadata.mode() & 0o022 != 0, metadata.mode() & 0o011 == 0);
    let resolved = directory.canonicalize().with_context(refused)?;
    let place = check(directory);
    let is_misplaced = place.is_err();
    if let Err(error) = place
        && matches!(Untrusted::of(&error), Some(Untrusted::Owner { .. }))
    {
        return Err(error).with_context(refused);
    }
    for entry in
        entries.flatten().filter(|entry| is_writable || is_state(&entry.file_name().to_string_lossy()))
    {
        let path = resolved.join(entry.file_name());
        // The usual check would stop at the mode of the directory or its ancestor, which `require_safe_place` judges.
        let checked =
            if is_misplaced { isopod_files::trusted::check_owner(&path) } else { check_entry(&path) };
        let Err(error) = checked else { continue };
        match Untrusted::of(&error) {
            // Earlier releases left some modes to the umask.
            Some(Untrusted::Mode { .. }) if is_closed => {}
            Some(_) => return Err(error).with_context(refused),
            None => {}
        }
    }
    Ok(())
}

/// Fails if other users could replace the directory, which need not exist. For one that `is_in_use`, an ancestor's mode
/// is only logged, so that an upgrade stops no cluster; a replacement would still have the wrong owner.
pub(crate) fn require_safe_place(directory: &Path, is_in_use: bool) -> Result<()> {
    let Err(error) = check(directory) else { return Ok(()) };
    match Untrusted::of(&error) {
        Some(Untrusted::Mode { .. }) if is_in_use => {
            tracing::error!(directory = %directory.display(), %error, "other users can replace this directory");
            Ok(())
        }
        Some(_) => Err(error).with_context(|| format!("cannot use {}", directory.display())),
        None => Ok(()),
    }
}
