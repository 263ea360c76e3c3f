//! Decides whether the directory of a built-in local volume is new or lost, and reports that it was created.
//!
//! An empty directory in the place of a lost one would start a database without its data. The node's own files cannot
//! tell the two apart, since they may be lost too, so the PersistentVolume (PV) records it. A node may not write PVs: it
//! sets a condition on the claim before a pod gets the volume, and the provisioner moves that to the PV.
//!
//! The directory of a local volume is created once: a missing one is an error, and no recovery procedure deletes one.

use isopod_api::json;
use isopod_api::keys::DIRECTORY_CREATED;
use isopod_api::kind::ApiObject;
use isopod_api::local_directory::{DirectoryState, is_reported};
use isopod_api::view::core::{PersistentVolume, PersistentVolumeClaim};
use isopod_client::{Api, Client};
use jiff::Timestamp;
use kube::api::{Patch, PatchParams};

use crate::csi;

/// How far the API server's clock may be ahead of the node's.
const CLOCK_SKEW_SECONDS_MAX: i64 = 60;

/// Whether the volume has never had a directory, as far as the cluster knows. The kubelet has `started` at that time.
pub(super) fn is_new(
    volume: &PersistentVolume,
    claim: &PersistentVolumeClaim,
    started: Timestamp,
    now: Timestamp,
) -> bool {
    match DirectoryState::of(volume) {
        Some(DirectoryState::Pending) => !is_reported(claim),
        Some(DirectoryState::Created) => false,
        // A provisioner that records nothing still runs while an HA cluster is being upgraded.
        None => volume.metadata().creation_timestamp().get().is_some_and(|created| {
            (started.as_second()..=now.as_second() + CLOCK_SKEW_SECONDS_MAX).contains(&created.as_second())
        }),
    }
}

/// Reports that the directory exists, unless the cluster knows.
pub(super) async fn report(
    client: &Client,
    volume: &PersistentVolume,
    claim: &PersistentVolumeClaim,
) -> Result<(), csi::Error> {
    if DirectoryState::of(volume) != Some(DirectoryState::Pending) || is_reported(claim) {
        return Ok(());
    }
    let claims: Api<PersistentVolumeClaim> = Api::namespaced(client.clone(), claim.namespace());
    let condition = json!({"type": DIRECTORY_CREATED, "status": "True"});
    let patch = json!({"metadata": {"uid": claim.uid()}, "status": {"conditions": [condition]}});
    let name = claim.name().to_owned();
    let patched = claims.patch_status(&name, &PatchParams::default(), &Patch::Strategic(patch)).await;
    patched.map(drop).map_err(|error| csi::Error::PatchClaimStatus { name, source: error.into() })
}

#[cfg(test)]
mod tests {
    use isopod_api::view::View;

    use super::*;
    use isopod_api::keys::DIRECTORY;

    #[test]
    fn only_a_volume_that_never_had_a_directory_is_new() {
        let at = |second| Timestamp::from_second(second).unwrap();
        for (state, is_reported, created, want) in [
            (Some("Pending"), false, 0, true),
            (Some("Pending"), true, 1500, false),
            (Some("Created"), false, 1500, false),
            (None, false, 999, false),
            (None, false, 1500, true),
            // The node's clock is far behind.
            (None, false, 9000, false),
        ] {
            let annotations = state.map_or(json!({}), |state| json!({DIRECTORY: state}));
            let metadata = json!({"creationTimestamp": at(created).to_string(), "annotations": annotations});
            let volume = View::from_json(json!({"metadata": metadata}));
            let condition = if is_reported { DIRECTORY_CREATED } else { "Resizing" };
            let claim =
                View::from_json(json!({"status": {"conditions": [{"type": condition, "status": "True"}]}}));
            assert_eq!(
                is_new(&volume, &claim, at(1000), at(2000)),
                want,
                "{state:?} {is_reported} {created}"
            );
        }
    }
}
