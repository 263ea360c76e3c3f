//! The faults of a seed, as an endless sequence. Pure.

use crate::machine::MachineFault;
use clap::ValueEnum;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use rand::{Rng, SeedableRng};
use std::fmt;
use std::time::Duration;

/// Nodes are numbered from 0, the servers first.
pub(crate) const SERVERS: usize = 3;
pub(crate) const NODES: usize = 5;

/// Long enough for a node to be marked Unknown and for its pods to be evicted.
const LONG_FAULT: Duration = Duration::from_secs(70);

pub(crate) fn node_name(node: usize) -> String {
    if node < SERVERS { format!("server-{}", node + 1) } else { format!("agent-{}", node + 1 - SERVERS) }
}

/// A server that is not this node.
pub(crate) fn other_server(node: usize) -> usize {
    (node + 1) % SERVERS
}

/// A [`Fault`] without its nodes.
#[derive(Clone, Copy, ValueEnum)]
pub(crate) enum Kind {
    Kill,
    KillShims,
    Cut,
    ChangeAddress,
    FillDisk,
    Upgrade,
    Restore,
    RotateCa,
    Rejoin,
    LoseLink,
    Absence,
    Freeze,
    ClockAhead,
    Backup,
    Move,
    StallDisk,
    BreakDisk,
    LoseFiles,
    StickShim,
    ExhaustDescriptors,
    ExhaustPids,
    ChangeHost,
}

/// Lists of nodes are in ascending order.
pub(crate) enum Fault {
    /// SIGKILL for the nodes' processes, which are started again afterwards.
    Kill(Vec<usize>),
    /// SIGKILL for the shims of all pods on the node.
    KillShims(usize),
    /// The nodes' packets are lost.
    Cut(Vec<usize>),
    /// The node gets another address for good, as from DHCP.
    ChangeAddress(usize),
    /// This server and this agent restart without space in their data directories.
    FillDisk([usize; 2]),
    /// A fault of the machines of this agent and of the server that holds the virtual IP.
    Machine(MachineFault, usize),
    /// `isopod upgrade` runs on this server.
    Upgrade(usize),
    /// This server takes a snapshot and restores it, and the others rejoin.
    Restore(usize),
    /// `isopod certificate rotate-ca` runs on this server.
    RotateCa(usize),
    /// `isopod rejoin` runs on this server and this agent.
    Rejoin([usize; 2]),
    /// The node's packets are lost until all others have started a pod.
    LoseLink(usize),
    /// The same for the holder of the virtual IP, on which this agent depends.
    LoseVirtualIp(usize),
    /// The nodes and their containers are off until their certificates have expired.
    Absence(Vec<usize>),
    /// SIGSTOP for the nodes' processes, whose clocks have leapt when they continue.
    Freeze(Vec<usize>),
    /// This server and this agent restart with certificates and Leases from the future.
    ClockAhead([usize; 2]),
    /// A server makes a backup while this agent is killed, then a whole one, and restores that.
    Backup { server: usize, agent: usize },
    /// The volume of a node moves to another, one of the two is killed meanwhile, and it moves back.
    Move { from: usize, to: usize, killed: usize },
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
            Fault::FillDisk(nodes) => write!(f, "fill the disks of {} for {length:.1?}", names(nodes)),
            Fault::Machine(fault, agent) => {
                write!(f, "{fault} on {} and the holder of the virtual IP", node_name(*agent))
            }
            Fault::Upgrade(server) => write!(f, "upgrade the cluster from {}", node_name(*server)),
            Fault::Restore(server) => write!(f, "take a snapshot on {} and restore it", node_name(*server)),
            Fault::RotateCa(server) => write!(f, "rotate the CAs from {}", node_name(*server)),
            Fault::Rejoin(nodes) => write!(f, "rejoin {}", names(nodes)),
            Fault::LoseLink(node) => write!(f, "lose the link of {}", node_name(*node)),
            Fault::LoseVirtualIp(agent) => {
                write!(f, "lose the link of the holder of the virtual IP, which {} uses", node_name(*agent))
            }
            Fault::Absence(nodes) => {
                write!(f, "stop {} for {length:.1?}, with expired certificates", names(nodes))
            }
            Fault::Freeze(nodes) => write!(f, "freeze {} for {length:.1?}", names(nodes)),
            Fault::Backup { server, agent } => {
                write!(
                    f,
                    "back up on {} while {} is killed, and restore",
                    node_name(*server),
                    node_name(*agent)
                )
            }
            Fault::Move { from, to, killed } => {
                write!(
                    f,
                    "move a volume from {} to {}, and kill {}",
                    node_name(*from),
                    node_name(*to),
                    node_name(*killed)
                )
            }
            Fault::ClockAhead(nodes) => {
                write!(f, "kill {} for {length:.1?}, with dates in the future", names(nodes))
            }
        }
    }
}

/// Rounds in which each selected kind of fault occurs once, in random order.
pub(crate) struct Plan {
    random: StdRng,
    rounds: usize,
    selected: Vec<Kind>,
    /// The kinds that are left in this round.
    kinds: Vec<Kind>,
}

impl Plan {
    pub(crate) fn new(seed: u64, selected: Vec<Kind>) -> Self {
        Self { random: StdRng::seed_from_u64(seed), rounds: 0, selected, kinds: Vec::new() }
    }

    fn server(&mut self) -> usize {
        self.random.random_range(0..SERVERS)
    }

    fn agent(&mut self) -> usize {
        self.random.random_range(SERVERS..NODES)
    }

    fn server_and_agent(&mut self) -> [usize; 2] {
        [self.server(), self.agent()]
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
            self.kinds.extend(&self.selected);
            self.kinds.shuffle(&mut self.random);
            self.rounds += 1;
        }
        // The first round is the default run, which has to be short and to cover the most important cases.
        let is_first = self.rounds == 1;
        let node = self.random.random_range(0..NODES);
        let fault = match self.kinds.pop()? {
            Kind::Kill => Fault::Kill(self.some_nodes()),
            Kind::KillShims => Fault::KillShims(node),
            Kind::Cut => Fault::Cut(self.some_nodes()),
            Kind::ChangeAddress => Fault::ChangeAddress(node),
            Kind::FillDisk => Fault::FillDisk(self.server_and_agent()),
            Kind::StallDisk => Fault::Machine(MachineFault::StallDisk, self.agent()),
            Kind::BreakDisk => Fault::Machine(MachineFault::BreakDisk, self.agent()),
            Kind::LoseFiles => Fault::Machine(MachineFault::LoseFiles, self.agent()),
            Kind::StickShim => Fault::Machine(MachineFault::StickShim, self.agent()),
            Kind::ExhaustDescriptors => Fault::Machine(MachineFault::ExhaustDescriptors, self.agent()),
            Kind::ExhaustPids => Fault::Machine(MachineFault::ExhaustPids, self.agent()),
            Kind::ChangeHost => Fault::Machine(MachineFault::ChangeHost, self.agent()),
            Kind::Upgrade => Fault::Upgrade(self.server()),
            Kind::Restore => Fault::Restore(self.server()),
            Kind::RotateCa => Fault::RotateCa(self.server()),
            Kind::Rejoin => Fault::Rejoin(self.server_and_agent()),
            Kind::LoseLink if is_first || self.random.random_bool(0.5) => Fault::LoseVirtualIp(self.agent()),
            Kind::LoseLink => Fault::LoseLink(node),
            Kind::Absence if is_first => Fault::Absence(self.server_and_agent().into()),
            Kind::Absence => Fault::Absence(self.some_nodes()),
            Kind::Freeze => Fault::Freeze(self.some_nodes()),
            Kind::ClockAhead => Fault::ClockAhead(self.server_and_agent()),
            Kind::Backup => Fault::Backup { server: self.server(), agent: self.agent() },
            Kind::Move => {
                let to = (node + self.random.random_range(1..NODES)) % NODES;
                Fault::Move { from: node, to, killed: if self.random.random_bool(0.5) { node } else { to } }
            }
        };
        let length = if matches!(fault, Fault::KillShims(_)) {
            Duration::ZERO
        } else if !is_first && self.random.random_ratio(1, 4) {
            LONG_FAULT
        } else if is_first && matches!(fault, Fault::Absence(_) | Fault::ClockAhead(_)) {
            Duration::from_secs(1)
        } else {
            Duration::from_millis(self.random.random_range(1_000..12_000))
        };
        Some(Step { fault, length, churn: self.random.random_range(0..1000) })
    }
}
