//! Stored objects that cannot be decrypted or decoded.
//!
//! Such an object never counts as absent, since clients delete or re-create what a list leaves out. As in upstream, a get
//! of it fails, and so does a list or a watch with initial events that could include it. Other namespaces and other
//! objects by name are served.
//!
//! Unlike upstream, deleting such an object needs no feature gate, so that recovery needs no restart.

use std::sync::Arc;

use bytes::Bytes;
use isopod_api::status::Status;
use isopod_api::stored;

use super::ordered::Keyed;
use super::{Cache, Entry, Filter, Snapshot};
use crate::registry::encryption::EncryptionError;

/// A value in the store is not an object that can be served.
#[derive(Debug, thiserror::Error)]
#[error("failed to decode {store_key}: {cause}")]
pub struct DecodeError {
    /// Its key in the store.
    pub store_key: String,
    /// The step that failed.
    pub cause: Cause,
}

/// The step at which reading a stored value failed.
#[derive(Debug, thiserror::Error)]
pub enum Cause {
    /// Decryption.
    #[error(transparent)]
    Decrypt(#[from] EncryptionError),
    /// Decoding, or conversion from the stored version.
    #[error(transparent)]
    Decode(#[from] stored::Error),
    /// Applying the CRD of a custom resource.
    #[error("{}", .0.message)]
    Crd(Box<Status>),
}

/// An object that cannot be decoded, as a cache keeps it.
#[derive(Debug)]
pub struct Undecodable {
    key: Box<str>,
    value: Bytes,
    error: DecodeError,
}

impl Undecodable {
    pub(super) fn new(key: &str, value: Bytes, error: DecodeError) -> Undecodable {
        Undecodable { key: key.into(), value, error }
    }
}

impl Keyed for Undecodable {
    fn key(&self) -> &str {
        &self.key
    }
}

fn fail_for(found: Option<&Arc<Undecodable>>) -> Result<(), Status> {
    found.map_or(Ok(()), |object| Err(Status::internal(&object.error)))
}

impl Snapshot {
    /// One object; an error if it exists and cannot be decoded.
    pub fn get(&self, key: &str) -> Result<Option<&Arc<Entry>>, Status> {
        fail_for(self.undecodable.get(key))?;
        Ok(self.objects.get(key))
    }

    /// All objects whose keys have a prefix; an error if one of them cannot be decoded.
    pub fn list<'s>(&'s self, prefix: &'s str) -> Result<impl Iterator<Item = &'s Arc<Entry>> + 's, Status> {
        fail_for(self.undecodable.with_prefix(prefix).next())?;
        Ok(self.objects.with_prefix(prefix))
    }

    /// Fails if an object that cannot be decoded might match a filter. Its namespace and name are all that is known of it.
    pub fn check_complete(&self, filter: &Filter, namespaced: bool) -> Result<(), Status> {
        if self.undecodable.is_empty() {
            return Ok(());
        }
        match filter.exact_key(namespaced) {
            Some(key) => self.get(&key).map(drop),
            None => self.list(&filter.key_prefix()).map(drop),
        }
    }
}

impl Cache {
    /// Whether a reload of the encryption configuration has brought the key of an object that a snapshot lacks.
    pub fn can_decrypt_more_of(&self, snapshot: &Snapshot) -> bool {
        let Some(sealing) = &self.spec.sealing else { return false };
        snapshot.undecodable.with_prefix("").any(|object| {
            matches!(object.error.cause, Cause::Decrypt(_))
                && sealing.open(&object.error.store_key, &object.value).is_ok()
        })
    }
}
