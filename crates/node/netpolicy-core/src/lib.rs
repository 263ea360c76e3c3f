//! Compiles NetworkPolicies into nftables rules for the pods of one node. Pure: takes objects and returns scripts.
//!
//! [`Ruleset`] receives changes of policies, namespaces and pods, and returns the changes for the kernel. Only local
//! pods that a policy selects have rules. Allowed peers are kept in sets, so adding or removing a pod anywhere in the
//! cluster changes an element or two, regardless of the number of policies.
//!
//! Packets are filtered in the `forward` hook, after Service DNAT and before masquerading, so rules see the real
//! addresses of both ends. Traffic between the node and its own pods uses other hooks, so probes reach every pod and
//! every pod reaches the node's DNS server.
//!
//! ```text
//! egress   established → accept, itself → accept, source      → from-10.42.0.5 → egress-3, egress-7, drop
//! ingress  established → accept, itself → accept, destination → to-10.42.0.6   → ingress-4, drop
//! ```
//!
//! `ingress-4` jumps to the policy's rules in `ingress-4-9`. When the policy changes, a new chain is created and that
//! one jump is replaced.
//!
//! `accept` ends only one of the two hooks, so a connection between two pods must be allowed by the policies of both.

mod connection;
mod group;
mod input;
mod policy;
mod ruleset;
mod script;

pub use connection::Connection;
pub use group::NamespacedPod;
pub use input::Pod;
pub use isopod_nftables::Protocol;
pub use ruleset::{Changes, Key, Ruleset};

/// Name of the nftables tables, one per IP family.
pub const TABLE: &str = "isopod-policy";
