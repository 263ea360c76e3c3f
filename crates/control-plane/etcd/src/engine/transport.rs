//! The peer transport interface of the member's thread.

use bytes::Bytes;
use futures::future::BoxFuture;
use isopod_etcd_core::WantedValue;
use isopod_kv::Member;

use crate::member::{OutgoingSnapshot, PeerMessage};

/// Sends messages to peers. It never blocks: what cannot be sent is dropped and reported.
pub(crate) trait Transport: Send + Sync {
    /// Sends a message; false if it was dropped at once.
    fn send(&self, to: u64, message: PeerMessage) -> bool;

    /// Sends a snapshot, and reports the result to the member.
    fn send_snapshot(&self, snapshot: OutgoingSnapshot);

    /// Asks a peer for a value.
    fn fetch_value(&self, from: u64, wanted: WantedValue) -> BoxFuture<'static, Option<Bytes>>;

    /// Updates the peers and their URLs.
    fn set_members(&self, members: Vec<Member>);

    /// Adds a peer that claims to be a member but is not in the local member list. It may have joined and become the
    /// leader while this member was down, in which case this member cannot catch up without responding to it.
    fn meet(&self, id: u64, urls: Vec<String>);

    /// Dials a peer at the URL that it announced, before those of the member list. A member that has moved cannot have
    /// the list updated until it gets responses.
    fn set_announced_url(&self, id: u64, url: &str);
}
