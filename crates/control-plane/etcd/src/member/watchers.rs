//! Watchers and their registry.
//!
//! A watcher is a cursor into the state's history plus a signal. When a change matches it, the writer stores the
//! revision in the signal, unless one is already pending, and wakes the watcher, which reads events from history at its
//! own pace. Events are never queued per watcher: a slow one costs no more than a fast one, and misses nothing unless a
//! compaction overtakes it, which is reported to it.

use std::hash::{Hash, Hasher};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};

use isopod_etcd_core::{Filters, KeyRange, State, WatchIndex};
use isopod_kv::{Error, Event, WatchCreateRequest};
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::shared::Shared;

/// Events per response. A revision is never split, even if it has more.
const EVENTS_PER_STEP: usize = 1000;
/// Changes scanned per acquisition of the state lock.
const CHANGES_PER_STEP: usize = 20_000;

/// The registry of watchers.
#[derive(Default)]
pub(super) struct WatcherRegistry {
    index: Mutex<WatchIndex<Arc<Signal>>>,
    next_id: AtomicU64,
}

/// Notifies one watcher of changes.
#[derive(Debug, Default)]
pub(crate) struct Signal {
    id: u64,
    /// The revision of the first unprocessed change; 0 if there is none. Set under the state's write lock, and taken
    /// under its read lock.
    from: AtomicI64,
    /// Whether all processed changes have been delivered to the client.
    idle: AtomicBool,
    notify: Notify,
}

impl PartialEq for Signal {
    fn eq(&self, other: &Signal) -> bool {
        self.id == other.id
    }
}

impl Eq for Signal {}

impl Hash for Signal {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        self.id.hash(hasher);
    }
}

impl Signal {
    pub(crate) fn wake(&self) {
        self.notify.notify_one();
    }

    /// Whether the watcher has delivered all events in the state. Call it with the state locked.
    pub(crate) fn is_current(&self) -> bool {
        // The order matters: a watcher clears `idle` before it takes the mark.
        self.from.load(Ordering::SeqCst) == 0 && self.idle.load(Ordering::SeqCst)
    }
}

impl WatcherRegistry {
    /// Marks all watchers after a snapshot replaced the state. The caller holds the write lock, and wakes `wake`
    /// afterwards. Each watcher resumes at its revision, or finds that it was compacted.
    pub(super) fn mark_all(&self, wake: &mut Vec<Arc<Signal>>) {
        self.index.lock().all(|signal| {
            let _ = signal.from.compare_exchange(0, 1, Ordering::SeqCst, Ordering::SeqCst);
            wake.push(signal.clone());
        });
    }

    /// Marks the watchers affected by changes from `revision` on. The caller holds the write lock, and wakes `wake`
    /// afterwards.
    pub(super) fn mark(&self, state: &State, revision: i64, wake: &mut Vec<Arc<Signal>>) {
        let index = self.index.lock();
        if index.is_empty() {
            return;
        }
        for (key, revision) in state.changed_keys(revision) {
            index.watchers(key, |signal| {
                if signal.from.compare_exchange(0, revision, Ordering::SeqCst, Ordering::SeqCst).is_ok() {
                    wake.push(signal.clone());
                }
            });
        }
    }
}

/// One watch.
pub(crate) struct Watcher {
    shared: Arc<Shared>,
    range: KeyRange,
    filters: Filters,
    /// All events before this revision have been delivered.
    cursor: i64,
    /// Whether the watcher has caught up once, after which its signal marks every change that concerns it.
    synced: bool,
    signal: Arc<Signal>,
}

/// The result of [`Watcher::step`].
#[derive(Debug)]
pub(crate) enum Step {
    /// Events, and the revision up to which there are no others.
    Events { events: Vec<Event>, revision: i64 },
    /// No new events up to the revision.
    Idle { revision: i64 },
    /// Events that the watcher has not seen were compacted; the compact revision.
    Compacted(i64),
    /// A value of the next events cannot be read.
    Failed(Error),
}

impl Watcher {
    /// Starts a watch, and also returns the revision at which it was created.
    pub(crate) fn new(shared: &Arc<Shared>, request: &WatchCreateRequest) -> (Watcher, i64) {
        // As in etcd, an empty key and range end mean the whole key space.
        let key = if request.key.is_empty() { bytes::Bytes::from_static(&[0]) } else { request.key.clone() };
        let range = KeyRange { key, range_end: request.range_end.clone() };
        let id = shared.hub.next_id.fetch_add(1, Ordering::Relaxed);
        let signal = Arc::new(Signal { id, ..Signal::default() });
        shared.hub.index.lock().insert(&range, signal.clone());
        crate::metrics::WATCHERS.inc();
        let mut watcher = Watcher {
            shared: shared.clone(),
            range,
            filters: Filters::new(&request.filters, request.prev_kv),
            cursor: request.start_revision,
            synced: false,
            signal,
        };
        let revision = shared.state.read().revision();
        if request.start_revision == 0 {
            watcher.cursor = revision + 1;
        }
        (watcher, revision)
    }

    pub(crate) fn signal(&self) -> &Arc<Signal> {
        &self.signal
    }

    /// The next events, without waiting.
    pub(crate) fn step(&mut self) -> Step {
        loop {
            let state = self.shared.state.read();
            // A negative revision counts as compacted.
            if self.cursor < 0 {
                return Step::Compacted(state.compacted_revision());
            }
            self.signal.idle.store(false, Ordering::SeqCst);
            let marked = self.signal.from.swap(0, Ordering::SeqCst);
            let current = state.revision();
            if self.synced && marked == 0 {
                self.cursor = self.cursor.max(current + 1);
                self.signal.idle.store(true, Ordering::SeqCst);
                return Step::Idle { revision: current };
            }
            // Between the cursor and the first mark nothing concerns this watcher.
            let from = if self.synced { self.cursor.max(marked) } else { self.cursor };
            let unread =
                match state.events(&self.range, self.filters, from, EVENTS_PER_STEP, CHANGES_PER_STEP) {
                    Ok(unread) => unread,
                    Err(compacted) => return Step::Compacted(compacted),
                };
            drop(state);
            let batch = match unread.read() {
                Ok(batch) => batch,
                Err(error) => {
                    // The mark is taken, so another step would otherwise skip these events.
                    (self.cursor, self.synced) = (from, false);
                    return Step::Failed(error);
                }
            };
            self.cursor = batch.next_revision;
            self.synced = batch.next_revision > current;
            if !batch.events.is_empty() {
                return Step::Events { events: batch.events, revision: current.min(self.cursor - 1) };
            }
        }
    }

    /// Waits until [`Watcher::step`] may have something new.
    pub(crate) async fn wait(&self) {
        self.signal.notify.notified().await;
    }
}

impl Drop for Watcher {
    fn drop(&mut self) {
        self.shared.hub.index.lock().remove(&self.range, &self.signal);
        crate::metrics::WATCHERS.dec();
    }
}
