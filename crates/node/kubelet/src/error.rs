//! Errors that keep the kubelet from starting.

/// Why the kubelet cannot run.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The configuration makes no sense.
    #[error("kubelet configuration: {0}")]
    Config(String),
    /// More is reserved than the node has.
    #[error("kubelet configuration: {0}")]
    Reservation(isopod_kubelet_core::reserve::CapacityError),
    /// The port of the HTTPS server is taken, or may not be used.
    #[error("listen on {address}")]
    Listen {
        /// Address and port.
        address: std::net::SocketAddr,
        /// What the kernel says.
        #[source]
        source: std::io::Error,
    },
    /// A directory cannot be made.
    #[error("create {path}")]
    Directory {
        /// The directory.
        path: std::path::PathBuf,
        /// What the kernel says.
        #[source]
        source: std::io::Error,
    },
    /// The certificates or CAs are unusable.
    #[error("kubelet TLS: {0}")]
    Tls(String),
    /// The cgroups above pods' cannot be made.
    #[error("set up cgroups")]
    Cgroups(#[source] std::io::Error),
}
