//! Errors of configuring and reaching a webhook.

use std::io;
use std::path::PathBuf;

use super::exec::ExecError;
use super::trust::{TrustError, explain};
use crate::egress::DialError;
use crate::egress::addresses::ResolveError;

/// Why a `clientConfig` is unusable.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ClientConfigError {
    #[error(transparent)]
    CaBundle(#[from] base64::DecodeError),
    #[error(transparent)]
    Trust(#[from] TrustError),
    #[error("kubeConfigFile: {field}: {why}")]
    Credentials { field: &'static str, why: String },
    #[error("webhook configuration must have either service or URL")]
    NoAddress,
    #[error("Unparsable URL: {0}")]
    Url(http::uri::InvalidUri),
    #[error("Unparsable URL: it names no host")]
    NoHost,
    #[error(transparent)]
    ServerName(#[from] rustls::pki_types::InvalidDnsNameError),
}

/// A failure to load the token for a webhook. Messages contain no secrets.
#[derive(Debug, thiserror::Error)]
pub(super) enum CredentialsError {
    #[error("{}: {error}", path.display())]
    Read { path: PathBuf, error: io::Error },
    #[error("{}: {error}", path.display())]
    Encoding { path: PathBuf, error: isopod_api::yaml::Error },
    #[error("not a valid HTTP header value")]
    InvalidHeader,
}

/// A failure to send a request to a webhook or to receive the response headers.
#[derive(Debug, thiserror::Error)]
pub(super) enum SendError {
    #[error(transparent)]
    Credentials(#[from] CredentialsError),
    #[error("getting credentials: exec: {0}")]
    Plugin(#[from] ExecError),
    #[error(transparent)]
    InvalidRequest(#[from] http::Error),
    #[error(transparent)]
    Resolve(#[from] ResolveError),
    /// One error for each address that was tried.
    #[error("{}", .0.iter().map(ToString::to_string).collect::<Vec<_>>().join(", "))]
    Dial(Vec<DialError>),
    #[error("{}", explain(.0))]
    Tls(io::Error),
    #[error(transparent)]
    Handshake(hyper::Error),
    #[error(transparent)]
    Http(#[from] hyper::Error),
}

impl SendError {
    /// Whether the server reset the connection during the request, which upstream retries.
    pub(super) fn is_reset(&self) -> bool {
        let SendError::Http(error) = self else { return false };
        let cause = std::error::Error::source(error).and_then(|cause| cause.downcast_ref::<io::Error>());
        cause.is_some_and(|cause| cause.kind() == io::ErrorKind::ConnectionReset)
    }
}
