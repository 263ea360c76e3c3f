//! Runs local clusters: nodes in namespaces and cgroups of their own, under one supervisor per cluster.
//!
//! ```text
//! command ── control socket ──┐
//! monitor ─────────────── supervisor (PID 1 of the cluster; network, restarts, freezing)
//!                             ├── init (PID 1 of a node) ── isopod server, shims, containers
//!                             └── init (PID 1 of a node) ── isopod agent, shims, containers
//! ```
//!
//! A cluster's whole state is [its directory](ClusterDir). What else it has on the host, processes, cgroups and published
//! ports, ends with the supervisor. An ordinary user calls this crate as root of a user namespace. All calls block.
//!
//! [`fake_nodes`] are apart from all that: they run in a server, and have no process.
//!
//! A cluster's state is one directory, and its processes, cgroups and ports end with its supervisor. It changes no
//! link, route or nftables rule of the host, and paths in a node's root are resolved without leaving that root.

mod cgroup;
mod client;
mod error;
pub mod fake_nodes;
mod layout;
mod lifecycle;
mod name;
pub mod network;
mod node;
mod protocol;
mod registries;
mod run_lock;
pub mod saved;
mod spec;
mod stage;
mod supervisor;

use isopod_host::cgroups::wait;

pub use client::{Client, Frozen};
pub use error::{Error, Result};
pub use layout::{
    ClusterDir, ClusterLock, NODE_BINARY, NODE_HOST_LOOPBACK, NODE_SAVED_IMAGES, NODE_SHARED_IMAGES, NodeDir,
    StateDir,
};
pub use lifecycle::DeletionGuard;
pub use name::Name;
pub use protocol::{ClusterStatus, NodeStatus, StopMode};
pub use registries::{CertificateFiles, REGISTRIES_FILE};
pub use spec::{ClusterSpec, HostMount, NODES_MAX, NodeSize, NodeSpec, Role, SPEC_VERSION};
pub use stage::SUBCOMMAND;

use std::ffi::OsString;
use std::process::ExitCode;

/// The `main` of the processes of a cluster, given the arguments after [`SUBCOMMAND`] and the environment. The process
/// must have one thread and no open files of its own.
pub fn main(
    arguments: &[OsString],
    variables: impl Iterator<Item = (OsString, OsString)>,
    certificates: CertificateFiles,
) -> ExitCode {
    let variables: Vec<_> = variables.collect();
    let cluster = |state: &OsString, name: &OsString| -> Result<ClusterDir> {
        Ok(StateDir::new(state.into()).cluster(&name.to_string_lossy().parse()?))
    };
    let outcome = match arguments {
        [name, state, own, binary] if name == stage::SUPERVISOR => cluster(state, own)
            .and_then(|cluster| supervisor::run(&cluster, binary.as_ref(), certificates))
            .inspect_err(stage::report_failure)
            .map(|()| 0),
        [name] if name == stage::NODE => {
            node::boot(&variables).inspect_err(stage::report_failure).map(|()| 0)
        }
        [name, state, own] if name == stage::WATCHER => {
            cluster(state, own).and_then(|cluster| lifecycle::watch(&cluster)).map(|()| 0)
        }
        [name, pid, program @ ..] if name == stage::EXEC => {
            node::run_inside(&pid.to_string_lossy(), program, &variables)
        }
        _ => Err(Error::Supervisor("this command is internal to `isopod cluster`".into())),
    };
    ExitCode::from(outcome.unwrap_or_else(|error| {
        eprintln!("isopod: {}", error.describe());
        1
    }))
}
