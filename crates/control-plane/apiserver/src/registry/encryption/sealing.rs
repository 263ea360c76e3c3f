//! Encrypts and decrypts the values of one resource with the active configuration.

use std::borrow::Cow;
use std::sync::Arc;

use isopod_component_server::traces::Span;

use super::{Encryption, EncryptionError, Transformer, is_encrypted};

/// Encrypts and decrypts the values of one resource.
#[derive(Clone, Debug)]
pub struct Sealing {
    encryption: Arc<Encryption>,
    group: String,
    plural: String,
}

impl Sealing {
    /// `None` if the resource is unencrypted and no reload can change that.
    pub fn new(encryption: &Arc<Encryption>, group: &str, plural: &str) -> Option<Sealing> {
        let is_needed = encryption.can_change() || encryption.of(group, plural).is_some();
        let (group, plural) = (group.to_owned(), plural.to_owned());
        is_needed.then(|| Sealing { encryption: Arc::clone(encryption), group, plural })
    }

    fn now(&self) -> Option<Arc<Transformer>> {
        self.encryption.of(&self.group, &self.plural)
    }

    /// Encrypts a value for storage under a store key.
    pub fn seal(&self, store_key: &str, value: Vec<u8>) -> Result<Vec<u8>, EncryptionError> {
        match self.now() {
            Some(transformer) => transformer.seal(store_key, value),
            None => Ok(value),
        }
    }

    /// Decrypts the bytes stored under a store key; `None` if they are not encrypted.
    pub fn open(&self, store_key: &str, stored: &[u8]) -> Result<Option<Vec<u8>>, EncryptionError> {
        match self.now() {
            Some(transformer) => transformer.open(store_key, stored),
            None if is_encrypted(stored) => Err(EncryptionError::NoKey),
            None => Ok(None),
        }
    }

    /// The plaintext of the bytes; `None` if they were stored with a provider or key other than the current one.
    pub fn open_current<'v>(&self, store_key: &str, stored: &'v [u8]) -> Option<Cow<'v, [u8]>> {
        match self.now() {
            Some(transformer) => transformer.open_current(store_key, stored),
            None => (!is_encrypted(stored)).then_some(Cow::Borrowed(stored)),
        }
    }

    /// Whether any provider is a KMS plugin.
    pub fn asks_plugin(&self) -> bool {
        self.now().is_some_and(|transformer| transformer.asks_plugin())
    }

    /// Whether decrypting the bytes needs a call to a KMS plugin.
    pub fn is_locked(&self, stored: &[u8]) -> bool {
        if !is_encrypted(stored) {
            return false;
        }
        let transformer = self.now();
        let plugin = transformer.as_ref().and_then(|transformer| transformer.plugin(stored));
        plugin.is_some_and(|(plugin, sealed)| plugin.is_locked(sealed))
    }

    /// Has the KMS plugin decrypt the key of the stored bytes, if necessary.
    ///
    /// # Errors
    /// If the plugin fails.
    pub async fn unlock(&self, stored: &[u8]) -> Result<(), EncryptionError> {
        if !self.is_locked(stored) {
            return Ok(());
        }
        let transformer = self.now();
        match transformer.as_ref().and_then(|transformer| transformer.plugin(stored)) {
            Some((plugin, sealed)) => {
                let span = Span::call("v2.KeyManagementService", "Decrypt");
                span.end(Box::pin(plugin.unlock(sealed)).await)
            }
            None => Ok(()),
        }
    }
}
