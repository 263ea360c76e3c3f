//! Add-ons: the manifests in a server's `addons` directory, applied at start and whenever they change.
//!
//! Objects are written by server-side apply, in dependency order, and deleted when no file defines them any more.
//! What server-side apply refuses and `kubectl apply` accepts is [merged here](merge), and written as an update.
//!
//! Invariants:
//! - An object is in the [`Inventory`] before it is applied, so a crash cannot make it escape pruning.
//! - The inventory is a file beside the directory, not an object in the cluster. A server that restores a snapshot or
//!   joins with an empty directory therefore prunes nothing.
//! - Each server applies as a field manager of its own, and only the last one to drop an object deletes it.
//! - A faulty file loses no object, and does not keep other files from being applied or pruned.
//!
//! Unlike k3s's deploy controller, this one prunes the objects of a deleted file, and does not poll.

mod cluster;
mod controller;
mod directory;
mod inventory;
mod manifest;
mod merge;
mod plan;
mod watch;

pub use controller::{Config, run};
pub use directory::{DIRECTORY, files_with_other_kinds};
pub use inventory::{FileState, Inventory};
