//! Backups in a restic repository, which `rustic_core` creates and opens.
//!
//! All other files are written and read here. The library's archiver reads holes as zeros, hands each small file through
//! five threads, and trusts an index whose packs are gone. Its check and its prune list the repository again, and panic
//! if the read of a directory fails.
//!
//! A [`Backup`] is one restic snapshot of each volume, at `/volumes/NAMESPACE/CLAIM`, and one of `/cluster`, which is
//! written last. Tags tie them together, so they survive `restic copy`. Until a tree is known to be whole, its snapshot is
//! a [`Draft`] under another path; the next backup continues from a draft that is left over.
//!
//! Files come and go as the streams of `isopod_dir_tree::transfer`, so only the machine that opens the repository has its
//! passphrase. All functions block.
//!
//! A prune deletes nothing unless it has read every listed snapshot and index file. A backup relies only on packs that
//! are listed both before and after it. A damaged file is moved aside, never deleted.

#![warn(missing_docs)]

mod archive;
mod backend;
mod catalog;
mod chunks;
mod damage;
mod error;
mod files;
mod index;
mod keys;
mod lock;
mod node;
mod pack;
mod prune;
mod repository;
mod restore;
mod retention;
mod save;
mod store;

pub use catalog::{Backup, Description, Saved, Scope, TreePath};
pub use chunks::Stream;
pub use damage::{Findings, Share, Verification};
pub use error::Error;
pub use lock::{Holder, LockOwner};
pub use repository::{Access, Repository};
pub use retention::Retention;
pub use save::{Baseline, Draft};
pub use store::{Directory, Store};
