//! Selects CPUs for a container. It uses as few sockets, NUMA nodes, caches and cores as possible, fullest first, to
//! avoid fragmentation.

use crate::cpuset::CpuSet;

use super::topology::{Level, Topology};

/// How CPUs are chosen.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PackingStrategy {
    /// One thread of each core first (`distribute-cpus-across-cores`).
    pub spread: bool,
    /// As few caches as possible (`prefer-align-cpus-by-uncorecache`).
    pub by_cache: bool,
}

/// Fewer CPUs are free than were requested.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("not enough cpus available to satisfy request: requested={requested}, available={available}")]
pub struct NotEnoughCpus {
    pub(super) requested: usize,
    pub(super) available: usize,
}

/// Takes `count` of the free CPUs, packed by topology.
///
/// # Errors
/// Fewer than `count` CPUs are free.
pub fn packed(
    topology: &Topology,
    free: &CpuSet,
    count: usize,
    manner: PackingStrategy,
) -> Result<CpuSet, NotEnoughCpus> {
    if count > free.len() {
        return Err(NotEnoughCpus { requested: count, available: free.len() });
    }
    let mut taker = CpuAccumulator { topology, free: free.clone(), needed: count, taken: CpuSet::default() };
    for level in taker.upper() {
        taker.take_whole(level, taker.order(level));
    }
    if manner.by_cache {
        taker.take_caches();
    }
    if !manner.spread {
        taker.take_whole(Level::Core, taker.cores());
    }
    let left = if manner.spread { taker.spread() } else { taker.threads() };
    taker.take(left.into_iter().take(taker.needed).collect());
    Ok(taker.taken)
}

pub(super) struct CpuAccumulator<'a> {
    topology: &'a Topology,
    pub(super) free: CpuSet,
    pub(super) needed: usize,
    pub(super) taken: CpuSet,
}

impl<'a> CpuAccumulator<'a> {
    pub(super) fn new(topology: &'a Topology, free: &CpuSet, needed: usize) -> Self {
        Self { topology, free: free.clone(), needed, taken: CpuSet::default() }
    }

    /// The socket and NUMA node levels, the larger first.
    fn upper(&self) -> [Level; 2] {
        let (sockets, nodes) = (self.topology.ids(Level::Socket), self.topology.ids(Level::Node));
        if sockets.len() >= nodes.len() { [Level::Node, Level::Socket] } else { [Level::Socket, Level::Node] }
    }

    pub(super) fn take(&mut self, cpus: CpuSet) {
        self.needed = self.needed.saturating_sub(cpus.len());
        self.free = self.free.without(&cpus);
        self.taken = self.taken.union(&cpus);
    }

    /// The IDs at a level that have free CPUs among `cpus`, fewest free first.
    fn sorted(&self, level: Level, cpus: &CpuSet) -> Vec<u32> {
        let free = self.topology.groups(level, &self.free);
        let mut ids: Vec<u32> = self.topology.groups(level, &self.free.common(cpus)).into_keys().collect();
        ids.sort_by_key(|id| (free.get(id).map_or(0, CpuSet::len), *id));
        ids
    }

    /// Sockets or NUMA nodes with free CPUs: fewest free first, grouped by the level above.
    pub(super) fn order(&self, level: Level) -> Vec<u32> {
        let [first, _] = self.upper();
        let outer = self.sorted(first, &self.free);
        if level == first {
            return outer;
        }
        let mut out: Vec<u32> = Vec::new();
        for id in outer {
            let inner = self.sorted(level, &self.topology.within(first, &[id], &self.free));
            out.extend(inner.into_iter().filter(|id| !out.contains(id)).collect::<Vec<_>>());
        }
        out
    }

    /// Cores with free threads, in the order of their sockets and NUMA nodes.
    fn cores(&self) -> Vec<u32> {
        let [_, second] = self.upper();
        let of = |id| self.sorted(Level::Core, &self.topology.within(second, &[id], &self.free));
        self.order(second).into_iter().flat_map(of).collect()
    }

    /// Free threads, core by core.
    fn threads(&self) -> Vec<u32> {
        let groups = self.topology.groups(Level::Core, &self.free);
        self.cores().iter().filter_map(|core| groups.get(core)).flat_map(CpuSet::iter).collect()
    }

    /// Free threads, one of each core of a socket before the next one of any.
    fn spread(&self) -> Vec<u32> {
        let groups = self.topology.groups(Level::Core, &self.free);
        let mut out = Vec::new();
        for socket in self.order(Level::Socket) {
            let cores = self.sorted(Level::Core, &self.topology.within(Level::Socket, &[socket], &self.free));
            let cores: Vec<Vec<u32>> =
                cores.iter().filter_map(|core| groups.get(core)).map(|cpus| cpus.iter().collect()).collect();
            let most = cores.iter().map(Vec::len).max().unwrap_or(0);
            out.extend((0..most).flat_map(|at| cores.iter().filter_map(move |cpus| cpus.get(at).copied())));
        }
        out
    }

    /// Takes entirely free sockets, NUMA nodes, caches or cores while that many CPUs are still needed.
    fn take_whole(&mut self, level: Level, ids: Vec<u32>) {
        let all = self.topology.groups(level, &self.topology.all());
        for cpus in ids.iter().filter_map(|id| all.get(id)) {
            if cpus.is_within(&self.free) && cpus.len() <= self.needed && self.needed > 0 {
                self.take(cpus.clone());
            }
        }
    }

    fn take_caches(&mut self) {
        let mut caches: Vec<u32> = Vec::new();
        for node in self.order(Level::Node) {
            let more = self.sorted(Level::Cache, &self.topology.within(Level::Node, &[node], &self.free));
            caches.extend(more.into_iter().filter(|id| !caches.contains(id)).collect::<Vec<_>>());
        }
        self.take_whole(Level::Cache, caches.clone());
        for cache in caches {
            if self.needed == 0 {
                return;
            }
            self.take_part(cache);
        }
    }

    /// Takes all remaining CPUs from one uncore cache, if it has enough.
    fn take_part(&mut self, cache: u32) {
        let per_core = self.topology.cpus_per_core();
        let free = self.topology.within(Level::Cache, &[cache], &self.free);
        let mut cores: Vec<u32> = self.topology.groups(Level::Core, &free).into_keys().collect();
        cores.truncate(self.needed.div_ceil(per_core));
        let mut cpus: Vec<u32> = self.topology.within(Level::Core, &cores, &self.free).iter().collect();
        if !self.needed.is_multiple_of(2) && per_core > 1 && cpus.len() > self.needed {
            cpus.pop();
        }
        if cpus.len() == self.needed {
            self.take(cpus.into_iter().collect());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::topology::machines::*;
    use super::*;

    /// The cases of upstream's `TestTakeByTopologyNUMAPacked`.
    #[test]
    fn packed_cpu_allocation_matches_upstream() {
        let (single, dual, four) = (single_socket(), dual_socket(), dual_socket_four_nodes());
        for (machine, free, count, want) in [
            (&single, "0-7", 0, ""),
            (&single, "0-7", 1, "0"),
            (&single, "1,3,5-7", 1, "6"),
            (&single, "0-7", 2, "0,4"),
            (&single, "0-7", 8, "0-7"),
            (&single, "0-3,6", 2, "2,6"),
            (&dual, "1-5,7-11", 1, "2"),
            (&dual, "0-11", 6, "0,2,4,6,8,10"),
            (&dual, "0-11", 8, "0-2,4,6-8,10"),
            (&four, "0-79", 40, "0-19,40-59"),
            (&four, "0-79", 20, "0-9,40-49"),
            (&four, "10-39,50-79", 20, "10-19,50-59"),
            (&four, "0-79", 60, "0-29,40-69"),
            (&four, "1-39,41-79", 60, "10-39,50-79"),
            (&four, "0-79", 64, "0-31,40-71"),
        ] {
            let got = packed(machine, &free.parse().unwrap(), count, PackingStrategy::default()).unwrap();
            assert_eq!(got.to_string(), want, "{count} of {free}");
        }
        let error = packed(&single, &"0,2,4,6".parse().unwrap(), 5, PackingStrategy::default()).unwrap_err();
        assert_eq!(
            error.to_string(),
            "not enough cpus available to satisfy request: requested=5, available=4"
        );
    }

    #[test]
    fn packing_options_spread_across_cores_or_align_by_cache() {
        let (spread, by_cache) = (
            PackingStrategy { spread: true, by_cache: false },
            PackingStrategy { spread: false, by_cache: true },
        );
        let machine = two_caches();
        let take = |free: &str, count, manner| {
            packed(&machine, &free.parse().unwrap(), count, manner).unwrap().to_string()
        };
        assert_eq!(take("0-15", 4, spread), "0-3");
        assert_eq!(take("0-15", 8, by_cache), "0-3,8-11");
        // Two cores of the first cache are gone: what does not fit there comes from the second.
        assert_eq!(take("2-7,10-15", 6, by_cache), "4-6,12-14");
        assert_eq!(take("2-7,10-15", 6, PackingStrategy::default()), "2-4,10-12");
        assert_eq!(take("2-7,10-15", 3, by_cache), "2-3,10");
    }
}
