//! DefaultPreemption: selects a node, and lower-priority victims on it, for an unschedulable pod.
//!
//! On each candidate node, all lower-priority pods are removed in simulation; then as many as possible are reprieved,
//! the most important first. The node whose victims cost least wins.
//!
//! Unlike upstream, a PodDisruptionBudget with an empty selector protects all pods of its namespace, and a pod without
//! labels can be protected too. The eviction API reads a budget in the same way (kubernetes#141785).

use crate::framework::Profile;
use crate::schedule::{Checks, FitError, summary};
use crate::{Cache, NodeInfo, PodInfo};
use isopod_api::view::core::PreemptionPolicy;
use serde::Deserialize;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

/// How many candidate nodes preemption looks for (`DefaultPreemptionArgs`).
#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct Candidates {
    /// As a percentage of the potential nodes.
    min_candidate_nodes_percentage: usize,
    /// The absolute minimum.
    min_candidate_nodes_absolute: usize,
}

impl Default for Candidates {
    fn default() -> Self {
        Candidates { min_candidate_nodes_percentage: 10, min_candidate_nodes_absolute: 100 }
    }
}

/// A candidate node and its victims.
#[derive(Clone, Debug)]
pub struct Preemption {
    /// The node to nominate.
    pub node: String,
    /// The pods to evict, the most important first.
    pub victims: Vec<Arc<PodInfo>>,
    /// The number of victims whose eviction violates a PDB.
    pub overdrawn: usize,
}

/// Why no pods are preempted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PreemptionFailure {
    /// The text appended to the scheduling failure in events.
    pub text: String,
    /// Whether the pod keeps its nominated node, because it was not eligible to look for another.
    pub keeps_nomination: bool,
}

/// A pod's start time; a pod that has not started sorts last.
fn began(pod: &PodInfo) -> i64 {
    pod.start_time.unwrap_or(i64::MAX)
}

/// Sorts the most important first: by priority, then by longest running. Ties are broken deterministically.
fn by_importance(pods: &mut [Arc<PodInfo>]) {
    let importance = |pod: &PodInfo| (Reverse(pod.priority), began(pod));
    pods.sort_by(|a, b| importance(a).cmp(&importance(b)).then_with(|| a.uid.cmp(&b.uid)));
}

/// The sort key of preemption candidates, best first: fewest PDB violations, lowest top priority, lowest sum of
/// priorities, fewest victims, and latest start time.
pub type PreemptionCost = (usize, i64, i64, usize, Reverse<i64>);

impl Preemption {
    /// The cost of this preemption.
    pub fn loss(&self) -> PreemptionCost {
        let priorities = || self.victims.iter().map(|pod| i64::from(pod.priority));
        let highest = priorities().max().unwrap_or(i64::MIN);
        // Priorities may be negative, so each is offset to keep more victims from costing less.
        let sum: i64 = priorities().map(|priority| priority + i64::from(i32::MAX) + 1).sum();
        let top = self.victims.iter().filter(|pod| i64::from(pod.priority) == highest);
        let earliest = top.map(|pod| began(pod)).min().unwrap_or(i64::MAX);
        (self.overdrawn, highest, sum, self.victims.len(), Reverse(earliest))
    }
}

/// The result of simulating preemption on a node.
#[derive(Clone, Debug)]
enum NodeCandidate {
    /// Evicting these victims makes the pod fit.
    Victims(PreemptionCost, Arc<Preemption>),
    /// Preemption does not help, for these reasons.
    None(Arc<[String]>),
}

/// Cached preemption results for pods of one equivalence class and priority, invalidated like
/// [`Memory`](crate::result_cache::ResultCache).
#[derive(Debug, Default)]
pub(crate) struct CandidateCache {
    /// The priority, and the PDB change count.
    found_for: (i32, u64),
    /// By node index, with the node's generation.
    nodes: Vec<Option<(u64, NodeCandidate)>>,
}

impl CandidateCache {
    fn prepare(&mut self, cache: &Cache, pod: &PodInfo) {
        let wanted = (pod.priority, cache.budgets.changes());
        if self.found_for != wanted {
            self.nodes.clear();
            self.found_for = wanted;
        }
        self.nodes.resize(cache.nodes().len(), None);
    }
    fn on(&mut self, at: usize, cache: &Cache, checks: &mut Checks<'_>, pod: &PodInfo) -> NodeCandidate {
        let (node, generation) = (&cache.nodes()[at], cache.generation(at));
        // Results that depend on other nodes or on nominated pods cannot be cached.
        let lasts = checks.is_local() && cache.nominated(&node.name).next().is_none();
        if let Some((found, room)) = &self.nodes[at]
            && lasts
            && *found == generation
        {
            return room.clone();
        }
        let room = match on_node(cache, checks, pod, node) {
            Ok(preemption) => NodeCandidate::Victims(preemption.loss(), Arc::new(preemption)),
            Err(reasons) => NodeCandidate::None(reasons.into()),
        };
        self.nodes[at] = lasts.then(|| (generation, room.clone()));
        room
    }
}

/// Why the pod may not preempt, if it may not.
fn ineligibility(cache: &Cache, pod: &PodInfo, unfit: &FitError) -> Option<PreemptionFailure> {
    let no = |why: &str| {
        Some(PreemptionFailure {
            text: format!("preemption: not eligible due to {why}."),
            keeps_nomination: true,
        })
    };
    if pod.pod.spec().preemption_policy() == PreemptionPolicy::Never {
        return no("preemptionPolicy=Never");
    }
    let node = cache.nominated_node(&pod.uid).and_then(|name| cache.node(name))?;
    let leaving = node.pods.iter().any(|other| other.priority < pod.priority && other.is_preempted());
    // Victims on a node that has since died may never finish, and their room would not help.
    if leaving && unfit.resolvable.contains(&node.place) {
        no("a terminating pod on the nominated node")
    } else {
        None
    }
}

/// The victims on one node, or why there are none.
fn on_node(
    cache: &Cache,
    checks: &mut Checks<'_>,
    pod: &PodInfo,
    node: &NodeInfo,
) -> Result<Preemption, Vec<String>> {
    let mut lower: Vec<_> = node.pods.iter().filter(|other| other.priority < pod.priority).cloned().collect();
    if lower.is_empty() {
        return Err(vec!["No preemption victims found for incoming pod".into()]);
    }
    let mut copy = node.clone();
    lower.iter().for_each(|other| checks.remove(&mut copy, other));
    let fits = checks.node_with_nominated(&copy);
    let mut victims = Vec::new();
    let mut overdrawn = 0;
    if fits.is_ok() {
        by_importance(&mut lower);
        let over = cache.budgets.overdrawn(lower.iter().map(Arc::as_ref));
        let (spared, others): (Vec<_>, Vec<_>) = lower.iter().zip(over).partition(|(_, over)| *over);
        for (other, over) in spared.into_iter().chain(others) {
            checks.add(&mut copy, other);
            if checks.node_with_nominated(&copy).is_err() {
                checks.remove(&mut copy, other);
                victims.push(other.clone());
                overdrawn += usize::from(over);
            }
        }
        victims.iter().for_each(|victim| checks.add(&mut copy, victim));
    } else {
        lower.iter().for_each(|other| checks.add(&mut copy, other));
    }
    fits.map_err(|rejection| rejection.reasons.iter().map(str::to_owned).collect::<Vec<_>>())?;
    if victims.is_empty() {
        // An extender rejected the node, and nothing says that evictions would change its mind.
        return Err(vec![format!("expected at least one victim pod on node {:?}", node.name)]);
    }
    by_importance(&mut victims);
    Ok(Preemption { node: node.name.clone(), victims, overdrawn })
}

/// Selects a node and victims for an unschedulable pod.
///
/// # Errors
/// Preemption would not help.
pub fn preempt(
    profile: &Profile,
    cache: &mut Cache,
    pod: &PodInfo,
    unfit: &FitError,
    random: &mut dyn FnMut(usize) -> usize,
) -> Result<Preemption, PreemptionFailure> {
    let found = preemptions(profile, cache, pod, unfit, random)?;
    let least = found.into_iter().min_by_key(|(loss, _)| *loss).expect("there is one");
    Ok(Arc::unwrap_or_clone(least.1))
}

/// Finds preemption candidates, stopping once there are enough.
///
/// # Errors
/// Preemption would not help.
pub fn preemptions(
    profile: &Profile,
    cache: &mut Cache,
    pod: &PodInfo,
    unfit: &FitError,
    random: &mut dyn FnMut(usize) -> usize,
) -> Result<Vec<(PreemptionCost, Arc<Preemption>)>, PreemptionFailure> {
    let Some(candidates) = &profile.preemption else {
        return Err(PreemptionFailure { text: String::new(), keeps_nomination: false });
    };
    if let Some(reason) = ineligibility(cache, pod, unfit) {
        return Err(reason);
    }
    let completed = profile.complete(pod, cache);
    let pod = completed.as_ref().unwrap_or(pod);
    let mut memory = std::mem::take(&mut cache.memory);
    let mut kind = memory.take(profile, pod);
    kind.rooms.prepare(cache, pod);
    // Nodes may have been removed while extenders were called.
    let there = unfit.resolvable.iter().copied().filter(|at| *at < cache.nodes().len());
    let there: Vec<usize> = there.collect();
    let found = find(profile, candidates, cache, &mut kind.rooms, pod, &there, random);
    memory.put_back(kind);
    cache.memory = memory;
    found
}

fn find(
    profile: &Profile,
    candidates: &Candidates,
    cache: &Cache,
    rooms: &mut CandidateCache,
    pod: &PodInfo,
    nodes: &[usize],
    random: &mut dyn FnMut(usize) -> usize,
) -> Result<Vec<(PreemptionCost, Arc<Preemption>)>, PreemptionFailure> {
    let all = cache.known();
    let hopeless = |mut reasons: BTreeMap<String, usize>, tried: usize| {
        let others = all.saturating_sub(tried);
        if others > 0 {
            *reasons.entry("Preemption is not helpful for scheduling".into()).or_default() += others;
        }
        PreemptionFailure { text: format!("preemption: {}", summary(all, &reasons)), keeps_nomination: false }
    };
    let Ok(mut checks) = Checks::new(profile, cache, pod) else { return Err(hopeless(BTreeMap::new(), 0)) };
    if nodes.is_empty() {
        return Err(hopeless(BTreeMap::new(), 0));
    }
    let part = nodes.len() * candidates.min_candidate_nodes_percentage / 100;
    let enough = part.max(candidates.min_candidate_nodes_absolute);
    let first = random(nodes.len());
    let mut found = Vec::new();
    let mut spares = false;
    let mut reasons: BTreeMap<String, usize> = BTreeMap::new();
    for at in nodes.iter().cycle().skip(first).take(nodes.len()) {
        match rooms.on(*at, cache, &mut checks, pod) {
            NodeCandidate::Victims(loss, preemption) => {
                spares |= preemption.overdrawn == 0;
                found.push((loss, preemption));
            }
            NodeCandidate::None(texts) => {
                texts.iter().for_each(|text| *reasons.entry(text.clone()).or_default() += 1);
            }
        }
        if found.len() >= enough && spares {
            break;
        }
    }
    if found.is_empty() { Err(hopeless(reasons, nodes.len())) } else { Ok(found) }
}
