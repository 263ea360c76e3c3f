//! DynamicResources: places a pod on a node that can provide the devices of its ResourceClaims.
//! Nodes that have the earlier alternatives of prioritized lists score higher.
//!
//! A selector that fails on any node ends the attempt, so that a faulty claim is noticed at once.

use crate::devices::{AllocatorError, ClaimError};
use crate::framework::{ClusterEvent, Demand, Plugin, Rejection, Score, normalize_to_max};
use crate::{Cache, NodeInfo, PodInfo};
use serde::{Deserialize, Deserializer, de};
use std::time::Duration;

/// The plugin's arguments. The allocator has a cost budget in place of `filterTimeout`.
#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct DynamicResourcesArgs {
    #[serde(deserialize_with = "go_duration")]
    binding_timeout: Option<Duration>,
}

fn go_duration<'de, D: Deserializer<'de>>(from: D) -> Result<Option<Duration>, D::Error> {
    let text = Option::<String>::deserialize(from)?;
    text.as_deref().map(isopod_api::duration::parse).transpose().map_err(de::Error::custom)
}

impl DynamicResourcesArgs {
    pub(super) fn timeout(&self) -> Duration {
        self.binding_timeout.unwrap_or(Duration::from_secs(600))
    }
}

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
        let reject = move |error: ClaimError| Rejection {
            // Selector results are cached, so the next attempt gets further.
            transient: matches!(error, ClaimError::Allocator(AllocatorError::TimedOut)),
            aborts: matches!(&error, ClaimError::Allocator(error)
                if !matches!(error, AllocatorError::TimedOut | AllocatorError::InvalidPools)),
            ..Rejection::unresolvable(self.name(), error.to_string())
        };
        let needs = cache.devices.needs(pod).map_err(reject)?;
        if needs.is_empty() {
            return Ok(Demand::nothing());
        }
        Ok(Demand::each(move |node| needs.on(node).map(drop).map_err(reject)))
    }
    fn pre_score<'a>(&'a self, pod: &'a PodInfo, cache: &'a Cache, _: &[&NodeInfo]) -> Option<Score<'a>> {
        if isopod_rules::devices::claims_of(&pod.pod).is_empty() {
            return None;
        }
        let needs = cache.devices.needs(pod).ok().filter(|needs| needs.has_alternatives())?;
        Some(Box::new(move |node| needs.score(node)))
    }
    fn normalize(&self, scores: &mut [i64]) {
        normalize_to_max(scores, false);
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
