//! DynamicResources: places a pod on a node that can provide the devices of its ResourceClaims.
//!
//! Upstream aborts the scheduling attempt when a selector fails; here the node is rejected with the same message.

use crate::devices::ClaimError;
use crate::framework::{ClusterEvent, Demand, Plugin, Rejection};
use crate::{Cache, PodInfo};

/// The plugin.
pub struct DynamicResources;

impl Plugin for DynamicResources {
    fn name(&self) -> &'static str {
        "DynamicResources"
    }
    fn pre_filter<'a>(&'a self, pod: &'a PodInfo, cache: &'a Cache) -> Result<Demand<'a>, Rejection> {
        if !cache.devices.concerns(pod) {
            return Ok(Demand::nothing());
        }
        let reject = move |error: ClaimError| Rejection::unresolvable(self.name(), error.to_string());
        let needs = cache.devices.needs(pod).map_err(reject)?;
        if needs.is_empty() {
            return Ok(Demand::nothing());
        }
        Ok(Demand::each(move |node| needs.on(node).map(drop).map_err(reject)))
    }
    fn hint(&self, event: &ClusterEvent<'_>, _pod: &PodInfo) -> bool {
        matches!(
            event,
            ClusterEvent::StorageChanged
                | ClusterEvent::ClassChanged
                | ClusterEvent::NodeAdded(_)
                | ClusterEvent::NodeChanged(_)
        )
    }
}
