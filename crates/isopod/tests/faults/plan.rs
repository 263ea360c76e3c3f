//! The faults of a seed, as an endless sequence. Pure.

use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use rand::{Rng, SeedableRng};
use std::fmt;
use std::time::Duration;

/// Nodes are numbered from 0, the servers first.
pub(crate) const SERVERS: usize = 3;
pub(crate) const NODES: usize = 5;

const KINDS: usize = 6;

/// Long enough for a node to be marked Unknown and for its pods to be evicted.
const LONG_FAULT: Duration = Duration::from_secs(70);

pub(crate) fn node_name(node: usize) -> String {
    if node < SERVERS { format!("server-{}", node + 1) } else { format!("agent-{}", node + 1 - SERVERS) }
}

pub(crate) enum Fault {
    /// SIGKILL for the nodes' processes, which are started again afterwards.
    Kill(Vec<usize>),
    /// SIGKILL for the shims of all pods on the node.
    KillShims(usize),
    /// The nodes' packets are lost.
    Cut(Vec<usize>),
    /// The node gets another address for good, as from DHCP.
    ChangeAddress(usize),
    /// The file system of the node's data directory has no space.
    FillDisk(usize),
    /// `isopod upgrade` runs on this server.
    Upgrade(usize),
}

pub(crate) struct Step {
    pub(crate) fault: Fault,
    /// How long a fault lasts that is not over at once.
    pub(crate) length: Duration,
    /// Selects the pods that are deleted meanwhile.
    pub(crate) churn: usize,
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names = |nodes: &[usize]| nodes.iter().copied().map(node_name).collect::<Vec<_>>().join(", ");
        let length = self.length;
        match &self.fault {
            Fault::Kill(nodes) => write!(f, "kill {} for {length:.1?}", names(nodes)),
            Fault::KillShims(node) => write!(f, "kill the shims of {}", node_name(*node)),
            Fault::Cut(nodes) => write!(f, "cut off {} for {length:.1?}", names(nodes)),
            Fault::ChangeAddress(node) => write!(f, "change the address of {}", node_name(*node)),
            Fault::FillDisk(node) => write!(f, "fill the disk of {} for {length:.1?}", node_name(*node)),
            Fault::Upgrade(server) => write!(f, "upgrade the cluster from {}", node_name(*server)),
        }
    }
}

/// Rounds in which each kind of fault occurs once, in random order.
pub(crate) struct Plan {
    random: StdRng,
    rounds: usize,
    /// The kinds that are left in this round.
    kinds: Vec<usize>,
}

impl Plan {
    pub(crate) fn new(seed: u64) -> Self {
        Self { random: StdRng::seed_from_u64(seed), rounds: 0, kinds: Vec::new() }
    }

    /// Often one node, and otherwise any number, which may cost the quorum.
    fn some_nodes(&mut self) -> Vec<usize> {
        let count = if self.random.random_bool(0.5) { 1 } else { self.random.random_range(2..=NODES) };
        let mut nodes: Vec<usize> = (0..NODES).collect();
        nodes.shuffle(&mut self.random);
        nodes.truncate(count);
        nodes.sort_unstable();
        nodes
    }
}

impl Iterator for Plan {
    type Item = Step;

    fn next(&mut self) -> Option<Step> {
        if self.kinds.is_empty() {
            self.kinds.extend(0..KINDS);
            self.kinds.shuffle(&mut self.random);
            self.rounds += 1;
        }
        let node = self.random.random_range(0..NODES);
        let fault = match self.kinds.pop()? {
            0 => Fault::Kill(self.some_nodes()),
            1 => Fault::KillShims(node),
            2 => Fault::Cut(self.some_nodes()),
            3 => Fault::ChangeAddress(node),
            4 => Fault::FillDisk(node),
            _ => Fault::Upgrade(self.random.random_range(0..SERVERS)),
        };
        // The first round is the default run, which has to be short.
        let length = if matches!(fault, Fault::KillShims(_)) {
            Duration::ZERO
        } else if self.rounds > 1 && self.random.random_ratio(1, 4) {
            LONG_FAULT
        } else {
            Duration::from_millis(self.random.random_range(1_000..12_000))
        };
        Some(Step { fault, length, churn: self.random.random_range(0..1000) })
    }
}
