//! Errors of requests to extension API servers. Clients see them in responses and in the status of an APIService.

use std::sync::Arc;

use isopod_api::status::Status;

use crate::body::BoxError;
use crate::tunnel::BackendError;

/// Why the TLS settings of an APIService are unusable.
#[derive(Debug, thiserror::Error)]
pub(super) enum TlsConfigError {
    #[error("spec.caBundle: {0}")]
    Base64(base64::DecodeError),
    #[error("spec.caBundle: {0}")]
    Utf8(std::string::FromUtf8Error),
    #[error(transparent)]
    Client(#[from] isopod_pki::Error),
    #[error(transparent)]
    ServerName(#[from] rustls::pki_types::InvalidDnsNameError),
}

/// A failed request to an extension API server.
#[derive(Debug, thiserror::Error)]
pub(super) enum RemoteError {
    #[error(transparent)]
    TlsConfig(#[from] Arc<TlsConfigError>),
    #[error(transparent)]
    Backend(#[from] BackendError),
    #[error(transparent)]
    Http(#[from] hyper::Error),
    #[error("bad address")]
    BadAddress,
    #[error("bad path {0}")]
    BadPath(String),
    #[error(transparent)]
    Identity(Status),
    #[error(transparent)]
    Body(BoxError),
    #[error("Get \"{url}\": no answer in {seconds} s")]
    FetchTimeout { url: String, seconds: u64 },
    #[error("timed out waiting for the extension API server")]
    ProxyTimeout,
}

/// A failed availability check.
#[derive(Debug, thiserror::Error)]
pub(super) enum DiscoveryError {
    #[error("failing or missing response from {url}: {error}")]
    Request { url: String, error: RemoteError },
    #[error("failing or missing response from {url}: bad status from {url}: {code}")]
    Status { url: String, code: u16 },
}
