//! Topology hints, and how the topology manager policies merge them.

use std::fmt;
use std::str::FromStr;

/// A set of NUMA nodes, limited to 64 as upstream.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Mask(u64);

impl Mask {
    /// Whether the mask contains a NUMA node.
    #[must_use]
    pub fn has(self, node: u32) -> bool {
        1u64.checked_shl(node).is_some_and(|bit| self.0 & bit != 0)
    }

    /// How many nodes there are.
    #[must_use]
    pub fn count(self) -> usize {
        self.0.count_ones() as usize
    }

    /// The nodes in their order.
    #[must_use]
    pub fn nodes(self) -> Vec<u32> {
        (0..u64::BITS).filter(|node| self.has(*node)).collect()
    }

    /// Whether this is a subset of `other`.
    #[must_use]
    pub fn is_within(self, other: Self) -> bool {
        self.0 & !other.0 == 0
    }

    /// Whether it has fewer nodes, or equally many with lower IDs.
    fn is_narrower(self, than: Self) -> bool {
        (self.count(), self.0) < (than.count(), than.0)
    }

    /// All non-empty subsets, by increasing size.
    #[must_use]
    pub fn choices(self) -> Vec<Self> {
        let nodes = self.nodes();
        let mut out = Vec::new();
        for size in 1..=nodes.len() {
            super::distribute::combinations(&nodes, size, &mut |chosen| {
                out.push(chosen.iter().copied().collect());
            });
        }
        out
    }
}

impl FromIterator<u32> for Mask {
    fn from_iter<I: IntoIterator<Item = u32>>(nodes: I) -> Self {
        Self(nodes.into_iter().filter_map(|node| 1u64.checked_shl(node)).fold(0, |all, bit| all | bit))
    }
}

/// A topology hint: one possible NUMA affinity.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Hint {
    /// The NUMA nodes; `None` means no preference.
    pub nodes: Option<Mask>,
    /// No fewer nodes would do on this machine.
    pub preferred: bool,
}

/// The hints of one resource: `None` means no preference, and an empty list means no possible affinity.
pub type Hints = Option<Vec<Hint>>;

/// Computes hints from the total and free amounts of each set of NUMA nodes. Sets with enough free are hints, and those
/// of the smallest size that an empty machine would allow are preferred.
pub fn of_amounts(
    machine: Mask,
    wanted: usize,
    in_all: impl Fn(Mask) -> usize,
    free: impl Fn(Mask) -> Option<usize>,
) -> (Vec<Hint>, usize) {
    let mut least = machine.count();
    let mut out = Vec::new();
    for nodes in machine.choices() {
        if in_all(nodes) >= wanted {
            least = least.min(nodes.count());
        }
        if free(nodes).is_some_and(|free| free >= wanted) {
            out.push(Hint { nodes: Some(nodes), preferred: false });
        }
    }
    for hint in &mut out {
        hint.preferred = hint.nodes.is_some_and(|nodes| nodes.count() == least);
    }
    (out, least)
}

/// How hints are merged (`topologyManagerPolicy`).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Policy {
    /// No alignment.
    #[default]
    None,
    /// Uses the best hint, and admits every pod.
    BestEffort,
    /// Rejects a pod whose best hint is not preferred.
    Restricted,
    /// Rejects a pod that does not fit on one NUMA node.
    SingleNumaNode,
}

const POLICIES: [(&str, Policy); 4] = [
    ("none", Policy::None),
    ("best-effort", Policy::BestEffort),
    ("restricted", Policy::Restricted),
    ("single-numa-node", Policy::SingleNumaNode),
];

/// No topology manager policy has this name.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("unknown policy: {name:?}")]
pub struct UnknownPolicy {
    name: String,
}

impl FromStr for Policy {
    type Err = UnknownPolicy;

    fn from_str(text: &str) -> Result<Self, UnknownPolicy> {
        let found = POLICIES.into_iter().find(|(name, _)| *name == text);
        found.map(|(_, policy)| policy).ok_or_else(|| UnknownPolicy { name: text.to_owned() })
    }
}

impl fmt::Display for Policy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(POLICIES.into_iter().find(|(_, policy)| policy == self).map_or("", |(name, _)| name))
    }
}

/// The machine as the policy sees it.
#[derive(Clone, Debug, Default)]
pub struct Machine {
    /// Its NUMA nodes.
    pub nodes: Mask,
    /// The NUMA distance matrix, by node ID. Empty unless `prefer-closest-numa-nodes` is set.
    pub distances: Vec<Vec<u32>>,
}

impl Machine {
    fn distance(&self, nodes: Mask) -> u64 {
        let of = |a: u32, b: u32| self.distances.get(a as usize).and_then(|row| row.get(b as usize));
        let list = nodes.nodes();
        let pairs = list.iter().flat_map(|a| list.iter().map(move |b| (*a, *b)));
        pairs.filter_map(|(a, b)| of(a, b)).map(|distance| u64::from(*distance)).sum()
    }

    /// The better one of two choices that are equally preferred.
    fn closer(&self, current: Mask, new: Mask) -> bool {
        if !self.distances.is_empty() && current.count() == new.count() {
            return (self.distance(new), new) < (self.distance(current), current);
        }
        new.is_narrower(current)
    }
}

/// Whether a new hint beats the best so far. If neither is preferred, the winner is the one whose node count is closest
/// to what the most demanding resource needs.
fn is_better_hint(machine: &Machine, needed: usize, best: Hint, new: Hint) -> bool {
    let (Some(current), Some(nodes)) = (best.nodes, new.nodes) else { return false };
    if best.preferred != new.preferred {
        return new.preferred;
    }
    let (has, would) = (current.count(), nodes.count());
    if best.preferred || has > needed || has == would {
        return machine.closer(current, nodes);
    }
    has < needed && would <= needed && would > has
}

/// Merges the hints of all resources. Returns the best hint and whether the pod is admitted.
#[must_use]
pub fn merge(policy: Policy, machine: &Machine, resources: &[Hints]) -> (Hint, bool) {
    if policy == Policy::None {
        return (Hint::default(), true);
    }
    let single = policy == Policy::SingleNumaNode;
    let any = |preferred| vec![Hint { nodes: None, preferred }];
    let mut lists: Vec<Vec<Hint>> = resources
        .iter()
        .map(|hints| match hints {
            None => any(true),
            Some(list) if list.is_empty() => any(false),
            Some(list) => list.clone(),
        })
        .collect();
    if single {
        let fits = |hint: &Hint| hint.preferred && hint.nodes.is_none_or(|nodes| nodes.count() == 1);
        lists.iter_mut().for_each(|list| list.retain(fits));
    }
    let narrowest = |list: &Vec<Hint>| list.iter().filter_map(|hint| hint.nodes).map(Mask::count).min();
    let needed = lists.iter().filter_map(narrowest).max().unwrap_or(0);
    let mut merged = vec![(machine.nodes, None, true)];
    for list in &lists {
        let mut next: Vec<(Mask, Option<Mask>, bool)> = Vec::new();
        for (nodes, first, preferred) in merged {
            for hint in list {
                let both = hint.nodes.map_or(nodes, |other| Mask(nodes.0 & other.0));
                let same = hint.nodes.is_none() || first.is_none() || first == hint.nodes;
                let state = (both, first.or(hint.nodes), preferred && hint.preferred && same);
                // Deduplicate equal intermediate results, or the work would grow exponentially with the resources.
                if both.count() > 0 && !next.contains(&state) {
                    next.push(state);
                }
            }
        }
        merged = next;
    }
    let mut best: Option<Hint> = None;
    for (nodes, _, preferred) in merged {
        let new = Hint { nodes: Some(nodes), preferred };
        if best.is_none_or(|best| is_better_hint(machine, needed, best, new)) {
            best = Some(new);
        }
    }
    let mut best = best.unwrap_or(Hint { nodes: Some(machine.nodes), preferred: false });
    if single && best.nodes == Some(machine.nodes) {
        best.nodes = None;
    }
    (best, policy == Policy::BestEffort || best.preferred)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mask(nodes: &[u32]) -> Mask {
        nodes.iter().copied().collect()
    }

    fn hint(nodes: &[u32], preferred: bool) -> Hint {
        Hint { nodes: Some(mask(nodes)), preferred }
    }

    fn decide(policy: Policy, nodes: u32, resources: &[Hints]) -> (Option<Vec<u32>>, bool, bool) {
        let machine = Machine { nodes: (0..nodes).collect(), distances: Vec::new() };
        let (best, taken) = merge(policy, &machine, resources);
        (best.nodes.map(Mask::nodes), best.preferred, taken)
    }

    /// Cases as in upstream's tests of its policies.
    #[test]
    fn topology_policies_merge_hints_as_upstream() {
        let some = |list: &[Hint]| Some(list.to_vec());
        let (zero, one, both) = (hint(&[0], true), hint(&[1], true), hint(&[0, 1], false));
        let best = |resources: &[Hints]| decide(Policy::BestEffort, 2, resources);
        assert_eq!(best(&[]), (Some(vec![0, 1]), true, true));
        assert_eq!(best(&[None]), (Some(vec![0, 1]), true, true));
        assert_eq!(best(&[some(&[])]), (Some(vec![0, 1]), false, true));
        assert_eq!(best(&[some(&[zero, one, both]), some(&[zero, one, both])]), (Some(vec![0]), true, true));
        assert_eq!(best(&[some(&[zero, one]), some(&[one])]), (Some(vec![1]), true, true));
        assert_eq!(best(&[some(&[zero]), some(&[one])]), (Some(vec![0, 1]), false, true));
        assert_eq!(
            best(&[some(&[zero, both]), some(&[hint(&[0, 1], true)])]),
            (Some(vec![0, 1]), false, true)
        );
        let restricted = |resources: &[Hints]| decide(Policy::Restricted, 2, resources).2;
        assert!(restricted(&[some(&[zero, one]), some(&[one])]) && restricted(&[None]));
        assert!(!restricted(&[some(&[both])]) && !restricted(&[some(&[])]));
        assert!(restricted(&[some(&[hint(&[0, 1], true)])]));
        let single = |resources: &[Hints]| decide(Policy::SingleNumaNode, 2, resources);
        assert_eq!(single(&[some(&[zero, one, both]), None]), (Some(vec![0]), true, true));
        assert!(!single(&[some(&[hint(&[0, 1], true)])]).2, "two nodes are no single one");
        assert_eq!(single(&[None]), (None, true, true));
        assert_eq!(decide(Policy::None, 2, &[some(&[])]), (None, false, true));
    }

    /// Where nothing is preferred, as many nodes as the most demanding resource needs are better than fewer.
    #[test]
    fn non_preferred_hint_is_as_wide_as_the_most_demanding_resource() {
        let wide = Some(vec![hint(&[0, 1], true), hint(&[0, 1, 2, 3], false)]);
        let narrow = Some(vec![hint(&[0], true), hint(&[0, 1], false), hint(&[0, 1, 2, 3], false)]);
        assert_eq!(decide(Policy::BestEffort, 4, &[wide, narrow]), (Some(vec![0, 1]), false, true));
    }

    #[test]
    fn closest_numa_nodes_are_preferred_when_distances_are_given() {
        let distances = vec![vec![10, 40, 20], vec![40, 10, 40], vec![20, 40, 10]];
        let pairs = Some(vec![hint(&[0, 1], true), hint(&[0, 2], true), hint(&[1, 2], true)]);
        let nodes = |distances| {
            let machine = Machine { nodes: mask(&[0, 1, 2]), distances };
            merge(Policy::BestEffort, &machine, std::slice::from_ref(&pairs)).0.nodes.unwrap().nodes()
        };
        assert_eq!((nodes(distances), nodes(Vec::new())), (vec![0, 2], vec![0, 1]));
    }

    #[test]
    fn topology_policy_names_round_trip() {
        for (name, policy) in POLICIES {
            assert_eq!((name.parse(), policy.to_string()), (Ok(policy), name.to_owned()));
        }
        assert!("any".parse::<Policy>().is_err());
        assert_eq!(mask(&[0, 1, 2]).choices().len(), 7);
    }
}
