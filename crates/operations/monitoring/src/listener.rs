//! A component's metrics port, which is opened and closed while the process runs.

use crate::objects::Component;
use anyhow::Result;
use isopod_client::{Client, SystemClock};
use isopod_component_server::{CacheDurations, Delegated, Endpoint, ExtraPage};
use isopod_pki::tls::{ClientTrust, Clients, server_config_with};
use rustls::ServerConfig;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio_util::sync::{CancellationToken, DropGuard};
use tracing::{info, warn};

/// The pause before a port that is in use, or a failed request, is tried again.
pub(super) const RETRY: Duration = Duration::from_secs(5);

/// The ports use the kubelet's serving certificate, which names the node's addresses, and trust the same clients.
pub(super) struct Credentials {
    tls: Arc<ServerConfig>,
    clients: Arc<ClientTrust>,
}

impl Credentials {
    pub(super) fn new(kubelet: &isopod_kubelet::Tls, options: &isopod_pki::TlsOptions) -> Result<Self> {
        let clients = Clients::Optional { hint_pem: String::new() };
        let tls = server_config_with(kubelet.serving.clone(), &clients, &["http/1.1"], options)?;
        Ok(Self { tls, clients: kubelet.clients.clone() })
    }

    /// `client` must be allowed to create TokenReviews and SubjectAccessReviews.
    pub(super) fn endpoint(
        &self,
        component: Component,
        client: Client,
        page: Option<ExtraPage>,
    ) -> Arc<Endpoint> {
        Arc::new(Endpoint {
            target: component.target,
            tls: component.has_tls().then(|| self.tls.clone()),
            delegated: Delegated::new(client, Some(self.clients.clone()), CacheDurations::default()),
            clock: Arc::new(SystemClock),
            page,
        })
    }
}

/// One component's port on one address. Dropping it closes the port.
pub(super) struct Listener {
    component: Component,
    ip: IpAddr,
    endpoint: Arc<Endpoint>,
    open: Option<DropGuard>,
    has_warned: bool,
    /// The component listens on this address itself.
    is_covered: bool,
}

impl Listener {
    /// A closed port.
    pub(super) fn new(component: Component, ip: IpAddr, endpoint: Arc<Endpoint>) -> Self {
        Self { component, ip, endpoint, open: None, has_warned: false, is_covered: false }
    }

    /// Counts the port as open if it is part of the address on which the component listens itself.
    pub(super) fn beside(self, own: Option<SocketAddr>) -> Self {
        let has_ip = |ip: IpAddr| ip == self.ip || ip.is_unspecified() && (ip.is_ipv6() || self.ip.is_ipv4());
        let is_covered = own.is_some_and(|own| own.port() == self.component.port && has_ip(own.ip()));
        Self { is_covered, ..self }
    }

    /// Opens the port unless it is open, and returns whether it is. A port that is in use is only logged.
    pub(super) async fn open(&mut self) -> bool {
        if self.open.is_some() || self.is_covered {
            return true;
        }
        let (component, address) = (self.component.name, SocketAddr::new(self.ip, self.component.port));
        match TcpListener::bind(address).await {
            Ok(socket) => {
                info!(component, %address, "serving metrics");
                let stop = CancellationToken::new();
                tokio::spawn(isopod_component_server::serve(socket, self.endpoint.clone(), stop.clone()));
                (self.open, self.has_warned) = (Some(stop.drop_guard()), false);
            }
            Err(_) if self.has_warned => {}
            Err(error) => {
                warn!(component, %address, %error, "failed to listen for metrics");
                self.has_warned = true;
            }
        }
        self.open.is_some()
    }
}

/// Opens or closes all ports, and returns the components whose port is open.
pub(super) async fn switch(listeners: &mut [Listener], on: bool) -> Vec<Component> {
    let mut open = Vec::new();
    for listener in listeners {
        if !on {
            listener.open = None;
        } else if listener.open().await {
            open.push(listener.component);
        }
    }
    open
}
