//! Cluster DNS: resolves Services and pods according to the Kubernetes DNS specification 1.1.0, and forwards the rest.
//!
//! The zone ([`zone`], pure) is an index kept current by watches. A query for a cluster name takes a few hash lookups
//! on the receiving task. Other queries go through a small cache to the nameservers in the node's `resolv.conf`, with
//! limits on concurrency and time. A ConfigMap adds stub domains, hosts and rewrites. The usual address queries over
//! UDP take a fast path (`resolve::fast`), which writes the same bytes without decoding a message.
//!
//! Every node runs a server, which listens on an address of the node (the pod network's gateway). Pods send queries
//! to the cluster IP of the Service `kube-system/kube-dns`, and their node's kube-proxy forwards them to the local
//! server. Control plane nodes also publish their servers in that Service, one EndpointSlice per node and IP family,
//! for nodes whose own server is absent or stopped. A Service with a selector belongs to another DNS server and is left
//! alone. Writing the server's address into each pod's `resolv.conf` instead would tie the pod to one server for life.

mod cache;
mod clients;
mod coalesce;
mod config;
mod config_map;
mod convert;
mod datagrams;
mod encode;
mod error;
mod forward;
#[cfg(any(test, feature = "fuzzing"))]
pub mod fuzz;
mod health;
mod metrics;
mod publish;
mod resolv_conf;
mod resolve;
mod resolved;
mod rules;
mod server;
mod watch;
mod wire;
pub mod zone;

#[cfg(test)]
mod dig;

pub use clients::Clients;
pub use config::Config;
pub use error::Error;

use futures::future::BoxFuture;
use isopod_client::Informers;
use std::sync::Arc;
use tokio_util::sync::CancellationToken;

/// Serves until `shutdown`.
pub fn run(
    config: Config,
    client: isopod_client::Client,
    shutdown: CancellationToken,
) -> BoxFuture<'static, Result<(), Error>> {
    Box::pin(async move {
        let informers = Informers::new(client, shutdown.clone());
        run_shared(config, &informers, shutdown).await
    })
}

/// [`run`] with informers that other parts of the process use too.
pub fn run_shared(
    config: Config,
    informers: &Informers,
    shutdown: CancellationToken,
) -> BoxFuture<'_, Result<(), Error>> {
    Box::pin(async move {
        config.validate()?;
        let zone = Arc::new(zone::Zone::new(config.zone_settings()));
        let sources = watch::start(informers, &zone);
        // An empty zone would answer NXDOMAIN, which clients would cache.
        tokio::select! {
            () = shutdown.cancelled() => return Ok(()),
            () = sources.wait_synced() => {}
        }
        let sockets = server::bind(&config).await;
        isopod_connections::handover::close_unclaimed(isopod_connections::handover::Owner::Dns);
        // It starts with the addresses of the inherited sockets.
        if let (Err(_), Some(listening)) = (&sockets, &config.listening) {
            listening.send_replace(Vec::new());
        }
        let sockets = sockets?;
        let at = sockets.addresses();
        tracing::info!(addresses = ?at, domain = %config.domain, "cluster DNS is serving");
        let domain = zone.domain().clone();
        let resolver = Arc::new(resolve::Resolver::new(zone, forward::Forwarder::new(&config, &at)));
        let client = informers.client();
        let mut rules = config_map::RuleWatch::new(&config, client, domain, &at, resolver.clone());
        rules.read_first().await;
        if let Some(listening) = &config.listening {
            listening.send_replace(at.clone());
        }
        tokio::join!(
            sockets.serve(resolver, config.clients.clone(), shutdown.clone()),
            shutdown.run_until_cancelled(rules.follow()),
            publish::run(&config, informers, &at, &shutdown),
            metrics::serve(config.metrics_bind_address, &shutdown),
        );
        Ok(())
    })
}
