//! `isopod import`: turns the files of a stopped cluster into a data directory.
//!
//! A source, such as [`kubeadm`], reads its files into a [`Cluster`]. A [`Plan`] checks that description, replaces the
//! add-ons that isopod has built in, prints what will happen, and writes the data directory.
//!
//! - The source is only ever opened for reading, so that going back is starting it again.
//! - Everything that can be refused is refused before the first write.
//! - A data directory that is not complete has a marker, and [no server starts in it](refuse_unfinished).
//!
//! An import never changes its source, and refuses an unsuitable source before it writes anything.

#![warn(missing_docs)]

mod addons;
mod cluster;
mod credentials;
mod error;
mod images;
pub mod k3s;
pub mod kubeadm;
mod objects;
mod plan;
mod remnants;
mod report;
mod root;
mod running;
pub mod sqlite;
mod volumes;
mod write;

pub use cluster::{Cluster, DataFile, Settings};
pub use credentials::{Ca, Credentials, ServiceAccountKeys};
pub use error::Error;
pub use images::{SkippedImage, SourceImages};
pub use objects::Objects;
pub use plan::Plan;
pub use remnants::Uninstaller;
pub use root::Root;
pub use write::{check_target, refuse_unfinished};
