//! The proxy backend interface, and selection of the proxy mode.
//!
//! Each backend is a module that implements [`Backend`] and is listed in [`start`]. It receives the current Services
//! and endpoints, and syncs them to the kernel on request. The `packets` tests verify that all backends behave alike.

use crate::nftables::Nftables;
use crate::userspace::{self, Userspace, UserspaceError};
use crate::{Config, Error};
use futures::future::BoxFuture;
use isopod_connections::silent::AddressSet;
use isopod_netfilter::NftablesError;
use isopod_netfilter::netlink::NetlinkError;
use isopod_proxy_core::Frontend;
use isopod_proxy_core::input::{Endpoint, NodeView, Service};
use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;

/// The proxy mode.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mode {
    /// nftables rules DNAT packets to endpoints.
    Nftables,
    /// This process forwards connections to endpoints.
    Userspace,
}

impl fmt::Display for Mode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Nftables => "nftables",
            Self::Userspace => "userspace",
        })
    }
}

/// The data plane that routes Service traffic to endpoints.
pub(crate) trait Backend: Send {
    /// Updates the node's configuration. Every Service is set again before the next [`sync`](Self::sync).
    fn set_node(&mut self, view: NodeView);

    /// Adds or updates a Service (`namespace/name`) and its endpoints.
    fn set_service(&mut self, name: &str, service: &Service, endpoints: &[Endpoint]);

    /// Prepares for Services whose traffic is counted. Every Service is set again before the next [`sync`](Self::sync).
    fn start_metering(&mut self) -> BoxFuture<'_, ()> {
        Box::pin(async {})
    }

    /// Removes a Service.
    fn remove_service(&mut self, name: &str);

    /// Applies pending changes. After an error, the next call does a full resync.
    fn sync(&mut self) -> BoxFuture<'_, Result<SyncOutcome, Failure>>;

    /// Lets the connection attempts that wait for a silent endpoint choose again.
    fn redirect_unanswered(&mut self, _: AddressSet) -> BoxFuture<'_, ()> {
        Box::pin(async {})
    }

    /// Tells the next [`check`](Self::check) of a change in nftables.
    fn note(&mut self, _: isopod_netfilter::monitor::Change) {}

    /// Whether the kernel state is intact. If not, the next [`sync`](Self::sync) does a full resync.
    fn check(&mut self) -> BoxFuture<'_, Result<bool, Failure>>;
}

/// The result of one [`Backend::sync`].
#[derive(Debug, Default)]
pub(crate) struct SyncOutcome {
    /// The number of kernel objects changed.
    pub(crate) changes: usize,
    /// Ports that cannot be served although the sync succeeded.
    pub(crate) obstacles: Vec<PortProblem>,
}

/// Why a port of a Service cannot be served on this node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct PortProblem {
    /// `namespace/name` of the Service.
    pub(crate) service: Arc<str>,
    /// The reason of the Event.
    pub(crate) reason: &'static str,
    /// The message of the Event.
    pub(crate) message: String,
}

impl PortProblem {
    /// Builds a message that names the port and the cause.
    pub(crate) fn new(service: Arc<str>, reason: &'static str, frontend: Frontend, why: &str) -> Self {
        let protocol = frontend.protocol().word().to_uppercase();
        let what = match frontend {
            Frontend::NodePort(port) => format!("node port {}/{protocol}", port.port),
            Frontend::Ip(tuple) => format!("port {}/{protocol} of {}", tuple.port, tuple.ip),
        };
        Self { service, reason, message: format!("{what} cannot be served on this node: {why}") }
    }

    /// The port is in use by a process on the node.
    pub(crate) fn in_use(service: Arc<str>, frontend: Frontend, at: SocketAddr) -> Self {
        let why = format!("another process of the node listens on {at}");
        Self::new(service, "PortInUse", frontend, &why)
    }
}

/// Why a backend failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Failure {
    /// Rules were not applied.
    #[error(transparent)]
    Nftables(#[from] NftablesError),
    /// A netlink request to nftables failed.
    #[error(transparent)]
    Netlink(#[from] NetlinkError),
    /// The userspace proxy failed.
    #[error(transparent)]
    Userspace(#[from] UserspaceError),
}

/// Detects the proxy mode: nftables if available, otherwise userspace, with the reason.
pub(crate) async fn find_mode() -> (Mode, Option<NftablesError>) {
    match isopod_netfilter::probe().await {
        Ok(()) => (Mode::Nftables, None),
        Err(error) => (Mode::Userspace, Some(error)),
    }
}

/// Returns the configured mode, or else detects one.
pub(crate) async fn choose(config: &Config) -> Result<Mode, Error> {
    let mode = match config.mode {
        Some(Mode::Nftables) => {
            isopod_netfilter::probe().await.map_err(Error::NoBackend)?;
            Mode::Nftables
        }
        Some(Mode::Userspace) => Mode::Userspace,
        None => {
            let (mode, why) = find_mode().await;
            if let Some(error) = why {
                tracing::warn!(%error, "nftables is unavailable, falling back to the slower userspace proxy mode");
            }
            mode
        }
    };
    tracing::info!(%mode, "kube-proxy mode chosen");
    Ok(mode)
}

/// Starts the backend of a mode, and removes what another mode left behind.
pub(crate) async fn start(mode: Mode, view: NodeView) -> Result<Box<dyn Backend>, Error> {
    Ok(match mode {
        // Existing rules stay until they are replaced, so that a restart drops no connection.
        Mode::Nftables => {
            isopod_connections::handover::close_unclaimed(isopod_connections::handover::Owner::Services);
            let purged = userspace::purge().await;
            purged.map_err(|error| Error::Purge(error.to_string()))?;
            Box::new(Nftables::new(view).await)
        }
        Mode::Userspace => {
            crate::purge().await?;
            Box::new(Userspace::start(view).await.map_err(Error::Userspace)?)
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use isopod_testkit::netns::isolated;
    use isopod_testkit::without_netfilter;

    /// The mode chosen, and the log.
    fn chosen(mode: Option<Mode>) -> (Result<Mode, Error>, String) {
        let log = tempfile::NamedTempFile::new().unwrap();
        let writer = Arc::new(log.reopen().unwrap());
        let subscriber = tracing_subscriber::fmt().with_ansi(false).with_writer(writer).finish();
        let config = Config { mode, ..Config::new("node-1") };
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let mode = tracing::subscriber::with_default(subscriber, || runtime.block_on(choose(&config)));
        (mode, std::fs::read_to_string(log).unwrap())
    }

    #[test]
    fn proxy_mode_is_logged_with_the_reason_for_a_fallback() {
        isolated(|| {
            let (mode, log) = chosen(None);
            assert_eq!(mode.unwrap(), Mode::Nftables);
            assert!(log.contains("kube-proxy mode chosen mode=nftables"), "{log}");
            let (mode, log) = chosen(Some(Mode::Userspace));
            assert_eq!(mode.unwrap(), Mode::Userspace);
            assert!(log.contains("mode=userspace") && !log.contains("WARN"), "{log}");
        });
        isolated(|| {
            without_netfilter(|| {
                let (mode, log) = chosen(None);
                assert_eq!(mode.unwrap(), Mode::Userspace);
                assert!(log.contains("mode=userspace") && log.contains("nftables is unavailable"), "{log}");
                let (mode, _) = chosen(Some(Mode::Nftables));
                let error = mode.unwrap_err().to_string();
                assert!(error.starts_with("--proxy-mode nftables cannot be used: "), "{error}");
            });
        });
    }
}
