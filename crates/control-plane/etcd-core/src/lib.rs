//! The store's state machine: a pure implementation of etcd v3's MVCC key-value model.
//!
//! [`State`] changes only through [`State::apply`], which takes the log's [`Command`]s in order and uses no clock,
//! files or randomness. Members that apply the same log have the same state and return the same errors, which
//! [`State::hash`] verifies.
//!
//! - Every change creates a revision (main, sub); a transaction is one main revision. The store starts at revision 1.
//! - A key keeps its versions until compaction; reads may specify any uncompacted revision.
//! - Keys and revisions are in memory. A value is there too, or at a [`Location`] in a file, whose reader is passed in.
//! - A watch is a cursor into history ([`State::events`]); [`WatchIndex`] finds the watchers that match a change.
//!   Undelivered events are never queued, so a slow watcher costs nothing and loses nothing.
//! - Leases are plain entries in the state. [`Lessor`] decides when one expires, from timestamps passed in, and expiry
//!   takes effect only as a command.
//! - Users and roles are part of the state. A command names its caller and is authorized when it is applied.
#![warn(missing_docs)]

mod auth;
mod command;
mod compact;
mod compare;
mod hash;
mod history;
mod lease;
mod lessor;
mod range;
mod snapshot;
mod state;
mod txn;
mod usage;
mod validate;
mod value;
mod watch;

pub use auth::{Auth, Authenticate, Caller, ROOT, Session, StoredAuth, StoredUser, TOKEN_TTL, Tokens};
pub use command::{Command, Op};
pub use hash::HashCursor;
pub use history::Record;
pub use lease::{Lease, MAX_TTL_S, MIN_TTL_S};
pub use lessor::Lessor;
pub use range::RangeCursor;
pub use snapshot::{Header, Restore, SnapshotCursor, StoredLease, StoredRecord};
pub use state::{Applied, Reply, State};
pub use usage::Growth;
pub use validate::{
    MAX_TXN_OPS, txn_writes, validate_delete_range, validate_put, validate_range, validate_txn,
};
pub use value::{Location, ReadAt, ValueFile, WantedValue};
pub use watch::{EventBatch, Filters, KeyRange, UnreadEvents, WatchIndex};
