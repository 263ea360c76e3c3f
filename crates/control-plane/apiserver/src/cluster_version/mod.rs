//! The Kubernetes release of a cluster of `isopod server`s, which is a key in its store.
//!
//! It is no API object, because a server must know the release before it can decode one. Being in the store, it is part
//! of every snapshot, backup and saved cluster. A cluster without the key is [`ClusterVersion::UNRECORDED`].

pub(crate) mod change;

use futures::future::BoxFuture;
use isopod_api::release::Release;
use isopod_api::release::cluster::{ClusterVersion, Mismatch};
use isopod_kv::{Compare, PutRequest, RangeRequest, Store, TxnRequest};

/// Why the release of a cluster is not known, or cannot be served.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The store does not answer.
    #[error("failed to read or write the cluster's Kubernetes version: {0}")]
    Store(#[from] isopod_kv::Error),
    /// The key holds something else.
    #[error("the cluster's Kubernetes version has an unsupported format: {0}")]
    Format(#[from] serde_json::Error),
    /// The binary or the flag does not fit.
    #[error(transparent)]
    Mismatch(#[from] Mismatch),
}

/// The key in a store.
struct Record<'s> {
    store: &'s dyn Store,
    key: String,
}

impl<'s> Record<'s> {
    fn new(store: &'s dyn Store, prefix: &str) -> Record<'s> {
        Record { store, key: format!("/{prefix}/isopod/kubernetes-version") }
    }

    /// The value, and its revision: 0 if the key is absent.
    async fn read(&self) -> Result<(ClusterVersion, i64), Error> {
        Ok(match self.store.range(RangeRequest::key(self.key.clone())).await?.kvs.first() {
            Some(found) => (serde_json::from_slice(&found.value)?, found.mod_revision),
            None => (ClusterVersion::UNRECORDED, 0),
        })
    }

    /// Replaces the value of a revision. Another server may have been first, so the caller reads it again.
    async fn replace(&self, revision: i64, version: ClusterVersion) -> Result<(), Error> {
        let put = PutRequest::new(self.key.clone(), serde_json::to_vec(&version)?);
        let is_unchanged = Compare::mod_revision_is(self.key.clone(), revision);
        self.store.txn(TxnRequest::new(vec![is_unchanged], vec![put.into()], Vec::new())).await?;
        Ok(())
    }
}

async fn count(store: &dyn Store, prefix: String) -> Result<u64, isopod_kv::Error> {
    let found = store.range(RangeRequest { count_only: true, ..RangeRequest::prefix(prefix) }).await?;
    Ok(found.count.unsigned_abs())
}

/// The cluster's release. An empty store gets the one of `--kubernetes-version`, and any other is checked against it.
pub fn load<'a>(
    store: &'a dyn Store,
    prefix: &'a str,
    asked: Option<Release>,
) -> BoxFuture<'a, Result<ClusterVersion, Error>> {
    Box::pin(async move {
        let (record, new) = (Record::new(store, prefix), ClusterVersion::new(asked));
        let (mut stored, revision) = record.read().await?;
        if revision == 0 && new != stored {
            if count(store, format!("/{prefix}/")).await? == 0 {
                record.replace(revision, new).await?;
            }
            // What made the store not empty may be another server's record.
            stored = record.read().await?.0;
        }
        Ok(stored.check(asked)?)
    })
}
