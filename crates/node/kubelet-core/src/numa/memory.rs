//! The memory manager's static policy (`memoryManagerPolicy: Static`).
//!
//! Containers of Guaranteed pods get their memory from as few NUMA nodes as possible. A node is never used for both
//! single-node and cross-node allocations, because the kernel could not uphold both guarantees.

use std::collections::BTreeMap;

use isopod_api::view::core::{Container, Pod};
use isopod_rules::qos::QosClass;
use isopod_rules::resources::has_pod_level;
use serde::{Deserialize, Serialize};

use super::hints::{Hint, Hints, Mask};
use crate::resources::{self, Amounts};

/// Why the checkpoint does not fit the machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum OpenError {
    /// A block is assigned on a NUMA node that the machine does not have.
    #[error("the memory assignment uses the NUMA that does not exist")]
    UnknownNode,
    /// The machine state in the checkpoint differs from the computed one.
    #[error("the expected machine state is different from the real one")]
    StateMismatch,
}

/// Why memory cannot be assigned to a container.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AssignError {
    /// The hint names no NUMA nodes, and no set of nodes has enough memory.
    #[error(
        "[memorymanager] failed to get the default NUMA affinity, no NUMA nodes with enough memory is available"
    )]
    NoDefaultAffinity,
    /// No superset of the hint's NUMA nodes has enough memory.
    #[error("[memorymanager] failed to find NUMA nodes to extend the current topology hint")]
    CannotExtendHint,
    /// The hint is preferred, but the best default affinity is not.
    #[error("[memorymanager] failed to find the default preferred hint")]
    NoDefaultPreferredHint,
    /// The hint is preferred, but its best extension is not.
    #[error("[memorymanager] failed to find the extended preferred hint")]
    NoExtendedPreferredHint,
    /// The hint's NUMA nodes conflict with existing allocations.
    #[error("[memorymanager] preferred hint violates NUMA node allocation")]
    HintViolatesAllocation,
}

/// The accounting of one memory type on a NUMA node, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Table {
    /// The total capacity.
    pub total: u64,
    /// Reserved for the system.
    pub system_reserved: u64,
    /// Allocatable to containers.
    pub allocatable: u64,
    /// Assigned to containers.
    pub reserved: u64,
    /// Not yet assigned.
    pub free: u64,
}

/// A NUMA node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Node {
    /// The number of assignments from this node.
    pub number_of_assignments: i64,
    /// By `memory` or the name of huge pages.
    pub memory_map: BTreeMap<String, Table>,
    /// The NUMA nodes that it is grouped with, including itself.
    pub cells: Vec<u32>,
}

/// A container's assignment of one memory type.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Block {
    /// The NUMA nodes that supply it.
    pub numa_affinity: Vec<u32>,
    /// `memory`, or the name of huge pages.
    #[serde(rename = "type")]
    pub kind: String,
    /// In bytes.
    pub size: u64,
}

/// NUMA nodes by ID.
pub type Nodes = BTreeMap<u32, Node>;
/// Assignments by pod UID and container name.
pub type Assignments = BTreeMap<String, BTreeMap<String, Vec<Block>>>;

/// Memory of a pod's init containers that its other containers may reuse, by NUMA nodes and type.
pub type Reusable = BTreeMap<(Mask, String), u64>;

/// The state of the memory manager.
#[derive(Clone, Debug, Default)]
pub struct MemoryManager {
    /// The state of each NUMA node.
    pub nodes: Nodes,
    /// The memory assigned to containers.
    pub assigned: Assignments,
}

/// The memory to assign to a container, by type; empty if it has no guaranteed memory.
#[must_use]
pub fn wanted(pod: &Pod, container: &Container) -> Amounts {
    let own = !has_pod_level(pod.spec()) && QosClass::of(pod) == QosClass::Guaranteed;
    let mut amounts = resources::requests(container);
    amounts.retain(|name, amount| own && *amount > 0 && (name == "memory" || name.starts_with("hugepages-")));
    amounts
}

/// The state of a machine without assignments, from each NUMA node's capacity and reservation.
#[must_use]
pub fn unused(have: &BTreeMap<u32, Amounts>, reserved: &BTreeMap<u32, Amounts>) -> Nodes {
    let bytes = |amount: Option<&i64>| amount.and_then(|amount| u64::try_from(*amount).ok()).unwrap_or(0);
    let node = |(id, kinds): (&u32, &Amounts)| {
        let huge: u64 = kinds.iter().filter(|(name, _)| *name != "memory").map(|(_, v)| bytes(Some(v))).sum();
        let table = |(name, total): (&String, &i64)| {
            let total = bytes(Some(total));
            let system_reserved = bytes(reserved.get(id).and_then(|list| list.get(name)));
            let pages = if name == "memory" { huge } else { 0 };
            let free = total.saturating_sub(system_reserved + pages);
            (name.clone(), Table { total, system_reserved, allocatable: free, reserved: 0, free })
        };
        let memory_map = kinds.iter().map(table).collect();
        (*id, Node { number_of_assignments: 0, memory_map, cells: vec![*id] })
    };
    have.iter().map(node).collect()
}

impl MemoryManager {
    /// Restores earlier assignments on a machine with these NUMA nodes.
    ///
    /// # Errors
    /// The checkpoint no longer fits the machine or the configuration.
    pub fn open(nodes: Nodes, known: Option<(Nodes, Assignments)>) -> Result<Self, OpenError> {
        let mut out = Self { nodes, assigned: Assignments::new() };
        let Some((before, assigned)) =
            known.filter(|(nodes, assigned)| !nodes.is_empty() || !assigned.is_empty())
        else {
            return Ok(out);
        };
        for block in assigned.values().flat_map(BTreeMap::values).flatten() {
            let known =
                |node: &u32| out.nodes.get(node).is_some_and(|n| n.memory_map.contains_key(&block.kind));
            if !block.numa_affinity.iter().all(known) {
                return Err(OpenError::UnknownNode);
            }
            out.take(&block.numa_affinity, &block.kind, block.size);
        }
        out.assigned = assigned;
        let same = before.len() == out.nodes.len()
            && before.iter().all(|(id, node)| out.is_same(*id, node, &before));
        if same { Ok(out) } else { Err(OpenError::StateMismatch) }
    }

    /// Grouped NUMA nodes may have split their assignments differently, so only their sums are compared.
    fn is_same(&self, id: u32, before: &Node, all: &Nodes) -> bool {
        let Some(now) = self.nodes.get(&id) else { return false };
        let sum = |nodes: &Nodes, kind: &str| {
            let tables = now.cells.iter().filter_map(|cell| nodes.get(cell)?.memory_map.get(kind));
            tables.fold((0, 0), |(free, reserved), t| (free + t.free, reserved + t.reserved))
        };
        let table = |(kind, now): (&String, &Table)| {
            let fixed = |t: &Table| (t.total, t.system_reserved, t.allocatable);
            before.memory_map.get(kind).is_some_and(|before| fixed(before) == fixed(now))
                && sum(&self.nodes, kind) == sum(all, kind)
        };
        now.number_of_assignments == before.number_of_assignments
            && sorted(&now.cells) == sorted(&before.cells)
            && now.memory_map.len() == before.memory_map.len()
            && now.memory_map.iter().all(table)
    }

    /// The blocks assigned to a container.
    #[must_use]
    pub fn of(&self, uid: &str, container: &str) -> Option<&[Block]> {
        self.assigned.get(uid)?.get(container).map(Vec::as_slice)
    }

    fn sum(&self, nodes: Mask, kind: &str, of: impl Fn(&Table) -> u64) -> u64 {
        nodes.nodes().iter().filter_map(|id| self.nodes.get(id)?.memory_map.get(kind)).map(of).sum()
    }

    /// Topology hints for the whole request, which are the same for every memory type.
    #[must_use]
    pub fn hints(&self, wanted: &Amounts, reusable: &Reusable) -> Hints {
        if wanted.is_empty() {
            return None;
        }
        let machine: Mask = self.nodes.keys().copied().collect();
        let mut least = machine.count();
        let mut out = Vec::new();
        let enough =
            |of: &dyn Fn(&str) -> u64| wanted.iter().all(|(kind, amount)| of(kind) >= amount.unsigned_abs());
        for nodes in machine.choices() {
            if !enough(&|kind| self.sum(nodes, kind, |t| t.allocatable)) {
                continue;
            }
            least = least.min(nodes.count());
            let again = |kind: &str| reusable.get(&(nodes, kind.to_owned())).copied().unwrap_or(0);
            if self.is_allowed(nodes) && enough(&|kind| self.sum(nodes, kind, |t| t.free) + again(kind)) {
                out.push(Hint { nodes: Some(nodes), preferred: false });
            }
        }
        out.iter_mut()
            .for_each(|hint| hint.preferred = hint.nodes.is_some_and(|nodes| nodes.count() == least));
        Some(out)
    }

    /// Hints for a container that has its memory already.
    #[must_use]
    pub fn known_hints(&self, uid: &str, container: &str, wanted: &Amounts) -> Option<Hints> {
        let blocks = self.of(uid, container)?;
        let fits =
            |block: &Block| wanted.get(&block.kind).is_some_and(|amount| amount.unsigned_abs() == block.size);
        let hint = |block: &Block| Hint {
            nodes: Some(block.numa_affinity.iter().copied().collect()),
            preferred: true,
        };
        let same = blocks.len() == wanted.len() && blocks.iter().all(fits);
        Some(same.then(|| blocks.iter().take(1).map(hint).collect()))
    }

    /// Whether none of the NUMA nodes already has assignments alone or in another group.
    fn is_allowed(&self, nodes: Mask) -> bool {
        let ids = nodes.nodes();
        ids.iter().filter_map(|id| self.nodes.get(id)).all(|node| {
            if ids.len() == 1 {
                node.cells.len() <= 1
            } else {
                node.number_of_assignments == 0 || sorted(&node.cells) == ids
            }
        })
    }

    /// Assigns memory to a container from the hint's NUMA nodes, extended if necessary.
    ///
    /// # Errors
    /// No suitable set of NUMA nodes has enough memory.
    pub fn assign(
        &mut self,
        uid: &str,
        container: &str,
        wanted: &Amounts,
        hint: Hint,
        reusable: &Reusable,
    ) -> Result<Vec<Block>, AssignError> {
        if let Some(has) = self.of(uid, container) {
            return Ok(has.to_vec());
        }
        let enough = |nodes: Mask| {
            wanted.iter().all(|(kind, amount)| self.sum(nodes, kind, |t| t.free) >= amount.unsigned_abs())
        };
        let nodes = match hint.nodes {
            Some(nodes) if enough(nodes) => nodes,
            hinted => {
                let list = self.hints(wanted, reusable).unwrap_or_default();
                let wider = list.into_iter().filter(|new| {
                    hinted.is_none_or(|hinted| new.nodes.is_some_and(|nodes| hinted.is_within(nodes)))
                });
                let best =
                    wider.min_by_key(|hint| (!hint.preferred, hint.nodes.map(Mask::count), hint.nodes));
                let missing = if hinted.is_none() {
                    AssignError::NoDefaultAffinity
                } else {
                    AssignError::CannotExtendHint
                };
                let best = best.ok_or(missing)?;
                if hint.preferred && !best.preferred {
                    return Err(match hinted {
                        None => AssignError::NoDefaultPreferredHint,
                        Some(_) => AssignError::NoExtendedPreferredHint,
                    });
                }
                best.nodes.unwrap_or_default()
            }
        };
        if !self.is_allowed(nodes) {
            return Err(AssignError::HintViolatesAllocation);
        }
        let ids = nodes.nodes();
        let mut blocks = Vec::new();
        for (kind, amount) in wanted {
            let size = amount.unsigned_abs();
            let again = reusable.get(&(nodes, kind.clone())).copied().unwrap_or(0);
            self.take(&ids, kind, size.saturating_sub(again));
            blocks.push(Block { numa_affinity: ids.clone(), kind: kind.clone(), size });
        }
        self.assigned.entry(uid.to_owned()).or_default().insert(container.to_owned(), blocks.clone());
        Ok(blocks)
    }

    /// Subtracts the memory that `container` reuses from the blocks of earlier init containers, so that the pod's
    /// blocks add up to what was taken from the NUMA nodes.
    pub fn hand_over(&mut self, uid: &str, before: &[&str], blocks: &[Block]) {
        let Some(containers) = self.assigned.get_mut(uid) else { return };
        for block in blocks {
            let mut left = block.size;
            for name in before {
                let same =
                    |old: &&mut Block| old.kind == block.kind && old.numa_affinity == block.numa_affinity;
                for old in containers.get_mut(*name).into_iter().flatten().filter(same) {
                    let part = old.size.min(left);
                    (old.size, left) = (old.size - part, left - part);
                }
            }
        }
    }

    fn take(&mut self, nodes: &[u32], kind: &str, mut size: u64) {
        for id in nodes {
            let Some(node) = self.nodes.get_mut(id) else { continue };
            node.number_of_assignments += 1;
            node.cells = nodes.to_vec();
            if let Some(table) = node.memory_map.get_mut(kind) {
                let part = table.free.min(size);
                (table.free, table.reserved, size) = (table.free - part, table.reserved + part, size - part);
            }
        }
    }

    /// Releases a pod's memory. Returns whether it had any.
    pub fn release(&mut self, uid: &str) -> bool {
        let Some(containers) = self.assigned.remove(uid) else { return false };
        for block in containers.into_values().flatten() {
            let mut size = block.size;
            for id in &block.numa_affinity {
                let Some(node) = self.nodes.get_mut(id) else { continue };
                node.number_of_assignments -= 1;
                if node.number_of_assignments == 0 {
                    node.cells = vec![*id];
                }
                if let Some(table) = node.memory_map.get_mut(&block.kind) {
                    let part = table.reserved.min(size);
                    (table.free, table.reserved, size) =
                        (table.free + part, table.reserved - part, size - part);
                }
            }
        }
        true
    }
}

fn sorted(cells: &[u32]) -> Vec<u32> {
    let mut cells = cells.to_vec();
    cells.sort_unstable();
    cells
}

#[cfg(test)]
mod tests {
    use super::*;

    const GI: i64 = 1 << 30;

    fn amounts(gi: i64) -> Amounts {
        [("memory".to_owned(), gi * GI)].into()
    }

    /// Two NUMA nodes with 10 Gi each, of which 1 Gi is reserved.
    fn machine() -> Nodes {
        let have = [(0, amounts(10)), (1, amounts(10))].into();
        unused(&have, &[(0, amounts(1)), (1, amounts(1))].into())
    }

    fn hint_pairs(hints: Hints) -> Vec<(Vec<u32>, bool)> {
        hints.unwrap().into_iter().map(|hint| (hint.nodes.unwrap().nodes(), hint.preferred)).collect()
    }

    fn nodes(blocks: Result<Vec<Block>, AssignError>) -> Result<Vec<u32>, AssignError> {
        blocks.map(|blocks| blocks[0].numa_affinity.clone())
    }

    /// Cases as in upstream's tests of its static policy.
    #[test]
    fn numa_nodes_do_not_mix_single_and_cross_node_allocations() {
        let mut memory = MemoryManager::open(machine(), None).unwrap();
        let none = Reusable::new();
        assert_eq!(
            hint_pairs(memory.hints(&amounts(5), &none)),
            [(vec![0], true), (vec![1], true), (vec![0, 1], false)]
        );
        assert_eq!(memory.hints(&Amounts::new(), &none), None);
        let mut give = |uid: &str, gi, hint| nodes(memory.assign(uid, "c", &amounts(gi), hint, &none));
        let any = Hint::default();
        assert_eq!(give("a", 5, any), Ok(vec![0]));
        assert_eq!(give("b", 5, any), Ok(vec![1]));
        let missing = "[memorymanager] failed to get the default NUMA affinity, no NUMA nodes with enough memory is available";
        assert_eq!(give("c", 12, any).unwrap_err().to_string(), missing, "both serve alone");
        assert!(memory.release("a") && memory.release("b") && !memory.release("a"));
        assert_eq!(memory.nodes, machine());
        let mut give = |uid: &str, gi, hint| nodes(memory.assign(uid, "c", &amounts(gi), hint, &none));
        assert_eq!(give("c", 12, any), Ok(vec![0, 1]));
        assert_eq!(give("d", 1, any), Ok(vec![0, 1]), "together they go on together");
        assert_eq!(memory.nodes[&0].memory_map["memory"].free, 0);
        assert_eq!(memory.nodes[&1].memory_map["memory"].reserved, (4 * GI).unsigned_abs());
    }

    #[test]
    fn a_hint_that_is_too_narrow_is_widened() {
        let mut memory = MemoryManager::open(machine(), None).unwrap();
        let hint = |preferred| Hint { nodes: Some([1].into_iter().collect()), preferred };
        let none = Reusable::new();
        assert_eq!(nodes(memory.assign("a", "c", &amounts(12), hint(true), &none)), Ok(vec![0, 1]));
        assert!(memory.release("a"));
        assert_eq!(nodes(memory.assign("a", "c", &amounts(2), hint(true), &none)), Ok(vec![1]));
        let known = memory.known_hints("a", "c", &amounts(2)).unwrap();
        assert_eq!(hint_pairs(known), [(vec![1], true)]);
        assert_eq!(memory.known_hints("a", "c", &amounts(3)), Some(None));
    }

    #[test]
    fn init_container_memory_is_reused() {
        let mut memory = MemoryManager::open(machine(), None).unwrap();
        let (any, none) = (Hint::default(), Reusable::new());
        memory.assign("a", "init", &amounts(6), any, &none).unwrap();
        let reusable = [(([0].into_iter().collect(), "memory".to_owned()), (6 * GI).unsigned_abs())].into();
        let hint = Hint { nodes: Some([0].into_iter().collect()), preferred: true };
        let blocks = memory.assign("a", "main", &amounts(8), hint, &reusable).unwrap();
        memory.hand_over("a", &["init"], &blocks);
        assert_eq!(memory.nodes[&0].memory_map["memory"].reserved, (8 * GI).unsigned_abs());
        assert_eq!(memory.of("a", "init").unwrap()[0].size, 0);
        memory.release("a");
        assert_eq!(memory.nodes, machine());
    }

    #[test]
    fn memory_checkpoint_must_match_the_machine() {
        let mut memory = MemoryManager::open(machine(), None).unwrap();
        memory.assign("a", "c", &amounts(12), Hint::default(), &Reusable::new()).unwrap();
        let known = || Some((memory.nodes.clone(), memory.assigned.clone()));
        assert_eq!(MemoryManager::open(machine(), known()).unwrap().nodes, memory.nodes);
        let smaller = unused(&[(0, amounts(10)), (1, amounts(9))].into(), &BTreeMap::new());
        assert!(
            MemoryManager::open(smaller, known())
                .unwrap_err()
                .to_string()
                .contains("different from the real one")
        );
        let one = unused(&[(0, amounts(10))].into(), &BTreeMap::new());
        assert!(MemoryManager::open(one, known()).unwrap_err().to_string().contains("does not exist"));
    }
}
