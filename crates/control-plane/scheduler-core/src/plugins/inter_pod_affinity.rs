//! InterPodAffinity: required and preferred affinity and anti-affinity to other pods within a topology domain.
//!
//! Anti-affinity is symmetric: an existing pod's terms also keep matching pods away.
//!
//! A pending pod whose required affinity matches its own labels is retried when another matching pod is removed, since
//! it may go anywhere once none is left. Upstream waits for its periodic retry.

use crate::framework::{Check, ClusterEvent, Demand, Plugin, Rejection, SCORE_MAX, Score};
use crate::nominations::ReservedDomains;
use crate::peers::{PlacedTerm, Query, TermEffect};
use crate::tally::{AdjustedCounts, CountDeltas, TermCounts};
use crate::topology::{Domain, NodeDomains};
use crate::{Cache, NodeInfo, PodInfo};
use isopod_rules::messages::scheduler::{ANTI_AFFINITY, OTHERS_ANTI_AFFINITY, POD_AFFINITY};
use serde::Deserialize;
use std::sync::Arc;

/// The plugin and its arguments.
#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct InterPodAffinity {
    /// The score weight of a scheduled pod's required affinity term.
    hard_pod_affinity_weight: u8,
    /// Whether preferences of placed pods count only for pods that have terms of their own.
    ignore_preferred_terms_of_existing_pods: bool,
}

impl Default for InterPodAffinity {
    fn default() -> Self {
        InterPodAffinity { hard_pod_affinity_weight: 1, ignore_preferred_terms_of_existing_pods: false }
    }
}

const NAME: &str = "InterPodAffinity";

/// An anti-affinity term of scheduled pods that matches this pod.
struct AntiAffinityTerm<'a> {
    holders: &'a TermCounts,
    places: NodeDomains<'a>,
    moved: CountDeltas,
}

struct Demands<'a> {
    pod: &'a PodInfo,
    cache: &'a Cache,
    /// How many of the nominated pods that were added to the checked node repel this pod. No tally has their terms.
    repelling_nominees: i64,
    /// The domains of nominated pods that this pod's terms repel.
    avoided: ReservedDomains<'a>,
    /// The domains of nominated pods whose terms repel this pod.
    barred: ReservedDomains<'a>,
    together: Vec<AdjustedCounts<'a>>,
    apart: Vec<AdjustedCounts<'a>>,
    repelling: Vec<AntiAffinityTerm<'a>>,
    /// Whether the pod matches its own affinity terms, so that it may be the first of its group.
    first_of_its_kind: bool,
}

/// The required anti-affinity terms of `holder` that match `other`.
fn repelling<'a>(
    holder: &'a PodInfo,
    other: &'a PodInfo,
    cache: &'a Cache,
) -> impl Iterator<Item = &'a Arc<PlacedTerm>> {
    let terms = holder.relations.iter().flat_map(|relations| &relations.held);
    terms.filter(|term| term.bond == TermEffect::Repels && term.peers.matches(other, cache.namespaces()))
}

impl<'a> Demands<'a> {
    fn new(pod: &'a PodInfo, cache: &'a Cache) -> Self {
        let answers = |queries: &'a [Arc<Query>]| {
            queries
                .iter()
                .filter_map(|query| Some(AdjustedCounts::new(query, cache.answer(query)?)))
                .collect()
        };
        let relations = pod.relations.as_deref();
        let together = relations.map(|r| r.together.as_slice()).unwrap_or_default();
        let repels = |term: &PlacedTerm| {
            term.bond == TermEffect::Repels && term.peers.matches(pod, cache.namespaces())
        };
        let (mut avoided, mut barred) = (ReservedDomains::default(), ReservedDomains::default());
        for (nominee, node) in cache.nominees_above(pod) {
            repelling(pod, nominee, cache).for_each(|term| avoided.add(node, &term.key));
            repelling(nominee, pod, cache).for_each(|term| barred.add(node, &term.key));
        }
        Demands {
            pod,
            cache,
            repelling_nominees: 0,
            avoided,
            barred,
            together: answers(together),
            apart: answers(relations.map(|r| r.apart.as_slice()).unwrap_or_default()),
            repelling: cache
                .held()
                .filter(|(holders, _)| repels(&holders.term))
                .map(|(holders, places)| AntiAffinityTerm { holders, places, moved: CountDeltas::default() })
                .collect(),
            first_of_its_kind: together.first().is_some_and(|query| query.counts(pod, cache.namespaces())),
        }
    }
    fn is_empty(&self) -> bool {
        self.together.is_empty()
            && self.apart.is_empty()
            && self.repelling.is_empty()
            && self
                .cache
                .nominations
                .all()
                .all(|other| repelling(other, self.pod, self.cache).next().is_none())
    }
    /// Whether the node satisfies the required affinity terms.
    fn satisfies_affinity(&self, node: &NodeInfo) -> bool {
        let mut all = true;
        for term in &self.together {
            let Some(pods) = term.pods_at(node) else { return false };
            all &= pods > 0;
        }
        all || self.first_of_its_kind && self.together.iter().all(|term| term.pods() == 0)
    }
}

impl Check for Demands<'_> {
    fn node(&self, node: &NodeInfo) -> Result<(), Rejection> {
        if !self.satisfies_affinity(node) {
            return Err(Rejection::unresolvable(NAME, POD_AFFINITY));
        }
        if self.avoided.contain(node)
            || self.apart.iter().any(|term| term.pods_at(node).is_some_and(|pods| pods > 0))
        {
            return Err(Rejection::new(NAME, ANTI_AFFINITY));
        }
        let holds_off = |term: &AntiAffinityTerm<'_>| {
            let Some(domain) = term.places.domain(node) else { return false };
            i64::from(term.holders.pods_in(domain)) + term.moved.of(domain) > 0
        };
        if self.repelling_nominees > 0 || self.barred.contain(node) || self.repelling.iter().any(holds_off) {
            return Err(Rejection::new(NAME, OTHERS_ANTI_AFFINITY));
        }
        Ok(())
    }
    fn shift(&mut self, pod: &PodInfo, node: &NodeInfo, by: i64) {
        let namespaces = self.cache.namespaces();
        if self.cache.nominated_node(&pod.uid).is_some()
            && repelling(pod, self.pod, self.cache).any(|term| node.labels.contains_key(&term.key))
        {
            self.repelling_nominees += by;
        }
        self.together
            .iter_mut()
            .chain(&mut self.apart)
            .for_each(|term| term.shift(pod, node, by, namespaces));
        for term in &mut self.repelling {
            let known = &term.holders.term;
            let held = pod.relations.iter().flat_map(|r| &r.held).any(|own| own.id == known.id);
            if let Some(domain) = term.places.domain(node).filter(|_| held) {
                term.moved.add(domain, by);
            }
        }
    }
}

impl Plugin for InterPodAffinity {
    fn name(&self) -> &'static str {
        NAME
    }
    fn pre_filter<'a>(&'a self, pod: &'a PodInfo, cache: &'a Cache) -> Result<Demand<'a>, Rejection> {
        let demands = Demands::new(pod, cache);
        Ok(if demands.is_empty() { Demand::nothing() } else { Demand::check(demands) })
    }
    fn pre_score<'a>(&'a self, pod: &'a PodInfo, cache: &'a Cache, _: &[&NodeInfo]) -> Option<Score<'a>> {
        let mut liked: Vec<(i64, NodeDomains<'a>, Domains<'a>)> = Vec::new();
        for (weight, query) in pod.relations.iter().flat_map(|r| &r.preferred) {
            let Some(answer) = cache.answer(query).filter(|answer| answer.tally.pods() > 0) else { continue };
            liked.push((*weight, answer.places, Box::new(move |domain| answer.tally.pods_in(domain).into())));
        }
        let prefers = pod.relations.as_ref().is_some_and(|relations| !relations.preferred.is_empty());
        if prefers || !self.ignore_preferred_terms_of_existing_pods {
            for (holders, places) in cache.held() {
                let weight = match holders.term.bond {
                    TermEffect::Repels => 0,
                    TermEffect::Needs => self.hard_pod_affinity_weight.into(),
                    TermEffect::Likes(weight) => weight,
                };
                if weight != 0 && holders.term.peers.matches(pod, cache.namespaces()) {
                    liked.push((weight, places, Box::new(move |domain| holders.pods_in(domain).into())));
                }
            }
        }
        if liked.is_empty() {
            return None;
        }
        Some(Box::new(move |node| {
            let of = |(weight, places, pods): &(i64, NodeDomains<'a>, Domains<'a>)| {
                places.domain(node).map_or(0, |domain| weight * pods(domain))
            };
            liked.iter().map(of).sum()
        }))
    }
    fn normalize(&self, scores: &mut [i64]) {
        let least = scores.iter().copied().min().unwrap_or(0);
        let range = scores.iter().copied().max().unwrap_or(0) - least;
        for score in scores {
            *score = if range > 0 { SCORE_MAX * (*score - least) / range } else { 0 };
        }
    }
    fn hint(&self, event: &ClusterEvent<'_>, pod: &PodInfo) -> bool {
        let relations = pod.relations.as_deref();
        let asks = |queries: &[Arc<Query>], other: &PodInfo| queries.iter().any(|q| q.may_count(other));
        match event {
            ClusterEvent::NodeAdded(node) | ClusterEvent::NodeChanged(node) => {
                let has = |query: &Arc<Query>| node.labels.contains_key(&query.key);
                relations.is_none_or(|r| r.together.iter().all(has))
            }
            ClusterEvent::PodAssigned(other) => relations.is_some_and(|r| asks(&r.together, other)),
            ClusterEvent::PodRemoved(other) => {
                let repels =
                    |term: &Arc<PlacedTerm>| term.bond == TermEffect::Repels && term.peers.may_match(pod);
                // A pod that matches its own affinity may go anywhere once no other pod does.
                let may_be_first = |together| asks(together, other) && asks(together, pod);
                relations.is_some_and(|r| asks(&r.apart, other) || may_be_first(&r.together))
                    || other.relations.iter().flat_map(|r| &r.held).any(repels)
            }
            ClusterEvent::StorageChanged | ClusterEvent::ClassChanged | ClusterEvent::NodeRemoved => false,
        }
    }
}

/// Pods by domain.
type Domains<'a> = Box<dyn Fn(Domain) -> i64 + 'a>;
