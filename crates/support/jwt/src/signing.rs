//! Keys that sign: private keys and HMAC secrets, each bound to one algorithm.

use ring::hmac;
use ring::rand::SystemRandom;
use ring::signature::{
    EcdsaKeyPair, Ed25519KeyPair, KeyPair, RsaEncoding, RsaKeyPair, RsaPublicKeyComponents,
};
use rustls_pki_types::PrivateKeyDer;
use rustls_pki_types::pem::PemObject;

use crate::algorithm::{Algorithm, Curve, Scheme};
use crate::der;
use crate::error::{KeyError, SignError};
use crate::verifying::{KeyMaterial, VerifyingKey};

/// A private key or an HMAC secret, for one algorithm.
pub struct SigningKey {
    signer: Signer,
    verifying: VerifyingKey,
}

enum Signer {
    Rsa(Box<RsaKeyPair>, &'static dyn RsaEncoding),
    Ecdsa(Curve, Box<EcdsaKeyPair>),
    Ed25519(Box<Ed25519KeyPair>),
    Hmac(Box<hmac::Key>),
}

impl SigningKey {
    /// Loads the first private key of a PEM file. See [`SigningKey::from_der`] for the formats.
    ///
    /// # Errors
    /// The file has no private key, or the key does not fit the algorithm.
    pub fn from_pem(algorithm: Algorithm, pem: &[u8]) -> Result<SigningKey, KeyError> {
        SigningKey::from_der(algorithm, &PrivateKeyDer::from_pem_slice(pem)?)
    }

    /// Loads a PKCS#8 key, a PKCS#1 RSA key or a SEC1 EC key.
    ///
    /// # Errors
    /// [`KeyError::WrongAlgorithm`], [`KeyError::Rejected`].
    pub fn from_der(algorithm: Algorithm, key: &PrivateKeyDer<'_>) -> Result<SigningKey, KeyError> {
        let bytes = key.secret_der();
        let ecdsa = |curve: Curve, pkcs8: &[u8]| {
            let pair = EcdsaKeyPair::from_pkcs8(curve.signing(), pkcs8, &SystemRandom::new());
            pair.map(|pair| Signer::Ecdsa(curve, Box::new(pair)))
        };
        let signer = match (algorithm.scheme(), key) {
            (Scheme::Rsa(_, padding), PrivateKeyDer::Pkcs1(_)) => {
                RsaKeyPair::from_der(bytes).map(|pair| Signer::Rsa(Box::new(pair), padding))
            }
            (Scheme::Rsa(_, padding), PrivateKeyDer::Pkcs8(_)) => {
                RsaKeyPair::from_pkcs8(bytes).map(|pair| Signer::Rsa(Box::new(pair), padding))
            }
            (Scheme::Ecdsa(curve), PrivateKeyDer::Pkcs8(_)) => ecdsa(curve, bytes),
            (Scheme::Ecdsa(curve), PrivateKeyDer::Sec1(_)) => {
                ecdsa(curve, &der::pkcs8_from_sec1(curve, bytes))
            }
            // OpenSSL omits the public key, so there may be nothing to check the private key against.
            (Scheme::Ed25519, PrivateKeyDer::Pkcs8(_)) => {
                Ed25519KeyPair::from_pkcs8_maybe_unchecked(bytes).map(|pair| Signer::Ed25519(Box::new(pair)))
            }
            _ => return Err(KeyError::WrongAlgorithm(algorithm)),
        };
        signer.map(SigningKey::new).map_err(KeyError::Rejected)
    }

    /// Uses `secret` as an HMAC key.
    ///
    /// # Errors
    /// [`KeyError::WrongAlgorithm`] if the algorithm is not an HMAC.
    pub fn from_secret(algorithm: Algorithm, secret: &[u8]) -> Result<SigningKey, KeyError> {
        let Scheme::Hmac(hash) = algorithm.scheme() else { return Err(KeyError::WrongAlgorithm(algorithm)) };
        Ok(SigningKey::new(Signer::Hmac(Box::new(hmac::Key::new(hash, secret)))))
    }

    fn new(signer: Signer) -> SigningKey {
        let material = match &signer {
            Signer::Rsa(pair, _) => {
                let RsaPublicKeyComponents { n, e } = RsaPublicKeyComponents::<Vec<u8>>::from(pair.public());
                KeyMaterial::Rsa { modulus: n, exponent: e }
            }
            Signer::Ecdsa(curve, pair) => KeyMaterial::Ecdsa(*curve, pair.public_key().as_ref().to_vec()),
            Signer::Ed25519(pair) => KeyMaterial::Ed25519(pair.public_key().as_ref().to_vec()),
            Signer::Hmac(key) => KeyMaterial::Hmac(key.clone()),
        };
        SigningKey { signer, verifying: VerifyingKey(material) }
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
        let random = SystemRandom::new();
        Ok(match &self.signer {
            Signer::Rsa(pair, padding) => {
                let mut signature = vec![0; pair.public().modulus_len()];
                pair.sign(*padding, &random, message, &mut signature).map_err(|_| SignError)?;
                signature
            }
            Signer::Ecdsa(_, pair) => pair.sign(&random, message).map_err(|_| SignError)?.as_ref().to_vec(),
            Signer::Ed25519(pair) => pair.sign(message).as_ref().to_vec(),
            Signer::Hmac(key) => hmac::sign(key, message).as_ref().to_vec(),
        })
    }
}
