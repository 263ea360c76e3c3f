//! TLS without server verification, for probes and hooks.

use std::sync::{Arc, LazyLock};

use isopod_pki::tls::ServerTrust;
use rustls::{ClientConfig, Error, InvalidMessage};
use rustls_pki_types::ServerName;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

static CONFIG: LazyLock<Arc<ClientConfig>> =
    LazyLock::new(|| Arc::new(ServerTrust::unverified().client_config(None, &["h2", "http/1.1"])));

/// Performs the TLS handshake with `host`.
pub(super) async fn connect(host: &str, stream: TcpStream) -> std::io::Result<TlsStream<TcpStream>> {
    let name = ServerName::try_from(host.to_owned()).map_err(std::io::Error::other)?;
    TlsConnector::from(CONFIG.clone()).connect(name, stream).await
}

/// Whether the other side does not speak TLS at all.
pub(super) fn is_plain(error: &std::io::Error) -> bool {
    let cause = error.get_ref().and_then(|e| e.downcast_ref::<Error>());
    matches!(cause, Some(Error::InvalidMessage(InvalidMessage::InvalidContentType)))
}
