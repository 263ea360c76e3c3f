//! Scores a node's resource utilization (`ScoringStrategy` in the plugin arguments).

use crate::devices::Devices;
use crate::framework::SCORE_MAX;
use crate::resources::Resources;
use crate::{NodeInfo, NodeNeeds};
use serde::Deserialize;

/// The kind of a strategy.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
pub(super) enum Kind {
    /// Emptier nodes first: spreads.
    #[default]
    LeastAllocated,
    /// Fuller nodes first: packs.
    MostAllocated,
    /// Scores utilization by a configured shape.
    RequestedToCapacityRatio,
}

/// A scored resource and its weight.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Resource {
    /// Such as `cpu`.
    pub(super) name: String,
    /// From 1 to 100; zero stands for 1.
    #[serde(default)]
    pub(super) weight: i64,
}

impl Resource {
    /// Whether it is an extended resource. DRA may provide one, and then its use changes while the node does not.
    pub(super) fn is_extended(&self) -> bool {
        self.name.contains('/')
    }
    /// How much of it a node has, and how much is in use. `None` if the node has none, or if it is a scalar resource
    /// and the pod asks for none: those affect only the scores of pods that request them.
    pub(super) fn on(
        &self,
        node: &NodeInfo,
        used: &Resources,
        asked: i64,
        devices: &Devices,
    ) -> Option<(i64, i64)> {
        if asked == 0 && !matches!(self.name.as_str(), "cpu" | "memory" | "ephemeral-storage") {
            return None;
        }
        match node.allocatable.get(&self.name) {
            0 => devices.totals(node, &self.name).filter(|(have, _)| *have > 0),
            have => Some((have, used.get(&self.name))),
        }
    }
}

/// A point of a shape.
#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Point {
    /// Percent in use.
    pub(super) utilization: i64,
    /// From 0 to 10.
    pub(super) score: i64,
}

/// Whether the points are within their ranges, and ordered by utilization.
pub(super) fn is_valid_shape(shape: &[Point]) -> bool {
    let rising = shape.windows(2).all(|pair| pair[0].utilization < pair[1].utilization);
    rising && shape.iter().all(|p| (0..=100).contains(&p.utilization) && (0..=10).contains(&p.score))
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct Shape {
    #[serde(default)]
    shape: Vec<Point>,
}

/// `scoringStrategy`.
#[derive(Clone, Debug, Deserialize)]
#[serde(try_from = "ScoringStrategyArgs")]
pub(super) struct Strategy {
    kind: Kind,
    resources: Vec<Resource>,
    shape: Vec<Point>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
struct ScoringStrategyArgs {
    #[serde(rename = "type")]
    kind: Kind,
    resources: Vec<Resource>,
    requested_to_capacity_ratio: Option<Shape>,
}

/// Why the scoring arguments of a plugin are invalid.
#[derive(Debug, thiserror::Error)]
pub(super) enum ScoringArgsError {
    #[error("resource weight of {0} should be a positive value, at most 100")]
    Weight(String),
    #[error("requestedToCapacityRatio.shape: at least one point must be specified")]
    EmptyShape,
    #[error("requestedToCapacityRatio.shape: utilization must rise from 0 to 100, scores be 0 to 10")]
    InvalidShape,
    #[error("shape: utilization must rise from 0 to 100, scores be 0 to 10")]
    InvalidStorageShape,
}

/// The default resources: CPU and memory with equal weights.
pub(super) fn default_resources() -> Vec<Resource> {
    ["cpu", "memory"].map(|name| Resource { name: name.into(), weight: 1 }).into()
}

/// Validates the resources of a strategy, and applies defaults.
pub(super) fn checked(mut resources: Vec<Resource>) -> Result<Vec<Resource>, ScoringArgsError> {
    for resource in &mut resources {
        resource.weight = if resource.weight == 0 { 1 } else { resource.weight };
        if !(1..=100).contains(&resource.weight) {
            return Err(ScoringArgsError::Weight(resource.name.clone()));
        }
    }
    Ok(if resources.is_empty() { default_resources() } else { resources })
}

impl TryFrom<ScoringStrategyArgs> for Strategy {
    type Error = ScoringArgsError;
    fn try_from(written: ScoringStrategyArgs) -> Result<Self, Self::Error> {
        let shape = written.requested_to_capacity_ratio.unwrap_or_default().shape;
        if written.kind == Kind::RequestedToCapacityRatio && shape.is_empty() {
            return Err(ScoringArgsError::EmptyShape);
        }
        if !is_valid_shape(&shape) {
            return Err(ScoringArgsError::InvalidShape);
        }
        Ok(Strategy { kind: written.kind, resources: checked(written.resources)?, shape })
    }
}

impl Default for Strategy {
    fn default() -> Self {
        Strategy { kind: Kind::default(), resources: default_resources(), shape: Vec::new() }
    }
}

/// The score of a utilization, by linear interpolation between the shape's points.
pub(super) fn on_shape(shape: &[Point], utilization: i64) -> i64 {
    let scaled = |point: &Point| point.score * SCORE_MAX / 10;
    let after = shape.iter().position(|point| utilization <= point.utilization);
    match after {
        None => shape.last().map_or(0, scaled),
        Some(0) => scaled(&shape[0]),
        Some(at) => {
            let (from, to) = (&shape[at - 1], &shape[at]);
            let rise = scaled(to) - scaled(from);
            scaled(from) + rise * (utilization - from.utilization) / (to.utilization - from.utilization)
        }
    }
}

impl Strategy {
    fn part(&self, have: i64, used: i64) -> i64 {
        match self.kind {
            Kind::LeastAllocated if used > have => 0,
            Kind::LeastAllocated => (have - used) * SCORE_MAX / have,
            Kind::MostAllocated => used.min(have) * SCORE_MAX / have,
            Kind::RequestedToCapacityRatio if used > have => on_shape(&self.shape, 100),
            Kind::RequestedToCapacityRatio => on_shape(&self.shape, used * 100 / have),
        }
    }
    /// Whether its scores depend only on the node.
    pub(super) fn is_local(&self) -> bool {
        !self.resources.iter().any(Resource::is_extended)
    }
    /// The score of a node with the pod added.
    pub(super) fn score(&self, pod: &NodeNeeds, node: &NodeInfo, devices: &Devices) -> i64 {
        let (mut sum, mut weights) = (0, 0);
        for resource in &self.resources {
            let asked = pod.nonzero_requests.get(&resource.name);
            let Some((have, used)) = resource.on(node, &node.nonzero_requested, asked, devices) else {
                continue;
            };
            let score = self.part(have, used + asked);
            if self.kind != Kind::RequestedToCapacityRatio || score > 0 {
                sum += score * resource.weight;
                weights += resource.weight;
            }
        }
        match self.kind {
            _ if weights == 0 => 0,
            Kind::RequestedToCapacityRatio => (2 * sum + weights) / (2 * weights),
            Kind::LeastAllocated | Kind::MostAllocated => sum / weights,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn score_is_interpolated_between_shape_points() {
        let shape: Vec<Point> =
            serde_json::from_str(r#"[{"utilization": 20, "score": 0}, {"utilization": 60, "score": 10}]"#)
                .unwrap();
        assert_eq!([0, 20, 40, 60, 100].map(|part| on_shape(&shape, part)), [0, 0, 50, 100, 100]);
    }

    #[test]
    fn requested_to_capacity_ratio_rounds_the_mean_score() {
        let shape = vec![Point { utilization: 0, score: 0 }, Point { utilization: 100, score: 10 }];
        let strategy =
            Strategy { kind: Kind::RequestedToCapacityRatio, resources: default_resources(), shape };
        let amounts = |milli_cpu, memory| Resources { milli_cpu, memory, ..Resources::default() };
        let node = NodeInfo {
            allocatable: amounts(100, 100),
            nonzero_requested: amounts(10, 11),
            ..NodeInfo::default()
        };
        assert_eq!(
            strategy.score(&crate::PodInfo::new(std::sync::Arc::default()), &node, &Devices::default()),
            11
        );
    }
}
