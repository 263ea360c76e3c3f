//! The machine's CPU and NUMA topology, read from the kernel.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use isopod_kubelet_core::cpuset::CpuSet;
use isopod_kubelet_core::numa::topology::{Cpu, Topology};
use isopod_kubelet_core::resources::Amounts;

use super::facts;

/// The machine's CPU and NUMA topology.
#[derive(Debug, Default)]
pub(crate) struct Machine {
    pub(crate) topology: Topology,
    /// Bytes by NUMA node and resource name (`memory` or a huge page size).
    pub(crate) memory: BTreeMap<u32, Amounts>,
    /// The NUMA distance matrix.
    pub(crate) distances: Vec<Vec<u32>>,
}

/// Reads sysfs at `/sys/devices/system`, or a test's copy. A kernel without NUMA support counts as one node.
pub(crate) fn read(system: &Path, online: &CpuSet) -> Machine {
    let text = |path: PathBuf| std::fs::read_to_string(path).unwrap_or_default().trim().to_owned();
    let nodes: CpuSet = text(system.join("node/online")).parse().unwrap_or_default();
    let mut near = BTreeMap::new();
    let mut out = Machine::default();
    for node in nodes.iter() {
        let dir = system.join(format!("node/node{node}"));
        let cpus: CpuSet = text(dir.join("cpulist")).parse().unwrap_or_default();
        near.extend(cpus.iter().map(|cpu| (cpu, node)));
        let total = text(dir.join("meminfo"));
        let total = total.lines().find_map(|line| line.split_once("MemTotal:")).map_or("", |(_, rest)| rest);
        let kib: i64 = total.split_whitespace().next().and_then(|number| number.parse().ok()).unwrap_or(0);
        let mut amounts = facts::huge_pages_of(&dir.join("hugepages"));
        amounts.insert("memory".to_owned(), kib * 1024);
        out.memory.insert(node, amounts);
        out.distances
            .push(text(dir.join("distance")).split_whitespace().filter_map(|d| d.parse().ok()).collect());
    }
    if nodes.is_empty() {
        let mut amounts = facts::huge_pages_of(Path::new(facts::HUGE_PAGES));
        let bytes = facts::meminfo("MemTotal").and_then(|bytes| i64::try_from(bytes).ok()).unwrap_or(0);
        amounts.insert("memory".to_owned(), bytes);
        out.memory.insert(0, amounts);
    }
    let mut cores: BTreeMap<(u32, u32), u32> = BTreeMap::new();
    let cpu = |id: u32| {
        let dir = system.join(format!("cpu/cpu{id}"));
        let number = |file: &str| text(dir.join("topology").join(file)).parse().ok();
        let socket: u32 = number("physical_package_id").unwrap_or(0);
        // Core IDs are unique only per socket, so a core is identified by its first thread.
        let by_core_id = *cores.entry((socket, number("core_id").unwrap_or(id))).or_insert(id);
        // On ARM they also repeat in each cluster of a socket, as on big.LITTLE.
        let threads: CpuSet = text(dir.join("topology/thread_siblings_list")).parse().unwrap_or_default();
        let core = threads.iter().next().unwrap_or(by_core_id);
        let shares: CpuSet = text(dir.join("cache/index3/shared_cpu_list")).parse().unwrap_or_default();
        let cache = shares.iter().next().unwrap_or(socket);
        (id, Cpu { core, socket, node: near.get(&id).copied().unwrap_or(0), cache })
    };
    out.topology = online.iter().map(cpu).collect();
    out
}

#[cfg(test)]
mod tests {
    use super::*;
    use isopod_kubelet_core::numa::topology::Level;

    #[test]
    fn two_node_numa_topology_is_read_from_sysfs() {
        let dir = tempfile::tempdir().unwrap();
        let write = |path: &str, text: &str| {
            let path = dir.path().join(path);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, text).unwrap();
        };
        write("node/online", "0-1\n");
        for node in 0..2 {
            write(&format!("node/node{node}/cpulist"), &format!("{node},{}\n", node + 2));
            write(
                &format!("node/node{node}/meminfo"),
                &format!("Node {node} MemTotal:  1024 kB\nNode {node} MemFree: 1 kB\n"),
            );
            write(&format!("node/node{node}/distance"), "10 21\n");
            write(&format!("node/node{node}/hugepages/hugepages-2048kB/nr_hugepages"), "3\n");
        }
        for cpu in 0..4 {
            write(&format!("cpu/cpu{cpu}/topology/physical_package_id"), &format!("{}\n", cpu % 2));
            write(&format!("cpu/cpu{cpu}/topology/core_id"), "0\n");
        }
        let machine = read(dir.path(), &(0..4).collect());
        assert_eq!(machine.topology.ids(Level::Core), [0, 1]);
        assert_eq!(machine.topology.groups(Level::Node, &machine.topology.all())[&1], "1,3".parse().unwrap());
        assert_eq!((machine.memory[&1]["memory"], machine.memory[&0]["hugepages-2Mi"]), (1 << 20, 6 << 20));
        assert_eq!(machine.distances, [[10, 21], [10, 21]]);
    }

    #[test]
    fn cores_of_two_arm_clusters_are_not_threads_of_each_other() {
        let dir = tempfile::tempdir().unwrap();
        for cpu in 0..4 {
            let topology = dir.path().join(format!("cpu/cpu{cpu}/topology"));
            std::fs::create_dir_all(&topology).unwrap();
            std::fs::write(topology.join("core_id"), format!("{}\n", cpu % 2)).unwrap();
            std::fs::write(topology.join("thread_siblings_list"), format!("{cpu}\n")).unwrap();
        }
        assert_eq!(read(dir.path(), &(0..4).collect()).topology.ids(Level::Core), [0, 1, 2, 3]);
    }

    #[test]
    fn host_topology_covers_all_online_cpus() {
        let online = facts::online_cpus();
        let machine = read(Path::new("/sys/devices/system"), &online);
        assert_eq!(machine.topology.all(), online);
        assert!(machine.memory.values().all(|amounts| amounts["memory"] > 0));
    }
}
