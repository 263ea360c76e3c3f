//! [`Store`] over gRPC: a client for etcd 3.4 and later.
//!
//! Each endpoint has one lazily established HTTP/2 connection, with keep-alive and reconnection. Requests go to the
//! current endpoint and fail over to the next when it is unreachable. Reads are tried once on every endpoint. Writes
//! are never retried automatically, since they may have taken effect.

mod client;
mod rpc;
mod watch;

use std::sync::Arc;
use std::time::Duration;

use isopod_connections::liveness::dispatch::ChannelExecutor;
use isopod_pki::key::PrivateKey;
use isopod_pki::tls::{KeyPairError, ServerTrust, install_provider, key_pair};
use isopod_pki::x509::Roots;
use tonic::transport::{Channel, ClientTlsConfig, Endpoint, Identity};

pub use rpc::{method, unary, with_metadata};

use crate::{Error, Store};

/// The timeout for establishing a connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// The HTTP/2 flow control window of a stream, in bytes.
const STREAM_WINDOW_BYTES: u32 = 4 << 20;
/// The HTTP/2 flow control window of a connection, in bytes. The transport also derives its limit on small frames from
/// this, and treats more as an attack, so a small window would close connections with many watches.
const CONNECTION_WINDOW_BYTES: u32 = 16 << 20;

/// A client's TLS configuration, in PEM.
#[derive(Clone, Default)]
pub struct TlsConfig {
    /// CA certificates for verifying the server.
    pub ca_pem: Vec<u8>,
    /// The client's certificate chain and private key, where the server asks for one.
    pub identity: Option<(Vec<u8>, Vec<u8>)>,
    /// The name that the server's certificate must carry, where it is not the endpoint's host.
    pub server_name: Option<String>,
}

impl std::fmt::Debug for TlsConfig {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        // The key stays out of logs.
        f.debug_struct("TlsConfig").field("server_name", &self.server_name).finish_non_exhaustive()
    }
}

/// Creates a client for the endpoints (`http://host:port` or `https://host:port`; a bare `host:port` gets the scheme
/// that `tls` implies). It does not connect until the first request.
///
/// # Errors
/// The list is empty, or an endpoint or certificate is invalid.
pub fn connect(endpoints: &[String], tls: Option<TlsConfig>) -> Result<Arc<dyn Store>, Error> {
    let channels: Arc<[Channel]> = channels(endpoints, tls.as_ref())?.into();
    Ok(connect_through(move || channels.clone()))
}

/// A client whose credentials can change. Each request uses what `current` returns: [`channels`] for the same
/// endpoints. Open watches stay on their connection.
pub fn connect_through(current: impl Fn() -> Arc<[Channel]> + Send + Sync + 'static) -> Arc<dyn Store> {
    Arc::new(client::Client::new(current))
}

/// The lazily connected channels behind [`connect`], for callers that use other services of etcd.
///
/// # Errors
/// As [`connect`].
pub fn channels(endpoints: &[String], tls: Option<&TlsConfig>) -> Result<Vec<Channel>, Error> {
    if endpoints.is_empty() {
        return Err(invalid("no etcd endpoint is given"));
    }
    endpoints.iter().map(|endpoint| channel(endpoint.trim(), tls)).collect()
}

fn channel(endpoint: &str, tls: Option<&TlsConfig>) -> Result<Channel, Error> {
    let url = match (endpoint.contains("://"), tls) {
        (true, _) => endpoint.to_owned(),
        (false, Some(_)) => format!("https://{endpoint}"),
        (false, None) => format!("http://{endpoint}"),
    };
    let secure = url.starts_with("https://");
    let bad = |error: &dyn std::fmt::Display| invalid(&format!("etcd endpoint {endpoint:?}: {error}"));
    let mut builder = Endpoint::from_shared(url)
        .map_err(|error| bad(&error))?
        .executor(ChannelExecutor::default())
        .connect_timeout(CONNECT_TIMEOUT)
        .tcp_nodelay(true)
        .tcp_keepalive(Some(isopod_connections::liveness::KEEP_ALIVE_IDLE))
        .tcp_keepalive_interval(Some(isopod_connections::liveness::KEEP_ALIVE_INTERVAL))
        .tcp_keepalive_retries(Some(isopod_connections::liveness::KEEP_ALIVE_PROBES))
        // Pings are sent only while a stream is open, as etcd demands, and so cover unacknowledged data.
        .http2_keep_alive_interval(isopod_connections::liveness::PING_INTERVAL)
        .keep_alive_timeout(isopod_connections::liveness::PING_TIMEOUT)
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES);
    if secure {
        let tls = tls.ok_or_else(|| bad(&"https requires a CA certificate"))?;
        let trust = Arc::new(ServerTrust::new(Roots::from_pem(&tls.ca_pem)));
        let config = client_tls(tls).map_err(|error| bad(&error))?;
        builder = builder.tls_config_with_verifier(config, trust).map_err(|error| bad(&error))?;
    }
    Ok(builder.connect_lazy())
}

fn client_tls(tls: &TlsConfig) -> Result<ClientTlsConfig, KeyPairError> {
    // tonic takes the default provider, and reads PEM with a stricter parser.
    install_provider();
    let mut config = ClientTlsConfig::new();
    if let Some((certificate, key)) = &tls.identity {
        let chain: String =
            key_pair(certificate, key)?.cert.iter().map(|der| isopod_pki::certificate_pem(der)).collect();
        let key = PrivateKey::from_pem(key).map_err(KeyPairError::Key)?;
        config = config.identity(Identity::from_pem(chain, key.to_pem()));
    }
    if let Some(name) = &tls.server_name {
        config = config.domain_name(name);
    }
    Ok(config)
}

fn invalid(message: &str) -> Error {
    Error::other(crate::Code::InvalidArgument, message)
}
