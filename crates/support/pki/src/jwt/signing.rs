//! Keys that sign: private keys and HMAC secrets, each bound to one algorithm.

use crate::key::{PrivateKey, Scheme};
use ring::hmac;

use crate::jwt::algorithm::{Algorithm, Family};
use crate::jwt::error::{KeyError, SignError};
use crate::jwt::verifying::{KeyMaterial, VerifyingKey};

/// A private key or an HMAC secret, for one algorithm.
pub struct SigningKey {
    signer: Signer,
    verifying: VerifyingKey,
}

enum Signer {
    Pair(Box<PrivateKey>, Scheme),
    Hmac(Box<hmac::Key>),
}

impl SigningKey {
    /// Loads the first private key of a PEM file, in PKCS#1, PKCS#8 or SEC1.
    ///
    /// # Errors
    /// The file has no private key, or the key does not fit the algorithm.
    pub fn from_pem(algorithm: Algorithm, pem: &[u8]) -> Result<SigningKey, KeyError> {
        SigningKey::from_key(algorithm, PrivateKey::from_pem(pem).map_err(KeyError::Rejected)?)
    }

    /// Signs with a key that is loaded.
    ///
    /// # Errors
    /// [`KeyError::WrongAlgorithm`].
    pub fn from_key(algorithm: Algorithm, key: PrivateKey) -> Result<SigningKey, KeyError> {
        let verifying = VerifyingKey::from(key.public().clone());
        let scheme = algorithm.scheme().filter(|_| verifying.supports(algorithm));
        let signer = Signer::Pair(Box::new(key), scheme.ok_or(KeyError::WrongAlgorithm(algorithm))?);
        Ok(SigningKey { signer, verifying })
    }

    /// Uses `secret` as an HMAC key.
    ///
    /// # Errors
    /// [`KeyError::WrongAlgorithm`] if the algorithm is not an HMAC.
    pub fn from_secret(algorithm: Algorithm, secret: &[u8]) -> Result<SigningKey, KeyError> {
        let Family::Hmac(hash) = algorithm.family() else { return Err(KeyError::WrongAlgorithm(algorithm)) };
        let key = Box::new(hmac::Key::new(hash, secret));
        Ok(SigningKey { signer: Signer::Hmac(key.clone()), verifying: VerifyingKey(KeyMaterial::Hmac(key)) })
    }

    /// The key that verifies this key's signatures.
    pub fn verifying_key(&self) -> &VerifyingKey {
        &self.verifying
    }

    /// Returns the signature of `message` in the JWS encoding.
    ///
    /// # Errors
    /// See [`SignError`].
    pub fn sign(&self, message: &[u8]) -> Result<Vec<u8>, SignError> {
        match &self.signer {
            Signer::Pair(key, scheme) => key.sign(*scheme, message).map_err(|_| SignError),
            Signer::Hmac(key) => Ok(hmac::sign(key, message).as_ref().to_vec()),
        }
    }
}
