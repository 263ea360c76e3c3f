//! Keys that verify signatures: public keys and HMAC secrets.

use crate::key::{self, PublicKey};
use crate::pem;
use crate::x509::{Certificate, X509Error};
use ring::hmac;

use crate::jwt::algorithm::{Algorithm, Family};
use crate::jwt::error::KeyError;

/// A public key or an HMAC secret. It is not `Debug`, so that a secret cannot end up in a log.
#[derive(Clone)]
pub struct VerifyingKey(pub(crate) KeyMaterial);

#[derive(Clone)]
pub(crate) enum KeyMaterial {
    Public(PublicKey),
    Hmac(Box<hmac::Key>),
}

impl From<PublicKey> for VerifyingKey {
    fn from(key: PublicKey) -> Self {
        VerifyingKey(KeyMaterial::Public(key))
    }
}

impl VerifyingKey {
    /// Loads the first section of a PEM file, which must be a public key or a certificate.
    ///
    /// # Errors
    /// The file is malformed, or the key is of an unsupported type.
    pub fn from_pem(text: &[u8]) -> Result<VerifyingKey, KeyError> {
        let blocks = pem::blocks(text);
        VerifyingKey::from_block(blocks.first().ok_or(KeyError::Pem)?)
    }

    /// Like [`Self::from_pem`], for one section.
    ///
    /// # Errors
    /// It is malformed, or the key is of an unsupported type.
    pub fn from_block(block: &pem::Block) -> Result<VerifyingKey, KeyError> {
        if block.label == pem::CERTIFICATE {
            let key = Certificate::parse(&block.der)?.public_key;
            return key.map(VerifyingKey::from).ok_or(KeyError::UnsupportedType);
        }
        if !block.label.ends_with("PUBLIC KEY") {
            return Err(KeyError::PemSection);
        }
        match PublicKey::from_pkcs1(&block.der) {
            Some(key) => Ok(key.into()),
            None => VerifyingKey::from_spki(&block.der),
        }
    }

    /// Loads a DER SubjectPublicKeyInfo.
    ///
    /// # Errors
    /// [`KeyError::Der`], [`KeyError::UnsupportedCurve`], [`KeyError::UnsupportedType`].
    pub fn from_spki(spki: &[u8]) -> Result<VerifyingKey, KeyError> {
        PublicKey::from_spki(spki).map(VerifyingKey::from).map_err(|error| match error {
            key::KeyError::UnsupportedCurve => KeyError::UnsupportedCurve,
            key::KeyError::UnsupportedType => KeyError::UnsupportedType,
            error => KeyError::Der(X509Error::Key(error)),
        })
    }

    /// Encodes the key as a DER SubjectPublicKeyInfo. `None` for an HMAC secret.
    pub fn to_spki(&self) -> Option<Vec<u8>> {
        match &self.0 {
            KeyMaterial::Public(key) => Some(key.to_spki()),
            KeyMaterial::Hmac(_) => None,
        }
    }

    /// Whether the key is of the type that `algorithm` needs.
    pub fn supports(&self, algorithm: Algorithm) -> bool {
        match (&self.0, algorithm.family()) {
            (KeyMaterial::Public(PublicKey::Rsa { .. }), Family::Rsa(_))
            | (KeyMaterial::Public(PublicKey::Ed25519(_)), Family::Ed25519) => true,
            (KeyMaterial::Public(PublicKey::Ecdsa(curve, _)), Family::Ecdsa(required)) => *curve == required,
            (KeyMaterial::Hmac(key), Family::Hmac(required)) => key.algorithm() == required,
            _ => false,
        }
    }

    /// Whether `signature` is this key's signature of `message`. False if the key does not support `algorithm`.
    #[must_use]
    pub fn verify(&self, algorithm: Algorithm, message: &[u8], signature: &[u8]) -> bool {
        if !self.supports(algorithm) {
            return false;
        }
        match &self.0 {
            KeyMaterial::Public(key) => {
                algorithm.scheme().is_some_and(|scheme| key.verify(scheme, message, signature))
            }
            KeyMaterial::Hmac(key) => hmac::verify(key, message, signature).is_ok(),
        }
    }
}
