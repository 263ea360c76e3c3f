//! One scheduling cycle: filter the nodes, score the feasible ones, and select one with the highest score.

use crate::framework::{Check, Demand, Profile, Rejection};
use crate::measure::{Point, Watch};
use crate::queue::EXTENDER;
use crate::result_cache::{Kind, ResultCache, SchedulingAttempt, Verdict};
use crate::{Cache, NodeInfo, PodInfo};
use std::collections::{BTreeMap, HashMap};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

/// The decision for one pod.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The pod goes to this node.
    Bind {
        /// The node's name.
        node: String,
    },
    /// No node fits.
    Unschedulable(FitError),
}

/// Why no node fits.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FitError {
    /// The text of the event and of the pod's condition.
    pub message: String,
    /// Plugins that rejected at least one node; their queueing hints wake the pod.
    pub plugins: Vec<&'static str>,
    /// Indexes in [`Cache::nodes`] of the nodes where preemption might help.
    pub resolvable: Vec<usize>,
    /// Whether a rejection was [transient](Rejection::transient).
    pub transient: bool,
    /// Whether a filter [failed](Rejection::aborts). The pod is then retried, and preempts nothing.
    pub aborted: bool,
}

/// The filters of all plugins for one pod.
pub struct Checks<'a> {
    cache: &'a Cache,
    pod: &'a PodInfo,
    pub(crate) only: Option<Vec<String>>,
    /// The filters that depend only on the node.
    local: Vec<Box<dyn Check + 'a>>,
    /// The filters that also depend on other nodes.
    wide: Vec<Box<dyn Check + 'a>>,
}

impl<'a> Checks<'a> {
    /// Runs the PreFilter step of a profile's plugins.
    ///
    /// # Errors
    /// A plugin rejects the pod for all nodes.
    pub fn new(profile: &'a Profile, cache: &'a Cache, pod: &'a PodInfo) -> Result<Self, Rejection> {
        Self::watched(profile, cache, pod, Watch::NONE)
    }
    fn watched(
        profile: &'a Profile,
        cache: &'a Cache,
        pod: &'a PodInfo,
        watch: Watch<'a>,
    ) -> Result<Self, Rejection> {
        let mut checks = Checks { cache, pod, only: None, local: Vec::new(), wide: Vec::new() };
        for (at, part) in profile.plugins.iter().enumerate().filter(|(_, part)| part.filters) {
            let demand = watch.plugin(at, Point::PreFilter, || part.plugin.pre_filter(pod, cache));
            if !matches!(&demand, Ok(Demand { only: None, check: None })) {
                watch.evaluated(at, Point::PreFilter);
            }
            let demand = demand?;
            let checked = if part.plugin.is_local() { &mut checks.local } else { &mut checks.wide };
            if let Some(check) = demand.check {
                watch.evaluated(at, Point::Filter);
                checked.push(watch.check(at, check));
            }
            if let Some(names) = demand.only {
                checks.only = Some(match checks.only {
                    None => names,
                    Some(had) => had.into_iter().filter(|name| names.contains(name)).collect(),
                });
            }
        }
        Ok(checks)
    }
    /// Whether a node fits as it is.
    ///
    /// # Errors
    /// The first rejection.
    pub fn node(&self, node: &NodeInfo) -> Result<(), Rejection> {
        self.local(node)?;
        self.wide(node)
    }
    /// Runs the node-local filters.
    pub(crate) fn local(&self, node: &NodeInfo) -> Result<(), Rejection> {
        self.local.iter().try_for_each(|check| check.node(node))
    }
    /// Whether all filters are node-local.
    pub(crate) fn is_local(&self) -> bool {
        self.wide.is_empty()
    }
    fn wide(&self, node: &NodeInfo) -> Result<(), Rejection> {
        self.wide.iter().try_for_each(|check| check.node(node))
    }
    /// Adds a pod to a copy of a node.
    pub fn add(&mut self, node: &mut NodeInfo, pod: &Arc<PodInfo>) {
        node.add_pod(pod.clone());
        self.shift(pod, node, 1);
    }
    /// Removes a pod from a copy of a node.
    pub fn remove(&mut self, node: &mut NodeInfo, pod: &PodInfo) {
        node.remove_pod(&pod.uid);
        self.shift(pod, node, -1);
    }
    fn shift(&mut self, pod: &PodInfo, node: &NodeInfo, by: i64) {
        self.local.iter_mut().chain(&mut self.wide).for_each(|check| check.shift(pod, node, by));
    }
    /// The pods nominated to the node that take precedence over this one.
    fn nominated(&self, node: &NodeInfo) -> Vec<Arc<PodInfo>> {
        let first = |other: &&Arc<PodInfo>| other.priority >= self.pod.priority && other.uid != self.pod.uid;
        self.cache.nominated(&node.name).filter(first).cloned().collect()
    }
    /// Checks a node both with and without its nominated pods. Only higher-priority pods may take the room made for
    /// those, and they may never arrive.
    ///
    /// # Errors
    /// The first rejection.
    pub fn node_with_nominated(&mut self, node: &NodeInfo) -> Result<(), Rejection> {
        self.after_nominated(node)?;
        self.node(node)
    }
    /// Like `node_with_nominated`, for a node that passed the node-local filters.
    fn wide_with_nominated(&mut self, node: &NodeInfo) -> Result<(), Rejection> {
        self.after_nominated(node)?;
        self.wide(node)
    }
    fn after_nominated(&mut self, node: &NodeInfo) -> Result<(), Rejection> {
        if self.cache.nominations.is_empty() {
            return Ok(());
        }
        let others = self.nominated(node);
        if others.is_empty() {
            return Ok(());
        }
        let mut copy = node.clone();
        others.iter().for_each(|other| self.add(&mut copy, other));
        let fits = self.node(&copy);
        others.iter().for_each(|other| self.remove(&mut copy, other));
        fits
    }
}

/// A feasible node and its score.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Offer {
    /// Its index in [`Cache::nodes`].
    pub place: usize,
    /// The higher the better.
    pub score: i64,
}

/// Schedules one pod. `start` is the node at which the search begins; it is advanced, so that successive pods
/// examine different nodes. `random` breaks ties between equal scores.
pub fn schedule(
    profile: &Profile,
    cache: &mut Cache,
    pod: &PodInfo,
    start: &mut usize,
    random: &mut dyn FnMut(usize) -> usize,
) -> Outcome {
    match offers(profile, cache, pod, start) {
        Ok(offers) => Outcome::Bind { node: cache.nodes()[best(&offers, random).place].name.clone() },
        Err(unfit) => Outcome::Unschedulable(unfit),
    }
}

/// Selects one of the highest-scoring nodes.
///
/// # Panics
/// If `offers` is empty.
pub fn best(offers: &[Offer], random: &mut dyn FnMut(usize) -> usize) -> Offer {
    let top = offers.iter().map(|offer| offer.score).max().expect("there is an offer");
    let winners = || offers.iter().filter(|offer| offer.score == top);
    let count = winners().count();
    let chosen = if count == 1 { 0 } else { random(count) % count };
    *winners().nth(chosen).expect("fewer than there are")
}

/// Finds enough feasible nodes, and scores them if there is more than one.
///
/// # Errors
/// No node is feasible.
pub fn offers(
    profile: &Profile,
    cache: &mut Cache,
    pod: &PodInfo,
    start: &mut usize,
) -> Result<Vec<Offer>, FitError> {
    let nominated = cache.nominated_node(&pod.uid).and_then(|name| cache.place(name));
    offers_preferring(profile, cache, pod, start, nominated)
}

/// Like [`offers`], but offers only the node at the index `preferred` if the pod fits there.
///
/// # Errors
/// No node is feasible.
pub fn offers_preferring(
    profile: &Profile,
    cache: &mut Cache,
    pod: &PodInfo,
    start: &mut usize,
    preferred: Option<usize>,
) -> Result<Vec<Offer>, FitError> {
    let completed = profile.complete(pod, cache);
    let pod = completed.as_ref().unwrap_or(pod);
    cache.prepare(pod);
    let mut memory = std::mem::take(&mut cache.memory);
    let found = find(profile, cache, &mut memory, pod, start, preferred);
    cache.memory = memory;
    found
}

fn find(
    profile: &Profile,
    cache: &Cache,
    memory: &mut ResultCache,
    pod: &PodInfo,
    start: &mut usize,
    preferred: Option<usize>,
) -> Result<Vec<Offer>, FitError> {
    let watch = Watch::new(profile);
    let began = watch.now();
    let checks = Checks::watched(profile, cache, pod, watch);
    let checked = watch.now();
    watch.point(Point::PreFilter, checks.is_err(), checked.saturating_sub(began));
    let mut checks = checks.map_err(|rejection| unfit_everywhere(cache, &rejection))?;
    let filtered = |feasible: &[usize]| {
        watch.point(Point::Filter, feasible.is_empty(), watch.now().saturating_sub(checked));
    };
    if let Some(node) = preferred.map(|at| &cache.nodes()[at]).filter(|node| node.known)
        && checks.node_with_nominated(node).is_ok()
    {
        return Ok(vec![Offer { place: node.place, score: 0 }]);
    }
    let mut refused = Refusals::default();
    // A pod that names its nodes is unique, so caching its results would not help.
    if let Some(names) = checks.only.take() {
        let feasible = among(cache, &names, &mut checks, &mut refused);
        filtered(&feasible);
        return scored(profile, cache, None, pod, &feasible, refused, watch);
    }
    let mut kind = memory.take(profile, pod);
    kind.prepare(cache.nodes().len());
    let asking = SchedulingAttempt::new(profile, cache, pod);
    let mut search = Search { kind: &mut kind, asking, refused };
    let feasible = search.enough(profile.nodes_to_find(cache.known()), start, &mut checks);
    filtered(&feasible);
    let refused = search.refused;
    let offers = scored(profile, cache, Some(&kind), pod, &feasible, refused, watch);
    memory.put_back(kind);
    offers
}

/// Explains why no node fits, including the extenders' rejections by node name.
pub fn unfit_with(
    profile: &Profile,
    cache: &mut Cache,
    pod: &PodInfo,
    refused: &HashMap<String, Rejection>,
) -> FitError {
    let completed = profile.complete(pod, cache);
    let pod = completed.as_ref().unwrap_or(pod);
    cache.prepare(pod);
    let cache = &*cache;
    let mut checks = match Checks::new(profile, cache, pod) {
        Ok(checks) => checks,
        Err(rejection) => return unfit_everywhere(cache, &rejection),
    };
    let mut all = Refusals::default();
    for node in cache.nodes().iter().filter(|node| node.known) {
        let own = refused.get(&node.name).cloned();
        let rejection = own.or_else(|| checks.node_with_nominated(node).err());
        all.others.extend(rejection.map(|rejection| (node.place, rejection)));
    }
    let mut unfit = all.into_unfit(cache, None);
    // An extender may drop a node without giving a reason.
    if !unfit.plugins.contains(&EXTENDER) {
        unfit.plugins.push(EXTENDER);
    }
    unfit
}

fn unfit_everywhere(cache: &Cache, rejection: &Rejection) -> FitError {
    let all = cache.known();
    if all == 0 {
        return FitError { message: NO_NODES.into(), ..FitError::default() };
    }
    let reasons: Vec<&str> = rejection.reasons.iter().collect();
    let message = format!("0/{all} nodes are available: {}.", reasons.join(", "));
    FitError { message, plugins: vec![rejection.plugin], ..FitError::default() }
}

const NO_NODES: &str = "no nodes available to schedule pods";

/// Counted reasons, as upstream writes them.
pub(crate) fn summary(all: usize, reasons: &BTreeMap<String, usize>) -> String {
    let mut texts: Vec<String> = reasons.iter().map(|(reason, nodes)| format!("{nodes} {reason}")).collect();
    texts.sort();
    let message = format!("0/{all} nodes are available");
    if texts.is_empty() { message } else { format!("{message}: {}.", texts.join(", ")) }
}

/// The rejected nodes. Messages are built only if no node fits.
#[derive(Default)]
struct Refusals {
    /// The node's index, and the index of the cached rejection.
    remembered: Vec<(usize, u32)>,
    others: Vec<(usize, Rejection)>,
    /// The number of nodes that were skipped because the pod names others.
    unnamed: usize,
}

impl Refusals {
    fn into_unfit(self, cache: &Cache, kind: Option<&Kind>) -> FitError {
        let mut unfit = FitError::default();
        let mut reasons: BTreeMap<String, usize> = BTreeMap::new();
        let mut note = |rejection: &Rejection, nodes: usize| {
            for reason in rejection.reasons.iter() {
                *reasons.entry(reason.to_owned()).or_default() += nodes;
            }
            unfit.transient |= rejection.transient;
            if !unfit.plugins.contains(&rejection.plugin) {
                unfit.plugins.push(rejection.plugin);
            }
        };
        let known = kind.map(|kind| kind.refusals.as_slice()).unwrap_or_default();
        let mut counts = vec![0; known.len()];
        let mut resolvable = Vec::new();
        for (at, reason) in &self.remembered {
            let reason = *reason as usize;
            counts[reason] += 1;
            if !known[reason].unresolvable {
                resolvable.push(*at);
            }
        }
        for (rejection, nodes) in known.iter().zip(counts).filter(|(_, nodes)| *nodes > 0) {
            note(rejection, nodes);
        }
        for (at, rejection) in &self.others {
            note(rejection, 1);
            if !rejection.unresolvable {
                resolvable.push(*at);
            }
        }
        if self.unnamed > 0 {
            let reason = "node(s) didn't satisfy plugin(s) [NodeAffinity]";
            note(&Rejection::unresolvable("NodeAffinity", reason), self.unnamed);
        }
        unfit.resolvable = resolvable;
        unfit.message = match cache.known() {
            0 => NO_NODES.into(),
            all => summary(all, &reasons),
        };
        unfit
    }
}

/// The feasible nodes among those named.
fn among(cache: &Cache, names: &[String], checks: &mut Checks<'_>, refused: &mut Refusals) -> Vec<usize> {
    let places = names.iter().filter_map(|name| cache.place(name)).filter(|at| cache.nodes()[*at].known);
    refused.unnamed = cache.known().saturating_sub(places.clone().count());
    let fits = |at: &usize| match checks.node_with_nominated(&cache.nodes()[*at]) {
        Ok(()) => true,
        Err(rejection) => {
            refused.others.push((*at, rejection));
            false
        }
    };
    places.filter(fits).collect()
}

/// The search for feasible nodes, which uses cached results.
struct Search<'a, 'k> {
    kind: &'k mut Kind,
    asking: SchedulingAttempt<'a>,
    refused: Refusals,
}

impl Search<'_, '_> {
    fn fits(&mut self, at: usize, checks: &mut Checks<'_>) -> bool {
        match self.kind.cached_verdict(at, checks, &self.asking) {
            Verdict::Unknown => false,
            Verdict::Refused(reason) => {
                self.refused.remembered.push((at, reason));
                false
            }
            Verdict::Fits => match checks.wide_with_nominated(&self.asking.cache.nodes()[at]) {
                Ok(()) => true,
                Err(rejection) => {
                    self.refused.others.push((at, rejection));
                    false
                }
            },
        }
    }
    /// Finds up to `wanted` feasible nodes.
    fn enough(&mut self, wanted: usize, start: &mut usize, checks: &mut Checks<'_>) -> Vec<usize> {
        let cache = self.asking.cache;
        let nodes = cache.nodes().len();
        // The order matters only if the search may stop early.
        let order = (wanted < cache.known()).then(|| cache.search_order());
        let mut feasible = Vec::new();
        let (mut at, mut seen) = (*start % nodes.max(1), 0);
        while seen < nodes && feasible.len() < wanted {
            let place = order.map_or(at, |order| order[at]);
            if self.fits(place, checks) {
                feasible.push(place);
            }
            at = if at + 1 == nodes { 0 } else { at + 1 };
            seen += 1;
        }
        *start = at;
        feasible
    }
}

fn scored(
    profile: &Profile,
    cache: &Cache,
    kind: Option<&Kind>,
    pod: &PodInfo,
    feasible: &[usize],
    refused: Refusals,
    watch: Watch<'_>,
) -> Result<Vec<Offer>, FitError> {
    if let Some((_, failure)) = refused.others.iter().find(|(_, rejection)| rejection.aborts) {
        let reasons: Vec<&str> = failure.reasons.iter().collect();
        let message = format!("running {:?} filter plugin: {}", failure.plugin, reasons.join(", "));
        return Err(FitError { message, aborted: true, ..FitError::default() });
    }
    if feasible.is_empty() {
        return Err(refused.into_unfit(cache, kind));
    }
    let mut offers: Vec<Offer> = feasible.iter().map(|place| Offer { place: *place, score: 0 }).collect();
    if offers.len() == 1 {
        return Ok(offers);
    }
    let nodes: Vec<&NodeInfo> = feasible.iter().map(|at| &cache.nodes()[*at]).collect();
    let mut scores = vec![0i64; feasible.len()];
    let mut column = 0;
    let (began, mut prepared) = (watch.now(), Duration::ZERO);
    for (at, part) in profile.plugins.iter().enumerate().filter(|(_, part)| part.weight > 0) {
        if let Some(kind) = kind.filter(|_| part.plugin.is_local()) {
            for (score, at) in scores.iter_mut().zip(feasible) {
                *score = kind.score(*at, column);
            }
            column += 1;
        } else {
            let asked = watch.now();
            let ask = || Ok::<_, Infallible>(part.plugin.pre_score(pod, cache, &nodes));
            let Ok(score) = watch.plugin(at, Point::PreScore, ask);
            prepared += watch.now().saturating_sub(asked);
            let Some(score) = score else { continue };
            watch.evaluated(at, Point::PreScore);
            let all = || {
                scores.iter_mut().zip(&nodes).for_each(|(total, node)| *total = score(node));
                Ok::<_, Infallible>(())
            };
            let Ok(()) = watch.plugin(at, Point::Score, all);
        }
        watch.evaluated(at, Point::Score);
        part.plugin.normalize(&mut scores);
        for (offer, score) in offers.iter_mut().zip(&scores) {
            offer.score += score * part.weight;
        }
    }
    watch.point(Point::PreScore, false, prepared);
    watch.point(Point::Score, false, watch.now().saturating_sub(began + prepared));
    Ok(offers)
}
