//! The scheduling logic, without IO: which node a pod goes to, and when a pod is retried.
//!
//! The framework follows upstream's extension points (PreFilter, Filter, PostFilter, PreScore, Score); each plugin is
//! one file under `plugins/`. Node and topology state is updated incrementally, so the cost of a decision depends on
//! the nodes examined, not on the number of pods. Per-node plugin results are [cached](memory) for equivalent pods.
#![warn(missing_docs)]

pub mod arrivals;
pub mod cache;
pub mod claim;
pub mod csi;
pub mod devices;
pub mod disruption;
pub mod framework;
pub mod gangs;
pub mod measure;
pub mod node;
pub mod nominations;
pub mod peers;
mod placed;
pub mod plugins;
pub mod pod;
pub mod preemption;
pub mod queue;
pub mod resources;
pub mod result_cache;
pub mod schedule;
mod signature;
pub mod storage;
mod taints;
pub mod tally;
pub mod topology;
pub mod workloads;
mod zones;

pub use cache::Cache;
pub use framework::{Plugin, Profile, Rejection};
pub use node::NodeInfo;
pub use pod::{NodeNeeds, PodInfo};
pub use queue::Queue;
pub use schedule::{Outcome, schedule};
