//! The peer transport.
//!
//! A member keeps one ordered, outgoing connection to each peer. It starts as an HTTP request and is upgraded once the
//! peer accepts. Only liveness probes come back on it; responses use the peer's own connection. HTTP/2 framing and flow
//! control would cost more than the messages and wake more threads per round trip. Snapshots use separate connections,
//! so that they block nothing.
//!
//! The connecting side states its member ID, the recipient's ID, the cluster ID and the protocol version, and is
//! rejected on a mismatch. Frame size is limited, and a malformed frame closes the connection. Messages that cannot be
//! sent are dropped, as Raft expects.

mod address;
mod client;
pub(crate) mod frame;
mod network;
mod outbox;
mod server;
mod snapshot;

use futures::future::BoxFuture;
use std::sync::Arc;

use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

pub(crate) use address::Address;
pub use client::discover;

use crate::engine::Engine;
use network::Network;

/// The peer protocol version. Members with different versions cannot communicate, so an upgrade across versions
/// interrupts writes: see `docs/upgrade-reference.md`.
const PROTOCOL_VERSION: &str = "2";
/// The protocol that a message stream upgrades to.
const PROTOCOL: &str = "isopod-peer";
/// Opens a message stream.
const MESSAGES_PATH: &str = "/isopod/peer/messages";
/// Receives a snapshot as the request body.
const SNAPSHOT_PATH: &str = "/isopod/peer/snapshot";
/// Returns the member list, for a joining member.
const MEMBERS_PATH: &str = "/isopod/peer/members";
/// Returns one value, for a member whose copy is damaged. Releases before 0.3.0 answer 404.
const VALUE_PATH: &str = "/isopod/peer/value";
/// Request headers: sender, recipient, cluster ID and protocol version.
const FROM: &str = "x-isopod-from";
const TO: &str = "x-isopod-to";
const CLUSTER: &str = "x-isopod-cluster";
const VERSION: &str = "x-isopod-peer-version";
/// The sender's peer URLs, comma-separated, as many as fit.
const URLS: &str = "x-isopod-peer-urls";
/// The URL at which the sender listens now, whatever the member list says. Optional.
const ANNOUNCED_URL: &str = "x-isopod-announced-url";

/// TLS between members.
#[derive(Clone)]
pub struct PeerTls {
    /// For incoming connections; verifies peer certificates.
    pub server: Arc<rustls::ServerConfig>,
    /// For outgoing connections; presents this member's certificate.
    pub client: Arc<rustls::ClientConfig>,
}

/// A cluster's ID and members.
#[derive(Clone, PartialEq, Eq, ::prost::Message)]
pub struct GroupInfo {
    /// The cluster ID.
    #[prost(uint64, tag = "1")]
    pub cluster_id: u64,
    /// Its members.
    #[prost(message, repeated, tag = "2")]
    pub members: Vec<isopod_kv::Member>,
}

/// Runs the peer transport until `shutdown`, then transfers leadership if this member is the leader. Call it once per
/// engine.
pub fn serve_peers(
    engine: Arc<Engine>,
    listeners: Vec<TcpListener>,
    tls: Option<PeerTls>,
    shutdown: CancellationToken,
) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let client = tls.as_ref().map(|tls| tls.client.clone());
        let end = CancellationToken::new();
        let _end = end.clone().drop_guard();
        let network = Network::new(&engine, client, end.clone());
        engine.set_transport(network);
        let mut tasks = tokio::task::JoinSet::new();
        let server = server::Server::new(engine.clone(), tls.map(|tls| tls.server), end.clone());
        for listener in listeners {
            tasks.spawn(server.clone().accept(listener));
        }
        shutdown.cancelled().await;
        engine.hand_over().await;
        end.cancel();
        while tasks.join_next().await.is_some() {}
    })
}
