//! Errors of requests to backends.

use std::net::SocketAddr;

use http::StatusCode;

use crate::egress::DialError;

/// A failure to connect to a backend or to get a response from it.
#[derive(Debug, thiserror::Error)]
pub(crate) enum BackendError {
    #[error(transparent)]
    Dial(#[from] DialError),
    #[error("dial tcp {0}: i/o timeout")]
    DialTimeout(SocketAddr),
    #[error("tls: {0}")]
    Tls(std::io::Error),
    #[error(transparent)]
    InvalidRequest(#[from] http::Error),
    #[error(transparent)]
    Http(#[from] hyper::Error),
    #[error("reverse tunnel: {0}")]
    Tunnel(hyper::Error),
    #[error("reverse tunnel: the node failed to connect to its kubelet ({0})")]
    TunnelRefused(StatusCode),
}
