//! Public keys: their encoding as SubjectPublicKeyInfo, and the verification of signatures.

use ring::signature::{ED25519, UnparsedPublicKey};

use super::{Curve, EC_OID, ED25519_OID, Hash, KeyError, RSA_OID, Scheme, ecdsa, rsa};
use crate::der::{self, NULL, OID, Reader, SEQUENCE, element, sequence};

const ED25519_BYTES: usize = 32;
/// Go parses keys on P-224, though its TLS cannot use them.
const P224_OID: &[u8] = &[0x2b, 0x81, 0x04, 0x00, 0x21];

/// A public key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PublicKey {
    /// Big-endian numbers without leading zeros.
    Rsa {
        /// The modulus.
        modulus: Vec<u8>,
        /// The public exponent.
        exponent: Vec<u8>,
    },
    /// An uncompressed point: `0x04`, x, y.
    Ecdsa(Curve, Vec<u8>),
    /// The 32 bytes of the key.
    Ed25519(Vec<u8>),
}

impl PublicKey {
    /// An RSA key from big-endian numbers.
    pub fn rsa(modulus: &[u8], exponent: &[u8]) -> Self {
        let [modulus, exponent] =
            [modulus, exponent].map(|number| der::without_leading_zeros(number).to_vec());
        Self::Rsa { modulus, exponent }
    }

    /// Parses a SubjectPublicKeyInfo.
    ///
    /// # Errors
    /// [`KeyError::UnsupportedType`] for a key that a certificate may have, though nothing can be verified with it.
    pub fn from_spki(spki: &[u8]) -> Result<Self, KeyError> {
        let (algorithm, parameters, key) = parts(spki).ok_or(KeyError::MalformedPublic)?;
        let parsed = match algorithm {
            RSA_OID => Self::from_pkcs1(key).filter(|_| parameters == NULL),
            EC_OID => {
                let oid = Reader(parameters).oid().ok_or(KeyError::UnsupportedCurve)?;
                if oid == P224_OID {
                    return Err(KeyError::UnsupportedType);
                }
                let curve = Curve::from_oid(oid).ok_or(KeyError::UnsupportedCurve)?;
                let is_point = key.len() == 1 + 2 * curve.coordinate_bytes() && key[0] == 4;
                is_point.then(|| Self::Ecdsa(curve, key.to_vec()))
            }
            ED25519_OID => {
                (parameters.is_empty() && key.len() == ED25519_BYTES).then(|| Self::Ed25519(key.to_vec()))
            }
            _ => return Err(KeyError::UnsupportedType),
        };
        parsed.ok_or(KeyError::MalformedPublic)
    }

    /// Parses an RSAPublicKey.
    pub fn from_pkcs1(pkcs1: &[u8]) -> Option<Self> {
        let mut numbers = Reader(pkcs1).nested(SEQUENCE)?;
        let (modulus, exponent) = (numbers.unsigned()?, numbers.unsigned()?);
        (!modulus.is_empty() && (1..=8).contains(&exponent.len())).then(|| Self::rsa(modulus, exponent))
    }

    /// Encodes the key as a SubjectPublicKeyInfo.
    pub fn to_spki(&self) -> Vec<u8> {
        sequence(&[&self.algorithm_identifier(), &der::bits(&self.to_bytes())])
    }

    /// The key without its algorithm.
    pub(super) fn to_bytes(&self) -> Vec<u8> {
        match self {
            Self::Rsa { modulus, exponent } => sequence(&[&der::unsigned(modulus), &der::unsigned(exponent)]),
            Self::Ecdsa(_, bytes) | Self::Ed25519(bytes) => bytes.clone(),
        }
    }

    pub(super) fn algorithm_identifier(&self) -> Vec<u8> {
        match self {
            Self::Rsa { .. } => sequence(&[&element(OID, RSA_OID), NULL]),
            Self::Ecdsa(curve, _) => sequence(&[&element(OID, EC_OID), &element(OID, curve.oid())]),
            Self::Ed25519(_) => sequence(&[&element(OID, ED25519_OID)]),
        }
    }

    /// Whether `signature` is this key's signature of `message`. False if the scheme is for another type of key.
    #[must_use]
    pub fn verify(&self, scheme: Scheme, message: &[u8], signature: &[u8]) -> bool {
        match (self, scheme) {
            (Self::Rsa { modulus, exponent }, _) => {
                rsa::verify(modulus, exponent, scheme, message, signature)
            }
            (Self::Ecdsa(curve, point), Scheme::EcdsaFixed(hash)) => {
                ecdsa::verify(*curve, point, hash, message, signature)
            }
            (Self::Ecdsa(curve, point), Scheme::Ecdsa(hash)) => ecdsa::to_fixed(*curve, signature)
                .is_some_and(|fixed| ecdsa::verify(*curve, point, hash, message, &fixed)),
            (Self::Ed25519(key), Scheme::Ed25519) => {
                UnparsedPublicKey::new(&ED25519, key).verify(message, signature).is_ok()
            }
            _ => false,
        }
    }

    /// Like [`Self::verify`] for a signature that does not name its scheme, which may be any that TLS allows.
    #[must_use]
    pub fn has_signed(&self, message: &[u8], signature: &[u8]) -> bool {
        let with = |hash| [Scheme::Ecdsa(hash), Scheme::RsaPkcs1(hash), Scheme::RsaPss(hash)];
        let mut schemes =
            [Hash::Sha256, Hash::Sha384, Hash::Sha512].into_iter().flat_map(with).chain([Scheme::Ed25519]);
        schemes.any(|scheme| self.verify(scheme, message, signature))
    }
}

/// The algorithm, its parameters and the key.
fn parts(spki: &[u8]) -> Option<(&[u8], &[u8], &[u8])> {
    let mut fields = Reader(spki).nested(SEQUENCE)?;
    let mut algorithm = fields.nested(SEQUENCE)?;
    let oid = algorithm.oid()?;
    Some((oid, algorithm.0, fields.bytes_of_bits()?))
}
