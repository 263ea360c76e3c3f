//! Errors that keep the kubelet from starting.

/// Why the kubelet cannot run.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The configuration is invalid.
    #[error("kubelet configuration: {0}")]
    Config(String),
    /// More is reserved than the node has.
    #[error("kubelet configuration: {0}")]
    Reservation(isopod_kubelet_core::reserve::CapacityError),
    /// Another kubelet uses this one's directories.
    #[error(transparent)]
    SharedRoot(#[from] crate::SharedRootError),
    /// The HTTPS server's address cannot be bound.
    #[error("listen on {address}")]
    Listen {
        /// Address and port.
        address: std::net::SocketAddr,
        /// The I/O error.
        #[source]
        source: std::io::Error,
    },
    /// A directory cannot be created.
    #[error("create {path}")]
    Directory {
        /// The directory.
        path: std::path::PathBuf,
        /// The I/O error.
        #[source]
        source: std::io::Error,
    },
    /// The certificates or CAs are unusable.
    #[error("kubelet TLS: {0}")]
    Tls(String),
    /// The parent cgroups of pods cannot be created.
    #[error("set up cgroups")]
    Cgroups(#[source] std::io::Error),
}
