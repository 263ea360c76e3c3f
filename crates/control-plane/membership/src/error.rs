//! Errors from joining a cluster or remaining a member of it.

use isopod_client::connect::ConnectError;
use isopod_client::node_certificate;

/// An error from joining or managing membership, naming the operation that failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The request is invalid; the message explains why, and often the remedy.
    #[error("{0}")]
    Refused(String),
    /// The server's etcd member has been removed, which no restart changes.
    #[error(
        "this server was removed from its cluster: to join again with its volumes, run `isopod rejoin --server URL \
         --token TOKEN`"
    )]
    Removed,
    /// Keys or certificates could not be read, created or written.
    #[error(transparent)]
    Keys(#[from] isopod_pki::Error),
    /// The node's client certificate could not be obtained.
    #[error(transparent)]
    Certificate(#[from] node_certificate::Error),
    /// The client for the API servers could not be set up.
    #[error(transparent)]
    Connect(#[from] ConnectError),
    /// A request to the other etcd members failed.
    #[error(transparent)]
    Store(#[from] isopod_kv::Error),
    /// A server is unreachable or does not belong to the cluster.
    #[error(transparent)]
    Reach(#[from] std::io::Error),
    /// The API's virtual IP cannot be configured.
    #[error(transparent)]
    VirtualIp(#[from] isopod_connections::virtual_ip::Error),
    /// An HTTP error.
    #[error(transparent)]
    Http(#[from] hyper::Error),
    /// Another operation failed.
    #[error("{operation}")]
    Failed {
        /// The operation and its object.
        operation: String,
        /// The cause.
        #[source]
        source: Box<dyn std::error::Error + Send + Sync>,
    },
}

impl Error {
    /// The message with those of all causes.
    pub(crate) fn report(&self) -> String {
        isopod_api::error_chain::with_causes(self)
    }
}

pub(crate) fn refused(text: impl Into<String>) -> Error {
    Error::Refused(text.into())
}

/// Adds the failed operation to an error, or names a missing value.
pub(crate) trait Context<T> {
    fn context(self, operation: impl Into<String>) -> Result<T, Error>;
}

impl<T> Context<T> for Option<T> {
    fn context(self, operation: impl Into<String>) -> Result<T, Error> {
        self.ok_or_else(|| refused(operation))
    }
}

impl<T, E: Into<Box<dyn std::error::Error + Send + Sync>>> Context<T> for Result<T, E> {
    fn context(self, operation: impl Into<String>) -> Result<T, Error> {
        self.map_err(|error| Error::Failed { operation: operation.into(), source: error.into() })
    }
}
