//! NodeResourcesFit: rejects nodes that cannot fit the pod's requests, and scores by the resulting utilization.

use super::resource_score::Strategy;
use crate::framework::{ClusterEvent, Demand, LocalPlugin, Reasons, Rejection, Score};
use crate::{Cache, NodeInfo, NodeNeeds};
use isopod_rules::messages::scheduler::{INSUFFICIENT, TOO_MANY_PODS};
use serde::Deserialize;

/// The plugin and its arguments.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct NodeResourcesFit {
    /// How utilization is scored.
    scoring_strategy: Strategy,
    /// Extended resources that nodes need not have.
    ignored_resources: Vec<String>,
    /// Domain prefixes of such resources.
    ignored_resource_groups: Vec<String>,
}

impl NodeResourcesFit {
    fn ignores(&self, name: &str) -> bool {
        // Only extended resources can be ignored.
        let Some((group, _)) = name.split_once('/').filter(|_| !name.contains("kubernetes.io/")) else {
            return false;
        };
        self.ignored_resources.iter().any(|ignored| ignored == name)
            || self.ignored_resource_groups.iter().any(|ignored| ignored == group)
    }
}

/// The insufficient resources, as event messages. `given` are extended resources that the node need not have.
fn insufficient_resources(pod: &NodeNeeds, node: &NodeInfo, is_exempt: impl Fn(&str) -> bool) -> Vec<String> {
    let mut out = Vec::new();
    if node.pods.len() as i64 + 1 > node.pods_max {
        out.push(TOO_MANY_PODS.to_owned());
    }
    let mut check = |name: &str, asked: i64, have: i64, used: i64| {
        if asked > 0 && asked > have - used {
            out.push(format!("{INSUFFICIENT}{name}"));
        }
    };
    let (asked, have, used) = (&pod.requests, &node.allocatable, &node.requested);
    check("cpu", asked.milli_cpu, have.milli_cpu, used.milli_cpu);
    check("memory", asked.memory, have.memory, used.memory);
    check("ephemeral-storage", asked.ephemeral_storage, have.ephemeral_storage, used.ephemeral_storage);
    for (name, amount) in asked.scalar.iter().filter(|(name, _)| !is_exempt(name)) {
        check(name, *amount, have.get(name), used.get(name));
    }
    out
}

/// Whether the pod requests more than the node's allocatable, so that preemption cannot help.
fn exceeds_allocatable(pod: &NodeNeeds, node: &NodeInfo, is_exempt: impl Fn(&str) -> bool) -> bool {
    let (asked, have) = (&pod.requests, &node.allocatable);
    asked.milli_cpu > have.milli_cpu
        || asked.memory > have.memory
        || asked.ephemeral_storage > have.ephemeral_storage
        || asked.scalar.iter().any(|(name, amount)| *amount > have.get(name) && !is_exempt(name))
}

impl LocalPlugin for NodeResourcesFit {
    fn name(&self) -> &'static str {
        "NodeResourcesFit"
    }
    fn is_cacheable(&self) -> bool {
        self.scoring_strategy.is_local()
    }
    fn pre_filter<'a>(&'a self, pod: &'a NodeNeeds, cache: &'a Cache) -> Result<Demand<'a>, Rejection> {
        Ok(Demand::each(|node| {
            let is_exempt = |name: &str| self.ignores(name) || cache.devices.gives(node, name);
            let reasons = insufficient_resources(pod, node, is_exempt);
            if reasons.is_empty() {
                return Ok(());
            }
            Err(Rejection::with_reasons(
                self.name(),
                Reasons::Some(reasons),
                exceeds_allocatable(pod, node, is_exempt),
            ))
        }))
    }
    fn pre_score<'a>(&'a self, pod: &'a NodeNeeds, cache: &'a Cache) -> Option<Score<'a>> {
        Some(Box::new(|node| self.scoring_strategy.score(pod, node, &cache.devices)))
    }
    fn hint(&self, event: &ClusterEvent<'_>, pod: &NodeNeeds) -> bool {
        match event {
            // A DeviceClass may provide a resource that the node lacks.
            ClusterEvent::NodeAdded(node) | ClusterEvent::NodeChanged(node) => {
                let is_exempt =
                    |name: &str| self.ignores(name) || name.contains('/') && node.allocatable.get(name) == 0;
                insufficient_resources(pod, node, is_exempt).is_empty()
            }
            ClusterEvent::PodRemoved(_) => true,
            ClusterEvent::ClassChanged => pod.requests.scalar.keys().any(|name| name.contains('/')),
            ClusterEvent::PodAssigned(_) | ClusterEvent::StorageChanged | ClusterEvent::NodeRemoved => false,
        }
    }
}
