//! An etcd v3 compatible server: isopod's datastore.
//!
//! ```text
//! requests ──> queue ──> WAL (one fsync per batch) ──> state ──> responses, watchers
//!                                                        └─────> readers (no WAL, no queue)
//! ```
//! - A write is not visible until a quorum of members has it on disk.
//! - The log holds commands, the state is a pure function of them (`isopod-etcd-core`), and checkpoints bound the
//!   replay.
//! - [`Engine`] is the in-process store, and [`serve`] exposes it through etcd's gRPC API.
//! - An idle single-member store neither writes nor wakes up.
//!
//! Keys and revisions are indexed in memory. Values, except small and recent ones, are read on demand from the WAL
//! segment or checkpoint that contains them. An embedded database would add a second log and a second copy of each.

pub mod bbolt;
mod bootstrap;
mod checkpoint;
mod config;
mod engine;
mod error;
#[cfg(any(test, feature = "fuzzing"))]
pub mod fuzz;
pub mod member;
mod metrics;
mod peer;
mod server;
pub mod snapshot;
pub mod storage;
mod stream;
mod token;
mod wal;

pub use bootstrap::{BootstrapError, InitialCluster};
pub use config::{AutoCompaction, Config, DEFAULT_QUOTA_BYTES, WhenFull};
pub use engine::{Backup, Engine, VERSION, is_member, open, open_in, open_member};
pub use error::{Divergence, OpenError};
pub use peer::{GroupInfo, PeerTls, discover, serve_peers};
pub use server::{Listeners, serve};
pub use token::{AuthToken, Clock, JWT_TTL, Jwt, TokenError, TokenOptions};
