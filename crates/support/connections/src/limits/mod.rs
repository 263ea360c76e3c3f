//! Limits on what one client can hold of a server, for all listeners.
//!
//! | type | limits |
//! |---|---|
//! | [`ConnectionLimit`] | the connections of a listener, and each address's share of them |
//! | [`RequestLimit`] | the requests on those connections, with the same shares |
//! | [`Activity`] | how long an idle or unauthenticated HTTP/2 connection stays open |
//! | [`KeyedLimit`] | the watches or streams of one user |
//! | [`Shares`] | each namespace's part of a table or queue |
//! | [`keys_to_evict`] | what a namespace loses when others fill a table |
//!
//! Invariant: a request takes no lock that other connections share, except to authenticate its connection once and to
//! enter a [`KeyedLimit`], or [`Shares`] without a [`NamespaceShare`].
//!
//! Every TCP listener admits its clients here, and keeps running when the process is out of file descriptors.

#![warn(missing_docs)]

mod accept;
mod activity;
mod body;
mod connections;
mod eviction;
mod keyed;
mod requests;
mod shares;

pub use accept::pause_after_failed_accept;
pub use activity::{ActiveRequest, Activity, IDLE_TIMEOUT};
pub use body::GuardedBody;
pub use connections::{ConnectionLimit, Permit, open_files_max};
pub use eviction::keys_to_evict;
pub use keyed::{KeyedLimit, KeyedPermit};
pub use requests::RequestLimit;
pub use shares::{NamespaceShare, Share, Shares};

/// Whether a client that has `held` permits may take `count` of the `free` ones: it must leave as many as it then has.
/// One client thus gets half, the next a quarter, and so on.
fn is_within_share(held: usize, count: usize, free: usize) -> bool {
    held + 2 * count <= free
}
