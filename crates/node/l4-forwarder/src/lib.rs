//! A userspace TCP, UDP and SCTP forwarder for nodes without nftables NAT. kube-proxy uses it for Services, and the pod
//! network for host ports.
//!
//! [`Forwarder::open`] creates a listening socket whose clients a [`Policy`](isopod_proxy_core::Policy) assigns to
//! endpoints. Data is moved with `splice`, without a userspace copy, on dedicated threads.

mod connection;
mod datagram;
mod filter;
mod forwarder;
mod half;
mod lane;
mod pipes;
mod sctp;
mod slots;
mod sockets;
mod tcp;
mod udp;

pub use forwarder::{Forwarder, ListenerGuard};
pub use isopod_connections::handover::Owner;
pub use isopod_proxy_core::Protocol;
