//! The commands that act on local clusters.
//!
//! [`cluster`] creates, changes, saves and deletes them. [`image`] and [`demo`] act on a local cluster or on this
//! machine's own node, whichever the machine has been used for. `isopod-local-cluster` runs the nodes.

#![warn(missing_docs)]

#[macro_use]
extern crate isopod_cli;

pub mod cluster;
mod clusters_dir;
pub mod demo;
pub mod image;
pub mod status;
