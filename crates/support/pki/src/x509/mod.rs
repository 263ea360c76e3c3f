//! X.509 certificates, parsed and verified by the rules of Go's `crypto/x509`, so that isopod trusts exactly the peers
//! that Kubernetes, etcd and containerd trust. Errors have Go's messages where people search for them.
//!
//! Nothing here reads a clock, and only [`Roots::with_system`] reads files.

mod certificate;
mod constraints;
mod extensions;
mod names;
mod policies;
mod signature;
mod verify;

use jiff::Timestamp;

pub use certificate::{Certificate, Name};
pub use names::AlternativeNames;
pub(crate) use names::address;
pub use signature::check_request_signature;
pub use verify::{Purpose, Roots};

use crate::key::KeyError;

/// Why a certificate is invalid or not trusted.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum X509Error {
    /// The named part cannot be parsed.
    #[error("x509: malformed {0}")]
    Malformed(&'static str),
    /// Its public key cannot be used.
    #[error("x509: {0}")]
    Key(KeyError),
    /// It has a critical extension that is not understood.
    #[error("x509: unhandled critical extension")]
    UnhandledCriticalExtension,
    /// It has expired; in Unix seconds.
    #[error("x509: certificate has expired or is not yet valid: it ended at {}", time(.at))]
    Expired {
        /// The end of its validity.
        at: i64,
    },
    /// It is not valid yet; in Unix seconds.
    #[error("x509: certificate has expired or is not yet valid: it starts at {}", time(.at))]
    NotYetValid {
        /// The start of its validity.
        at: i64,
    },
    /// No trusted CA has the name of its issuer.
    #[error("x509: certificate signed by unknown authority")]
    UnknownAuthority,
    /// The CA with this common name might have issued it, but was rejected.
    #[error("x509: certificate signed by unknown authority (the candidate {0:?} was rejected: {1})")]
    RejectedAuthority(String, Box<X509Error>),
    /// Its issuer is not a CA.
    #[error("x509: certificate is not authorized to sign other certificates")]
    NotAuthorizedToSign,
    /// The chain is longer than a CA allows.
    #[error("x509: too many intermediates for path length constraint")]
    TooManyIntermediates,
    /// The signature does not verify.
    #[error("x509: invalid signature")]
    BadSignature,
    /// It is signed with SHA-1, MD5 or an unknown algorithm.
    #[error("x509: cannot verify signature: insecure or unsupported algorithm")]
    UnsupportedAlgorithm,
    /// An extended key usage in the chain excludes the purpose.
    #[error("x509: certificate specifies an incompatible key usage")]
    IncompatibleUsage,
    /// A name constraint excludes this name.
    #[error("x509: a root or intermediate certificate is not authorized to sign for this name: {0:?}")]
    NameNotPermitted(String),
    /// A policy constraint is not met.
    #[error("x509: the chain has invalid policies")]
    InvalidPolicies,
    /// Verifying it would take too much work.
    #[error("x509: the limit of checks was reached while verifying the certificate chain")]
    TooComplex,
}

fn time(seconds: &i64) -> Timestamp {
    Timestamp::from_second(*seconds).unwrap_or(Timestamp::MAX)
}
