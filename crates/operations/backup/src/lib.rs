//! `isopod backup`, `isopod volume` and `isopod registry`, and what a server does for them.
//!
//! A backup has the volumes and objects of a cluster; a snapshot, in `isopod-store-snapshot`, has only its store.
//! A command owns the repository and its passphrase; nodes only send and receive files, through the API server. The
//! commands block, because `isopod-backup-repository` does, and wait for each of their requests.

#![warn(missing_docs)]

#[macro_use]
extern crate isopod_cli;

pub mod backup;
mod cluster;
mod objects;
mod placement;
mod progress;
pub mod registry;
mod sanitize;
pub mod volume;
mod workloads;

use anyhow::Result;
use futures::future::LocalBoxFuture;
use isopod_client::{Clock, SystemClock};
use jiff::Timestamp;

/// Runs a command on a thread that may block.
fn blocking(command: impl FnOnce() -> Result<()> + Send + 'static) -> LocalBoxFuture<'static, Result<()>> {
    Box::pin(async { tokio::task::spawn_blocking(command).await? })
}

/// Waits for a request on that thread.
fn wait<T>(request: impl Future<Output = T>) -> T {
    tokio::runtime::Handle::current().block_on(request)
}

fn now() -> Timestamp {
    SystemClock.now()
}

/// The formats of a list.
#[derive(clap::ValueEnum, Debug, Clone, Copy, PartialEq, Eq)]
enum Output {
    Table,
    Json,
}

/// Parses the name of a namespace, which becomes part of paths.
fn namespace_name(text: &str) -> Result<String, String> {
    match isopod_api::names::is_dns1123_label(text).into_iter().next() {
        Some(fault) => Err(fault),
        None => Ok(text.to_owned()),
    }
}

/// Parses a name that becomes a key of a Secret, or a tag of a snapshot.
fn subdomain_name(text: &str) -> Result<String, String> {
    isopod_api::names::is_dns1123_subdomain(text).into_iter().next().map_or_else(|| Ok(text.to_owned()), Err)
}

/// `NAMESPACE/NAME` of a claim that is given with or without its namespace.
fn claim_label(claim: &str, namespace: Option<&str>) -> String {
    if claim.contains('/') { claim.to_owned() } else { format!("{}/{claim}", namespace.unwrap_or("default")) }
}
