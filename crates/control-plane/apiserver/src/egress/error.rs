//! Errors of outbound connections. Messages follow Go's, since clients see them in a `Status`.

use std::io;
use std::path::PathBuf;

/// A failure to connect to an endpoint, directly or through the egress proxy.
#[derive(Debug, thiserror::Error)]
pub(crate) enum DialError {
    #[error("dial tcp {address}: {error}")]
    Tcp { address: String, error: io::Error },
    #[error("dial unix {}: {error}", path.display())]
    Unix { path: PathBuf, error: io::Error },
    #[error("dial tcp {address}: tls: {error}")]
    Tls { address: String, error: io::Error },
    #[error("dialing the proxy failed: {0}")]
    ConnectProxy(Box<DialError>),
    #[error("dialing the proxy failed: {0}")]
    GrpcProxy(isopod_plugin_api::Error),
    #[error("asking the proxy for {address} failed: {error}")]
    ProxyHandshake { address: String, error: HandshakeError },
    #[error("the proxy does not connect to {address}: {response:?}")]
    ProxyRefused { address: String, response: String },
}

impl DialError {
    /// The proxy's refusal, quoting at most 100 characters of its response.
    pub(super) fn refused(address: &str, response: &str) -> DialError {
        DialError::ProxyRefused {
            address: address.to_owned(),
            response: response.chars().take(100).collect(),
        }
    }
}

/// A failure of the HTTP CONNECT or Konnectivity handshake.
#[derive(Debug, thiserror::Error)]
pub(crate) enum HandshakeError {
    #[error(transparent)]
    Io(io::Error),
    #[error(transparent)]
    Queue(tokio::sync::mpsc::error::TrySendError<Vec<u8>>),
    #[error(transparent)]
    Grpc(isopod_plugin_api::Error),
    #[error("the proxy's response headers are too large")]
    ResponseTooLarge,
    #[error("the proxy ended the call")]
    StreamEnded,
    #[error("dial closed")]
    DialClosed,
    #[error("the proxy's response does not match the dial request")]
    UnexpectedResponse,
}
