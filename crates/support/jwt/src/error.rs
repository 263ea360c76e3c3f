//! Errors from parsing tokens, loading keys and signing.

use rustls_pki_types::pem;
use x509_parser::error::X509Error;

use crate::algorithm::Algorithm;

/// A token that is not a compact JWS.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ParseError {
    /// It is longer than [`TOKEN_BYTES_MAX`](crate::TOKEN_BYTES_MAX).
    #[error("the token is too long")]
    TooLong,
    /// It does not have exactly three dot-separated parts.
    #[error("the token does not have three parts")]
    PartCount,
    /// A part is not unpadded base64url.
    #[error("a part of the token is not base64url")]
    Base64,
    /// The header is not JSON.
    #[error("the token's header is not JSON")]
    Header,
}

/// A key that cannot be loaded.
#[derive(Debug, thiserror::Error)]
pub enum KeyError {
    /// The PEM text is malformed or has no suitable section.
    #[error(transparent)]
    Pem(#[from] pem::Error),
    /// The first PEM section is of another type.
    #[error("neither a public key nor a certificate")]
    PemSection,
    /// A certificate or SubjectPublicKeyInfo is malformed.
    #[error(transparent)]
    Der(#[from] X509Error),
    /// An EC public key is not an uncompressed P-256 or P-384 point.
    #[error("unsupported elliptic curve")]
    UnsupportedCurve,
    /// A public key is not an RSA, EC or Ed25519 key.
    #[error("unsupported key type")]
    UnsupportedType,
    /// The private key's format cannot hold a key for the algorithm.
    #[error("not a private key for {0}")]
    WrongAlgorithm(Algorithm),
    /// The private key is malformed, too small, or of another type.
    #[error("{0}")]
    Rejected(ring::error::KeyRejected),
}

/// Signing failed. `ring` gives no reason; the usual one is a failure of the random number generator.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("signing failed")]
pub struct SignError;
