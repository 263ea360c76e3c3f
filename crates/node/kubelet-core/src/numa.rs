//! The CPU, memory and topology managers.
//!
//! A machine may have several NUMA nodes, each local to some CPUs and devices. Containers of Guaranteed pods can get
//! exclusive CPUs ([`processors`]) and memory pinned to NUMA nodes ([`memory`]). Each provider offers topology
//! [`hints`], and the node's topology policy merges them.
//!
//! Policies, options, choices, messages and [checkpoint files](checkpoint) match upstream.

pub mod assign;
pub mod checkpoint;
pub mod cpu_manager;
mod distribute;
pub mod hints;
pub mod memory;
pub mod topology;
