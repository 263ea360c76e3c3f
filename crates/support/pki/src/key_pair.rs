//! Loads a certificate chain with its key, as Go's `tls.X509KeyPair` does.

use std::mem::discriminant;

use rustls::sign::CertifiedKey;
use rustls_pki_types::CertificateDer;

use crate::key::{KeyError, PrivateKey};
use crate::pem;
use crate::provider::signing_key;
use crate::x509::{Certificate, X509Error};

/// Why a certificate and a key cannot be used together. The messages are Go's, which the API server sends as warnings.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum KeyPairError {
    /// The certificate's text has no PEM block.
    #[error("tls: failed to find any PEM data in certificate input")]
    NoPem,
    /// None of its blocks is a certificate.
    #[error("tls: failed to find \"CERTIFICATE\" PEM block in certificate input")]
    NoCertificate,
    /// The first certificate is invalid.
    #[error("{0}")]
    Certificate(X509Error),
    /// The key is missing or invalid.
    #[error("tls: {0}")]
    Key(KeyError),
    /// The certificate is for another type of key.
    #[error("tls: private key type does not match public key type")]
    OtherType,
    /// The certificate is for another key.
    #[error("tls: private key does not match public key")]
    OtherKey,
}

/// The certificates in `certificate_pem` with the key in `key_pem`, which must be that of the first. The two texts may
/// be the same.
///
/// # Errors
/// One is missing or invalid, or they do not belong together.
pub fn key_pair(certificate_pem: &[u8], key_pem: &[u8]) -> Result<CertifiedKey, KeyPairError> {
    let blocks = pem::blocks(certificate_pem);
    let missing = if blocks.is_empty() { KeyPairError::NoPem } else { KeyPairError::NoCertificate };
    let certificates = blocks.into_iter().filter(|block| block.label == pem::CERTIFICATE);
    let chain: Vec<CertificateDer<'static>> = certificates.map(|block| block.der.into()).collect();
    let leaf = chain.first().ok_or(missing)?;
    let key = PrivateKey::from_pem(key_pem).map_err(KeyPairError::Key)?;
    let public = Certificate::parse(leaf).map_err(KeyPairError::Certificate)?.public_key;
    match public {
        Some(public) if public == *key.public() => Ok(CertifiedKey::new(chain, signing_key(key))),
        Some(public) if discriminant(&public) == discriminant(key.public()) => Err(KeyPairError::OtherKey),
        _ => Err(KeyPairError::OtherType),
    }
}
