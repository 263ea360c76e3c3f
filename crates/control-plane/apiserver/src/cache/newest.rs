//! Batches concurrent requests for the store's current revision.
//!
//! This request is the only cost of a consistent read from the cache. A caller that arrives while requests are in
//! flight may have seen a write that they miss, so it shares the next one.

use std::sync::Arc;

use futures::FutureExt as _;
use futures::future::{BoxFuture, Shared};
use isopod_kv::{Error, RangeRequest, Store};
use parking_lot::Mutex;
use tokio::sync::Semaphore;

/// Maximum concurrent fetches. With only one, a caller that just missed it would wait almost two round trips.
const FETCHES_MAX: usize = 2;

/// A fetch that several callers share.
type SharedFetch = Shared<BoxFuture<'static, Result<i64, Error>>>;

/// Fetches the store's current revision, batching concurrent callers.
pub(super) struct RevisionFetcher(Arc<Inner>);

struct Inner {
    store: Arc<dyn Store>,
    request: RangeRequest,
    /// The fetch that has not been sent yet.
    next: Mutex<Option<SharedFetch>>,
    turns: Semaphore,
}

impl RevisionFetcher {
    /// `key` is any key that the server may read.
    pub(super) fn new(store: Arc<dyn Store>, key: String) -> RevisionFetcher {
        let request = RangeRequest { count_only: true, ..RangeRequest::key(key) };
        let turns = Semaphore::new(FETCHES_MAX);
        RevisionFetcher(Arc::new(Inner { store, request, next: Mutex::default(), turns }))
    }

    /// Returns a revision that includes every write acknowledged before this call.
    pub(super) async fn fetch_revision(&self) -> Result<i64, Error> {
        let question = || fetch_revision(Arc::clone(&self.0)).boxed().shared();
        let next = self.0.next.lock().get_or_insert_with(question).clone();
        next.await
    }
}

async fn fetch_revision(inner: Arc<Inner>) -> Result<i64, Error> {
    let _turn = inner.turns.acquire().await;
    // Later callers must not join this fetch.
    inner.next.lock().take();
    let response = inner.store.range(inner.request.clone()).await?;
    Ok(response.header.map_or(0, |header| header.revision))
}
