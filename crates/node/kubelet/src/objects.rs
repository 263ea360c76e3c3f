//! Caches the ConfigMaps and Secrets that pods on this node reference, with one watch per referenced object.
//!
//! The Node authorizer allows only single-object reads, and a watch delivers updates to running pods without polling.
//! The watch of an immutable object ends after the first read.
//!
//! A watched change reaches volumes within milliseconds, where upstream takes up to a minute but does not guarantee
//! that.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use isopod_api::kind::BuiltInKind;
use isopod_api::view::core::{ConfigMap, Secret};
use isopod_api::view::meta::OwnerReference;
use isopod_api::view::{Base64, View};
use isopod_client::{Client, Watch};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::task::AbortHandle;

/// How long a reader waits for the API server's first response.
const FIRST_RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

/// A kind that pods refer to: ConfigMap or Secret.
pub(crate) trait Referable: BuiltInKind {
    fn is_immutable(&self) -> bool;
}

impl Referable for ConfigMap {
    fn is_immutable(&self) -> bool {
        self.immutable() == Some(true)
    }
}

impl Referable for Secret {
    fn is_immutable(&self) -> bool {
        self.immutable() == Some(true)
    }
}

/// A value of a Secret as text. Bytes that are not UTF-8 are replaced, as they are in the JSON that containerd gives runc.
pub(crate) fn secret_text(data: &Base64) -> String {
    String::from_utf8_lossy(&data.decode()).into_owned()
}

/// A reference to an owner in the core group.
pub(crate) fn owner(kind: &str, name: &str, uid: &str) -> OwnerReference {
    OwnerReference::default()
        .with(OwnerReference::API_VERSION, "v1")
        .with(OwnerReference::KIND, kind)
        .with(OwnerReference::NAME, name)
        .with(OwnerReference::UID, uid)
}

#[derive(Clone, Debug)]
enum State<K> {
    /// No response yet.
    Unknown,
    Missing,
    Present(Arc<K>),
    /// The request failed.
    Failed(String),
}

/// Why an object could not be read.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ReadError {
    #[error("{kind} {name:?} not found")]
    NotFound { kind: String, name: String },
    #[error("{0}")]
    Failed(String),
}

type Key = (String, String);

struct Entry<K> {
    state: watch::Receiver<State<K>>,
    users: BTreeSet<String>,
    task: AbortHandle,
}

/// Called with the uid of each pod that refers to an object that changed.
pub(crate) type OnChange = Arc<dyn Fn(&str) + Send + Sync>;

type Entries<K> = Arc<Mutex<HashMap<Key, Entry<K>>>>;

/// A watch-based cache of the objects of one kind that pods refer to.
pub(crate) struct Objects<K> {
    client: Client,
    entries: Entries<K>,
    on_change: OnChange,
}

impl<K: Referable> Objects<K> {
    pub(crate) fn new(client: Client, on_change: OnChange) -> Self {
        Self { client, entries: Arc::default(), on_change }
    }

    /// Returns the object, waiting for the first response if it is not watched yet. The pod `uid` is notified of
    /// changes until [`Objects::release`].
    pub(crate) async fn get(&self, uid: &str, namespace: &str, name: &str) -> Result<Arc<K>, ReadError> {
        let mut state = self.refer(uid, namespace, name);
        let kind = K::KIND_NAME.to_lowercase();
        let known = state.wait_for(|s| !matches!(s, State::Unknown));
        let found = match tokio::time::timeout(FIRST_RESPONSE_TIMEOUT, known).await {
            Ok(Ok(state)) => state.clone(),
            _ => State::Failed(format!("{kind} {namespace}/{name}: no response from the API server")),
        };
        match found {
            State::Present(object) => Ok(object),
            State::Missing | State::Unknown => Err(ReadError::NotFound { kind, name: name.to_owned() }),
            State::Failed(text) => Err(ReadError::Failed(text)),
        }
    }

    fn refer(&self, uid: &str, namespace: &str, name: &str) -> watch::Receiver<State<K>> {
        let key = (namespace.to_owned(), name.to_owned());
        let mut entries = self.entries.lock();
        let entry = entries.entry(key.clone()).or_insert_with(|| {
            let (tx, state) = watch::channel(State::Unknown);
            let watch = Watch::object(self.client.clone(), Some(namespace), name);
            let task = follow(watch, key, tx, Arc::downgrade(&self.entries), self.on_change.clone());
            Entry { state, users: BTreeSet::new(), task: tokio::spawn(task).abort_handle() }
        });
        entry.users.insert(uid.to_owned());
        entry.state.clone()
    }

    /// Drops a pod's references.
    pub(crate) fn release(&self, uid: &str) {
        self.entries.lock().retain(|_, entry| {
            entry.users.remove(uid);
            if entry.users.is_empty() {
                entry.task.abort();
            }
            !entry.users.is_empty()
        });
    }
}

/// How long running pods are not told that an object was deleted. Upstream's notice that at their next sync.
const REPLACEMENT_WAIT: Duration = Duration::from_secs(10);

async fn follow<K: Referable>(
    mut watch: Watch<K>,
    key: Key,
    state: watch::Sender<State<K>>,
    entries: std::sync::Weak<Mutex<HashMap<Key, Entry<K>>>>,
    on_change: OnChange,
) {
    loop {
        let new = match watch.state().await {
            Ok(Some(object)) => State::Present(Arc::new(object)),
            Ok(None) => State::Missing,
            Err(error) => {
                // Keep the cached object, so that an API server outage does not affect running pods.
                if matches!(*state.borrow(), State::Unknown | State::Failed(_)) {
                    state.send_replace(State::Failed(error.to_string()));
                }
                continue;
            }
        };
        let first = matches!(*state.borrow(), State::Unknown);
        let is_deleted = matches!((&*state.borrow(), &new), (State::Present(_), State::Missing));
        state.send_replace(new);
        if is_deleted {
            // `kubectl replace --force` and Helm's hooks create it again, and running pods keep their files meanwhile.
            if let Ok(Ok(Some(object))) = tokio::time::timeout(REPLACEMENT_WAIT, watch.state()).await {
                state.send_replace(State::Present(Arc::new(object)));
            }
        }
        let done = matches!(&*state.borrow(), State::Present(o) if o.is_immutable());
        if !first {
            let users: Vec<String> = match entries.upgrade() {
                Some(entries) => {
                    entries.lock().get(&key).map(|e| e.users.iter().cloned().collect()).unwrap_or_default()
                }
                None => return,
            };
            users.iter().for_each(|uid| on_change(uid));
        }
        if done {
            return;
        }
    }
}
