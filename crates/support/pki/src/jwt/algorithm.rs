//! Signature algorithms (RFC 7518, RFC 8037) and the keys that they need.

use std::fmt;

use crate::key::{Curve, Hash, Scheme};
use ring::hmac;

/// A JWS signature algorithm. `none` is deliberately not one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Algorithm {
    /// RSASSA-PKCS1-v1_5 with SHA-256.
    Rs256,
    /// RSASSA-PKCS1-v1_5 with SHA-384.
    Rs384,
    /// RSASSA-PKCS1-v1_5 with SHA-512.
    Rs512,
    /// RSASSA-PSS with SHA-256.
    Ps256,
    /// RSASSA-PSS with SHA-384.
    Ps384,
    /// RSASSA-PSS with SHA-512.
    Ps512,
    /// ECDSA with P-256 and SHA-256.
    Es256,
    /// ECDSA with P-384 and SHA-384.
    Es384,
    /// ECDSA with P-521 and SHA-512.
    Es512,
    /// Ed25519.
    EdDsa,
    /// HMAC with SHA-256.
    Hs256,
    /// HMAC with SHA-384.
    Hs384,
    /// HMAC with SHA-512.
    Hs512,
}

/// The type of key that an algorithm needs.
pub(crate) enum Family {
    Rsa(Scheme),
    /// JWS pairs each curve with one hash function.
    Ecdsa(Curve),
    Ed25519,
    Hmac(hmac::Algorithm),
}

impl Algorithm {
    /// Every supported algorithm.
    pub const ALL: [Algorithm; 13] = [
        Algorithm::Rs256,
        Algorithm::Rs384,
        Algorithm::Rs512,
        Algorithm::Ps256,
        Algorithm::Ps384,
        Algorithm::Ps512,
        Algorithm::Es256,
        Algorithm::Es384,
        Algorithm::Es512,
        Algorithm::EdDsa,
        Algorithm::Hs256,
        Algorithm::Hs384,
        Algorithm::Hs512,
    ];

    /// Looks up an algorithm by its case-sensitive `alg` name.
    pub fn from_name(name: &str) -> Option<Algorithm> {
        Algorithm::ALL.into_iter().find(|algorithm| algorithm.name() == name)
    }

    /// The value of the `alg` header parameter.
    pub const fn name(self) -> &'static str {
        match self {
            Algorithm::Rs256 => "RS256",
            Algorithm::Rs384 => "RS384",
            Algorithm::Rs512 => "RS512",
            Algorithm::Ps256 => "PS256",
            Algorithm::Ps384 => "PS384",
            Algorithm::Ps512 => "PS512",
            Algorithm::Es256 => "ES256",
            Algorithm::Es384 => "ES384",
            Algorithm::Es512 => "ES512",
            Algorithm::EdDsa => "EdDSA",
            Algorithm::Hs256 => "HS256",
            Algorithm::Hs384 => "HS384",
            Algorithm::Hs512 => "HS512",
        }
    }

    pub(crate) fn family(self) -> Family {
        match self {
            Algorithm::Rs256 => Family::Rsa(Scheme::RsaPkcs1(Hash::Sha256)),
            Algorithm::Rs384 => Family::Rsa(Scheme::RsaPkcs1(Hash::Sha384)),
            Algorithm::Rs512 => Family::Rsa(Scheme::RsaPkcs1(Hash::Sha512)),
            Algorithm::Ps256 => Family::Rsa(Scheme::RsaPss(Hash::Sha256)),
            Algorithm::Ps384 => Family::Rsa(Scheme::RsaPss(Hash::Sha384)),
            Algorithm::Ps512 => Family::Rsa(Scheme::RsaPss(Hash::Sha512)),
            Algorithm::Es256 => Family::Ecdsa(Curve::P256),
            Algorithm::Es384 => Family::Ecdsa(Curve::P384),
            Algorithm::Es512 => Family::Ecdsa(Curve::P521),
            Algorithm::EdDsa => Family::Ed25519,
            Algorithm::Hs256 => Family::Hmac(hmac::HMAC_SHA256),
            Algorithm::Hs384 => Family::Hmac(hmac::HMAC_SHA384),
            Algorithm::Hs512 => Family::Hmac(hmac::HMAC_SHA512),
        }
    }

    /// How a key pair signs; `None` for an HMAC.
    pub(crate) fn scheme(self) -> Option<Scheme> {
        match self.family() {
            Family::Rsa(scheme) => Some(scheme),
            Family::Ecdsa(curve) => Some(Scheme::EcdsaFixed(curve.paired_hash())),
            Family::Ed25519 => Some(Scheme::Ed25519),
            Family::Hmac(_) => None,
        }
    }

    /// Whether the key is a shared secret rather than a key pair.
    pub fn is_hmac(self) -> bool {
        matches!(self.family(), Family::Hmac(_))
    }
}

impl fmt::Display for Algorithm {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}
