//! Encrypts keys that pass through the cluster's store: AES-256-GCM, with a key derived from a secret by HKDF.

use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::hkdf::{HKDF_SHA256, Salt};
use ring::rand::{SecureRandom, SystemRandom};

use crate::error::{Context, Error};

/// A key for one purpose.
pub(crate) struct SealingKey(LessSafeKey);

impl SealingKey {
    /// Derives the key for a `purpose` and an `instance` of it.
    pub(crate) fn new(secret: &[u8], purpose: &str, instance: &str) -> Result<Self, Error> {
        let pseudo_random = Salt::new(HKDF_SHA256, purpose.as_bytes()).extract(secret);
        let info = [instance.as_bytes()];
        let expanded = pseudo_random.expand(&info, &AES_256_GCM).ok().context("failed to derive a key")?;
        Ok(SealingKey(LessSafeKey::new(UnboundKey::from(expanded))))
    }

    /// A random nonce, followed by the encrypted data.
    pub(crate) fn seal(&self, plain: &[u8]) -> Result<Vec<u8>, Error> {
        let mut nonce = [0; NONCE_LEN];
        SystemRandom::new().fill(&mut nonce).ok().context("failed to generate random bytes")?;
        let mut sealed = plain.to_vec();
        self.0
            .seal_in_place_append_tag(Nonce::assume_unique_for_key(nonce), Aad::empty(), &mut sealed)
            .ok()
            .context("failed to encrypt the cluster's keys")?;
        Ok([&nonce[..], &sealed].concat())
    }

    /// Decrypts data from [`SealingKey::seal`]; `None` if it is damaged or was encrypted with another key.
    pub(crate) fn open(&self, sealed: &[u8]) -> Option<Vec<u8>> {
        let (nonce, sealed) = sealed.split_first_chunk::<NONCE_LEN>()?;
        let mut plain = sealed.to_vec();
        let nonce = Nonce::assume_unique_for_key(*nonce);
        let length = self.0.open_in_place(nonce, Aad::empty(), &mut plain).ok()?.len();
        plain.truncate(length);
        Some(plain)
    }
}
