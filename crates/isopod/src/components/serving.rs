//! Flags for a standalone component's health and metrics endpoints, served over TLS and by default on loopback.

use super::serving_certificate::CertificateSource;
use anyhow::{Context, Result};
use clap::Args;
use isopod_cli::tls_files::TlsFile;
use isopod_client::SystemClock;
use isopod_component_server::{Delegated, Endpoint, ExtraMetrics, Memory};
use isopod_metrics::Target;
use isopod_pki::tls::{Clients, server_config_with};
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
}

/// Starts serving; invalid flags fail immediately.
pub(crate) async fn start(
    flags: &ServingFlags,
    component: &str,
    target: Target,
    resources: Option<ExtraMetrics>,
    default_port: u16,
    client: kube::Client,
    shutdown: CancellationToken,
) -> Result<()> {
    let port = flags.secure_port.unwrap_or(default_port);
    if port == 0 {
        return Ok(());
    }
    let files = flags.tls_cert_file.clone().zip(flags.tls_private_key_file.clone());
    let identity = isopod_pki::Identity::server("localhost", ["localhost".to_owned()], [flags.bind_address]);
    let shown =
        CertificateSource { files, directory: flags.cert_dir.as_deref(), stem: component }.load(&identity)?;
    let trust =
        flags.client_ca_file.as_deref().map(|path| TlsFile::new("client-ca-file", path).client_trust());
    let delegated = Delegated::new(client, trust.transpose()?, Memory::default());
    let clients = Clients::Optional { hint_pem: String::new() };
    let tls = server_config_with(shown, &clients, &["http/1.1"], &flags.tls.options()?)?;
    let address = SocketAddr::new(flags.bind_address, port);
    let listener = TcpListener::bind(address)
        .await
        .with_context(|| format!("cannot listen on {address} (--bind-address, --secure-port)"))?;
    info!(%address, "serving health and metrics");
    let endpoint = Endpoint { target, tls: Some(tls), delegated, clock: Arc::new(SystemClock), resources };
    tokio::spawn(isopod_component_server::serve(listener, Arc::new(endpoint), shutdown));
    Ok(())
}
