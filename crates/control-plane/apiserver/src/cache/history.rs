//! Backfills events from before the cache was initialized, using the store's history.
//!
//! After a restart the cache has objects but no events, so all resuming clients would have to relist at once. The store
//! still has the uncompacted events: the first client that needs them triggers a read, and the others find them in the
//! ring buffer.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use isopod_kv::{Error, KeyValue, Store, WatchCreateRequest, event};

use super::entry::{Entry, Event};
use super::ordered::Keyed as _;
use super::resource::Cache;
use crate::limits;

/// The silence after which progress is requested again, since etcd ignores the request while a watch is catching up.
const PROGRESS_RETRY: Duration = Duration::from_millis(20);

/// Historical events of one resource, to be prepended to the ring.
#[derive(Default)]
struct EventLog {
    events: Vec<Event>,
    bytes: usize,
    /// The newest state seen of each object: mostly the next event's "before".
    newest: HashMap<String, Arc<Entry>>,
}

impl Cache {
    /// Reloads the events after `after` into the ring. Returns false, and the client must relist, if they are
    /// compacted, exceed the ring, take too long to read, or need a conversion webhook.
    pub async fn recall(&self, store: &dyn Store, after: i64) -> bool {
        if self.spec.form.asks_webhook() || self.is_forgotten(after) {
            return false;
        }
        let _turn = self.filling().await;
        let Some(until) = self.ring_start() else { return false };
        if after >= until {
            return true;
        }
        if self.is_forgotten(after) {
            return false;
        }
        let read = tokio::time::timeout(limits::CACHE_WAIT_MAX, self.read_past(store, after, until)).await;
        match read {
            Ok(Ok(Some(past))) => self.prepend(after, until, past.events),
            Ok(Ok(None) | Err(Error::Compacted)) => {
                self.note_forgotten(after);
                false
            }
            Ok(Err(error)) => {
                tracing::warn!(%error, resource = self.spec.resource, "failed to read event history from the store");
                false
            }
            Err(_) => {
                // Otherwise each of the clients that wait for their turn would take as long.
                self.note_forgotten(until - 1);
                false
            }
        }
    }

    /// Extends the ring by this many revisions into the past, if it can.
    pub async fn preload_history(&self, store: &dyn Store, revisions: i64) {
        if let Some(start) = self.ring_start() {
            self.recall(store, (start - revisions).max(1)).await;
        }
    }

    /// All events in `(after, until]`; `None` if they are too many, if one cannot be decoded, or if the store cannot
    /// say where they end.
    async fn read_past(&self, store: &dyn Store, after: i64, until: i64) -> Result<Option<EventLog>, Error> {
        if !store.status().await?.orders_progress() {
            return Ok(None);
        }
        let mut request = WatchCreateRequest::prefix(self.spec.prefix.clone(), after + 1);
        request.prev_kv = true;
        let mut responses = store.watch(request).await?;
        // The progress notification follows all earlier events, and so marks the end.
        responses.request_progress();
        let mut past = EventLog::default();
        loop {
            let Ok(response) = tokio::time::timeout(PROGRESS_RETRY, responses.next()).await else {
                responses.request_progress();
                continue;
            };
            let response = response.ok_or(Error::WatchCanceled)??;
            let reached = response.events.is_empty() && response.header.is_some_and(|h| h.revision >= until);
            for event in response.events {
                let Some(kv) = event.kv else { continue };
                if kv.mod_revision > until {
                    return Ok(Some(past));
                }
                let deleted = event.r#type == event::EventType::Delete as i32;
                for kv in std::iter::once(&kv).chain(&event.prev_kv) {
                    if self.spec.unlock(&kv.value).await.is_err() {
                        return Ok(None);
                    }
                }
                if self.take_past(&mut past, &kv, event.prev_kv.as_ref(), deleted).is_none() {
                    return Ok(None);
                }
                // Check per event: one response may hold a thousand objects of the maximum size.
                if past.events.len() > limits::EVENT_RING_MAX || past.bytes > limits::EVENT_RING_BYTES_MAX {
                    return Ok(None);
                }
                // A ring that drops events meanwhile has no room for older ones.
                if self.ring_start() != Some(until) {
                    return Ok(None);
                }
            }
            if reached {
                return Ok(Some(past));
            }
        }
    }

    /// Adds one event; `None` if a state of its object cannot be decoded.
    fn take_past(
        &self,
        past: &mut EventLog,
        kv: &KeyValue,
        before: Option<&KeyValue>,
        deleted: bool,
    ) -> Option<()> {
        let Some(key) = self.suffix(&kv.key) else { return Some(()) };
        let before = match (before, past.newest.remove(key)) {
            (Some(kv), Some(entry)) if entry.revision == kv.mod_revision => Some(entry),
            (Some(kv), _) => Some(Arc::new(self.decode_past(kv)?)),
            (None, _) => None,
        };
        let now = if deleted { None } else { Some(Arc::new(self.decode_past(kv)?)) };
        if now.is_none() && before.is_none() {
            return Some(());
        }
        if let Some(entry) = &now {
            past.newest.insert(entry.key().to_owned(), Arc::clone(entry));
        }
        let event = Event::new(kv.mod_revision, now, before);
        past.bytes += event.weight();
        past.events.push(event);
        Some(())
    }
}
