//! Access to netfilter: probing for nftables, running `nft`, and netlink for operations that are frequent or must work
//! without `nft`.
//!
//! Shared by the components that program NAT on a node: kube-proxy for Services, and the pod network for host ports.

pub mod conntrack;
pub mod monitor;
pub mod netlink;
pub mod nft;
pub mod ruleset;
pub mod sets;
pub mod tables;
