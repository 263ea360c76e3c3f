//! Outbound connections to kubelets, pods, Services, admission and conversion webhooks, extension API servers, and the
//! OIDC issuers that ask for it.
//!
//! They are dialed directly or through the proxy of an `EgressSelectorConfiguration`, such as Konnectivity. The same
//! address restrictions are applied beforehand in both cases.

pub(crate) mod addresses;
mod config;
mod error;
mod http_proxy;
mod konnectivity;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;

pub use config::Error;
use futures::future::BoxFuture;
use isopod_component_server::traces::{Kind, Span};
use isopod_connections::dial;
use isopod_connections::liveness::MonitoredStream;
use isopod_http_connection::client::Dialer;
use isopod_plugin_api::Socket;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UnixStream;

pub(crate) use error::DialError;
use error::HandshakeError;
pub(crate) use http_proxy::HttpProxy;
pub(crate) use isopod_http_connection::client::Stream;

/// Maximum size of the proxy's response to CONNECT.
const ANSWER_BYTES_MAX: usize = 8 * 1024;

/// Dials in-cluster endpoints, directly by default.
#[derive(Clone, Debug, Default)]
pub struct Egress(DialMode);

#[derive(Clone, Debug, Default)]
enum DialMode {
    #[default]
    Direct,
    HttpConnect(Arc<Proxy>),
    Grpc(Arc<Socket>),
}

/// An HTTP CONNECT proxy.
#[derive(Debug)]
enum Proxy {
    Socket(PathBuf),
    /// The proxy's `host:port`, and its TLS settings if any.
    Tcp(String, Option<(Arc<ClientConfig>, ServerName<'static>)>),
}

async fn tcp(address: &str) -> Result<MonitoredStream, DialError> {
    let stream =
        dial::tcp(address).await.map_err(|error| DialError::Tcp { address: address.to_owned(), error })?;
    Ok(MonitoredStream::new(stream))
}

impl Proxy {
    async fn dial(&self) -> Result<Box<dyn Stream>, DialError> {
        match self {
            Proxy::Socket(path) => {
                let failed = |error| DialError::Unix { path: path.clone(), error };
                Ok(Box::new(UnixStream::connect(path).await.map_err(failed)?))
            }
            Proxy::Tcp(address, None) => Ok(Box::new(tcp(address).await?)),
            Proxy::Tcp(address, Some((config, name))) => {
                let stream = dial::tls(config, name.clone(), tcp(address).await?).await;
                Ok(Box::new(stream.map_err(|error| DialError::Tls { address: address.clone(), error })?))
            }
        }
    }

    /// Sends CONNECT. Everything after the response headers comes from the target.
    /// `headers` are whole lines.
    async fn connect(&self, address: &str, headers: &str) -> Result<Box<dyn Stream>, DialError> {
        let mut stream = self.dial().await.map_err(|error| DialError::ConnectProxy(Box::new(error)))?;
        let handshake = |error| DialError::ProxyHandshake { address: address.to_owned(), error };
        let failed = |error| handshake(HandshakeError::Io(error));
        let request = format!("CONNECT {address} HTTP/1.1\r\nHost: {address}\r\n{headers}\r\n");
        stream.write_all(request.as_bytes()).await.map_err(failed)?;
        stream.flush().await.map_err(failed)?;
        let mut answer = Vec::new();
        while !answer.ends_with(b"\n\r\n") && !answer.ends_with(b"\n\n") {
            if answer.len() >= ANSWER_BYTES_MAX {
                return Err(handshake(HandshakeError::ResponseTooLarge));
            }
            answer.push(stream.read_u8().await.map_err(failed)?);
        }
        let line = String::from_utf8_lossy(&answer);
        let line = line.lines().next().unwrap_or_default();
        if line.starts_with("HTTP/1.") && line.split_whitespace().nth(1) == Some("200") {
            return Ok(stream);
        }
        Err(DialError::refused(address, line))
    }
}

impl Egress {
    /// Through an HTTP CONNECT proxy at a Unix socket.
    #[cfg(test)]
    pub(crate) fn through_socket(path: &str) -> Self {
        Self(DialMode::HttpConnect(Arc::new(Proxy::Socket(path.into()))))
    }

    /// Whether no egress selector applies.
    pub(crate) fn is_direct(&self) -> bool {
        matches!(self.0, DialMode::Direct)
    }

    /// Connects to a socket address.
    pub(crate) async fn connect(&self, address: SocketAddr) -> Result<Box<dyn Stream>, DialError> {
        self.connect_to(&address.to_string()).await
    }

    /// Connects to `host:port`, where the host is a name or an IP address.
    pub(crate) async fn connect_to(&self, address: &str) -> Result<Box<dyn Stream>, DialError> {
        let span = |protocol: &str, transport: &str| {
            let mut span =
                Span::nested(Kind::Internal, format_args!("Proxy via {protocol} protocol over {transport}"));
            span.text("address", address);
            span
        };
        match &self.0 {
            DialMode::Direct => Ok(Box::new(tcp(address).await?)),
            DialMode::HttpConnect(proxy) => {
                let transport = if matches!(**proxy, Proxy::Socket(_)) { "uds" } else { "tcp" };
                span("http_connect", transport).end(proxy.connect(address, "").await)
            }
            DialMode::Grpc(socket) => span("grpc", "uds").end(konnectivity::connect(socket, address).await),
        }
    }
}

impl Dialer for Egress {
    fn dial<'a>(&'a self, address: &'a str) -> BoxFuture<'a, Result<Box<dyn Stream>, tower::BoxError>> {
        Box::pin(async move { Ok(self.connect_to(address).await?) })
    }
}
