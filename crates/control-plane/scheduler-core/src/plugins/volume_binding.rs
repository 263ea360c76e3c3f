//! VolumeBinding: places a pod where its volumes are accessible, or can be bound or provisioned.
//!
//! A pod waits until its PVCs with the `Immediate` binding mode are bound.
//!
//! With `StorageCapacityScoring` (KEP-4049), nodes are scored by the share of their storage that the pod's unbound
//! claims would take. By default the smallest share wins, so also the largest of the PVs that fit.

use super::resource_score::{Point, ScoringArgsError, is_valid_shape, on_shape};
use crate::framework::{ClusterEvent, Demand, Plugin, Rejection, Score};
use crate::storage::StorageUse;
use crate::{Cache, NodeInfo, PodInfo};
use serde::Deserialize;
use std::time::Duration;

/// The plugin's arguments for PreBind.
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

/// The plugin and its arguments for scoring.
#[derive(Clone, Debug, Deserialize)]
#[serde(try_from = "ShapeArgs")]
pub struct VolumeBinding {
    /// Empty if nodes are not scored.
    shape: Vec<Point>,
}

#[derive(Deserialize)]
struct ShapeArgs {
    shape: Option<Vec<Point>>,
}

impl TryFrom<ShapeArgs> for VolumeBinding {
    type Error = ScoringArgsError;
    fn try_from(written: ShapeArgs) -> Result<Self, Self::Error> {
        match written.shape.filter(|shape| !shape.is_empty()) {
            None => Ok(VolumeBinding::default()),
            Some(shape) if is_valid_shape(&shape) => Ok(VolumeBinding { shape }),
            Some(_) => Err(ScoringArgsError::InvalidStorageShape),
        }
    }
}

impl Default for VolumeBinding {
    fn default() -> Self {
        VolumeBinding {
            shape: vec![Point { utilization: 0, score: 10 }, Point { utilization: 100, score: 0 }],
        }
    }
}

impl VolumeBinding {
    pub(super) const WITHOUT_SCORE: VolumeBinding = VolumeBinding { shape: Vec::new() };

    /// The rounded mean of the scores of the StorageClasses; zero without any.
    fn score(&self, classes: &[StorageUse]) -> i64 {
        let sum: i64 = classes.iter().map(|class| on_shape(&self.shape, class.percent())).sum();
        let count = classes.len().max(1) as i64;
        (2 * sum + count) / (2 * count)
    }
}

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
    fn pre_score<'a>(&'a self, pod: &'a PodInfo, cache: &'a Cache, _: &[&NodeInfo]) -> Option<Score<'a>> {
        if pod.claims.is_empty() || self.shape.is_empty() {
            return None;
        }
        let needs = cache.storage.needs(pod).ok().filter(|needs| needs.has_unbound())?;
        Some(Box::new(move |node| self.score(&needs.storage_use(node))))
    }
    fn hint(&self, event: &ClusterEvent<'_>, _pod: &PodInfo) -> bool {
        matches!(
            event,
            ClusterEvent::StorageChanged | ClusterEvent::NodeAdded(_) | ClusterEvent::NodeChanged(_)
        )
    }
}
