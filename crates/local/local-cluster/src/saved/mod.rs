//! Snapshots of local clusters: saving, copying, exporting and importing them.
//!
//! A snapshot is a directory with the files of a cluster's nodes at one instant, its images, and a [`Manifest`]. It never
//! changes, so copies can share its files: by reflink, or else [through an overlay](mount_volumes). This module moves
//! files; the caller freezes the cluster and decides what its specification means.

#![warn(missing_docs)]

mod archive;
mod copy;
mod error;
mod layout;
mod manifest;
mod overlay;
mod store;
#[cfg(test)]
mod tests;

pub use archive::Archive;
#[cfg(any(test, feature = "fuzzing"))]
pub use archive::fuzz;
pub use copy::{CopyPlan, Method};
pub use error::Error;
pub use isopod_dir_tree::copy::{Totals, link_tree};
pub use manifest::Manifest;
pub use overlay::mount_volumes;
pub use store::{Draft, Snapshot, Snapshots};

/// Receives the bytes that are done and their total. An error ends the operation.
pub type Progress<'a> = dyn FnMut(u64, u64) -> std::io::Result<()> + 'a;
