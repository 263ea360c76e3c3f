//! An informer: the watch of one kind, its cache and its event handlers.
//!
//! Handlers run on the informer's task after the store is updated and must not block; they usually add a key to a
//! [`crate::WorkQueue`], which is bounded by the number of objects. A [`Subscription`] is the stream equivalent: it
//! yields each key that changed since the last poll once, however often it changed.

mod batch;
mod position;

use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;
use std::time::Duration;

use isopod_api::kind::ApiObject;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{Notify, watch};
use tokio_util::sync::CancellationToken;

use crate::key::ObjectKey;
use crate::list_watch::{Document, Event, ListWatch};
use crate::store::{Caching, EXPIRY_PERIOD, NewIndex, Source, Store};

pub use batch::batch;
pub use position::{CachePosition, CompletedList};

/// How long an async worker waits for the pass of a registration, before another thread replaces the worker.
const REPLAY_WAIT_MAX: Duration = Duration::from_millis(10);

/// What happened to an object.
#[derive(Debug)]
pub enum Change<K> {
    /// It is new to this cache.
    Added(Arc<K>),
    /// It was replaced by a newer version.
    Updated {
        /// Before.
        old: Arc<K>,
        /// After.
        new: Arc<K>,
    },
    /// It is gone; this was its last known state.
    Deleted(Arc<K>),
}

impl<K> Change<K> {
    /// The newest known state.
    pub fn object(&self) -> &Arc<K> {
        match self {
            Self::Added(object) | Self::Deleted(object) | Self::Updated { new: object, .. } => object,
        }
    }
}

impl<K: ApiObject> Change<K> {
    /// The object's key.
    pub fn key(&self) -> ObjectKey {
        ObjectKey::of(&**self.object())
    }
}

type Handler<K> = Box<dyn Fn(&Change<K>) + Send + Sync>;

struct Shared<K> {
    store: Store<K>,
    /// Held while changes are dispatched, so that a new handler sees every object exactly once.
    handlers: Mutex<Vec<Handler<K>>>,
    synced: watch::Sender<bool>,
    position: CachePosition,
}

/// A handle to a running watch; clones share it. The watch stops when its factory's token is cancelled.
pub struct Informer<K>(Arc<Shared<K>>);

impl<K> Clone for Informer<K> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<K: Send + Sync + 'static> Informer<K> {
    /// The cache.
    pub fn store(&self) -> Store<K> {
        self.0.store.clone()
    }

    /// How far the cache has come.
    pub fn position(&self) -> CachePosition {
        self.0.position.clone()
    }

    /// Whether the first list is complete.
    pub fn has_synced(&self) -> bool {
        *self.0.synced.borrow()
    }

    /// Waits until the first list is complete.
    pub async fn wait_synced(&self) {
        // The sender lives in `self`, so waiting cannot fail.
        let _ = self.0.synced.subscribe().wait_for(|synced| *synced).await;
    }
}

impl<K: ApiObject> Informer<K> {
    /// Adds an index to the cache, or does nothing when there is one of that name.
    pub fn add_index(&self, name: &str, values: impl Fn(&K) -> Vec<String> + Send + Sync + 'static) {
        self.add_erased_index(NewIndex::new(name, values));
    }

    fn add_erased_index(&self, index: NewIndex) {
        self.register(|new| new.indexes.push(index));
    }

    /// Calls `handler` with an add for every existing object, then for every later change. It runs on the informer's
    /// task, in order, and must neither block nor call this informer's `on_change`.
    pub fn on_change(&self, handler: impl Fn(&Change<K>) + Send + Sync + 'static) {
        self.add_handler(Box::new(handler));
    }

    fn add_handler(&self, handler: Handler<K>) {
        self.register(|new| new.handlers.push(handler));
    }

    /// Fills the new indexes, and shows all objects to the new handlers.
    fn replay(&self, new: Vec<Handler<K>>) {
        let mut handlers = self.handlers();
        let add = |object| self.dispatch(&Change::Added(object), &new);
        self.0.store.replay((!new.is_empty()).then_some(add));
        handlers.extend(new);
    }

    fn handlers(&self) -> MutexGuard<'_, Vec<Handler<K>>> {
        let soon = self.0.handlers.try_lock_for(REPLAY_WAIT_MAX);
        soon.unwrap_or_else(|| isopod_files::blocking::run(|| self.0.handlers.lock()))
    }

    /// Keys that changed, level-triggered: bounded by the number of objects, however slow the reader.
    pub fn subscribe(&self) -> Subscription {
        let shared = Arc::new(Dirty::default());
        let weak = Arc::downgrade(&shared);
        self.on_change(move |change| {
            if let Some(dirty) = weak.upgrade() {
                dirty.keys.lock().insert(change.key());
                dirty.wake.notify_one();
            }
        });
        Subscription(shared)
    }

    /// Runs a watch into a new informer until `shutdown`.
    pub(crate) fn spawn(watch: ListWatch, shutdown: CancellationToken) -> Self {
        let reflect = Reflect::new();
        let informer = reflect.informer.clone();
        tokio::spawn(run(watch, Box::new(reflect), informer.position(), shutdown));
        informer
    }

    fn dispatch(&self, change: &Change<K>, handlers: &[Handler<K>]) {
        for handler in handlers {
            handler(change);
        }
    }

    /// Whether the cache has this version of an object.
    fn knows(&self, key: &ObjectKey, object: &K) -> bool {
        let known = self.0.store.get(key);
        known.is_some_and(|known| known.resource_version() == object.resource_version())
    }

    fn apply(
        &self,
        key: &ObjectKey,
        object: K,
        document: &Document,
        caching: Caching,
        handlers: &[Handler<K>],
    ) {
        let new = Arc::new(object);
        let source = Source { encoding: document.encoding(), owner: new.controller_uid(), caching };
        let change = match self.0.store.insert(key, new.clone(), &source) {
            None => Change::Added(new),
            Some(old) => Change::Updated { old, new },
        };
        self.dispatch(&change, handlers);
    }

    fn delete(&self, key: &ObjectKey, last: Option<K>) {
        let handlers = self.handlers();
        if let Some(old) = self.0.store.remove(key) {
            self.dispatch(&Change::Deleted(last.map_or(old, Arc::new)), &handlers);
        }
    }
}

/// Receives watch events. The loop that calls it is shared by all kinds, so it is compiled once.
trait Sink: Send {
    fn take(&mut self, event: &Event<Document>) -> serde_json::Result<()>;
    /// The API server does not serve the kind.
    fn absent(&mut self);
    /// Whether `expire` has to be called. Small stores cause no wake-ups.
    fn is_large(&self) -> bool;
    fn expire(&mut self);
}

async fn run(
    mut watch: ListWatch,
    mut sink: Box<dyn Sink>,
    position: CachePosition,
    shutdown: CancellationToken,
) {
    let mut expiry = tokio::time::interval(EXPIRY_PERIOD);
    expiry.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let mut slice = crate::TimeSlice::start();
    loop {
        // A page of a list has hundreds of objects to decode, and no other point at which the task yields.
        tokio::task::coop::consume_budget().await;
        // `ListWatch::next` is cancel safe, but would start a slow request again after every tick.
        let event = {
            let mut next = std::pin::pin!(slice.next(watch.next()));
            loop {
                tokio::select! {
                    () = shutdown.cancelled() => return,
                    _ = expiry.tick(), if sink.is_large() => sink.expire(),
                    event = &mut next => break event,
                }
            }
        };
        match event {
            Ok(event) => {
                if let Err(error) = sink.take(&event) {
                    watch.restart(&kube::Error::SerdeError(error));
                } else if matches!(event, Event::Complete) {
                    let (requested, version) = watch.completed_list();
                    position.listed(requested, version);
                }
            }
            // The watch has logged its failure, and retries.
            Err(error) => {
                if matches!(&*error, kube::Error::Api(status) if status.code == 404) {
                    sink.absent();
                }
            }
        }
    }
}

/// Turns the events of a watch into changes.
struct Reflect<K> {
    informer: Informer<K>,
    /// Keys seen by the current list. Objects that are missing from it at the end were deleted.
    listed: HashSet<ObjectKey>,
}

impl<K: ApiObject> Sink for Reflect<K> {
    fn take(&mut self, event: &Event<Document>) -> serde_json::Result<()> {
        match event {
            Event::Listing => self.listed.clear(),
            Event::Listed(document) => {
                let object: K = document.decode()?;
                let key = ObjectKey::of(&object);
                // Unlike a watch, a list also returns unchanged objects.
                if !self.informer.knows(&key, &object) {
                    // Most objects of a long list are not read again soon, and freeing them at once is faster.
                    let caching = if self.is_large() { Caching::Skip } else { Caching::Keep };
                    self.informer.apply(&key, object, document, caching, &self.informer.handlers());
                }
                self.listed.insert(key);
            }
            Event::Complete => {
                let listed = std::mem::take(&mut self.listed);
                let store = &self.informer.0.store;
                isopod_files::blocking::pass(store.len(), || {
                    let missing = store.keys().into_iter().filter(move |key| !listed.contains(key));
                    missing.for_each(|key| self.informer.delete(&key, None));
                });
                self.informer.0.synced.send_replace(true);
            }
            Event::Changed(document) => {
                let object: K = document.decode()?;
                let handlers = self.informer.handlers();
                self.informer.0.position.advance(object.resource_version().parse().ok(), || {
                    self.informer.apply(&ObjectKey::of(&object), object, document, Caching::Keep, &handlers);
                });
            }
            Event::Deleted(document) => {
                let object: K = document.decode()?;
                self.informer.delete(&ObjectKey::of(&object), Some(object));
            }
        }
        Ok(())
    }

    fn is_large(&self) -> bool {
        self.informer.0.store.is_large()
    }

    fn expire(&mut self) {
        self.informer.0.store.expire();
    }

    /// A disabled kind has no objects, so the informer counts as synced. If the kind was served earlier, its objects
    /// may return.
    fn absent(&mut self) {
        self.informer.0.synced.send_if_modified(|synced| !std::mem::replace(synced, true));
    }
}

impl<K: ApiObject> Reflect<K> {
    fn new() -> Self {
        let informer = Informer(Arc::new(Shared {
            store: Store::packing(|encoding| encoding.decode().expect("this object was decoded once")),
            handlers: Mutex::new(Vec::new()),
            synced: watch::channel(false).0,
            position: CachePosition::default(),
        }));
        Self { informer, listed: HashSet::new() }
    }
}

#[derive(Default)]
struct Dirty {
    keys: Mutex<BTreeSet<ObjectKey>>,
    wake: Notify,
}

/// The keys that changed since the last poll.
pub struct Subscription(Arc<Dirty>);

impl Subscription {
    /// The next changed key; its object may have changed again, or be gone, by the time it is looked up.
    pub async fn next(&mut self) -> ObjectKey {
        loop {
            if let Some(key) = self.0.keys.lock().pop_first() {
                return key;
            }
            self.0.wake.notified().await;
        }
    }
}

#[cfg(test)]
mod memory_tests;

#[cfg(test)]
mod tests {
    use isopod_api::view::core::ConfigMap;

    use super::*;

    fn object(name: &str, version: &str) -> Document {
        let map =
            isopod_api::json!({"metadata": {"namespace": "ns", "name": name, "resourceVersion": version}});
        Document::of(&serde_json::to_string(&map).unwrap()).0
    }

    #[tokio::test]
    async fn relist_deletes_objects_missing_from_the_new_list() {
        let mut reflect = Reflect::new();
        let informer = reflect.informer.clone();
        let log = Arc::new(Mutex::new(Vec::new()));
        let sink = log.clone();
        informer.on_change(move |change: &Change<ConfigMap>| {
            let what = match change {
                Change::Added(_) => "added",
                Change::Updated { .. } => "updated",
                Change::Deleted(_) => "deleted",
            };
            sink.lock().push(format!("{what} {}", change.key()));
        });
        reflect.take(&Event::Listing).unwrap();
        reflect.take(&Event::Listed(object("one", "1"))).unwrap();
        assert!(!informer.has_synced());
        reflect.take(&Event::Listed(object("two", "1"))).unwrap();
        reflect.take(&Event::Complete).unwrap();
        informer.wait_synced().await;
        let mut changed = informer.subscribe();
        reflect.take(&Event::Changed(object("one", "2"))).unwrap();
        reflect.take(&Event::Listing).unwrap();
        reflect.take(&Event::Listed(object("one", "2"))).unwrap();
        reflect.take(&Event::Complete).unwrap();
        assert_eq!(
            [changed.next().await.to_string(), changed.next().await.to_string()],
            ["ns/one", "ns/two"]
        );
        assert_eq!(informer.store().len(), 1);
        assert_eq!(*log.lock(), ["added ns/one", "added ns/two", "updated ns/one", "deleted ns/two"]);
    }

    #[test]
    fn informer_of_an_unserved_kind_counts_as_synced() {
        let mut reflect = Reflect::<ConfigMap>::new();
        assert!(!reflect.informer.has_synced());
        reflect.absent();
        assert!(reflect.informer.has_synced());
    }

    #[tokio::test(start_paused = true)]
    async fn expiry_does_not_restart_a_slow_list() {
        struct ExpiryCounter(watch::Sender<usize>);
        impl Sink for ExpiryCounter {
            fn take(&mut self, _: &Event<Document>) -> serde_json::Result<()> {
                Ok(())
            }
            fn absent(&mut self) {}
            fn is_large(&self) -> bool {
                true
            }
            fn expire(&mut self) {
                self.0.send_modify(|count| *count += 1);
            }
        }
        let requests = Arc::new(Mutex::new(0));
        let counter = requests.clone();
        let server = tower::service_fn(move |_: http::Request<kube::client::Body>| {
            *counter.lock() += 1;
            std::future::pending::<Result<http::Response<kube::client::Body>, std::convert::Infallible>>()
        });
        let list =
            ListWatch::new(crate::Client::new(server, "default"), "/api/v1/pods".into(), Default::default());
        let (sender, mut expiries) = watch::channel(0);
        tokio::spawn(run(
            list,
            Box::new(ExpiryCounter(sender)),
            CachePosition::default(),
            CancellationToken::new(),
        ));
        expiries.wait_for(|count| *count >= 4).await.unwrap();
        assert_eq!(*requests.lock(), 1);
    }
}
