//! Verifies a webhook's certificate against its `caBundle`, or the system roots if there is none.

use std::sync::Arc;

use rustls::{CertificateError, ClientConfig, Error};

use crate::trust::{Trust, client_config};

/// A failure to build the TLS configuration for a CA bundle.
#[derive(Debug, thiserror::Error)]
#[error("unable to load root certificates: {0}")]
pub(crate) struct TrustError(isopod_pki::Error);

/// The configuration for a bundle in PEM.
pub(crate) fn config(bundle: Option<&[u8]>) -> Result<Arc<ClientConfig>, TrustError> {
    let text = bundle.map(String::from_utf8_lossy);
    client_config(text.as_deref().map_or(Trust::Machine, Trust::Bundle), None, &["http/1.1"])
        .map_err(TrustError)
}

/// Describes a failed TLS handshake with Go's messages, which people search for.
pub(super) fn explain(failure: &std::io::Error) -> String {
    let why = match failure.get_ref().and_then(|why| why.downcast_ref::<Error>()) {
        Some(Error::InvalidCertificate(why)) => why,
        _ => return format!("tls: {failure}"),
    };
    let why = match why {
        CertificateError::UnknownIssuer | CertificateError::BadSignature => {
            "certificate signed by unknown authority".to_owned()
        }
        CertificateError::Expired | CertificateError::NotValidYet => {
            "certificate has expired or is not yet valid".to_owned()
        }
        CertificateError::NotValidForNameContext { expected, presented } => {
            format!("certificate is valid for {}, not {}", presented.join(", "), expected.to_str())
        }
        CertificateError::Other(why) => return format!("tls: failed to verify certificate: {why}"),
        other => other.to_string(),
    };
    format!("tls: failed to verify certificate: x509: {why}")
}
