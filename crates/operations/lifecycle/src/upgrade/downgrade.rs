//! Refuses an earlier release that would put the cluster's data at risk.

use anyhow::{Context, Result, bail};
use isopod_api::kind::ApiObject;
use isopod_api::view::core::PersistentVolume;
use isopod_cli::wait::poll;
use isopod_client::Api;
use isopod_rules::local_volumes::ClassPath;
use kube::api::ListParams;

use crate::upgrade::health::{Limits, LocalNode};

/// Whether a binary knows StorageClasses with a path, from the output of its `isopod version`.
fn knows_class_paths(version: &str) -> bool {
    !["isopod 0.1.", "isopod 0.2."].iter().any(|earlier| version.starts_with(earlier))
}

/// A release without class paths takes such volumes for lost: its backups omit them, and its restores replace them.
///
/// Only a server may list volumes.
pub(super) async fn check_volumes(node: &LocalNode, version: &str, limits: Limits) -> Result<()> {
    if knows_class_paths(version) || !node.is_server() {
        return Ok(());
    }
    let list = || async {
        Ok(Api::<PersistentVolume>::all(node.client().await?).list(&ListParams::default()).await?)
    };
    let mut volumes = poll(limits.patience(), list).await.context("failed to list the volumes")?.items;
    volumes.retain(|volume| ClassPath::of_volume(volume).is_some());
    let Some(first) = volumes.first() else { return Ok(()) };
    bail!(
        "it would take the volumes in the paths of StorageClasses for lost, such as {} ({} in all): find them with \
         `isopod volume list`, and move each with `isopod volume move NAMESPACE/CLAIM --to-class local`",
        first.name(),
        volumes.len()
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn class_paths_are_known_from_version_0_3() {
        let versions = ["isopod 0.2.0\ncommit a", "isopod 0.3.0", "isopod 0.20.0", "isopod 1.2.0"];
        assert_eq!(versions.map(knows_class_paths), [false, true, true, true]);
    }
}
