//! CPU topology: which CPUs share a core, socket, NUMA node or cache.

use std::collections::BTreeMap;

use crate::cpuset::CpuSet;

/// The position of a logical CPU (a hardware thread) in the topology.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Cpu {
    /// ID of its core, unique on the machine.
    pub core: u32,
    /// ID of its socket.
    pub socket: u32,
    /// ID of its NUMA node.
    pub node: u32,
    /// ID of its last-level (uncore) cache, unique on the machine.
    pub cache: u32,
}

/// A level of the CPU topology.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "as the fields of a processor")]
pub enum Level {
    Core,
    Socket,
    Node,
    Cache,
}

/// All online CPUs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Topology(BTreeMap<u32, Cpu>);

impl FromIterator<(u32, Cpu)> for Topology {
    fn from_iter<I: IntoIterator<Item = (u32, Cpu)>>(all: I) -> Self {
        Self(all.into_iter().collect())
    }
}

impl Topology {
    /// All CPUs.
    #[must_use]
    pub fn all(&self) -> CpuSet {
        self.0.keys().copied().collect()
    }

    /// To which core, socket, node or cache a CPU belongs.
    #[must_use]
    pub fn of(&self, cpu: u32, level: Level) -> Option<u32> {
        let cpu = self.0.get(&cpu)?;
        Some(match level {
            Level::Core => cpu.core,
            Level::Socket => cpu.socket,
            Level::Node => cpu.node,
            Level::Cache => cpu.cache,
        })
    }

    /// Groups CPUs by their ID at a level.
    #[must_use]
    pub fn groups(&self, level: Level, cpus: &CpuSet) -> BTreeMap<u32, CpuSet> {
        let mut lists: BTreeMap<u32, Vec<u32>> = BTreeMap::new();
        for cpu in cpus.iter() {
            if let Some(id) = self.of(cpu, level) {
                lists.entry(id).or_default().push(cpu);
            }
        }
        lists.into_iter().map(|(id, list)| (id, list.into_iter().collect())).collect()
    }

    /// The CPUs among `cpus` that belong to one of `ids`.
    #[must_use]
    pub fn within(&self, level: Level, ids: &[u32], cpus: &CpuSet) -> CpuSet {
        cpus.iter().filter(|cpu| self.of(*cpu, level).is_some_and(|id| ids.contains(&id))).collect()
    }

    /// The IDs of all cores, sockets, NUMA nodes or caches.
    #[must_use]
    pub fn ids(&self, level: Level) -> Vec<u32> {
        self.groups(level, &self.all()).into_keys().collect()
    }

    /// Threads of a core.
    #[must_use]
    pub fn cpus_per_core(&self) -> usize {
        self.0.len().checked_div(self.ids(Level::Core).len()).unwrap_or(0).max(1)
    }
}

/// Machines that upstream's tests have.
#[cfg(test)]
pub(crate) mod machines {
    use super::*;

    fn machine(cpus: u32, of: impl Fn(u32) -> (u32, u32, u32)) -> Topology {
        let cpu = |id| {
            let (core, socket, node) = of(id);
            (id, Cpu { core, socket, node, cache: socket })
        };
        (0..cpus).map(cpu).collect()
    }

    /// 4 cores of 2 threads.
    pub(crate) fn single_socket() -> Topology {
        machine(8, |id| (id % 4, 0, 0))
    }

    /// 2 sockets of 3 cores of 2 threads, one node each.
    pub(crate) fn dual_socket() -> Topology {
        machine(12, |id| (id % 6, id % 2, id % 2))
    }

    /// 2 sockets of 2 nodes of 10 cores of 2 threads.
    pub(crate) fn dual_socket_four_nodes() -> Topology {
        machine(80, |id| (id % 40, id % 40 / 20, id % 40 / 10))
    }

    /// 1 socket with 8 cores of 2 threads, of which 4 cores share a cache.
    pub(crate) fn two_caches() -> Topology {
        (0..16).map(|id| (id, Cpu { core: id % 8, cache: id % 8 / 4, ..Cpu::default() })).collect()
    }
}
