//! Public and private keys of the types that Go supports, and their signatures.
//!
//! *ring* does what it can, since it is the fastest. The RustCrypto crates do the rest: P-521, ECDSA with SHA-512 or
//! SHA-1, and RSA keys that are short, long or otherwise unusual.

mod ecdsa;
mod private;
mod public;
mod rsa;

pub use ecdsa::Curve;
pub use private::PrivateKey;
pub use public::PublicKey;

/// The type of a key to generate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KeyType {
    /// RSA with this many bits.
    Rsa(usize),
    /// ECDSA on this curve.
    Ecdsa(Curve),
    /// Ed25519.
    Ed25519,
}

/// A hash function for signatures.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Hash {
    /// SHA-1, which is accepted only for a CSR's proof of its own key.
    Sha1,
    /// SHA-256.
    Sha256,
    /// SHA-384.
    Sha384,
    /// SHA-512.
    Sha512,
}

impl Hash {
    fn of(self, message: &[u8]) -> ring::digest::Digest {
        let algorithm = match self {
            Self::Sha1 => &ring::digest::SHA1_FOR_LEGACY_USE_ONLY,
            Self::Sha256 => &ring::digest::SHA256,
            Self::Sha384 => &ring::digest::SHA384,
            Self::Sha512 => &ring::digest::SHA512,
        };
        ring::digest::digest(algorithm, message)
    }
}

/// How a signature is made and encoded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scheme {
    /// RSASSA-PKCS1-v1_5.
    RsaPkcs1(Hash),
    /// RSASSA-PSS with a salt as long as the hash.
    RsaPss(Hash),
    /// ECDSA in DER, as in X.509 and TLS.
    Ecdsa(Hash),
    /// ECDSA as two numbers of fixed length, as in JWS.
    EcdsaFixed(Hash),
    /// Ed25519.
    Ed25519,
}

/// Why a key cannot be used.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum KeyError {
    /// The text has no PEM block.
    #[error("failed to find any PEM data in key input")]
    NoPem,
    /// None of its blocks is a private key.
    #[error("failed to find PEM block with type ending in \"PRIVATE KEY\" in key input")]
    NoKey,
    /// It needs a password.
    #[error("the private key is encrypted")]
    Encrypted,
    /// A private key is not valid PKCS#1, PKCS#8 or SEC1.
    #[error("failed to parse private key")]
    Malformed,
    /// A public key is not valid.
    #[error("malformed public key")]
    MalformedPublic,
    /// It is on another curve than P-256, P-384 and P-521.
    #[error("unsupported elliptic curve")]
    UnsupportedCurve,
    /// It is not an RSA, ECDSA or Ed25519 key.
    #[error("unsupported key type")]
    UnsupportedType,
    /// An RSA key is too short to be safe, or so long that using it would stall a server.
    #[error("an RSA key must have 1024 to 8192 bits, and at most 4096 with more than two primes")]
    UnsupportedSize,
    /// The scheme does not fit the key, or there is no randomness.
    #[error("failed to sign")]
    Sign,
    /// There is no randomness.
    #[error("failed to generate a key")]
    Generate,
}

/// The object identifiers of key types.
const RSA_OID: &[u8] = &[0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 0x01, 0x01, 0x01];
const EC_OID: &[u8] = &[0x2a, 0x86, 0x48, 0xce, 0x3d, 0x02, 0x01];
pub(crate) const ED25519_OID: &[u8] = &[0x2b, 0x65, 0x70];
