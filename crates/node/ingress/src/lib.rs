//! The ingress controller for Ingress and the Gateway API, and the HTTP proxy that serves them.
//!
//! `isopod-ingress-core` makes the decisions; this crate watches, listens, forwards and writes statuses. It runs on
//! every server, and on the [`agents`] that an administrator chose, since it reads Secrets.
//!
//! Each port in use has a selectorless Service of type LoadBalancer, such as `kube-system/ingress-80`. This crate keeps
//! one EndpointSlice per node, pointing to a port on the pod network's gateway. Addresses, port conflicts, other load
//! balancers and client IP preservation thus work as for any Service, and no host port is occupied. Nothing listens,
//! and neither Services nor Secrets are watched, until there is an Ingress or Gateway to serve.
//!
//! The proxy is built on hyper and rustls, which the binary already contains. pingora would add a second runtime with
//! the threads and lifecycle of a standalone process, and second HTTP/1 and TLS stacks. On top of hyper, [`upstream`]
//! connections are driven by the task of the request that uses them, a request stays on one of the [`workers`], and the
//! most common requests take a [`direct`] fast path.
//!
//! Client resource use is limited in [`listener`], [`concurrency_limits`] and [`proxy`]. hyper rejects messages with
//! conflicting lengths or malformed chunks, and forwarded messages are re-serialized with a single length.

mod acme;
mod agents;
mod body;
mod certificates;
mod client_hello;
mod concurrency_limits;
mod connection;
mod controller;
mod dedicated;
mod direct;
#[cfg(any(test, feature = "fuzzing"))]
pub mod fuzz;
mod gateway_api;
mod hashing;
mod htpasswd;
mod http_server;
mod lasting;
mod listener;
mod metrics;
mod named;
mod neighbours;
mod open_ports;
mod outcome;
mod passwords;
mod peek;
mod proxy;
mod proxy_protocol;
mod publish;
mod reports;
mod responses;
mod service_endpoints;
mod sources;
mod standalone;
mod stream;
mod taken_ports;
mod tls_server;
mod trusted_proxies;
mod udp;
mod upload;
mod upstream;
mod watches;
mod workers;

pub use acme::Acme;
pub use agents::is_ingress_node;
pub use concurrency_limits::Limits;
pub use controller::{run, run_on_agent};
pub use neighbours::Neighbours;
pub use publish::remove;
pub use responses::ResponseCounts;
pub use standalone::{StandaloneProxy, StubLookup, bare, bare_with_services, bare_without_fast_path};
pub use trusted_proxies::TrustedProxies;

use jiff::Timestamp;
use std::net::IpAddr;

/// Configuration of the ingress controller.
pub struct Config {
    /// Name of the node that it runs on.
    pub node_name: String,
    /// The TLS versions and cipher suites of the ports that terminate TLS.
    pub tls_options: isopod_pki::TlsOptions,
    /// When the server started.
    pub start: Timestamp,
    /// Addresses of the node to listen on: those of the pod network's gateway, or the node's own.
    pub listen: Vec<IpAddr>,
    /// The clients that may connect directly, bypassing the Services. `None` allows all.
    pub neighbours: Option<Neighbours>,
    /// The ranges that pods get their IPs from.
    pub pod_cidrs: Vec<ipnet::IpNet>,
    /// The cluster's DNS domain, such as `cluster.local`.
    pub cluster_domain: String,
    /// The proxies in front of it that may report their clients' addresses.
    pub trusted_proxies: TrustedProxies,
    /// The CA from which a server orders certificates.
    pub acme: Option<Acme>,
    /// Whether the GatewayClass is created so that each Gateway has an address of its own.
    pub dedicates_gateways: bool,
}
