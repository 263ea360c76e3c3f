//! The result of volume setup: where each volume of a pod is on the node.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use jiff::Timestamp;

/// The host locations and properties of a pod's volumes.
#[derive(Clone, Debug, Default)]
pub(crate) struct MountedVolumes {
    /// Path by volume name.
    pub(crate) paths: BTreeMap<String, PathBuf>,
    /// The `type` by volume name, for `hostPath` volumes that set one.
    pub(crate) host_types: BTreeMap<String, String>,
    /// Device path by volume name, for raw block volumes.
    pub(crate) devices: BTreeMap<String, PathBuf>,
    /// Names of volumes that no container may write.
    pub(crate) read_only: BTreeSet<String>,
    /// Names of volumes that the runtime relabels with the pod's SELinux label.
    pub(crate) labelled: BTreeSet<String>,
    /// Supplemental groups that the PVs ask for.
    pub(crate) groups: BTreeSet<i64>,
    /// PVC-backed volumes by name.
    pub(crate) claims: BTreeMap<String, ClaimVolume>,
    /// When the volumes must be refreshed, to renew a token or to check for PVC expansion.
    pub(crate) renew_at: Option<Timestamp>,
}

impl MountedVolumes {
    /// Whether the named volume is set up.
    pub(super) fn contains(&self, name: &str) -> bool {
        self.paths.contains_key(name) || self.devices.contains_key(name)
    }
}

/// A PVC-backed volume.
#[derive(Clone, Debug)]
pub(crate) struct ClaimVolume {
    pub(crate) claim: String,
    /// Its CSI driver and volume handle.
    pub(crate) driver: Option<(String, String)>,
}
