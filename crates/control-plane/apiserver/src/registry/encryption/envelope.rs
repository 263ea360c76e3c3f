//! The stored format of KMS-encrypted values: upstream's `EncryptedObject`, with its limits.

use std::collections::BTreeMap;

use prost::Message;
use ring::digest::{SHA256, digest};

use super::EncryptionError;
use super::ciphers::Cipher;

const KEY_ID_BYTES_MAX: usize = 1024;
const SOURCE_BYTES_MAX: usize = 1024;
const ANNOTATIONS_BYTES_MAX: usize = 32 * 1024;

/// The DEK source is an AES-GCM key.
const KEY: i32 = 0;
/// The DEK source is a seed from which each value's key is derived.
pub(super) const SEED: i32 = 1;

/// An encrypted value, with the data that the KMS plugin needs to decrypt its key.
#[derive(Clone, PartialEq, Eq, Message)]
pub(super) struct Envelope {
    #[prost(bytes = "vec", tag = "1")]
    pub(super) data: Vec<u8>,
    /// The key that the plugin used.
    #[prost(string, tag = "2")]
    pub(super) key_id: String,
    /// Key or seed, as the plugin encrypted it.
    #[prost(bytes = "vec", tag = "3")]
    pub(super) source: Vec<u8>,
    #[prost(btree_map = "string, bytes", tag = "4")]
    pub(super) annotations: BTreeMap<String, Vec<u8>>,
    #[prost(int32, tag = "5")]
    pub(super) source_type: i32,
}

/// Which key or seed is in an envelope, as a digest.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(super) struct SourceId([u8; 32]);

/// An envelope field that violates upstream's limits.
#[derive(Debug, Clone, thiserror::Error)]
pub(super) enum EnvelopeError {
    #[error("keyID is empty")]
    EmptyKeyId,
    #[error("keyID is {0} bytes, which exceeds the max size of {KEY_ID_BYTES_MAX}")]
    KeyIdTooLong(usize),
    #[error("encrypted DEK source is {0} bytes, expected 1 to {SOURCE_BYTES_MAX}")]
    SourceSize(usize),
    #[error("total size of annotations is {0}, which exceeds the max size of {ANNOTATIONS_BYTES_MAX}")]
    AnnotationsTooLarge(usize),
    #[error("unknown encryptedDEKSourceType: {0}")]
    UnknownSourceType(i32),
}

/// Validates a KMS key ID.
pub(super) fn check_key_id(id: &str) -> Result<(), EnvelopeError> {
    match id.len() {
        0 => Err(EnvelopeError::EmptyKeyId),
        length if length > KEY_ID_BYTES_MAX => Err(EnvelopeError::KeyIdTooLong(length)),
        _ => Ok(()),
    }
}

impl Envelope {
    /// Parses the stored bytes that follow the prefix.
    pub(super) fn read(bytes: &[u8]) -> Result<Envelope, EncryptionError> {
        let envelope = Envelope::decode(bytes).map_err(|_| EncryptionError::Damaged)?;
        match envelope.check() {
            Ok(()) if !envelope.data.is_empty() => Ok(envelope),
            _ => Err(EncryptionError::Damaged),
        }
    }

    /// Validates all fields except the data.
    pub(super) fn check(&self) -> Result<(), EnvelopeError> {
        check_key_id(&self.key_id)?;
        let length = self.source.len();
        if length == 0 || length > SOURCE_BYTES_MAX {
            return Err(EnvelopeError::SourceSize(length));
        }
        let size: usize = self.annotations.iter().map(|(key, value)| key.len() + value.len()).sum();
        if size > ANNOTATIONS_BYTES_MAX {
            return Err(EnvelopeError::AnnotationsTooLarge(size));
        }
        if ![KEY, SEED].contains(&self.source_type) {
            return Err(EnvelopeError::UnknownSourceType(self.source_type));
        }
        Ok(())
    }

    pub(super) fn source_id(&self) -> SourceId {
        let alone = Envelope {
            data: Vec::new(),
            key_id: self.key_id.clone(),
            source: self.source.clone(),
            annotations: self.annotations.clone(),
            source_type: self.source_type,
        };
        let mut id = [0; 32];
        id.copy_from_slice(digest(&SHA256, &alone.encode_to_vec()).as_ref());
        SourceId(id)
    }

    /// The cipher of the source, which the plugin has decrypted.
    pub(super) fn cipher(&self, source: &[u8]) -> Option<Cipher> {
        Cipher::new(if self.source_type == SEED { "seed" } else { "aesgcm" }, source)
    }
}
