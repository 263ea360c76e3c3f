//! Fills a cache from the store, and then applies the changes that arrived meanwhile.

use std::sync::Arc;

use isopod_api::status::Status;
use isopod_kv::{RangeRequest, Store};

use super::index::Index;
use super::{Cache, Phase, Read, Snapshot};
use crate::cache::converting::PendingChanges;
use crate::cache::ordered::Ordered;
use crate::cache::reinitializing;
use crate::limits;

impl Cache {
    /// Fills the cache from the store unless that has been done. The feed must be running.
    pub async fn ensure(self: &Arc<Self>, store: &Arc<dyn Store>) -> Result<(), Status> {
        for _ in 0..limits::CACHE_RETRIES_MAX {
            if self.is_ready() {
                return Ok(());
            }
            // Boxed, or this large future would inflate that of every request that reads a cache.
            Box::pin(self.fill_in_turn(store)).await?;
        }
        if self.is_ready() { Ok(()) } else { Err(reinitializing()) }
    }

    /// Leaves the cache cold if it is reset meanwhile.
    async fn fill_in_turn(self: &Arc<Self>, store: &Arc<dyn Store>) -> Result<(), Status> {
        let turn = Arc::clone(&self.filling).lock_owned().await;
        if self.is_ready() {
            return Ok(());
        }
        {
            let mut state = self.state.lock();
            if let Phase::Closed = state.phase {
                // A retry finds the resource that replaced this one, if any.
                return Err(Status::service_unavailable("the resource is being replaced").retry_after(1));
            }
            state.phase = Phase::Filling(PendingChanges::default());
        }
        // In a task of its own, or clients that time out sooner than a large cache fills would start it over for ever.
        let (cache, store) = (Arc::clone(self), Arc::clone(store));
        let filling = tokio::spawn(async move {
            let _turn = turn;
            cache.fill(&*store).await.inspect_err(|_| cache.state.lock().reset())
        });
        filling.await.map_err(|error| Status::internal(error.to_string()))?
    }

    async fn fill(self: &Arc<Self>, store: &dyn Store) -> Result<(), Status> {
        let failed = |e| Status::service_unavailable(format!("reading {}: {e}", self.spec.resource));
        let Snapshot { objects, undecodable, revision, index } = self.read_store(store, 0, &failed).await?;
        let mut state = self.state.lock();
        let Phase::Filling(waiting) = &mut state.phase else {
            // The feed restarted in the meantime, so the data that was read may miss changes.
            return Ok(());
        };
        let mut waiting = std::mem::take(waiting);
        state.phase = Phase::Ready;
        state.objects = objects;
        state.index = index;
        state.undecodable = undecodable;
        state.revision = revision;
        state.filled_at = revision;
        state.ring_start = revision;
        while let Some(raw) = waiting.pop() {
            if raw.revision > revision {
                match self.read(&raw) {
                    Read::Ready(entry) if state.unconverted.is_empty() => {
                        state.apply(&self.spec, &raw.key, raw.revision, entry, None);
                    }
                    _ => self.wait_for_webhook(&mut state, raw),
                }
            }
        }
        Ok(())
    }

    /// Reads all objects from the store at a revision; 0 means the latest. `failed` maps store errors.
    pub async fn read_store(
        &self,
        store: &dyn Store,
        revision: i64,
        failed: &(dyn Fn(isopod_kv::Error) -> Status + Sync),
    ) -> Result<Snapshot, Status> {
        let mut request = RangeRequest::prefix(self.spec.prefix.clone());
        request.revision = revision;
        request.limit = limits::STORE_PAGE_MAX;
        let (mut entries, mut undecodable) = (Vec::new(), Vec::new());
        loop {
            let page = store.range(request.clone()).await.map_err(failed)?;
            if request.revision == 0 {
                request.revision = page.header.as_ref().map_or(0, |h| h.revision);
            }
            for decoded in self.entries_of(&page.kvs).await? {
                match decoded {
                    Ok(entry) => entries.extend(entry.map(Arc::new)),
                    Err(object) => undecodable.push(object),
                }
            }
            match page.kvs.last() {
                Some(last) if page.more => request.key = isopod_kv::keys::successor(&last.key),
                _ => break,
            }
        }
        let objects = Ordered::from_sorted(entries);
        Ok(Snapshot {
            index: isopod_files::blocking::pass(objects.len(), || {
                Index::new(self.spec.index, &self.spec.form, &objects)
            }),
            objects,
            undecodable: Ordered::from_sorted(undecodable),
            revision: request.revision,
        })
    }
}
