//! Errors from parsing tokens, loading keys and signing.

use crate::key;
use crate::x509::X509Error;

use crate::jwt::algorithm::Algorithm;

/// A token that is not a compact JWS.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ParseError {
    /// It is longer than [`TOKEN_BYTES_MAX`](crate::jwt::TOKEN_BYTES_MAX).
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
    /// The text has no PEM section.
    #[error("no PEM data found")]
    Pem,
    /// The first PEM section is of another type.
    #[error("neither a public key nor a certificate")]
    PemSection,
    /// A certificate or SubjectPublicKeyInfo is malformed.
    #[error(transparent)]
    Der(#[from] X509Error),
    /// An EC public key is not on P-256, P-384 or P-521.
    #[error("unsupported elliptic curve")]
    UnsupportedCurve,
    /// A public key is not an RSA, EC or Ed25519 key.
    #[error("unsupported key type")]
    UnsupportedType,
    /// The private key is of another type than the algorithm needs.
    #[error("not a private key for {0}")]
    WrongAlgorithm(Algorithm),
    /// The private key is missing, malformed or too small.
    #[error("{0}")]
    Rejected(key::KeyError),
}

/// Signing failed. The usual reason is a failure of the random number generator.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("signing failed")]
pub struct SignError;
