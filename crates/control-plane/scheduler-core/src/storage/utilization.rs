//! How much of a node's storage the unbound claims of a pod would take, for scoring.
//!
//! As upstream, volumes that would be provisioned count only if no claim gets an existing PV on the node.
//!
//! If several CSIStorageCapacities apply to a node, the largest counts; upstream picks an arbitrary one.

use super::{VolumeAssignment, VolumeRequirements, requested};
use crate::NodeInfo;
use isopod_api::view::core::{PersistentVolume, PersistentVolumeClaim};
use isopod_rules::classes::class_of;
use std::collections::BTreeMap;

/// What a pod requests of one StorageClass on a node, and what is there, in bytes.
#[derive(Debug, Default)]
pub(crate) struct StorageUse {
    requested: i128,
    capacity: i128,
}

impl StorageUse {
    /// The utilization, from 0 to 100.
    pub(crate) fn percent(&self) -> i64 {
        if self.capacity <= 0 { 100 } else { (self.requested * 100 / self.capacity).clamp(0, 100) as i64 }
    }
}

fn size(volume: &PersistentVolume) -> i64 {
    crate::resources::value(volume.spec().capacity().entry("storage"))
}

impl VolumeRequirements<'_> {
    /// Whether a claim has yet to get its volume.
    pub(crate) fn has_unbound(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// The use of each StorageClass whose capacity on the node is known.
    pub(crate) fn storage_use(&self, node: &NodeInfo) -> Vec<StorageUse> {
        let assignments = self.assign(node).unwrap_or_default();
        let binds = assignments.iter().any(|assignment| matches!(assignment, VolumeAssignment::Volume(..)));
        let mut classes: BTreeMap<&str, StorageUse> = BTreeMap::new();
        for assignment in &assignments {
            let (claim, capacity) = match assignment {
                VolumeAssignment::Volume(volume, claim) => (claim, Some(size(volume))),
                VolumeAssignment::Provision(_) if binds => continue,
                VolumeAssignment::Provision(claim) => (claim, self.provisionable(claim, node)),
            };
            let Some(capacity) = capacity.map(i128::from) else { continue };
            let class = classes.entry(class_of(claim).unwrap_or_default()).or_default();
            class.requested += i128::from(requested(claim).unwrap_or(0));
            // Each claim has a PV of its own, but those that are provisioned share what the driver reports.
            class.capacity = if binds { class.capacity + capacity } else { capacity };
        }
        classes.into_values().collect()
    }

    fn provisionable(&self, claim: &PersistentVolumeClaim, node: &NodeInfo) -> Option<i64> {
        let driver = self.storage.class(claim)?.driver()?;
        self.storage.csi.capacity(driver, class_of(claim)?, claim, node)
    }
}
