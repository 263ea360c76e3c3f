//! Errors of obtaining a kubelet certificate.

use std::path::PathBuf;

use isopod_client::connect::ConnectError;

/// Why a certificate could not be obtained or stored.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// No API client can be built from a kubeconfig.
    #[error(transparent)]
    Connect(#[from] ConnectError),
    /// A certificate or key is invalid or cannot be stored.
    #[error(transparent)]
    Keys(#[from] isopod_pki::Error),
    /// A certificate or kubeconfig is malformed.
    #[error("{0}")]
    Unusable(String),
    /// There is no initial certificate.
    #[error("{path} contains no certificate")]
    Missing {
        /// Where the certificate was expected.
        path: PathBuf,
    },
    /// A file that a kubeconfig names cannot be read.
    #[error("read {path}")]
    Read {
        /// The file.
        path: PathBuf,
        /// The I/O error.
        #[source]
        source: std::io::Error,
    },
    /// The cluster did not issue a certificate.
    #[error(transparent)]
    Request(#[from] isopod_client::node_certificate::Error),
}

impl Error {
    /// The message, followed by those of all its sources.
    pub(super) fn report(&self) -> String {
        isopod_api::error_chain::with_causes(self)
    }
}

pub(super) fn unusable(what: &'static str) -> impl Fn(&dyn std::fmt::Display) -> Error {
    move |error| Error::Unusable(format!("{what}: {error}"))
}
