//! Errors of obtaining a kubelet certificate.

use std::path::PathBuf;

use isopod_client::connect::ConnectError;

/// Why a certificate could not be obtained or stored.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// A kubeconfig does not lead to the API server.
    #[error(transparent)]
    Connect(#[from] ConnectError),
    /// A certificate or key cannot be used, or not be kept.
    #[error(transparent)]
    Keys(#[from] isopod_pki::Error),
    /// What a certificate or kubeconfig says makes no sense.
    #[error("{0}")]
    Unusable(String),
    /// There is no certificate to begin with.
    #[error("{path} contains no certificate")]
    Missing {
        /// Where one is kept.
        path: PathBuf,
    },
    /// A file that a kubeconfig names cannot be read.
    #[error("read {path}")]
    Read {
        /// The file.
        path: PathBuf,
        /// What the kernel says.
        #[source]
        source: std::io::Error,
    },
    /// The API server does not answer as it should.
    #[error("{operation}")]
    Api {
        /// What it was asked for.
        operation: &'static str,
        /// What it says.
        #[source]
        source: kube::Error,
    },
    /// The certificate request was turned down, or nobody has looked at it.
    #[error("request {request} {answer}")]
    NotIssued {
        /// Its name.
        request: String,
        /// What became of it.
        answer: String,
    },
}

impl Error {
    /// The message with those of all causes.
    pub(super) fn report(&self) -> String {
        let mut text = self.to_string();
        let mut cause = std::error::Error::source(self);
        while let Some(error) = cause {
            text = format!("{text}: {error}");
            cause = error.source();
        }
        text
    }
}

pub(super) fn unusable(what: &'static str) -> impl Fn(&dyn std::fmt::Display) -> Error {
    move |error| Error::Unusable(format!("{what}: {error}"))
}
