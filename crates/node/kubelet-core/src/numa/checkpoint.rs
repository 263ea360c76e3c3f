//! Reads and writes `cpu_manager_state` and `memory_manager_state` in upstream's format, so that either kubelet can
//! take over the other's assignments.
//!
//! The checksum is the FNV-1a hash of the structure as Go's `spew` prints it, with Go's names and types.

use std::collections::BTreeMap;
use std::fmt::Write;

use serde::{Deserialize, Serialize};

use super::cpu_manager;
use super::memory::{self, Nodes};
use crate::cpuset::{self, CpuSet};

/// Why a checkpoint cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The file is not JSON of the expected shape.
    #[error(transparent)]
    Decode(#[from] serde_json::Error),
    /// The checksum does not match.
    #[error("checkpoint is corrupted")]
    Corrupted,
    /// The checkpoint was written under another policy.
    #[error("configured policy {configured:?} differs from state checkpoint policy {stored:?}")]
    PolicyChanged {
        /// The kubelet's policy.
        configured: String,
        /// The policy in the checkpoint.
        stored: String,
    },
    /// A container's cpuset is malformed.
    #[error("could not parse cpuset {cpus:?} for container {container:?} in pod {pod:?}: {reason}")]
    ContainerCpus {
        /// The cpuset as stored.
        cpus: String,
        /// The container's name.
        container: String,
        /// The pod's UID.
        pod: String,
        /// What is wrong with the cpuset.
        reason: cpuset::ParseError,
    },
    /// `defaultCpuSet` is malformed.
    #[error(transparent)]
    DefaultCpus(cpuset::ParseError),
}

/// The name of the static policy in `cpu_manager_state`.
pub const STATIC: &str = "static";
/// The name of the static policy in `memory_manager_state`.
pub const STATIC_MEMORY: &str = "Static";

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Cpus {
    policy_name: String,
    #[serde(alias = "defaultCPUSet")]
    default_cpu_set: String,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    entries: BTreeMap<String, BTreeMap<String, String>>,
    #[serde(default)]
    checksum: u32,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct MemoryCheckpoint {
    policy_name: String,
    machine_state: Nodes,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    entries: memory::Assignments,
    #[serde(default)]
    checksum: u32,
}

fn hash(text: &str) -> u32 {
    isopod_api::fnv::fnv32a(text.as_bytes())
}

/// A map as `spew` prints it.
fn map<K: std::fmt::Display, V>(map: &BTreeMap<K, V>, value: impl Fn(&V) -> String) -> String {
    let pairs: Vec<String> = map.iter().map(|(key, v)| format!("{key}:{}", value(v))).collect();
    format!("map[{}]", pairs.join(" "))
}

fn list(numbers: &[u32]) -> String {
    format!("[{}]", numbers.iter().map(u32::to_string).collect::<Vec<_>>().join(" "))
}

impl Cpus {
    fn sum(&self) -> u32 {
        hash(&format!(
            "(*state.CPUManagerCheckpoint){{PolicyName:(string){} DefaultCPUSet:(string){} \
             Entries:(map[string]map[string]string){} Checksum:(checksum.Checksum)0}}",
            self.policy_name,
            self.default_cpu_set,
            map(&self.entries, |pod| map(pod, String::clone)),
        ))
    }
}

impl MemoryCheckpoint {
    fn sum(&self) -> u32 {
        let table = |t: &memory::Table| {
            format!(
                "<*>{{TotalMemSize:(uint64){} SystemReserved:(uint64){} Allocatable:(uint64){} Reserved:(uint64){} \
                 Free:(uint64){}}}",
                t.total, t.system_reserved, t.allocatable, t.reserved, t.free
            )
        };
        let node = |n: &memory::Node| {
            format!(
                "<*>{{NumberOfAssignments:(int){} MemoryMap:(map[v1.ResourceName]*state.MemoryTable){} Cells:([]int){}}}",
                n.number_of_assignments,
                map(&n.memory_map, table),
                list(&n.cells)
            )
        };
        let blocks = |blocks: &Vec<memory::Block>| {
            let mut out = String::new();
            for b in blocks {
                let space = if out.is_empty() { "" } else { " " };
                let nodes = list(&b.numa_affinity);
                let _ = write!(
                    out,
                    "{space}{{NUMAAffinity:([]int){nodes} Type:(v1.ResourceName){} Size:(uint64){}}}",
                    b.kind, b.size
                );
            }
            format!("[{out}]")
        };
        hash(&format!(
            "(*state.MemoryManagerCheckpoint){{PolicyName:(string){} MachineState:(state.NUMANodeMap){} \
             Entries:(state.ContainerMemoryAssignments){} Checksum:(checksum.Checksum)0}}",
            self.policy_name,
            map(&self.machine_state, node),
            map(&self.entries, |pod| map(pod, blocks)),
        ))
    }
}

fn verify(checksum: u32, sum: u32, policy: &str, wanted: &str) -> Result<(), Error> {
    // Old files have none.
    if checksum != 0 && checksum != sum {
        return Err(Error::Corrupted);
    }
    if policy != wanted {
        return Err(Error::PolicyChanged { configured: wanted.to_owned(), stored: policy.to_owned() });
    }
    Ok(())
}

/// The content of `cpu_manager_state`.
#[must_use]
pub fn write_cpus(shared: &CpuSet, assigned: &cpu_manager::Assignments) -> Vec<u8> {
    let entries = assigned.iter().map(|(uid, containers)| {
        (uid.clone(), containers.iter().map(|(name, cpus)| (name.clone(), cpus.to_string())).collect())
    });
    let mut file = Cpus {
        policy_name: STATIC.to_owned(),
        default_cpu_set: shared.to_string(),
        entries: entries.collect(),
        checksum: 0,
    };
    file.checksum = file.sum();
    serde_json::to_vec(&file).unwrap_or_default()
}

/// Parses `cpu_manager_state`.
///
/// # Errors
/// The checkpoint is corrupted or was written under another policy.
pub fn read_cpus(text: &[u8]) -> Result<(CpuSet, cpu_manager::Assignments), Error> {
    let file: Cpus = serde_json::from_slice(text)?;
    verify(file.checksum, file.sum(), &file.policy_name, STATIC)?;
    let mut assigned = cpu_manager::Assignments::new();
    for (uid, containers) in file.entries {
        for (name, cpus) in containers {
            let cpus = cpus.parse().map_err(|reason| Error::ContainerCpus {
                cpus,
                container: name.clone(),
                pod: uid.clone(),
                reason,
            })?;
            assigned.entry(uid.clone()).or_default().insert(name, cpus);
        }
    }
    Ok((file.default_cpu_set.parse().map_err(Error::DefaultCpus)?, assigned))
}

/// The content of `memory_manager_state`.
#[must_use]
pub fn write_memory(nodes: &Nodes, assigned: &memory::Assignments) -> Vec<u8> {
    let mut file = MemoryCheckpoint {
        policy_name: STATIC_MEMORY.to_owned(),
        machine_state: nodes.clone(),
        entries: assigned.clone(),
        checksum: 0,
    };
    file.checksum = file.sum();
    serde_json::to_vec(&file).unwrap_or_default()
}

/// Parses `memory_manager_state`.
///
/// # Errors
/// The checkpoint is corrupted or was written under another policy.
pub fn read_memory(text: &[u8]) -> Result<(Nodes, memory::Assignments), Error> {
    let file: MemoryCheckpoint = serde_json::from_slice(text)?;
    verify(file.checksum, file.sum(), &file.policy_name, STATIC_MEMORY)?;
    Ok((file.machine_state, file.entries))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The checksums are those of upstream's `TestCheckpointStateRestore`.
    #[test]
    fn checksums_are_upstreams() {
        for text in [
            r#"{"policyName": "none", "defaultCPUSet": "4-6", "entries": {}, "checksum": 354655845}"#,
            r#"{"policyName": "none", "defaultCPUSet": "1-3",
                "entries": {"pod": {"container1": "4-6", "container2": "1-3"}}, "checksum": 3610638499}"#,
        ] {
            let file: Cpus = serde_json::from_str(text).unwrap();
            assert_eq!(file.sum(), file.checksum);
        }
        let text = r#"{"policyName": "static", "machineState": {"0": {"numberOfAssignments": 0, "memoryMap": {"memory":
            {"total": 2048, "systemReserved": 512, "allocatable": 1536, "reserved": 512, "free": 1024}}, "cells": []}},
            "entries": {"pod": {"container1": [{"numaAffinity": [0], "type": "memory", "size": 512}]}},
            "checksum": 4215593881}"#;
        let file: MemoryCheckpoint = serde_json::from_str(text).unwrap();
        assert_eq!(file.sum(), file.checksum);
    }

    #[test]
    fn checkpoints_round_trip_and_corrupt_ones_are_refused() {
        let own = BTreeMap::from([("c".to_owned(), "4-5".parse().unwrap())]);
        let state = ("0-3".parse().unwrap(), cpu_manager::Assignments::from([("p".to_owned(), own)]));
        let text = write_cpus(&state.0, &state.1);
        assert_eq!(read_cpus(&text).unwrap(), state);
        let text = String::from_utf8(text).unwrap();
        assert!(
            text.starts_with(r#"{"policyName":"static","defaultCpuSet":"0-3","entries":{"p":{"c":"4-5"}},"#)
        );
        assert_eq!(
            read_cpus(text.replace("0-3", "0-2").as_bytes()).unwrap_err().to_string(),
            "checkpoint is corrupted"
        );
        let other = r#"{"policyName": "none", "defaultCpuSet": "", "checksum": 0}"#;
        assert!(
            read_cpus(other.as_bytes())
                .unwrap_err()
                .to_string()
                .starts_with("configured policy \"static\" differs")
        );
        let have = [(0, [("memory".to_owned(), 4096)].into())].into();
        let nodes = memory::unused(&have, &BTreeMap::new());
        assert_eq!(read_memory(&write_memory(&nodes, &BTreeMap::new())).unwrap(), (nodes, BTreeMap::new()));
    }
}
