//! Flags for a component's health and metrics endpoints, served over TLS and by default on loopback.

use super::serving_certificate::CertificateSource;
use anyhow::{Context, Result};
use clap::Args;
use isopod_cli::tls_files::TlsFile;
use isopod_client::{Client, SystemClock};
use isopod_component_server::{CacheDurations, Delegated, Endpoint, ExtraPage};
use isopod_metrics::Target;
use isopod_pki::tls::{Clients, server_config_with, with_sni};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;
use tracing::info;

/// Upstream's flags that are supported.
#[derive(Args, Debug, Clone)]
pub(crate) struct ServingFlags {
    /// IP address to serve health and metrics on, over HTTPS
    #[arg(long, default_value_t = IpAddr::V4(Ipv4Addr::LOCALHOST))]
    #[arg(value_name = "IP", help_heading = "Health and metrics")]
    bind_address: IpAddr,
    /// Port for health and metrics; 0 disables them [default: 10259 for kube-scheduler, 10257 for
    /// kube-controller-manager]
    #[arg(long, value_name = "PORT", help_heading = "Health and metrics")]
    secure_port: Option<u16>,
    /// Serving certificate [default: from --cert-dir, else self-signed and not stored]
    #[arg(long, requires = "tls_private_key_file", value_name = "FILE", help_heading = "Health and metrics")]
    tls_cert_file: Option<PathBuf>,
    /// Private key for --tls-cert-file
    #[arg(long, requires = "tls_cert_file", value_name = "FILE", help_heading = "Health and metrics")]
    tls_private_key_file: Option<PathBuf>,
    /// Directory with COMPONENT.crt and COMPONENT.key, used without --tls-cert-file; a missing pair is generated
    #[arg(long, value_name = "DIR", help_heading = "Health and metrics")]
    cert_dir: Option<PathBuf>,
    /// CA bundle that verifies client certificates [default: the API server's client CA]
    #[arg(long, value_name = "FILE", help_heading = "Health and metrics")]
    client_ca_file: Option<PathBuf>,
    #[command(flatten)]
    tls: crate::flags::TlsFlags,
    #[command(flatten)]
    sni: crate::flags::SniFlags,
}

/// A component that has these flags.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ServedComponent {
    name: &'static str,
    target: Target,
    /// Upstream's default.
    pub(crate) port: u16,
}

pub(crate) const SCHEDULER: ServedComponent =
    ServedComponent { name: "kube-scheduler", target: Target::Scheduler, port: 10259 };
pub(crate) const CONTROLLER_MANAGER: ServedComponent =
    ServedComponent { name: "kube-controller-manager", target: Target::ControllerManager, port: 10257 };

impl ServingFlags {
    /// The address to listen on; port 0 means none.
    pub(crate) fn address(&self, component: ServedComponent) -> SocketAddr {
        SocketAddr::new(self.bind_address, self.secure_port.unwrap_or(component.port))
    }

    /// Starts serving; invalid flags fail immediately. In a server, `node` has the default certificate and client CA.
    pub(crate) async fn start(
        &self,
        component: ServedComponent,
        page: ExtraPage,
        node: Option<&isopod_kubelet::Tls>,
        client: Client,
        shutdown: CancellationToken,
    ) -> Result<()> {
        let address = self.address(component);
        if address.port() == 0 {
            return Ok(());
        }
        let files = self.tls_cert_file.clone().zip(self.tls_private_key_file.clone());
        let shown = match node.filter(|_| files.is_none() && self.cert_dir.is_none()) {
            Some(node) => node.serving.clone(),
            None => {
                let names = ["localhost".to_owned()];
                let identity = isopod_pki::Identity::server("localhost", names, [self.bind_address]);
                CertificateSource { files, directory: self.cert_dir.as_deref(), stem: component.name }
                    .load(&identity)?
            }
        };
        let trust =
            self.client_ca_file.as_deref().map(|path| TlsFile::new("client-ca-file", path).client_trust());
        let trust = trust.transpose()?.or_else(|| node.map(|node| node.clients.clone()));
        let delegated = Delegated::new(client, trust, CacheDurations::default());
        let clients = Clients::Optional { hint_pem: String::new() };
        let tls = server_config_with(shown, &clients, &["http/1.1"], &self.tls.options()?)?;
        let tls = with_sni(&tls, &self.sni.certificates()?, self.bind_address);
        let listener = TcpListener::bind(address)
            .await
            .with_context(|| format!("cannot listen on {address} (--bind-address, --secure-port)"))?;
        info!(component = component.name, %address, "serving health and metrics");
        let (target, clock) = (component.target, Arc::new(SystemClock));
        let endpoint = Endpoint { target, tls: Some(tls), delegated, clock, page: Some(page) };
        tokio::spawn(isopod_component_server::serve(listener, Arc::new(endpoint), shutdown));
        Ok(())
    }
}
