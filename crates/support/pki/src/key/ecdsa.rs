//! ECDSA on the NIST curves, with any hash function.

use p521::ecdsa::signature::hazmat::{PrehashSigner as _, PrehashVerifier as _};
use ring::rand::SystemRandom;
use ring::signature::{self, EcdsaKeyPair, EcdsaSigningAlgorithm, UnparsedPublicKey};

use super::{Hash, KeyError};
use crate::der::{self, Reader, SEQUENCE};

/// An elliptic curve.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Curve {
    /// P-256, or prime256v1.
    P256,
    /// P-384, or secp384r1.
    P384,
    /// P-521, or secp521r1.
    P521,
}

impl Curve {
    /// Every supported curve.
    pub const ALL: [Curve; 3] = [Curve::P256, Curve::P384, Curve::P521];

    /// Its name in FIPS 186 and in a JWK.
    pub fn name(self) -> &'static str {
        match self {
            Self::P256 => "P-256",
            Self::P384 => "P-384",
            Self::P521 => "P-521",
        }
    }

    /// The length of a coordinate or a private key.
    pub fn coordinate_bytes(self) -> usize {
        match self {
            Self::P256 => 32,
            Self::P384 => 48,
            Self::P521 => 66,
        }
    }

    /// The hash function that TLS 1.3 and JWS pair with it.
    pub fn paired_hash(self) -> Hash {
        match self {
            Self::P256 => Hash::Sha256,
            Self::P384 => Hash::Sha384,
            Self::P521 => Hash::Sha512,
        }
    }

    pub(super) fn oid(self) -> &'static [u8] {
        match self {
            Self::P256 => &[0x2a, 0x86, 0x48, 0xce, 0x3d, 0x03, 0x01, 0x07],
            Self::P384 => &[0x2b, 0x81, 0x04, 0x00, 0x22],
            Self::P521 => &[0x2b, 0x81, 0x04, 0x00, 0x23],
        }
    }

    pub(super) fn from_oid(oid: &[u8]) -> Option<Self> {
        Self::ALL.into_iter().find(|curve| curve.oid() == oid)
    }

    fn ring_signing(self) -> Option<&'static EcdsaSigningAlgorithm> {
        match self {
            Self::P256 => Some(&signature::ECDSA_P256_SHA256_FIXED_SIGNING),
            Self::P384 => Some(&signature::ECDSA_P384_SHA384_FIXED_SIGNING),
            Self::P521 => None,
        }
    }
}

/// Evaluates an expression with `$module` as the ECDSA module of the curve's crate.
macro_rules! on_curve {
    ($curve:expr, $module:ident => $body:expr) => {
        match $curve {
            Curve::P256 => {
                use p256::ecdsa as $module;
                $body
            }
            Curve::P384 => {
                use p384::ecdsa as $module;
                $body
            }
            Curve::P521 => {
                use p521::ecdsa as $module;
                $body
            }
        }
    };
}

/// Verifies a signature of fixed length.
pub(super) fn verify(curve: Curve, point: &[u8], hash: Hash, message: &[u8], fixed: &[u8]) -> bool {
    let algorithm = match (curve, hash) {
        (Curve::P256, Hash::Sha256) => &signature::ECDSA_P256_SHA256_FIXED,
        (Curve::P384, Hash::Sha384) => &signature::ECDSA_P384_SHA384_FIXED,
        _ => return verify_digest(curve, point, hash.of(message).as_ref(), fixed) == Some(true),
    };
    UnparsedPublicKey::new(algorithm, point).verify(message, fixed).is_ok()
}

fn verify_digest(curve: Curve, point: &[u8], digest: &[u8], fixed: &[u8]) -> Option<bool> {
    on_curve!(curve, module => {
        let key = module::VerifyingKey::from_sec1_bytes(point).ok()?;
        let parsed = module::Signature::from_slice(fixed).ok()?;
        Some(key.verify_prehash(digest, &parsed).is_ok())
    })
}

/// Converts a signature from DER.
pub(super) fn to_fixed(curve: Curve, encoded: &[u8]) -> Option<Vec<u8>> {
    let mut outer = Reader(encoded);
    let mut numbers = outer.nested(SEQUENCE)?;
    let mut fixed = der::padded(numbers.unsigned()?, curve.coordinate_bytes())?;
    fixed.extend(der::padded(numbers.unsigned()?, curve.coordinate_bytes())?);
    (outer.is_empty() && numbers.is_empty()).then_some(fixed)
}

/// Converts a signature to DER.
pub(super) fn to_der(fixed: &[u8]) -> Vec<u8> {
    let (r, s) = fixed.split_at(fixed.len() / 2);
    der::sequence(&[&der::unsigned(r), &der::unsigned(s)])
}

/// A private key.
pub(super) struct EcdsaKey {
    pub(super) curve: Curve,
    pub(super) scalar: Vec<u8>,
    /// Uncompressed.
    pub(super) point: Vec<u8>,
    /// Whether it came with a public key that is not its own.
    pub(super) contradicts_itself: bool,
    ring: Option<EcdsaKeyPair>,
}

impl EcdsaKey {
    /// `stated` is the public key that came with it, if any. As in Go, one that does not fit is ignored.
    pub(super) fn new(curve: Curve, scalar: &[u8], stated: Option<&[u8]>) -> Option<Self> {
        let scalar = der::padded(scalar, curve.coordinate_bytes())?;
        let load = |point: &[u8]| {
            let random = SystemRandom::new();
            EcdsaKeyPair::from_private_key_and_public_key(curve.ring_signing()?, &scalar, point, &random).ok()
        };
        let (point, ring) = match stated.and_then(|point| Some((point.to_vec(), load(point)?))) {
            Some((point, pair)) => (point, Some(pair)),
            None => {
                let point = derive_point(curve, &scalar)?;
                let pair = load(&point);
                (point, pair)
            }
        };
        // A compressed point is not compared.
        let contradicts_itself = stated.is_some_and(|stated| stated.len() == point.len() && stated != point);
        Some(Self { curve, scalar, point, contradicts_itself, ring })
    }

    /// Returns a signature of fixed length.
    pub(super) fn sign(&self, hash: Hash, message: &[u8]) -> Result<Vec<u8>, KeyError> {
        if let Some(pair) = self.ring.as_ref().filter(|_| hash == self.curve.paired_hash()) {
            let signed = pair.sign(&SystemRandom::new(), message).map_err(|_| KeyError::Sign)?;
            return Ok(signed.as_ref().to_vec());
        }
        let digest = hash.of(message);
        on_curve!(self.curve, module => {
            let key = module::SigningKey::from_slice(&self.scalar).map_err(|_| KeyError::Sign)?;
            let signed: module::Signature = key.sign_prehash(digest.as_ref()).map_err(|_| KeyError::Sign)?;
            Ok(signed.to_vec())
        })
    }
}

fn derive_point(curve: Curve, scalar: &[u8]) -> Option<Vec<u8>> {
    on_curve!(curve, module => {
        let key = module::SigningKey::from_slice(scalar).ok()?;
        let point = key.verifying_key().to_sec1_point(false);
        Some(point.as_bytes().to_vec())
    })
}
