//! The errors of cluster DNS.

use std::net::SocketAddr;

/// Why the server could not start.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A configuration field is invalid.
    #[error("invalid cluster DNS configuration: {0}")]
    Config(String),
    /// An address could not be bound, for UDP or TCP.
    #[error("cluster DNS cannot listen on {0}")]
    Listen(SocketAddr, #[source] std::io::Error),
}
