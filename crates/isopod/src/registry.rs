//! A server's part in where nodes get images: its registry, and the settings that it publishes.

use crate::config::Config;
use crate::control_plane::ControlPlane;
use anyhow::{Context, Result};
use isopod_client::SystemClock;
use isopod_component_server::{CacheDurations, Delegated};
use isopod_connections::handover::{Owner, Registration};
use isopod_membership::ImageSettings;
use isopod_pki::tls::{self, ServingCertificate};
use isopod_registry::{Address, Clients, Listener, Registry, publish_hosting};
use std::io::ErrorKind;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

/// The longest delay between attempts to publish the image settings.
const RETRY_MAX: Duration = Duration::from_millis(500);

/// A registry whose ports are bound.
pub(crate) struct BoundRegistry {
    pub(crate) registry: Arc<Registry>,
    address: Address,
    sockets: Vec<(TcpListener, Registration)>,
}

impl BoundRegistry {
    /// `None` without `--registry`.
    pub(crate) fn open(config: &Config) -> Result<Option<Self>> {
        let Some(address) = config.registry().cloned() else { return Ok(None) };
        let mut ips: Vec<IpAddr> = match address.ip() {
            Some(ip) if ip.is_loopback() || config.node_ips.contains(&ip) => vec![ip],
            None if address.is_loopback() => vec![Ipv4Addr::LOCALHOST.into(), Ipv6Addr::LOCALHOST.into()],
            _ => vec![config.bind_address],
        };
        ips.extend(config.flags.registry_host.map(|_| config.node_ip()));
        let mut sockets = Vec::new();
        for at in ips.into_iter().map(|ip| SocketAddr::new(ip, address.port)) {
            match isopod_connections::handover::tcp(Owner::ApiServer, at) {
                // The machine has no IPv6.
                Err(error) if at.is_ipv6() && !sockets.is_empty() && error.kind() != ErrorKind::AddrInUse => {
                }
                bound => sockets.push(bound.with_context(|| format!("cannot listen on {at} (--registry)"))?),
            }
        }
        let directory = config.data_dir.join(isopod_registry::DIRECTORY);
        let registry = Registry::open(&directory, Arc::new(SystemClock));
        let registry = registry.with_context(|| format!("failed to create {}", directory.display()))?;
        Ok(Some(Self { registry, address, sockets }))
    }

    fn serve(self, clients: &Clients, shutdown: &CancellationToken) {
        for (socket, kept) in self.sockets {
            kept.until_exit();
            let clients = match clients {
                Clients::Host(_) if socket.local_addr().is_ok_and(|at| at.ip().is_loopback()) => {
                    Clients::Loopback
                }
                clients => clients.clone(),
            };
            tokio::spawn(Listener { socket, clients }.serve(self.registry.clone(), shutdown.clone()));
        }
        info!(address = %self.address, "registry is ready");
    }
}

/// What this server's flags say.
pub(crate) fn settings(config: &Config) -> ImageSettings {
    let at =
        SocketAddr::new(config.flags.advertise_address.unwrap_or(config.node_ip()), config.flags.https_port);
    // Clients can push under every name in the certificate.
    let remote = config.registry().filter(|address| !address.is_loopback());
    let alias = |host: &String| Some(Address { host: host.clone(), port: remote?.port }.to_string());
    let aliases: Vec<String> = config.flags.tls_san.iter().filter_map(alias).collect();
    ImageSettings {
        registry: config.registry().map(Address::to_string),
        registry_aliases: (!aliases.is_empty()).then(|| aliases.join(",")),
        registry_server: config.registry().map(|_| config.node_name.clone()),
        registry_url: config.registry().map(|_| format!("https://{at}")),
        share_images: config.flags.share_images.then(|| true.to_string()),
    }
}

/// Publishes the settings, and then serves the registry unless another server has one. `certificate` is the API's.
pub(crate) fn start(
    config: &Config,
    bound: Option<BoundRegistry>,
    certificate: Arc<ServingCertificate>,
    plane: &ControlPlane,
    shutdown: &CancellationToken,
) -> Result<()> {
    let clients = match config.registry() {
        Some(address) if !address.is_loopback() => {
            let options = config.flags.api.tls.options()?;
            let tls =
                tls::server_config_with(certificate, &tls::Clients::Anonymous, &["http/1.1"], &options)?;
            Clients::Tokens(
                tls,
                Arc::new(Delegated::new(plane.admin_client(), None, CacheDurations::default())),
            )
        }
        _ => config.flags.registry_host.map_or(Clients::Loopback, Clients::Host),
    };
    let (own, client, stop) = (settings(config), plane.admin_client(), shutdown.clone());
    let (server, is_clustered) = (config.node_name.clone(), config.is_clustered());
    tokio::spawn(shutdown.clone().run_until_cancelled_owned(async move {
        let mut backoff = isopod_backoff::Backoff::up_to(RETRY_MAX);
        let [before, after] = loop {
            match own.publish(client.clone(), &server, is_clustered).await {
                Ok(published) => break published,
                Err(error) => info!(%error, "failed to publish the image settings, retrying"),
            }
            tokio::time::sleep(backoff.next_delay()).await;
        };
        match (bound, after.registry_server.filter(|owner| *owner != server)) {
            (Some(_), Some(owner)) => {
                return warn!(
                    "--registry is not served here, since server {owner} has the cluster's registry"
                );
            }
            (Some(bound), None) => {
                let publishing = bound.registry.clone().publish_tags(client.clone());
                tokio::spawn(stop.clone().run_until_cancelled_owned(publishing));
                bound.serve(&clients, &stop);
            }
            (None, None) if before.registry.is_some() => {}
            (None, _) => return,
        }
        let address = own.registry.and_then(|address| address.parse().ok());
        let mut backoff = isopod_backoff::Backoff::up_to(10 * RETRY_MAX);
        while let Err(error) = publish_hosting(client.clone(), address.as_ref()).await {
            info!(%error, "failed to publish local-registry-hosting, retrying");
            tokio::time::sleep(backoff.next_delay()).await;
        }
    }));
    Ok(())
}
