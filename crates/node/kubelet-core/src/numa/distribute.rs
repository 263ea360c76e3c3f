//! Distributes CPUs evenly across as few NUMA nodes as possible (`distribute-cpus-across-numa`, KEP-2902).

use std::collections::BTreeMap;

use crate::cpuset::CpuSet;

use super::assign::{CpuAccumulator, NotEnoughCpus, PackingStrategy, packed};
use super::topology::{Level, Topology};

/// A request for CPUs that are distributed across NUMA nodes.
#[derive(Clone, Copy, Debug)]
pub(super) struct CpuRequest {
    pub(super) count: usize,
    /// CPUs are assigned in groups of this size.
    pub(super) group: usize,
    /// Nodes of one socket are preferred.
    pub(super) by_socket: bool,
    /// The minimum number of NUMA nodes, when the container's devices span that many.
    pub(super) nodes_min: usize,
}

/// The NUMA nodes for the equal shares, and those for the remainder.
struct Distribution {
    nodes: Vec<u32>,
    rest: Vec<u32>,
    balance: f64,
    one_socket: bool,
}

/// Calls `f` with every combination of `count` items, in order.
pub(super) fn combinations(items: &[u32], count: usize, f: &mut impl FnMut(&[u32])) {
    fn extend_combination(items: &[u32], count: usize, chosen: &mut Vec<u32>, f: &mut impl FnMut(&[u32])) {
        if count == 0 {
            return f(chosen);
        }
        for at in 0..(items.len() + 1).saturating_sub(count) {
            chosen.push(items[at]);
            extend_combination(&items[at + 1..], count - 1, chosen, f);
            chosen.pop();
        }
    }
    if count > 0 {
        extend_combination(items, count, &mut Vec::new(), f);
    }
}

#[allow(clippy::cast_precision_loss, reason = "numbers of processors are small")]
fn deviation(left: &BTreeMap<u32, usize>) -> f64 {
    let round = |x: f64| (x * 1000.0).round() / 1000.0;
    let count = left.len() as f64;
    let mean = round(left.values().sum::<usize>() as f64 / count);
    let sum: f64 = left.values().map(|x| (*x as f64 - mean).powi(2)).sum();
    round((sum / count).sqrt())
}

/// Takes CPUs in equal shares from NUMA nodes, or packed if that is impossible.
pub(super) fn distributed(
    topology: &Topology,
    free: &CpuSet,
    wanted: CpuRequest,
    manner: PackingStrategy,
) -> Result<CpuSet, NotEnoughCpus> {
    let manner = PackingStrategy { by_cache: false, ..manner };
    let CpuRequest { count, group, .. } = wanted;
    if count == 0 || !count.is_multiple_of(group) {
        return packed(topology, free, count, manner);
    }
    if count > free.len() {
        return Err(NotEnoughCpus { requested: count, available: free.len() });
    }
    let mut taker = CpuAccumulator::new(topology, free, count);
    let nodes = taker.order(Level::Node);
    let have: BTreeMap<u32, usize> =
        topology.groups(Level::Node, free).into_iter().map(|(node, cpus)| (node, cpus.len())).collect();
    for size in range(topology, nodes.len(), wanted) {
        let mut best: Option<Distribution> = None;
        combinations(&nodes, size, &mut |chosen| {
            if let Some(found) = evaluate_nodes(topology, &have, chosen, wanted)
                && best.as_ref().is_none_or(|best| is_better(&found, best, wanted.by_socket))
            {
                best = Some(found);
            }
        });
        let Some(best) = best else { continue };
        let part = part(&have, &best.nodes, wanted, true);
        for (node, count) in
            best.nodes.iter().map(|node| (node, part)).chain(rest(&have, &best, part, wanted))
        {
            let near = topology.within(Level::Node, &[*node], &taker.free);
            taker.take(packed(topology, &near, count, manner)?);
        }
        return Ok(taker.taken);
    }
    packed(topology, free, count, manner)
}

fn is_better(new: &Distribution, old: &Distribution, by_socket: bool) -> bool {
    if by_socket && new.one_socket != old.one_socket { new.one_socket } else { new.balance < old.balance }
}

/// The minimum and maximum number of NUMA nodes to distribute over.
fn range(topology: &Topology, available: usize, w: CpuRequest) -> std::ops::RangeInclusive<usize> {
    let groups = topology.all().len().div_ceil(w.group);
    let per_node = groups.div_ceil(topology.ids(Level::Node).len().max(1)).max(1);
    let needed = w.count.div_ceil(w.group);
    let most = needed.min(available);
    let least = needed.div_ceil(per_node);
    if w.nodes_min > least && w.nodes_min <= most { w.nodes_min..=most } else { least..=most }
}

/// How many CPUs each of the nodes gives.
fn part(have: &BTreeMap<u32, usize>, nodes: &[u32], w: CpuRequest, limited: bool) -> usize {
    let equal = w.count / nodes.len() / w.group * w.group;
    let least = nodes.iter().filter_map(|node| have.get(node)).map(|free| free / w.group * w.group).min();
    if limited { equal.min(least.unwrap_or(0)) } else { equal }
}

/// Chooses the NUMA nodes that supply the remainder.
fn rest<'a>(
    have: &BTreeMap<u32, usize>,
    best: &'a Distribution,
    part: usize,
    w: CpuRequest,
) -> Vec<(&'a u32, usize)> {
    let mut out = Vec::new();
    let mut left = have.clone();
    best.nodes.iter().for_each(|node| *left.entry(*node).or_default() -= part);
    hand_out(&mut left, &best.rest, w.count - part * best.nodes.len(), w.group, |node| {
        out.push((node, w.group))
    });
    out
}

/// Takes groups from the NUMA nodes in round-robin order.
fn hand_out<'a>(
    left: &mut BTreeMap<u32, usize>,
    nodes: &'a [u32],
    mut count: usize,
    group: usize,
    mut took: impl FnMut(&'a u32),
) {
    while count > 0 {
        let before = count;
        for node in nodes {
            let free = left.entry(*node).or_default();
            if count > 0 && *free >= group {
                *free -= group;
                count -= group;
                took(node);
            }
        }
        if count == before {
            return;
        }
    }
}

/// Whether these NUMA nodes can satisfy the request, and how balanced the machine is afterwards.
fn evaluate_nodes(
    topology: &Topology,
    have: &BTreeMap<u32, usize>,
    nodes: &[u32],
    w: CpuRequest,
) -> Option<Distribution> {
    let free = |node: &u32| have.get(node).copied().unwrap_or(0);
    if nodes.iter().map(|node| free(node) / w.group * w.group).sum::<usize>() < w.count {
        return None;
    }
    let part = part(have, nodes, w, w.by_socket);
    if nodes.iter().any(|node| free(node) < part) {
        return None;
    }
    let mut left = have.clone();
    nodes.iter().for_each(|node| *left.entry(*node).or_default() -= part);
    let more = w.count - part * nodes.len();
    let mut best = (f64::MAX, Vec::new());
    if more == 0 {
        best.0 = deviation(&left);
    }
    let able: Vec<u32> = nodes.iter().copied().filter(|node| left[node] >= w.group).collect();
    for size in (1..=able.len()).rev().filter(|_| more > 0) {
        combinations(&able, size, &mut |chosen| {
            if chosen.iter().map(|node| left[node] / w.group * w.group).sum::<usize>() < more {
                return;
            }
            let mut left = left.clone();
            hand_out(&mut left, chosen, more, w.group, |_| {});
            let balance = deviation(&left);
            if balance < best.0 {
                best = (balance, chosen.to_vec());
            }
        });
    }
    if best.0 == f64::MAX {
        return None;
    }
    let cpus = topology.within(Level::Node, nodes, &topology.all());
    let one_socket = topology.groups(Level::Socket, &cpus).len() == 1;
    Some(Distribution { nodes: nodes.to_vec(), rest: best.1, balance: best.0, one_socket })
}

#[cfg(test)]
mod tests {
    use super::super::topology::machines::*;
    use super::*;

    /// Cases as in upstream's `TestTakeByTopologyNUMADistributed`.
    #[test]
    fn distributed_cpu_allocation_matches_upstream() {
        let (dual, four) = (dual_socket(), dual_socket_four_nodes());
        let uneven = "0-8,10-18,20-39,40-48,50-58,60-79";
        for (machine, free, count, group, want) in [
            (&dual, "0-11", 8, 1, "0-3,6-9"),
            (&four, "0-79", 64, 1, "0-7,10-17,20-27,30-37,40-47,50-57,60-67,70-77"),
            (&four, "0-79", 48, 1, "0-7,10-17,20-27,40-47,50-57,60-67"),
            (&four, "2-39,42-79", 48, 1, "10-17,20-27,30-37,50-57,60-67,70-77"),
            (&four, "3-39,43-79", 48, 1, "10-17,20-27,30-37,50-57,60-67,70-77"),
            (
                &four,
                "0-2,10-12,20-22,30-32,40-41,50-51,60-61,70-71",
                16,
                1,
                "0-1,10-11,20-21,30-31,40-41,50-51,60-61,70-71",
            ),
            (&four, "0-79", 26, 1, "0-6,10-16,40-45,50-55"),
            (&four, "0-79", 26, 2, "0-6,10-15,40-46,50-55"),
            (&four, "0-79", 62, 1, "0-7,10-17,20-27,30-37,40-47,50-57,60-66,70-76"),
            (&four, "0-79", 62, 2, "0-7,10-17,20-27,30-36,40-47,50-57,60-67,70-76"),
            (&four, uneven, 62, 1, "0-7,10-17,20-27,30-37,40-46,50-56,60-67,70-77"),
            (&four, uneven, 62, 2, "0-7,10-16,20-27,30-37,40-47,50-56,60-67,70-77"),
            // What fits one node is packed there.
            (&four, "10-39,50-79", 20, 1, "10-19,50-59"),
        ] {
            let wanted = CpuRequest { count, group, by_socket: false, nodes_min: 0 };
            let got =
                distributed(machine, &free.parse().unwrap(), wanted, PackingStrategy::default()).unwrap();
            assert_eq!(got.to_string(), want, "{count} of {free} by {group}");
        }
    }

    #[test]
    fn align_by_socket_prefers_numa_nodes_of_one_socket() {
        let machine = dual_socket_four_nodes();
        // Most even would be one node of each socket.
        let free = "0-7,10-19,20-27,30-39,40-47,50-59,60-67,70-79".parse().unwrap();
        let sockets = |by_socket| {
            let wanted = CpuRequest { count: 32, group: 2, by_socket, nodes_min: 0 };
            let got = distributed(&machine, &free, wanted, PackingStrategy::default()).unwrap();
            machine.groups(Level::Socket, &got).len()
        };
        assert_eq!((sockets(true), sockets(false)), (1, 2));
    }
}
