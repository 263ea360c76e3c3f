//! The pod network of a node: the built-in network described here, or CNI plugins ([`cni`]).
//!
//! The bridge `isopod0` has the first address of the node's pod CIDR. Each pod has a veth pair with one end on the
//! bridge and the other, `eth0`, in the pod's network namespace, with a host address (`/32`, `/128`) and the bridge as
//! its gateway. The node thus routes every packet, even between local pods, so Service NAT and packet filters see both
//! directions whether or not bridged traffic passes through netfilter. Neighbour entries are static at both ends: the
//! first packet does not wait for ARP, and no pod can take over another's address by ARP spoofing.
//!
//! Pods on other nodes are reached by direct routes where the nodes share a link that [carries pod traffic](probe), and
//! otherwise over WireGuard or VXLAN. A node that stops answering is [avoided](silence).
//!
//! State that must survive a restart is on disk: one file per address ([`addresses`]), and the pod CIDR. Kernel state
//! is created idempotently, so a new process adopts what the previous one left, and [`purge`] removes all of it.
//!
//! NetworkPolicies use a separate table, owned by `isopod-netpolicy`; no rule here prevents another table from dropping
//! a packet. For nodes without nftables, see [`ruleless`]; for hosts with a firewall, see [`firewall`].
//!
//! Calls that enter another network namespace run on a dedicated thread ([`netns`]), never on an async runtime worker.
//! Pods' links are created and removed [in batches](veths).

pub mod addresses;
mod attach;
pub mod check;
pub mod cni;
mod error;
pub mod firewall;
mod forward;
pub mod host;
pub mod host_ports;
mod keep;
mod links;
pub mod load_balancer;
mod loopback;
mod names;
mod neighbours;
pub mod netns;
mod network;
mod optional_file;
mod overlay;
mod path_selection;
mod peer;
mod probe;
pub mod purge;
mod reached;
mod requests;
pub mod routes;
mod ruleless;
mod rules;
mod service_cidrs;
mod silence;
mod sources;
mod sysctl;
mod udp;
mod veths;
pub mod wireguard;

pub use check::{Probe, check};
pub use error::{BandwidthError, CniConfigError, Error};
pub use names::{BRIDGE, ROUTE_PROTOCOL, TABLE};
pub use network::{Config, Network};
pub use purge::purge;
pub use reached::{RoutedCidrs, reached};
pub use ruleless::without_nftables;
