//! VolumeBinding: places a pod where its volumes are accessible, or can be bound or provisioned.
//!
//! A pod waits until its PVCs with the `Immediate` binding mode are bound.

use crate::framework::{ClusterEvent, Demand, Plugin, Rejection};
use crate::{Cache, PodInfo};
use serde::Deserialize;
use std::time::Duration;

/// The plugin's arguments.
#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct VolumeBindingArgs {
    bind_timeout_seconds: Option<u32>,
}

impl VolumeBindingArgs {
    pub(super) fn timeout(&self) -> Duration {
        Duration::from_secs(self.bind_timeout_seconds.unwrap_or(600).into())
    }
}

/// The plugin.
pub struct VolumeBinding;

impl Plugin for VolumeBinding {
    fn name(&self) -> &'static str {
        "VolumeBinding"
    }
    fn pre_filter<'a>(&'a self, pod: &'a PodInfo, cache: &'a Cache) -> Result<Demand<'a>, Rejection> {
        if pod.claims.is_empty() {
            return Ok(Demand::nothing());
        }
        let needs = cache
            .storage
            .needs(pod)
            .map_err(|error| Rejection::unresolvable(self.name(), error.to_string()))?;
        if needs.is_empty() {
            return Ok(Demand::nothing());
        }
        Ok(Demand::each(move |node| match needs.on(node) {
            Ok(_) => Ok(()),
            Err(reasons) => Err(Rejection::with_reasons(self.name(), reasons, true)),
        }))
    }
    fn hint(&self, event: &ClusterEvent<'_>, _pod: &PodInfo) -> bool {
        matches!(
            event,
            ClusterEvent::StorageChanged | ClusterEvent::NodeAdded(_) | ClusterEvent::NodeChanged(_)
        )
    }
}
