//! The extension points, as upstream's scheduling framework (KEP-624) names them.

use crate::measure::Meter;
use crate::peers::Relations;
use crate::preemption::Candidates;
use crate::{Cache, NodeInfo, NodeNeeds, PodInfo};
use std::borrow::Cow;
use std::sync::Arc;
use std::time::Duration;

/// The highest score that one plugin can give a node.
pub const SCORE_MAX: i64 = 100;

/// The reasons for a rejection. Usually one static string, so that rejecting thousands of nodes allocates nothing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reasons {
    /// A single reason.
    One(Cow<'static, str>),
    /// Any number of reasons.
    Some(Vec<String>),
}

impl Reasons {
    /// Iterates over the reasons.
    pub fn iter(&self) -> impl Iterator<Item = &str> {
        let (one, some) = match self {
            Reasons::One(reason) => (Some(reason.as_ref()), [].as_slice()),
            Reasons::Some(reasons) => (None, reasons.as_slice()),
        };
        one.into_iter().chain(some.iter().map(String::as_str))
    }
}

/// Why a node, or every node, is rejected.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rejection {
    /// The rejecting plugin.
    pub plugin: &'static str,
    /// Texts as they appear in the event, such as `Insufficient cpu`.
    pub reasons: Reasons,
    /// Whether taking other pods off the node could not help (upstream's `UnschedulableAndUnresolvable`).
    pub unresolvable: bool,
    /// Whether another attempt may succeed although nothing changes, so that the pod must not wait for an event.
    pub transient: bool,
    /// Whether the filter failed, which ends the attempt even if other nodes fit (upstream's `Error`).
    pub aborts: bool,
}

impl Rejection {
    /// A rejection that preemption could resolve.
    pub fn new(plugin: &'static str, reason: impl Into<Cow<'static, str>>) -> Self {
        Self::with_reasons(plugin, Reasons::One(reason.into()), false)
    }
    /// A rejection that preemption cannot resolve.
    pub fn unresolvable(plugin: &'static str, reason: impl Into<Cow<'static, str>>) -> Self {
        Self::with_reasons(plugin, Reasons::One(reason.into()), true)
    }
    /// A rejection with any number of reasons.
    pub fn with_reasons(plugin: &'static str, reasons: Reasons, unresolvable: bool) -> Self {
        Rejection { plugin, reasons, unresolvable, transient: false, aborts: false }
    }
}

/// A cluster change that may make a rejected pod schedulable.
#[derive(Clone, Copy, Debug)]
pub enum ClusterEvent<'a> {
    /// A node was added.
    NodeAdded(&'a NodeInfo),
    /// Allocatable, labels, taints, declared features or `unschedulable` of a node changed.
    NodeChanged(&'a NodeInfo),
    /// A node was deleted.
    NodeRemoved,
    /// A pod left its node or its nominated node, lowered its requests or changed its labels. Carries the old state.
    PodRemoved(&'a PodInfo),
    /// A pod was assigned to a node or changed its labels. Carries the new state.
    PodAssigned(&'a PodInfo),
    /// A PV, PVC, StorageClass, ResourceSlice or ResourceClaim was added, updated or deleted.
    StorageChanged,
    /// A DeviceClass was added, updated or deleted.
    ClassChanged,
}

/// A per-node filter for one pod. Implemented for functions of a node.
pub trait Check {
    /// Filters a node.
    ///
    /// # Errors
    /// When the node is rejected.
    fn node(&self, node: &NodeInfo) -> Result<(), Rejection>;
    /// Simulates adding (`by` is 1) or removing (-1) a pod on a node. Only filters that depend on other nodes implement
    /// this.
    fn shift(&mut self, _pod: &PodInfo, _node: &NodeInfo, _by: i64) {}
}

impl<F: Fn(&NodeInfo) -> Result<(), Rejection>> Check for F {
    fn node(&self, node: &NodeInfo) -> Result<(), Rejection> {
        self(node)
    }
}

/// The result of a plugin's PreFilter step for a pod.
#[derive(Default)]
pub struct Demand<'a> {
    /// If set, only the nodes with these names are considered.
    pub only: Option<Vec<String>>,
    /// The filter that each node must pass.
    pub check: Option<Box<dyn Check + 'a>>,
}

impl<'a> Demand<'a> {
    /// Accepts every node.
    pub fn nothing() -> Self {
        Self::default()
    }
    /// Filters each node with `check`.
    pub fn check(check: impl Check + 'a) -> Self {
        Demand { only: None, check: Some(Box::new(check)) }
    }
    /// Filters each node with a function.
    pub fn each(check: impl Fn(&NodeInfo) -> Result<(), Rejection> + 'a) -> Self {
        Self::check(check)
    }
}

/// A node's raw score for one pod.
pub type Score<'a> = Box<dyn Fn(&NodeInfo) -> i64 + 'a>;

/// A scheduling plugin. Every extension point is optional.
pub trait Plugin: Send + Sync {
    /// Upstream's name.
    fn name(&self) -> &'static str;
    /// Whether its results are cached across pods. Only a [`LocalPlugin`] says so.
    fn is_local(&self) -> bool {
        false
    }
    /// The pod's constraints with this plugin's defaults added, if it has any to add.
    fn complete(&self, _pod: &PodInfo, _cache: &Cache) -> Option<Arc<Relations>> {
        None
    }
    /// PreFilter: inspects the pod once and returns the filter for nodes.
    ///
    /// # Errors
    /// When the pod fits no node.
    fn pre_filter<'a>(&'a self, _pod: &'a PodInfo, _cache: &'a Cache) -> Result<Demand<'a>, Rejection> {
        Ok(Demand::nothing())
    }
    /// PreScore: inspects the pod and the feasible nodes once and returns the scoring function; `None` if all nodes
    /// score the same.
    fn pre_score<'a>(
        &'a self,
        _pod: &'a PodInfo,
        _cache: &'a Cache,
        _nodes: &[&NodeInfo],
    ) -> Option<Score<'a>> {
        None
    }
    /// Normalizes raw scores to 0..=[`SCORE_MAX`].
    fn normalize(&self, _scores: &mut [i64]) {}
    /// The queueing hint: whether an event may make a pod that this plugin rejected schedulable.
    fn hint(&self, event: &ClusterEvent<'_>, pod: &PodInfo) -> bool;
}

/// A plugin whose results depend only on the node and on a pod's [`NodeNeeds`], and so are cached across pods. The methods
/// are those of [`Plugin`].
#[allow(missing_docs, reason = "see `Plugin`")]
pub trait LocalPlugin: Send + Sync {
    fn name(&self) -> &'static str;
    /// False if, with its arguments, a result may change while the node does not.
    fn is_cacheable(&self) -> bool {
        true
    }
    fn pre_filter<'a>(&'a self, _pod: &'a NodeNeeds, _cache: &'a Cache) -> Result<Demand<'a>, Rejection> {
        Ok(Demand::nothing())
    }
    fn pre_score<'a>(&'a self, _pod: &'a NodeNeeds, _cache: &'a Cache) -> Option<Score<'a>> {
        None
    }
    fn normalize(&self, _scores: &mut [i64]) {}
    fn hint(&self, event: &ClusterEvent<'_>, pod: &NodeNeeds) -> bool;
}

impl<P: LocalPlugin> Plugin for P {
    fn name(&self) -> &'static str {
        LocalPlugin::name(self)
    }
    fn is_local(&self) -> bool {
        self.is_cacheable()
    }
    fn pre_filter<'a>(&'a self, pod: &'a PodInfo, cache: &'a Cache) -> Result<Demand<'a>, Rejection> {
        LocalPlugin::pre_filter(self, pod, cache)
    }
    fn pre_score<'a>(&'a self, pod: &'a PodInfo, cache: &'a Cache, _: &[&NodeInfo]) -> Option<Score<'a>> {
        LocalPlugin::pre_score(self, pod, cache)
    }
    fn normalize(&self, scores: &mut [i64]) {
        LocalPlugin::normalize(self, scores);
    }
    fn hint(&self, event: &ClusterEvent<'_>, pod: &PodInfo) -> bool {
        LocalPlugin::hint(self, event, pod)
    }
}

/// Scales scores so that the largest is [`SCORE_MAX`]; reversed, the largest becomes zero.
pub fn normalize_to_max(scores: &mut [i64], reverse: bool) {
    let max = scores.iter().copied().max().unwrap_or(0);
    for score in scores {
        *score = if max == 0 { 0 } else { *score * SCORE_MAX / max };
        if reverse {
            *score = SCORE_MAX - *score;
        }
    }
}

/// A plugin in a profile.
pub struct ProfilePlugin {
    /// The plugin.
    pub plugin: Box<dyn Plugin>,
    /// Whether its filter is enabled.
    pub filters: bool,
    /// The weight of its score; zero: it does not score.
    pub weight: i64,
}

/// A named set of plugins with their weights: one `profiles[]` entry of `KubeSchedulerConfiguration`.
pub struct Profile {
    /// Distinguishes this profile from others, even those with the same name.
    pub identity: Arc<()>,
    /// `schedulerName`.
    pub scheduler_name: String,
    /// Plugins in order.
    pub plugins: Vec<ProfilePlugin>,
    /// Preemption settings; `None` disables preemption.
    pub preemption: Option<Candidates>,
    /// Whether the idle ResourceClaims of unschedulable pods are deallocated (PostFilter of DynamicResources).
    pub deallocates: bool,
    /// How long PreBind waits for volumes.
    pub volume_timeout: Duration,
    /// How long allocated devices may take to meet their binding conditions.
    pub device_timeout: Duration,
    /// `percentageOfNodesToScore`; zero chooses by the number of nodes.
    pub percentage_of_nodes_to_score: u32,
    /// Receives plugin latencies, if set.
    pub meter: Option<Box<dyn Meter>>,
    /// What is probably a mistake in its configuration.
    pub warnings: Vec<String>,
}

/// In clusters with fewer nodes, all nodes are evaluated.
const FEASIBLE_NODES_MIN: usize = 100;

impl Profile {
    /// The pod with the defaults that plugins add, or `None` if they add nothing.
    pub fn complete(&self, pod: &PodInfo, cache: &Cache) -> Option<PodInfo> {
        let relations = self.plugins.iter().find_map(|part| part.plugin.complete(pod, cache))?;
        Some(pod.with_relations(relations))
    }
    /// The number of feasible nodes, out of `all`, at which the search stops.
    pub fn nodes_to_find(&self, all: usize) -> usize {
        if all < FEASIBLE_NODES_MIN {
            return all;
        }
        let percentage = match self.percentage_of_nodes_to_score as usize {
            0 => 50usize.saturating_sub(all / 125).max(5),
            stated => stated,
        };
        if percentage >= 100 {
            return all;
        }
        (all * percentage / 100).max(FEASIBLE_NODES_MIN)
    }
}
