//! Cluster backup and restore: the store and the cluster's keys in one snapshot file, saved to a directory or an S3
//! bucket, on demand or on a schedule.
//!
//! A snapshot is a bbolt file that etcd's tools can read. Everything else needed to restore on a new machine is stored
//! in a bbolt bucket that those tools ignore; with two files, one could be copied without the other.
//!
//! The server runs a [`Scheduler`] and serves a [`socket`] in its data directory. Commands [`ask`] it for snapshots,
//! store them in a [`SnapshotLocation`], and [`restore()`] one while no server is running.

pub mod control_client;
mod error;
#[cfg(any(test, feature = "fuzzing"))]
pub mod fuzz;
mod keys;
mod name;
mod place;
mod prune;
mod restore;
pub mod s3;
mod schedule;
mod scheduler;
mod secret;
pub mod socket;
mod take;

pub use error::Error;
pub use keys::{Owner, Protection, authority, check_keys, read_passphrase};
pub use name::{Name, SUFFIX, check_label};
pub use place::{ListedFile, PartialFile, SnapshotLocation, default_directory};
pub use prune::{Pruned, Pruner};
pub use restore::{Origin, Request, RestoreOutcome, SnapshotFile, refuse_unfinished, restore};
pub use schedule::{Schedule, ScheduleStatus};
pub use scheduler::{DEFAULT_EVERY, DEFAULT_KEEP, Report, Scheduler, begin_default_schedule};
pub use secret::Secret;
pub use take::{CompletedSnapshot, PendingSnapshot, Source, finish};
