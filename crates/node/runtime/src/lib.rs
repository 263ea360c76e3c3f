//! The built-in container runtime: an in-process implementation of CRI v1.
//!
//! [`Runtime`] implements the services of `isopod-cri`. Each pod has a [`shim`] process, a re-execution of the same
//! binary, which outlives the server. Images and root filesystems are stored under `root`; sockets, namespaces and
//! other state that does not survive a reboot under `state`.

mod apparmor;
mod attributes;
mod busy_pipe;
mod cdi;
mod checkpoint;
mod checks;
mod client;
mod clock;
mod containers;
mod copies;
mod filter_cache;
mod handlers;
mod held_pipes;
mod image_mounts;
mod image_service;
pub mod images;
mod index;
mod launcher;
mod layer_format;
mod metrics;
mod names;
mod netns;
mod processes;
mod purge;
mod record;
mod recover;
mod runtime;
mod sandboxes;
mod sealed_binary;
mod selinux;
mod service;
mod shim_process;
mod shutdown;
mod snapshot;
mod snapshotter;
mod spec;
mod starting;
mod status;
mod stop_signal;
mod streams;
mod sysctls;
mod uninterrupted;
mod usage;
mod verbose;
mod volumes;

pub use checks::{Check, Level, checks};
pub use handlers::Handlers;
#[cfg(any(test, feature = "fuzzing"))]
pub use images::fuzz;
pub use isopod_shim as shim;
pub use isopod_shim::{Error, cgroup, open_files};
pub use purge::{purge, stop_all};
pub use runtime::{Config, Runtime};
pub use shim_process::{shim_pids, stuck_shims};
pub use shutdown::{Pods, kill_containers};
pub use snapshotter::Snapshotter;
pub use spec::{default_seccomp, device_rules};
