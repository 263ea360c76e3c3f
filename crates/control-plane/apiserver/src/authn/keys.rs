//! Keys that sign and verify service account tokens: ECDSA P-256 (ES256), P-384 (ES384) and P-521 (ES512), and RSA (RS256).

use std::collections::HashSet;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use isopod_api::{Value, json};
use isopod_pki::jwt::Algorithm;
use isopod_pki::key::{self, PrivateKey};
use isopod_pki::pem;
use parking_lot::Mutex;
use sha2::{Digest, Sha256};

/// Each type of key has one of these.
pub(super) const ALGORITHMS: [Algorithm; 4] =
    [Algorithm::Es256, Algorithm::Es384, Algorithm::Es512, Algorithm::Rs256];

/// The size of the cache of verified signatures, which is cleared when full.
const CACHE_ENTRIES_MAX: usize = 4096;

/// A service account key that cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum KeyError {
    /// The PEM text has no section.
    #[error("service account key: no public key in the PEM text")]
    NoPublicKey,
    /// The public key is malformed or on an unsupported curve.
    #[error("service account key: public key cannot be parsed")]
    InvalidPublicKey(#[source] isopod_pki::jwt::KeyError),
    /// The private key is missing or invalid.
    #[error("service account key: private key cannot be used: {0}")]
    InvalidPrivateKey(key::KeyError),
    /// The public key is of another type.
    #[error("service account key: neither an elliptic curve nor an RSA key")]
    UnsupportedType,
    /// A token could not be signed.
    #[error("service account key: {0}")]
    Sign(isopod_pki::jwt::SignError),
    /// The external signer did not sign a token.
    #[error("external token signer: {0}")]
    External(Box<dyn std::error::Error + Send + Sync>),
    /// A token that never expires needs a key file.
    #[error("an external token signer signs no legacy tokens")]
    NoKeyFile,
}

/// A public key with its key ID and its only algorithm.
#[derive(Clone)]
pub(super) struct VerifyingKey {
    pub(super) id: String,
    pub(super) algorithm: Algorithm,
    /// Whether OIDC discovery lists it.
    pub(super) is_published: bool,
    key: isopod_pki::jwt::VerifyingKey,
    jwk: Value,
}

impl PartialEq for VerifyingKey {
    fn eq(&self, other: &Self) -> bool {
        self.jwk == other.jwk && self.is_published == other.is_published
    }
}

/// The keys that verify tokens.
pub(super) struct KeySet {
    keys: Vec<VerifyingKey>,
    /// Digests of tokens that one of these keys has signed, until they expire. Bound objects are still checked on every
    /// use.
    verified: Mutex<HashSet<[u8; 32]>>,
}

impl KeySet {
    pub(super) fn new(keys: Vec<VerifyingKey>) -> Self {
        Self { keys, verified: Mutex::default() }
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &VerifyingKey> {
        self.keys.iter()
    }

    /// Whether one of the keys signed the token, which is cached if so.
    pub(super) fn verifies(&self, token: &str) -> bool {
        let digest: [u8; 32] = Sha256::digest(token).into();
        if self.verified.lock().contains(&digest) {
            return true;
        }
        if !isopod_pki::jwt::Jws::parse(token).is_ok_and(|jws| self.iter().any(|key| key.verifies(&jws))) {
            return false;
        }
        let mut verified = self.verified.lock();
        if verified.len() >= CACHE_ENTRIES_MAX {
            verified.clear();
        }
        verified.insert(digest);
        true
    }

    /// Removes an expired token from the cache.
    pub(super) fn forget(&self, token: &str) {
        let digest: [u8; 32] = Sha256::digest(token).into();
        self.verified.lock().remove(&digest);
    }
}

/// A private key with its public key.
pub(super) struct SigningKey {
    pub(super) public: VerifyingKey,
    private: isopod_pki::jwt::SigningKey,
}

impl VerifyingKey {
    /// Loads the keys and certificates of a PEM text. It must have one that can be used; others are skipped.
    pub(super) fn all_from_pem(text: &str) -> Result<Vec<Self>, KeyError> {
        let (mut keys, mut failure) = (Vec::new(), KeyError::NoPublicKey);
        for block in pem::blocks(text.as_bytes()).iter().filter(|block| block.label != "EC PARAMETERS") {
            match Self::from_block(block) {
                Ok(key) => keys.push(key),
                Err(error) => {
                    tracing::warn!(%error, "failed to load a section of a service account key file");
                    failure = error;
                }
            }
        }
        if keys.is_empty() { Err(failure) } else { Ok(keys) }
    }

    fn from_block(block: &pem::Block) -> Result<Self, KeyError> {
        if block.label.ends_with("PRIVATE KEY") {
            let private = PrivateKey::from_der(&block.der).map_err(KeyError::InvalidPrivateKey)?;
            return Self::new(private.public().clone().into());
        }
        Self::new(isopod_pki::jwt::VerifyingKey::from_block(block).map_err(KeyError::InvalidPublicKey)?)
    }

    /// Loads a DER SubjectPublicKeyInfo, whose ID an external signer has chosen.
    pub(super) fn from_spki(id: &str, spki: &[u8], is_published: bool) -> Result<Self, KeyError> {
        let mut key =
            Self::new(isopod_pki::jwt::VerifyingKey::from_spki(spki).map_err(KeyError::InvalidPublicKey)?)?;
        key.jwk["kid"] = json!(id);
        Ok(Self { id: id.to_owned(), is_published, ..key })
    }

    fn new(key: isopod_pki::jwt::VerifyingKey) -> Result<Self, KeyError> {
        let spki = key.to_spki().ok_or(KeyError::UnsupportedType)?;
        let algorithm = ALGORITHMS.into_iter().find(|a| key.supports(*a)).ok_or(KeyError::UnsupportedType)?;
        // As upstream, the key ID is the digest of the SubjectPublicKeyInfo.
        let id = URL_SAFE_NO_PAD.encode(Sha256::digest(spki));
        let mut jwk = json!({});
        for (name, value) in key.jwk_members() {
            jwk[name] = json!(value);
        }
        jwk["use"] = json!("sig");
        jwk["alg"] = json!(algorithm.name());
        jwk["kid"] = json!(id);
        Ok(Self { id, algorithm, is_published: true, key, jwk })
    }

    pub(super) fn verifies(&self, token: &isopod_pki::jwt::Jws<'_>) -> bool {
        token.matches_key_id(&self.id) && token.verify(&self.key, self.algorithm)
    }

    pub(super) fn jwk(&self) -> &Value {
        &self.jwk
    }
}

impl SigningKey {
    /// Loads a PEM private key: PKCS#8, SEC1 or PKCS#1.
    pub(super) fn from_pem(pem: &str) -> Result<Self, KeyError> {
        let key = PrivateKey::from_pem(pem.as_bytes()).map_err(KeyError::InvalidPrivateKey)?;
        let public = VerifyingKey::new(key.public().clone().into())?;
        let private = isopod_pki::jwt::SigningKey::from_key(public.algorithm, key);
        Ok(Self { public, private: private.map_err(|_| KeyError::UnsupportedType)? })
    }

    pub(super) fn sign(&self, header: &str, claims: &str) -> Result<String, KeyError> {
        isopod_pki::jwt::sign(&self.private, header, claims).map_err(KeyError::Sign)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_key_of_a_file_is_loaded() {
        let pairs = [(); 3].map(|()| rcgen::KeyPair::generate().unwrap());
        let file = [pairs[0].public_key_pem(), pairs[1].public_key_pem(), pairs[2].serialize_pem()].concat();
        let loaded: Vec<String> =
            VerifyingKey::all_from_pem(&file).unwrap().into_iter().map(|k| k.id).collect();
        assert_eq!(loaded, pairs.map(|pair| SigningKey::from_pem(&pair.serialize_pem()).unwrap().public.id));
        assert!(VerifyingKey::all_from_pem("no key").is_err());
    }

    #[test]
    fn sec1_keys_sign_on_both_curves_and_certificates_verify() {
        // The length of the PKCS#8 header that precedes the SEC1 structure.
        for (curve, header, name) in
            [(&rcgen::PKCS_ECDSA_P256_SHA256, 29, "ES256"), (&rcgen::PKCS_ECDSA_P384_SHA384, 27, "ES384")]
        {
            let pair = rcgen::KeyPair::generate_for(curve).unwrap();
            let sec1 = base64::engine::general_purpose::STANDARD.encode(&pair.serialize_der()[header..]);
            let pem = format!("-----BEGIN EC PRIVATE KEY-----\n{sec1}\n-----END EC PRIVATE KEY-----\n");
            let token =
                SigningKey::from_pem(&pem).unwrap().sign(&json!({"alg": name}).to_string(), "{}").unwrap();
            let certificate = rcgen::CertificateParams::default().self_signed(&pair).unwrap();
            let keys = VerifyingKey::all_from_pem(&certificate.pem()).unwrap();
            assert!(keys[0].verifies(&isopod_pki::jwt::Jws::parse(&token).unwrap()), "{name}");
        }
    }
}
