//! Node-side decisions about CSI volumes: whether the kubelet applies `fsGroup`, which pod information a driver
//! receives, and whether a volume needs expansion.

use std::collections::BTreeMap;

use isopod_api::kind::ApiObject;
use isopod_api::view::core::PersistentVolumeAccessMode::{
    self, ReadWriteMany, ReadWriteOnce, ReadWriteOncePod,
};
use isopod_api::view::core::{ClaimResourceStatus, PersistentVolume, PersistentVolumeClaim, Pod};
use isopod_api::view::storage::{CSIDriver, VolumeAttachment};
use isopod_api::view::{List, OneOf, QuantityString};

use crate::resources::amount;

/// A CSI driver does not support a volume lifecycle mode.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LifecycleError {
    /// Without a `CSIDriver` object, only `Persistent` is supported.
    #[error("volume mode {mode:?} not supported by driver {driver} (no CSIDriver object)")]
    NoDriverObject {
        /// The requested mode.
        mode: String,
        /// The name of the driver.
        driver: String,
    },
    /// The `CSIDriver` object lists other modes.
    #[error("volume mode {mode:?} not supported by driver {driver} (only supports [{supported}])")]
    NotListed {
        /// The requested mode.
        mode: String,
        /// The name of the driver.
        driver: String,
        /// The listed modes, quoted and separated by spaces.
        supported: String,
    },
}

/// The default `fsGroupPolicy`, which changes ownership only where that cannot affect other pods.
const BY_DEFAULT: &str = "ReadWriteOnceWithFSType";
const STORAGE: &str = "storage";
/// The PVC annotation by which a resizer says that nodes have nothing to expand.
const NODE_EXPANSION_NOT_REQUIRED: &str = "volume.kubernetes.io/node-expansion-not-required";
/// The gRPC status code.
const RESOURCE_EXHAUSTED: i64 = 8;

/// The access modes of a PV or a PVC.
pub type AccessModes = List<OneOf<PersistentVolumeAccessMode>>;

/// Whether the kubelet applies the pod's `fsGroup` to a volume. `modes` is `None` for an inline volume.
#[must_use]
pub fn owns_files(
    driver: Option<&CSIDriver>,
    fs_type: &str,
    modes: Option<&AccessModes>,
    read_only: bool,
) -> bool {
    let policy = driver.and_then(|d| d.spec().fs_group_policy()).unwrap_or(BY_DEFAULT);
    match policy {
        _ if read_only => false,
        "None" => false,
        "File" => true,
        _ => {
            let is_exclusive = |mode: &OneOf<_>| matches!(mode.get(), Some(ReadWriteOnce | ReadWriteOncePod));
            !fs_type.is_empty() && modes.is_none_or(|modes| modes.iter().any(is_exclusive))
        }
    }
}

/// Whether volumes of the driver are attached to a node before they are mounted there.
#[must_use]
pub fn attaches(driver: Option<&CSIDriver>) -> bool {
    driver.is_none_or(|d| d.spec().attach_required() != Some(false))
}

/// Whether an attachment failed because the node has no room for it, and the driver opted in to having such pods fail.
#[must_use]
pub fn exceeds_attach_limit(driver: Option<&CSIDriver>, attachment: &VolumeAttachment) -> bool {
    let period = driver.and_then(|d| d.spec().node_allocatable_update_period_seconds());
    let code = attachment.status().attach_error().error_code();
    period.is_some_and(|seconds| seconds > 0) && code == Some(RESOURCE_EXHAUSTED)
}

/// Checks that the driver supports a volume lifecycle mode.
///
/// # Errors
/// The mode is not supported. Messages match upstream's.
pub fn check_lifecycle(driver: Option<&CSIDriver>, name: &str, mode: &str) -> Result<(), LifecycleError> {
    let Some(driver) = driver else {
        return match mode {
            "Persistent" => Ok(()),
            _ => Err(LifecycleError::NoDriverObject { mode: mode.to_owned(), driver: name.to_owned() }),
        };
    };
    let modes = driver.spec().volume_lifecycle_modes();
    if modes.contains(mode) || (modes.is_empty() && mode == "Persistent") {
        return Ok(());
    }
    let list = modes.iter().map(|m| format!("{m:?}")).collect::<Vec<_>>().join(" ");
    Err(LifecycleError::NotListed { mode: mode.to_owned(), driver: name.to_owned(), supported: list })
}

/// The pod information for the volume context, if the driver sets `podInfoOnMount`.
#[must_use]
pub fn pod_info(driver: Option<&CSIDriver>, pod: &Pod, ephemeral: bool) -> BTreeMap<String, String> {
    if driver.is_none_or(|d| d.spec().pod_info_on_mount() != Some(true)) {
        return BTreeMap::new();
    }
    let rows = [
        ("pod.name", pod.name()),
        ("pod.namespace", pod.namespace()),
        ("pod.uid", pod.uid()),
        ("serviceAccount.name", pod.spec().service_account_name()),
        ("ephemeral", if ephemeral { "true" } else { "false" }),
    ];
    rows.into_iter().map(|(key, value)| (format!("csi.storage.k8s.io/{key}"), value.to_owned())).collect()
}

/// A pending node expansion of a volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Growth {
    /// The target size.
    pub to_bytes: i64,
    /// The PVC is waiting for node expansion, so its status is updated. For a shared volume, another node may have done
    /// that.
    pub is_requested: bool,
}

/// The capacity in the PVC's status.
#[must_use]
pub fn size_known(claim: &PersistentVolumeClaim) -> i64 {
    bytes(claim.status().capacity().get(STORAGE))
}

fn bytes(size: Option<&QuantityString>) -> i64 {
    size.map_or(0, |q| amount(STORAGE, q))
}

fn allocated(claim: &PersistentVolumeClaim) -> Option<&QuantityString> {
    claim.status().allocated_resources().get(STORAGE)
}

fn capacity(volume: &PersistentVolume) -> Option<&QuantityString> {
    volume.spec().capacity().get(STORAGE)
}

/// The size to expand a volume to. After a request was lowered, the resizer allocates less than the PV's capacity.
#[must_use]
pub fn target_size<'a>(
    claim: &'a PersistentVolumeClaim,
    volume: &'a PersistentVolume,
) -> Option<&'a QuantityString> {
    allocated(claim).or_else(|| capacity(volume))
}

/// Whether the PVC no longer requests the size that the node is expanding it to. The resizer starts over only once
/// the node gives up.
#[must_use]
pub fn is_superseded(claim: &PersistentVolumeClaim, growth: Growth) -> bool {
    bytes(claim.spec().resources().requests().get(STORAGE)) != growth.to_bytes
}

/// Whether the volume needs expansion on this node. `here` is its size at this node's last check.
#[must_use]
pub fn growth(claim: &PersistentVolumeClaim, volume: &PersistentVolume, here: i64) -> Option<Growth> {
    let (to_bytes, known) = (bytes(target_size(claim, volume)), size_known(claim));
    let is_larger = bytes(capacity(volume)) > known;
    let status = claim.status().allocated_resource_statuses().entry(STORAGE);
    let on_every_node = claim.spec().access_modes().iter().any(|mode| mode == ReadWriteMany)
        && !claim.metadata().annotations().contains_key(NODE_EXPANSION_NOT_REQUIRED);
    let is_requested = match status.get() {
        Some(ClaimResourceStatus::NodeResizePending | ClaimResourceStatus::NodeResizeInProgress)
            if is_larger =>
        {
            true
        }
        _ if !status.text().is_empty() => return None,
        // Older resizers do not record the resize status.
        _ if is_larger && allocated(claim).is_none() => true,
        _ if on_every_node && to_bytes > here && known >= to_bytes => false,
        _ => return None,
    };
    Some(Growth { to_bytes, is_requested })
}

#[cfg(test)]
mod tests {
    use super::*;
    use isopod_api::view::View;
    use isopod_api::{Value, json};

    fn driver(spec: Value) -> CSIDriver {
        CSIDriver::from_json(json!({"metadata": {"name": "d"}, "spec": spec}))
    }

    #[test]
    fn fs_group_applies_according_to_the_drivers_fs_group_policy() {
        let (once, many) = (AccessModes::from_iter([ReadWriteOnce]), AccessModes::from_iter([ReadWriteMany]));
        let with = |policy: &str| driver(json!({"fsGroupPolicy": policy}));
        assert!(owns_files(None, "ext4", Some(&once), false));
        assert!(owns_files(None, "ext4", Some(&AccessModes::from_iter([ReadWriteOncePod])), false));
        assert!(!owns_files(None, "ext4", Some(&many), false) && !owns_files(None, "", Some(&once), false));
        assert!(owns_files(None, "ext4", None, false) && !owns_files(None, "ext4", None, true));
        assert!(owns_files(Some(&with("File")), "", Some(&many), false));
        assert!(!owns_files(Some(&with("File")), "", Some(&many), true));
        assert!(!owns_files(Some(&with("None")), "ext4", Some(&once), false));
    }

    #[test]
    fn unsupported_volume_lifecycle_modes_are_refused() {
        let inline = driver(json!({"volumeLifecycleModes": ["Ephemeral"]}));
        assert_eq!(check_lifecycle(None, "d", "Persistent"), Ok(()));
        assert_eq!(check_lifecycle(Some(&inline), "d", "Ephemeral"), Ok(()));
        let text = "volume mode \"Persistent\" not supported by driver d (only supports [\"Ephemeral\"])";
        assert_eq!(check_lifecycle(Some(&inline), "d", "Persistent").unwrap_err().to_string(), text);
        assert!(
            check_lifecycle(None, "d", "Ephemeral").unwrap_err().to_string().contains("no CSIDriver object")
        );
    }

    #[test]
    fn node_expansion_follows_the_pvc_resize_status() {
        let check = |known: &str, status: &str, size: &str, here: i64| {
            let statuses = if status.is_empty() { json!({}) } else { json!({"storage": status}) };
            let claim = json!({"metadata": {"name": "c"}, "spec": {"accessModes": ["ReadWriteMany"]},
                "status": {"capacity": {"storage": known},
                "allocatedResources": {"storage": size}, "allocatedResourceStatuses": statuses}});
            let volume = json!({"metadata": {"name": "v"}, "spec": {"capacity": {"storage": size}}});
            growth(claim.view(), volume.view(), here).map(|g| (g.to_bytes, g.is_requested))
        };
        let gi = 1 << 30;
        assert_eq!(check("1Gi", "NodeResizePending", "2Gi", gi), Some((2 * gi, true)));
        assert_eq!(check("1Gi", "NodeResizeInProgress", "2Gi", gi), Some((2 * gi, true)));
        // Infeasible, or not yet the node's turn.
        assert_eq!(check("1Gi", "NodeResizeInfeasible", "2Gi", gi), None);
        assert_eq!(check("1Gi", "", "2Gi", gi), None);
        let old = json!({"metadata": {"name": "c"}, "status": {"capacity": {"storage": "1Gi"}}});
        let volume = json!({"metadata": {"name": "v"}, "spec": {"capacity": {"storage": "2Gi"}}});
        let grown = growth(&PersistentVolumeClaim::from_json(old), &PersistentVolume::from_json(volume), gi);
        assert_eq!(grown, Some(Growth { to_bytes: 2 * gi, is_requested: true }), "the resizer is an old one");
        // Another node has already updated the PVC.
        assert_eq!(check("2Gi", "", "2Gi", gi), Some((2 * gi, false)));
        assert_eq!(check("2Gi", "", "2Gi", 2 * gi), None);
    }

    #[test]
    fn only_shared_volumes_are_expanded_on_every_node() {
        let volume =
            PersistentVolume::from_json(json!({"metadata": {}, "spec": {"capacity": {"storage": "2Gi"}}}));
        let check = |mode: &str, annotations: Value| {
            let claim = json!({"metadata": {"annotations": annotations}, "spec": {"accessModes": [mode]},
                "status": {"capacity": {"storage": "2Gi"}, "allocatedResources": {"storage": "2Gi"}}});
            growth(&PersistentVolumeClaim::from_json(claim), &volume, 1 << 30).is_some()
        };
        assert!(check("ReadWriteMany", json!({})) && !check("ReadWriteOnce", json!({})));
        assert!(!check("ReadWriteMany", json!({NODE_EXPANSION_NOT_REQUIRED: "true"})));
    }

    #[test]
    fn a_lowered_request_changes_the_target() {
        let volume =
            PersistentVolume::from_json(json!({"metadata": {}, "spec": {"capacity": {"storage": "9Gi"}}}));
        let check = |allocated: &str| {
            let claim = json!({"metadata": {}, "spec": {"resources": {"requests": {"storage": "5Gi"}}},
                "status": {"capacity": {"storage": "1Gi"}, "allocatedResources": {"storage": allocated},
                    "allocatedResourceStatuses": {"storage": "NodeResizePending"}}});
            let claim = PersistentVolumeClaim::from_json(claim);
            let growth = growth(&claim, &volume, 1 << 30).unwrap();
            (growth.to_bytes >> 30, is_superseded(&claim, growth))
        };
        assert_eq!([check("9Gi"), check("5Gi")], [(9, true), (5, false)]);
    }

    #[test]
    fn resource_exhausted_means_attach_limit_only_with_an_update_period() {
        let check = |period: Option<i64>, code: i32| {
            let attachment = json!({"metadata": {}, "spec": {"attacher": "d", "nodeName": "n", "source": {}},
                "status": {"attached": false, "attachError": {"errorCode": code}}});
            let driver = driver(json!({"nodeAllocatableUpdatePeriodSeconds": period}));
            exceeds_attach_limit(Some(&driver), &VolumeAttachment::from_json(attachment))
        };
        assert!(check(Some(10), 8) && !check(Some(10), 13) && !check(None, 8));
    }
}
