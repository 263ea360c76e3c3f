//! Keys that verify signatures: public keys and HMAC secrets.

use ring::hmac;
use ring::signature::{ED25519, RsaPublicKeyComponents, UnparsedPublicKey};
use rustls_pki_types::pem::{PemObject, SectionKind};
use x509_parser::error::X509Error;
use x509_parser::prelude::FromDer;
use x509_parser::public_key::PublicKey;
use x509_parser::x509::SubjectPublicKeyInfo;

use crate::algorithm::{Algorithm, Curve, Scheme};
use crate::der;
use crate::error::KeyError;

const ED25519_KEY_BYTES: usize = 32;

/// A public key or an HMAC secret. It is not `Debug`, so that a secret cannot end up in a log.
#[derive(Clone)]
pub struct VerifyingKey(pub(crate) KeyMaterial);

#[derive(Clone)]
pub(crate) enum KeyMaterial {
    /// Big-endian numbers.
    Rsa {
        modulus: Vec<u8>,
        exponent: Vec<u8>,
    },
    /// An uncompressed point: `0x04`, x, y.
    Ecdsa(Curve, Vec<u8>),
    Ed25519(Vec<u8>),
    Hmac(Box<hmac::Key>),
}

impl VerifyingKey {
    /// Loads the first section of a PEM file, which must be a `PUBLIC KEY` or a `CERTIFICATE`.
    ///
    /// # Errors
    /// The file is malformed, or the key is of an unsupported type.
    pub fn from_pem(pem: &[u8]) -> Result<VerifyingKey, KeyError> {
        match <(SectionKind, Vec<u8>)>::from_pem_slice(pem)? {
            (SectionKind::PublicKey, der) => VerifyingKey::from_spki(&der),
            (SectionKind::Certificate, der) => {
                let (_, certificate) = x509_parser::parse_x509_certificate(&der).map_err(X509Error::from)?;
                VerifyingKey::from_spki(certificate.public_key().raw)
            }
            _ => Err(KeyError::PemSection),
        }
    }

    /// Loads a DER SubjectPublicKeyInfo. The curve of an EC key is inferred from the length of its point.
    ///
    /// # Errors
    /// [`KeyError::Der`], [`KeyError::UnsupportedCurve`], [`KeyError::UnsupportedType`].
    pub fn from_spki(spki: &[u8]) -> Result<VerifyingKey, KeyError> {
        let (_, info) = SubjectPublicKeyInfo::from_der(spki).map_err(X509Error::from)?;
        let key = &*info.subject_public_key.data;
        let is_ed25519 = info.algorithm.algorithm.as_bytes() == der::OID_ED25519;
        Ok(VerifyingKey(match info.parsed()? {
            PublicKey::RSA(rsa) => KeyMaterial::Rsa {
                modulus: der::without_leading_zeros(rsa.modulus).to_vec(),
                exponent: der::without_leading_zeros(rsa.exponent).to_vec(),
            },
            PublicKey::EC(_) => {
                let curve =
                    Curve::ALL.into_iter().find(|curve| key.len() == 1 + 2 * curve.coordinate_bytes());
                KeyMaterial::Ecdsa(curve.ok_or(KeyError::UnsupportedCurve)?, key.to_vec())
            }
            _ if is_ed25519 && key.len() == ED25519_KEY_BYTES => KeyMaterial::Ed25519(key.to_vec()),
            _ => return Err(KeyError::UnsupportedType),
        }))
    }

    /// Encodes the key as a DER SubjectPublicKeyInfo. `None` for an HMAC secret.
    pub fn to_spki(&self) -> Option<Vec<u8>> {
        match &self.0 {
            KeyMaterial::Rsa { modulus, exponent } => Some(der::rsa_spki(modulus, exponent)),
            KeyMaterial::Ecdsa(curve, point) => Some(der::ec_spki(*curve, point)),
            KeyMaterial::Ed25519(key) => Some(der::ed25519_spki(key)),
            KeyMaterial::Hmac(_) => None,
        }
    }

    /// Whether the key is of the type that `algorithm` needs.
    pub fn supports(&self, algorithm: Algorithm) -> bool {
        match (&self.0, algorithm.scheme()) {
            (KeyMaterial::Rsa { .. }, Scheme::Rsa(..)) | (KeyMaterial::Ed25519(_), Scheme::Ed25519) => true,
            (KeyMaterial::Ecdsa(curve, _), Scheme::Ecdsa(required)) => *curve == required,
            (KeyMaterial::Hmac(key), Scheme::Hmac(required)) => key.algorithm() == required,
            _ => false,
        }
    }

    /// Whether `signature` is this key's signature of `message`. False if the key does not support `algorithm`.
    #[must_use]
    pub fn verify(&self, algorithm: Algorithm, message: &[u8], signature: &[u8]) -> bool {
        if !self.supports(algorithm) {
            return false;
        }
        let result = match (&self.0, algorithm.scheme()) {
            (KeyMaterial::Rsa { modulus, exponent }, Scheme::Rsa(parameters, _)) => {
                RsaPublicKeyComponents { n: modulus, e: exponent }.verify(parameters, message, signature)
            }
            (KeyMaterial::Rsa { .. }, _) => return false,
            (KeyMaterial::Ecdsa(curve, point), _) => {
                UnparsedPublicKey::new(curve.verification(), point).verify(message, signature)
            }
            (KeyMaterial::Ed25519(key), _) => {
                UnparsedPublicKey::new(&ED25519, key).verify(message, signature)
            }
            (KeyMaterial::Hmac(key), _) => hmac::verify(key, message, signature),
        };
        result.is_ok()
    }
}
