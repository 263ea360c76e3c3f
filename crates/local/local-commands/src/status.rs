//! What `isopod status` says on a machine that has only local clusters.

use crate::clusters_dir::ClustersDirArgs;
use crate::image::stores::was_typed;
use anyhow::{Error, anyhow};
use isopod_installation::role::Role;
use std::path::Path;

/// Replaces the `error` of a data directory that was never used, if a local cluster runs: its advice, `isopod up`, would
/// create a second cluster.
pub fn point_to_local_clusters(data_dir: &Path, error: Error) -> Error {
    if was_typed("--data-dir") || !matches!(Role::of(data_dir), Ok(Role::Unused)) {
        return error;
    }
    let running = ClustersDirArgs::default().running();
    let names: Vec<String> = running.iter().map(|cluster| cluster.name().to_string()).collect();
    if names.is_empty() {
        return error;
    }
    anyhow!(
        "this machine runs only local clusters ({}): `isopod cluster list` shows their state",
        names.join(", ")
    )
}
