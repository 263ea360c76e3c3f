//! Backups in a restic repository, which `rustic_core` reads and writes.
//!
//! A [`Backup`] is one restic snapshot of each volume, at `/volumes/NAMESPACE/CLAIM`, and one of `/cluster`, which is
//! written last. Tags tie them together, so they survive `restic copy`. Until a tree is known to be whole, its snapshot is
//! a [`Draft`] under another path; the next backup continues from a draft that is left over.
//!
//! Files come and go as the streams of `isopod-tree-transfer`, so only the machine that opens the repository has its
//! passphrase. All functions block.

#![warn(missing_docs)]

mod backend;
mod catalog;
mod error;
mod keys;
mod lock;
mod node;
mod repository;
mod restore;
mod save;
mod store;
mod turns;

pub use catalog::{Backup, Saved, Scope, TreePath, surplus};
pub use error::Error;
pub use lock::Holder;
pub use repository::{Access, Repository};
pub use save::{Baseline, Draft};
pub use store::{Directory, Store};
pub use turns::Stream;
