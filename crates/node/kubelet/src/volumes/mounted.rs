//! The result of volume setup: where each volume of a pod is on the node.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use jiff::Timestamp;

/// The volumes of a pod as they lie on the node.
#[derive(Clone, Debug, Default)]
pub(crate) struct MountedVolumes {
    /// Path by volume name.
    pub(crate) paths: BTreeMap<String, PathBuf>,
    /// Type by volume name, for host paths that ask for one.
    pub(crate) host_types: BTreeMap<String, String>,
    /// Resolved image by volume name, for volumes that the runtime mounts from an image.
    pub(crate) images: BTreeMap<String, String>,
    /// Device by volume name, for volumes without a file system.
    pub(crate) devices: BTreeMap<String, PathBuf>,
    /// Names of volumes that no container may write.
    pub(crate) read_only: BTreeSet<String>,
    /// Names of volumes whose files the runtime gives the pod's SELinux label.
    pub(crate) labelled: BTreeSet<String>,
    /// By volume name, for volumes behind claims.
    pub(crate) claims: BTreeMap<String, ClaimVolume>,
    /// When a volume must be seen to again: a token in it grows old, or its claim may have grown.
    pub(crate) renew_at: Option<Timestamp>,
}

/// A volume behind a claim.
#[derive(Clone, Debug)]
pub(crate) struct ClaimVolume {
    pub(crate) claim: String,
    /// Its CSI driver, and the driver's name for it.
    pub(crate) driver: Option<(String, String)>,
}
