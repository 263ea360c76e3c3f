//! The ingress controller for Ingress and the Gateway API, and the HTTP proxy that serves them.
//!
//! `isopod-ingress-core` makes the decisions; this crate watches, listens, forwards and writes statuses. It runs on
//! every server and never on agents, so that agents do not see unrelated Secrets.
//!
//! Each port in use has a selectorless Service of type LoadBalancer, such as `kube-system/ingress-80`. This crate keeps
//! one EndpointSlice per server, pointing to a port on the pod network's gateway. Addresses, port conflicts, other load
//! balancers and client IP preservation thus work as for any Service, and no host port is occupied. Nothing listens,
//! and neither Services nor Secrets are watched, until there is an Ingress or Gateway to serve.
//!
//! The proxy is built on hyper and rustls, which the binary already contains. pingora would add a second runtime with
//! the threads and lifecycle of a standalone process, and second HTTP/1 and TLS stacks. On top of hyper, [`upstream`]
//! connections are driven by the task of the request that uses them, a request stays on one of the [`workers`], and the
//! most common requests take a [`direct`] fast path.
//!
//! Client resource use is limited in [`listener`], [`places`] and [`proxy`]. hyper rejects messages with conflicting
//! lengths or malformed chunks, and forwarded messages are re-serialized with a single length.

mod body;
mod certificates;
mod connection;
mod controller;
mod direct;
mod htpasswd;
mod listener;
mod metrics;
mod neighbours;
mod passwords;
mod places;
mod proxy;
mod publish;
mod sources;
mod stream;
mod upstream;
mod workers;

pub use controller::run;
pub use neighbours::Neighbours;
pub use places::Limits;
pub use publish::remove;

use isopod_ingress_core::{Lookup, Table};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Service, ServicePort, ServiceSpec};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use tokio_util::sync::CancellationToken;

/// Configuration of the ingress controller.
pub struct Config {
    /// Name of the node that it runs on.
    pub node_name: String,
    /// When the server started.
    pub start: Timestamp,
    /// Addresses of the node to listen on: those of the pod network's gateway, or the node's own.
    pub listen: Vec<IpAddr>,
    /// The clients that may connect directly, bypassing the Services. `None` allows all.
    pub neighbours: Option<Neighbours>,
}

/// A proxy that runs without a cluster, for tests and benchmarks.
pub struct StandaloneProxy {
    /// Where it listens.
    pub at: SocketAddr,
    stop: CancellationToken,
}

impl Drop for StandaloneProxy {
    fn drop(&mut self) {
        self.stop.cancel();
    }
}

/// Serves `table` on a free port of `at`, routing as for port 80. Every Service resolves to `servers`.
///
/// # Errors
/// If no port can be bound.
pub async fn bare(
    table: Table,
    at: IpAddr,
    servers: &[SocketAddr],
    limits: Limits,
) -> std::io::Result<StandaloneProxy> {
    standalone(table, at, servers, limits, true).await
}

/// Like [`bare`], but hyper serves every request. The benchmark measures the fast path against it.
///
/// # Errors
/// If no port can be bound.
pub async fn bare_without_fast_path(
    table: Table,
    at: IpAddr,
    servers: &[SocketAddr],
    limits: Limits,
) -> std::io::Result<StandaloneProxy> {
    standalone(table, at, servers, limits, false).await
}

async fn standalone(
    table: Table,
    at: IpAddr,
    servers: &[SocketAddr],
    limits: Limits,
    fast_path: bool,
) -> std::io::Result<StandaloneProxy> {
    let stop = CancellationToken::new();
    let proxy = proxy::Proxy::new(stop.clone(), limits, None, fast_path);
    let balancers =
        table.backends.from(0).map(|backend| upstream::Balancer::of(servers, backend.http2)).collect();
    proxy.serve(proxy::Routing { table, balancers, ..proxy::Routing::default() });
    let at = listener::open(&proxy, at, 80, &stop).await?;
    Ok(StandaloneProxy { at, stop })
}

/// A [`Lookup`] that knows every Service, with port 80, and no certificate.
pub struct StubLookup;

impl Lookup for StubLookup {
    fn service(&self, _: &str, _: &str) -> Option<Arc<Service>> {
        let ports = Some(vec![ServicePort { port: 80, ..ServicePort::default() }]);
        let spec = Some(ServiceSpec { ports, ..ServiceSpec::default() });
        Some(Arc::new(Service { spec, ..Service::default() }))
    }
    fn has_certificate(&self, _: &str, _: &str) -> bool {
        false
    }
    fn namespace_labels(&self, _: &str) -> std::collections::BTreeMap<String, String> {
        std::collections::BTreeMap::new()
    }
}
