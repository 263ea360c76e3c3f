//! The pure core of kube-proxy: computes packet handling from Services and EndpointSlices.
//!
//! All backends share [`frontends::offers`], which maps a `Service` and its `Endpoint`s to the endpoints that each
//! frontend offers to each class of client.
//!
//! The nftables backend continues with [`plan::service_elements`] (the map elements that a Service needs on this node)
//! → [`Ruleset`] (which Service owns each element) → one [`Transaction`], either full ([`Ruleset::render_full`]) or
//! incremental ([`Ruleset::take_changes`]), as a [script](isopod_nftables::Script).
//!
//! The userspace backend keeps a [`FrontendTable`] (which Service owns each frontend) and asks a [`Policy`] which
//! endpoints to try for each client.
//!
//! As in upstream's nftables backend (KEP-3866), packets are dispatched by a verdict map keyed by
//! `(address, protocol, port)`. Unlike upstream, there are no per-Service or per-endpoint chains: all endpoints are
//! stored in one map keyed by `(address, protocol, port, slot)`, and `numgen` picks the slot during the lookup. The few
//! chains depend only on slot counts, so an endpoint change touches a handful of map elements, and 10,000 Services load
//! in well under a second.
//!
//! No clock, no files, no sockets, no randomness.
#![warn(missing_docs)]

pub mod affinity;
pub mod chains;
mod claims;
mod clients;
pub mod endpoints;
mod flows;
pub mod frontends;
pub mod input;
pub mod model;
pub mod netlink;
pub mod plan;
mod policy;
pub mod render;
mod ruleset;
pub mod switchboard;
mod transaction;

pub use clients::Clients;
pub use flows::Flows;
pub use frontends::{Frontend, FrontendConfig};
pub use input::{Endpoint, Family, NodeView, Protocol, Service, ServicePort};
pub use policy::{AllowedSources, Candidates, Policy};
pub use ruleset::Ruleset;
pub use switchboard::FrontendTable;
pub use transaction::{Change, Transaction, write_elements};

/// Name of the nft tables (one in family `ip`, one in `ip6`). Upstream's is `kube-proxy`; both may be present.
pub const TABLE: &str = "isopod-proxy";

/// The netfilter queue in which the first packets of held connections wait.
pub const HOLD_QUEUE: u16 = 10_256;
