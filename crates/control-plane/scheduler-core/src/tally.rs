//! Pod counts per topology domain, updated incrementally instead of recomputed for each pod.
//!
//! A tally is built with one scan of all pods when a pod first needs it; after that, a pod change costs one comparison
//! per tally. The affinity and anti-affinity terms of scheduled pods are counted in the same way.

use crate::peers::{Namespaces, PlacedTerm, Query};
use crate::signature::Signature;
use crate::topology::{Domain, NodeDomains, Topology};
use crate::{NodeInfo, PodInfo};
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

/// The maximum number of tallies, evicted in LRU order. Each workload needs one per affinity term or spread constraint.
const TALLIES_MAX: usize = 512;

/// Pods and nodes of one domain.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Count {
    /// Eligible nodes.
    pub nodes: u32,
    /// Matching pods.
    pub pods: u32,
}

/// The result of one [`Query`].
#[derive(Debug)]
pub struct Tally {
    query: Arc<Query>,
    /// What every pod that it counts has.
    required: Signature,
    /// The number of its topology key.
    key: usize,
    domains: Vec<Count>,
    /// Domains that have a node.
    present: usize,
    pods: usize,
    asked: u64,
}

fn shift(count: &mut u32, by: i32) {
    *count = count.saturating_add_signed(by);
}

impl Tally {
    fn node(&mut self, node: &NodeInfo, by: i32, places: NodeDomains<'_>, namespaces: &Namespaces) {
        let Some(domain) = places.domain(node).filter(|_| self.query.nodes.admits(node)) else { return };
        let candidates = node.pods_with(self.required);
        let pods = candidates.filter(|pod| self.query.counts(pod, namespaces)).count();
        if self.domains.len() <= domain as usize {
            self.domains.resize(domain as usize + 1, Count::default());
        }
        let count = &mut self.domains[domain as usize];
        let was = count.nodes;
        shift(&mut count.nodes, by);
        shift(&mut count.pods, by * i32::try_from(pods).unwrap_or(i32::MAX));
        self.present = self.present + usize::from(count.nodes > 0) - usize::from(was > 0);
        self.pods = if by > 0 { self.pods + pods } else { self.pods.saturating_sub(pods) };
    }
    fn pod(
        &mut self,
        pod: &PodInfo,
        node: &NodeInfo,
        by: i32,
        places: NodeDomains<'_>,
        namespaces: &Namespaces,
    ) {
        if !self.query.counts(pod, namespaces) || !self.query.nodes.admits(node) {
            return;
        }
        let domain = places.domain(node).and_then(|domain| self.domains.get_mut(domain as usize));
        if let Some(count) = domain {
            shift(&mut count.pods, by);
            self.pods = self.pods.saturating_add_signed(by as isize);
        }
    }
    /// Pods in a domain.
    pub fn pods_in(&self, domain: Domain) -> u32 {
        self.domains.get(domain as usize).map_or(0, |count| count.pods)
    }
    /// All domains that have an eligible node.
    pub fn domains(&self) -> impl Iterator<Item = (Domain, Count)> {
        self.domains.iter().enumerate().filter(|(_, count)| count.nodes > 0).map(|(n, c)| (n as Domain, *c))
    }
    /// Pods in all domains.
    pub fn pods(&self) -> usize {
        self.pods
    }
}

/// An affinity term of scheduled pods, with the number of these pods by domain.
#[derive(Debug)]
pub struct TermCounts {
    /// The term.
    pub term: Arc<PlacedTerm>,
    key: usize,
    domains: HashMap<Domain, u32>,
}

impl TermCounts {
    /// The pods in a domain that have the term.
    pub fn pods_in(&self, domain: Domain) -> u32 {
        self.domains.get(&domain).copied().unwrap_or(0)
    }
}

/// Tallies by query, and by the namespaces whose pods they may count.
#[derive(Debug, Default)]
struct TallyIndex {
    places: HashMap<String, usize>,
    tallies: Vec<Option<Tally>>,
    by_namespace: HashMap<String, Vec<usize>>,
    anywhere: Vec<usize>,
}

impl TallyIndex {
    fn get(&self, id: &str) -> Option<&Tally> {
        self.tallies[*self.places.get(id)?].as_ref()
    }
    fn insert(&mut self, tally: Tally) {
        let place = self.tallies.iter().position(Option::is_none).unwrap_or(self.tallies.len());
        match tally.query.namespaces() {
            None => self.anywhere.push(place),
            Some(names) => {
                names.iter().for_each(|name| self.by_namespace.entry(name.clone()).or_default().push(place));
            }
        }
        self.places.insert(tally.query.id.clone(), place);
        if place == self.tallies.len() {
            self.tallies.push(None);
        }
        self.tallies[place] = Some(tally);
    }
    fn remove(&mut self, id: &str) -> Option<Tally> {
        let place = self.places.remove(id)?;
        let tally = self.tallies[place].take()?;
        self.anywhere.retain(|other| *other != place);
        for name in tally.query.namespaces().into_iter().flatten() {
            let there = self.by_namespace.get_mut(name);
            if there.is_some_and(|there| {
                there.retain(|other| *other != place);
                there.is_empty()
            }) {
                self.by_namespace.remove(name);
            }
        }
        Some(tally)
    }
    fn all(&self) -> impl Iterator<Item = &Tally> {
        self.tallies.iter().flatten()
    }
}

/// All pod counts by topology domain.
#[derive(Debug, Default)]
pub struct Tallies {
    topology: Topology,
    asked: TallyIndex,
    held: HashMap<String, TermCounts>,
    clock: u64,
}

impl Tallies {
    /// Starts tallies for those of the pod's queries that have none yet.
    pub fn prepare(&mut self, pod: &PodInfo, nodes: &[NodeInfo], namespaces: &Namespaces) {
        let Some(relations) = &pod.relations else { return };
        self.clock += 1;
        for query in relations.queries() {
            let place = self.asked.places.get(&query.id).copied();
            if let Some(tally) = place.and_then(|place| self.asked.tallies[place].as_mut()) {
                tally.asked = self.clock;
                continue;
            }
            self.make_room();
            self.begin(query, nodes, namespaces);
        }
    }
    fn begin(&mut self, query: &Arc<Query>, nodes: &[NodeInfo], namespaces: &Namespaces) {
        let key = self.topology.acquire(&query.key, nodes);
        let mut tally = Tally {
            query: query.clone(),
            required: query.signature(),
            key,
            domains: Vec::new(),
            present: 0,
            pods: 0,
            asked: self.clock,
        };
        let places = self.topology.of(key);
        nodes.iter().for_each(|node| tally.node(node, 1, places, namespaces));
        self.asked.insert(tally);
    }
    fn make_room(&mut self) {
        // Never evict this pod's own tallies: it may have more queries than the limit.
        if self.asked.places.len() < TALLIES_MAX {
            return;
        }
        let oldest = self.asked.all().filter(|t| t.asked != self.clock).min_by_key(|t| t.asked);
        if let Some(id) = oldest.map(|tally| tally.query.id.clone())
            && let Some(tally) = self.asked.remove(&id)
        {
            self.topology.release(tally.key);
        }
    }
    /// The result of a query of a pod that was passed to `prepare`.
    pub fn answer(&self, query: &Query) -> Option<DomainCounts<'_>> {
        let tally = self.asked.get(&query.id)?;
        Some(DomainCounts { tally, places: self.topology.of(tally.key) })
    }
    /// The affinity terms of scheduled pods, with each node's domain for them.
    pub fn held(&self) -> impl Iterator<Item = (&TermCounts, NodeDomains<'_>)> {
        self.held.values().map(|holders| (holders, self.topology.of(holders.key)))
    }
    /// Appends a node that has no pods and no Node object yet.
    pub fn node_added(&mut self, node: &NodeInfo) {
        self.topology.add(node);
    }
    /// Removes a node that has no pods and no Node object. The last node takes its index.
    pub fn node_removed(&mut self, place: usize) {
        self.topology.remove(place);
    }
    /// Updates the counts after a node's labels, taints or `known` flag changed.
    pub fn node_changed(
        &mut self,
        was: &NodeInfo,
        is: &NodeInfo,
        nodes: &[NodeInfo],
        namespaces: &Namespaces,
    ) {
        self.node(was, -1, nodes, namespaces);
        self.topology.change(is);
        self.node(is, 1, nodes, namespaces);
    }
    fn node(&mut self, node: &NodeInfo, by: i32, nodes: &[NodeInfo], namespaces: &Namespaces) {
        for tally in self.asked.tallies.iter_mut().flatten() {
            tally.node(node, by, self.topology.of(tally.key), namespaces);
        }
        node.pods.iter().for_each(|pod| self.hold(pod, node, by, nodes));
    }
    /// Adds a pod to a node (`by` is 1) or removes it (-1).
    pub fn pod(
        &mut self,
        pod: &PodInfo,
        node: &NodeInfo,
        by: i32,
        nodes: &[NodeInfo],
        namespaces: &Namespaces,
    ) {
        let there = self.asked.by_namespace.get(pod.namespace()).into_iter().flatten();
        for place in there.chain(&self.asked.anywhere) {
            if let Some(tally) = &mut self.asked.tallies[*place] {
                tally.pod(pod, node, by, self.topology.of(tally.key), namespaces);
            }
        }
        self.hold(pod, node, by, nodes);
    }
    fn hold(&mut self, pod: &PodInfo, node: &NodeInfo, by: i32, nodes: &[NodeInfo]) {
        for term in pod.relations.iter().flat_map(|r| &r.held) {
            if !node.labels.contains_key(&term.key) {
                continue;
            }
            if !self.held.contains_key(&term.id) {
                let key = self.topology.acquire(&term.key, nodes);
                let holders = TermCounts { term: term.clone(), key, domains: HashMap::new() };
                self.held.insert(term.id.clone(), holders);
            }
            let Some(holders) = self.held.get_mut(&term.id) else { continue };
            let Some(domain) = self.topology.of(holders.key).domain(node) else { continue };
            let count = holders.domains.entry(domain).or_default();
            shift(count, by);
            if *count == 0 {
                holders.domains.remove(&domain);
            }
            if holders.domains.is_empty() {
                let key = holders.key;
                self.held.remove(&term.id);
                self.topology.release(key);
            }
        }
    }
    /// Call when a namespace's labels change: dependent tallies are recomputed on next use.
    pub fn namespaces_changed(&mut self) {
        let hanging = self.asked.all().filter(|tally| tally.query.hangs_on_namespaces());
        let ids: Vec<String> = hanging.map(|tally| tally.query.id.clone()).collect();
        for tally in ids.iter().filter_map(|id| self.asked.remove(id)) {
            self.topology.release(tally.key);
        }
    }
    /// All counts by name, which depend only on the current nodes and pods and not on their history.
    pub fn written(&self) -> BTreeMap<String, BTreeMap<&str, Count>> {
        let asked = self.asked.all().map(|tally| {
            let id = &tally.query.id;
            let count = |domain: Domain| tally.domains.get(domain as usize).copied().unwrap_or_default();
            let named = self.topology.names(tally.key).map(|(name, domain)| (name, count(domain)));
            (format!("asked {id} {}", tally.pods), named.filter(|(_, count)| count.nodes > 0).collect())
        });
        let held = self.held.iter().map(|(id, holders)| {
            let count = |domain| Count { nodes: 0, pods: holders.pods_in(domain) };
            let named = self.topology.names(holders.key).map(|(name, domain)| (name, count(domain)));
            (format!("held {id}"), named.filter(|(_, count)| count.pods > 0).collect())
        });
        asked.chain(held).collect()
    }
}

/// A tally, and which of its domains each node is in.
#[derive(Clone, Copy, Debug)]
pub struct DomainCounts<'a> {
    /// The counts by domain.
    pub tally: &'a Tally,
    /// The domain of each node.
    pub places: NodeDomains<'a>,
}

/// Counts with simulated additions and removals of pods.
pub struct AdjustedCounts<'a> {
    /// The query.
    pub query: &'a Query,
    answer: DomainCounts<'a>,
    by: CountDeltas,
}

impl<'a> AdjustedCounts<'a> {
    /// Starts from the actual counts.
    pub fn new(query: &'a Query, answer: DomainCounts<'a>) -> Self {
        AdjustedCounts { query, answer, by: CountDeltas::default() }
    }
    /// Pods in the domain of a node; `None` if it lacks the label.
    pub fn pods_at(&self, node: &NodeInfo) -> Option<i64> {
        self.answer.places.domain(node).map(|domain| self.pods_in(domain))
    }
    fn pods_in(&self, domain: Domain) -> i64 {
        i64::from(self.answer.tally.pods_in(domain)) + self.by.of(domain)
    }
    /// Pods in all domains.
    pub fn pods(&self) -> i64 {
        i64::try_from(self.answer.tally.pods()).unwrap_or(i64::MAX) + self.by.sum()
    }
    /// Pods in the emptiest domain; `None` without domains.
    pub fn fewest(&self) -> Option<i64> {
        self.answer.tally.domains().map(|(domain, count)| i64::from(count.pods) + self.by.of(domain)).min()
    }
    /// How many domains there are.
    pub fn domains(&self) -> usize {
        self.answer.tally.present
    }
    /// Simulates adding a pod to a node, or removing it.
    pub fn shift(&mut self, pod: &PodInfo, node: &NodeInfo, by: i64, namespaces: &Namespaces) {
        if !self.query.counts(pod, namespaces) || !self.query.nodes.admits(node) {
            return;
        }
        if let Some(domain) = self.answer.places.domain(node) {
            self.by.add(domain, by);
        }
    }
}

/// Sparse adjustments to per-domain counts.
#[derive(Debug, Default)]
pub struct CountDeltas(Vec<(Domain, i64)>);

impl CountDeltas {
    /// The adjustment of a domain.
    pub fn of(&self, domain: Domain) -> i64 {
        self.0.iter().find(|(moved, _)| *moved == domain).map_or(0, |(_, by)| *by)
    }
    fn sum(&self) -> i64 {
        self.0.iter().map(|(_, by)| by).sum()
    }
    /// Adjusts a domain.
    pub fn add(&mut self, domain: Domain, by: i64) {
        match self.0.iter().position(|(moved, _)| *moved == domain) {
            None => self.0.push((domain, by)),
            Some(at) if self.0[at].1 + by == 0 => drop(self.0.swap_remove(at)),
            Some(at) => self.0[at].1 += by,
        }
    }
}
