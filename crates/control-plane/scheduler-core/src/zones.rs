//! The order in which nodes are searched: one node of each zone in turn.
//!
//! In a large cluster the search stops early. Nodes are often named or created zone by zone, so in that order a pod
//! would be offered one zone only, whatever its spread constraints prefer.

use crate::node::NodeInfo;
use std::collections::HashMap;

/// A node's region and zone. The deprecated labels take precedence, as upstream.
fn zone(node: &NodeInfo) -> [Option<&String>; 2] {
    let label = |old: &str, new: &str| node.labels.get(old).or_else(|| node.labels.get(new));
    [
        label("failure-domain.beta.kubernetes.io/region", "topology.kubernetes.io/region"),
        label("failure-domain.beta.kubernetes.io/zone", "topology.kubernetes.io/zone"),
    ]
}

/// The indexes of the nodes: the first of each zone, then the second of each, and so on.
pub(crate) fn interleaved(nodes: &[NodeInfo]) -> Vec<usize> {
    let mut counts: HashMap<_, usize> = HashMap::new();
    let mut rounds: Vec<Vec<usize>> = Vec::new();
    for (at, node) in nodes.iter().enumerate() {
        let count = counts.entry(zone(node)).or_default();
        if *count == rounds.len() {
            rounds.push(Vec::new());
        }
        rounds[*count].push(at);
        *count += 1;
    }
    rounds.concat()
}
