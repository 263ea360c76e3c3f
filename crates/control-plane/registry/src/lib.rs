//! The built-in registry: the OCI distribution API 1.1 on one server of a cluster.
//!
//! Clients push to its own [`Listener`]s. Nodes pull through the API server, where it is mounted read-only, since every
//! node reaches that and has a certificate for it.
//!
//! Invariants:
//! - what a response acknowledges is on disk;
//! - a blob is stored once, under the digest that was computed here, and is visible only in the repositories that it
//!   was pushed or mounted to;
//! - nothing that a manifest needs is removed, unless a client deletes it;
//! - a push leaves the store [its space](space).
//!
//! It is not a cache or a mirror: it has no names but those under its own [`Address`].
#![warn(missing_docs)]

mod access;
mod address;
mod api;
mod backup;
mod current_tags;
mod error;
mod hosting;
mod inventory;
mod manifest;
mod names;
mod server;
mod space;
mod store;
mod sweep;
#[cfg(test)]
mod tests;
mod uploads;

pub use address::{Address, DEFAULT_ADDRESS, InvalidAddress, Setting};
pub use backup::link_files;
pub use current_tags::{PublishedTag, published_tag};
pub use hosting::{publish_hosting, publish_hosting_of_copy};
pub use inventory::{Entry, Kind, Pruned, Retention, Target};
pub use server::{Clients, Listener};
pub use space::{Usage, usage};
pub use store::{Registry, require_disk};

/// The registry's directory in a server's data directory.
pub const DIRECTORY: &str = "registry";
/// The path below which the API server has the registry's `/v2`.
pub const NODE_PREFIX: &str = "/isopod/registry";
