//! The proxy without a cluster, for tests and benchmarks.

use crate::concurrency_limits::Limits;
use crate::upstream::Cluster;
use crate::{listener, proxy};
use isopod_api::view::View;
use isopod_api::view::core::{Service, ServicePort, ServiceSpec};
use isopod_api::view::discovery::EndpointSlice;
use isopod_client::ObjectKey;
use isopod_ingress_core::{Lookup, Table};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use tokio_util::sync::CancellationToken;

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
    let proxy = proxy::Proxy::new(CancellationToken::new(), limits, None, fast_path);
    let balancers = table.backends.from(0).map(|backend| proxy.upstreams.fixed(backend, servers)).collect();
    start(proxy, proxy::Routing { table, balancers, ..proxy::Routing::default() }, at).await
}

/// Like [`bare`], with these Services and their endpoints, in the domain `cluster.local`.
///
/// # Errors
/// If no port can be bound.
pub async fn bare_with_services(
    table: Table,
    at: IpAddr,
    services: Vec<(Arc<Service>, Arc<EndpointSlice>)>,
) -> std::io::Result<StandaloneProxy> {
    let proxy = proxy::Proxy::new(CancellationToken::new(), Limits::default(), None, true);
    let read = move |key: &ObjectKey| {
        let found = services.iter().find(|(service, _)| ObjectKey::of(&**service) == *key);
        found.map(|(service, slice)| (Some(service.clone()), vec![slice.clone()])).unwrap_or_default()
    };
    let balancers = proxy.upstreams.set(table.backends.from(0), &read);
    let (service, certificate) = (Box::new(read), Box::new(|_: &_| None));
    proxy.upstreams.attach(Some(Cluster { domain: "cluster.local".to_owned(), service, certificate }));
    start(proxy, proxy::Routing { table, balancers, ..proxy::Routing::default() }, at).await
}

async fn start(
    proxy: Arc<proxy::Proxy>,
    routing: proxy::Routing,
    at: IpAddr,
) -> std::io::Result<StandaloneProxy> {
    let stop = proxy.stop.clone();
    proxy.serve(routing);
    tokio::spawn(stop.clone().run_until_cancelled_owned(proxy.upstreams.clone().avoid_silent_nodes()));
    // A standalone proxy does not restart in place.
    let (at, _) = listener::Listener::new(
        &proxy,
        80.into(),
        &Default::default(),
        crate::TrustedProxies::default(),
        &stop,
    )
    .open(&[SocketAddr::new(at, 0)])?;
    Ok(StandaloneProxy { at, stop })
}

/// A [`Lookup`] that knows every Service, with port 80, and no certificate.
pub struct StubLookup;

impl Lookup for StubLookup {
    fn service(&self, _: &str, _: &str) -> Option<Arc<Service>> {
        let spec = ServiceSpec::default()
            .with(ServiceSpec::PORTS, [ServicePort::default().with(ServicePort::PORT, 80)]);
        Some(Arc::new(Service::default().with(Service::SPEC, spec)))
    }
    fn has_certificate(&self, _: &str, _: &str) -> bool {
        false
    }
    fn namespace_labels(&self, _: &str) -> std::collections::BTreeMap<String, String> {
        std::collections::BTreeMap::new()
    }
}
