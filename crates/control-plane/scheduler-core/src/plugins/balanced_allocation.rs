//! NodeResourcesBalancedAllocation: prefers nodes whose resources the pod would make more evenly utilized.

use super::resource_score::{Resource, ScoringArgsError, checked, default_resources};
use crate::devices::Devices;
use crate::framework::{ClusterEvent, LocalPlugin, SCORE_MAX, Score};
use crate::{Cache, NodeInfo, NodeNeeds};
use isopod_api::release::changes;
use serde::Deserialize;

/// The plugin and its arguments.
#[derive(Clone, Debug, Deserialize)]
#[serde(try_from = "BalancedAllocationArgs")]
pub struct BalancedAllocation {
    resources: Vec<Resource>,
    scores_gain: bool,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct BalancedAllocationArgs {
    #[serde(default)]
    resources: Vec<Resource>,
}

impl TryFrom<BalancedAllocationArgs> for BalancedAllocation {
    type Error = ScoringArgsError;
    fn try_from(written: BalancedAllocationArgs) -> Result<Self, Self::Error> {
        Ok(BalancedAllocation::of(checked(written.resources)?))
    }
}

impl Default for BalancedAllocation {
    fn default() -> Self {
        BalancedAllocation::of(default_resources())
    }
}

impl BalancedAllocation {
    fn of(resources: Vec<Resource>) -> Self {
        BalancedAllocation { resources, scores_gain: changes::scheduler::SCORES_BALANCE_GAIN.is_on() }
    }

    /// From 50 to 100, by how much the pod improves the node's balance; 75 if it changes nothing. In releases that do
    /// not score the gain, the balance with the pod.
    pub(super) fn score(&self, pod: &NodeNeeds, node: &NodeInfo, devices: &Devices) -> i64 {
        let balance = self.balance(pod, node, devices, true);
        if !self.scores_gain {
            return balance;
        }
        let gain = balance - self.balance(pod, node, devices, false);
        SCORE_MAX / 2 + (SCORE_MAX / 2 + gain) / 2
    }

    fn balance(&self, pod: &NodeNeeds, node: &NodeInfo, devices: &Devices, with_pod: bool) -> i64 {
        let part = |resource: &Resource| {
            let asked = pod.requests.get(&resource.name);
            let (have, used) = resource.on(node, &node.requested, asked, devices)?;
            let used = if with_pod { used + asked } else { used };
            Some((used as f64 / have as f64).min(1.0))
        };
        let parts: Vec<f64> = self.resources.iter().filter_map(part).collect();
        let mean = parts.iter().sum::<f64>() / parts.len().max(1) as f64;
        let squares: f64 = parts.iter().map(|part| (part - mean).powi(2)).sum();
        let deviation = (squares / parts.len().max(1) as f64).sqrt();
        ((1.0 - deviation) * SCORE_MAX as f64) as i64
    }
}

impl LocalPlugin for BalancedAllocation {
    fn name(&self) -> &'static str {
        "NodeResourcesBalancedAllocation"
    }
    fn is_cacheable(&self) -> bool {
        !self.resources.iter().any(Resource::is_extended)
    }
    fn pre_score<'a>(&'a self, pod: &'a NodeNeeds, cache: &'a Cache) -> Option<Score<'a>> {
        // A pod without requests does not affect the balance (upstream skips best-effort pods since 1.29).
        let moves = self.resources.iter().any(|resource| pod.requests.get(&resource.name) != 0);
        moves.then(|| -> Score<'a> { Box::new(|node| self.score(pod, node, &cache.devices)) })
    }
    fn hint(&self, _event: &ClusterEvent<'_>, _pod: &NodeNeeds) -> bool {
        false
    }
}
