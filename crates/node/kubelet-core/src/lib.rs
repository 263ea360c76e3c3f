//! The kubelet's decision logic, without I/O. It computes a pod's next steps and status from the spec, the runtime
//! state, probe results, the kubelet's per-pod state and the time.
//!
//! Invariants: nothing here reads a clock, a file or a socket; the same input gives the same plan; a step is not
//! planned again while [`PodState::in_flight`] lists it.
//!
//! Read in this order: [`observed`] (runtime state), [`pod_state`] (per-pod state), [`plan`](mod@plan) (next steps),
//! [`status`](mod@status) (pod status). The other modules hold the rules that those use: restart policy, back-off,
//! failures, probes, resources and cgroups, environment, DNS, node admission and eviction ranking.
#![warn(missing_docs)]

pub mod admit;
pub mod apparmor;
pub mod backoff;
pub mod cgroup;
pub mod conditions;
pub mod cpuset;
pub mod csi;
pub mod dns;
pub mod env;
pub mod env_file;
pub mod evict;
pub mod faults;
pub mod hash;
pub mod hosts;
pub mod huge_pages;
pub mod lifecycle;
pub mod memory_qos;
pub mod numa;
pub mod observed;
pub mod phase;
pub mod plan;
pub mod pod_state;
pub mod preempt;
pub mod probe;
mod recalled;
pub mod reserve;
pub mod resize;
pub mod resize_queue;
pub mod resources;
pub mod restart;
pub mod restart_all;
pub mod selinux;
pub mod shutdown;
pub mod spec;
pub mod static_pod;
pub mod status;
pub mod stored;
pub mod sysctl;
pub mod terminate;
pub mod thresholds;
pub mod volumes;

pub use backoff::BackOff;
pub use faults::{ImageFailure, ImageFault, LaunchError, LaunchFault};
pub use lifecycle::{Lifecycle, Progress};
pub use observed::{Container, ContainerState, Observed, Sandbox};
pub use plan::{Action, Input, Notice, Plan, plan};
pub use pod_state::{ContainerMemory, Ending, Image, ImageFacts, Op, PodState, ProbeResults};
pub use status::{Host, status};
