//! kube-proxy: makes Services reachable from this node.
//!
//! The IO shell of `isopod-proxy-core`. It watches Services, EndpointSlices, ServiceCIDRs and the local Node, and
//! passes changes to a backend: `nftables` programs NAT in the kernel, and `userspace` forwards connections itself
//! where nftables is unavailable. Every change marks Services as dirty. Only desired state is kept, so a failed sync is
//! followed by a full resync.

mod backend;
mod config;
mod conntrack;
mod convert;
mod health;
mod listeners;
mod local_dns;
mod metrics;
mod nftables;
mod proxier;
mod tracked;
mod userspace;
mod watch;

#[cfg(test)]
mod packets;

pub use backend::Mode;
pub use config::{Config, DetectLocal, NodePortAddresses};
pub use conntrack::Conntrack;
pub use isopod_netfilter::NftablesError;
pub use local_dns::LocalDns;
pub use nftables::Kernel;
pub use userspace::UserspaceError;

use futures::future::BoxFuture;
use isopod_client::{EventRecorder, Informers};
use std::sync::Arc;
use tokio_util::sync::CancellationToken;

/// Why the proxy ended or could not start.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A configuration field is invalid.
    #[error("invalid kube-proxy configuration: {0}")]
    Config(String),
    /// nftables mode is configured but unavailable.
    #[error("--proxy-mode nftables cannot be used: {0}")]
    NoBackend(#[source] NftablesError),
    /// The userspace proxy failed to start.
    #[error("--proxy-mode userspace cannot be used: {0}")]
    Userspace(#[source] UserspaceError),
    /// The kernel state of an earlier kube-proxy cannot be removed.
    #[error("cannot remove the rules of an earlier kube-proxy: {0}")]
    Purge(String),
}

/// Runs until `shutdown`. The nftables rules stay in the kernel afterwards, so that a restart drops no connection.
pub fn run(
    config: Config,
    client: isopod_client::Client,
    shutdown: CancellationToken,
) -> BoxFuture<'static, Result<(), Error>> {
    Box::pin(async move {
        let informers = Informers::new(client.clone(), shutdown.clone());
        run_shared(config, client, &informers, shutdown).await
    })
}

/// [`run`] with informers that other parts of the process use too; `client` is the proxy's own.
pub fn run_shared(
    config: Config,
    client: isopod_client::Client,
    informers: &Informers,
    shutdown: CancellationToken,
) -> BoxFuture<'_, Result<(), Error>> {
    Box::pin(async move {
        config.validate()?;
        let mode = backend::choose(&config).await?;
        if mode == Mode::Userspace && config.detect_local.interface().is_some() {
            return Err(Error::Config("detectLocalMode: userspace mode cannot match interfaces".into()));
        }
        let recorder =
            EventRecorder::new(client, "kube-proxy", &config.node_name).of(isopod_metrics::Target::Proxy);
        metrics::start(&config.families());
        let health = Arc::new(health::Health::new(&config, recorder.clone()));
        let servers = health::serve(&config, mode, health.clone(), shutdown.clone());
        watch::run(&config, mode, informers, &recorder, health, &shutdown).await?;
        servers.await;
        Ok(())
    })
}

/// Detects the proxy mode for a node that configures none. Also returns the reason if that is not nftables.
pub fn find_mode() -> BoxFuture<'static, (Mode, Option<NftablesError>)> {
    Box::pin(backend::find_mode())
}

/// Removes the kernel state that the proxy leaves behind when it exits.
pub fn purge() -> BoxFuture<'static, Result<(), Error>> {
    Box::pin(async {
        let removed = isopod_netfilter::tables::remove(isopod_proxy_core::TABLE).await;
        removed.map_err(|error| Error::Purge(error.to_string()))?;
        userspace::purge().await.map_err(|error| Error::Purge(error.to_string()))
    })
}
