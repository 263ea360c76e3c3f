//! Groups of watches that end together, and how they wake the controller.

use isopod_api::kind::{ApiObject, BuiltInKind};
use isopod_api::view::AnyObject;
use isopod_client::Client;
use isopod_client::{Change, Informer, Informers, ObjectKey, Scope};
use kube::core::ApiResource;
use parking_lot::Mutex;
use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use tokio::sync::Notify;
use tokio_util::sync::{CancellationToken, DropGuard};

/// What changed since the last sync.
#[derive(Default)]
pub(crate) struct Changes {
    /// Whether a full sync is needed.
    pub(crate) all: bool,
    pub(crate) ingresses: HashSet<ObjectKey>,
}

/// Wakes the controller, and remembers why.
#[derive(Default)]
pub(crate) struct Wake {
    notify: Notify,
    changes: Mutex<Changes>,
    /// Whether there are routes, whose statuses depend on the Services they reference. Ingress statuses do not.
    pub(crate) has_routes: AtomicBool,
}

impl Wake {
    /// Requests a full sync.
    pub(crate) fn all(&self) {
        self.changes.lock().all = true;
        self.notify.notify_one();
    }

    pub(crate) fn ingress(&self, key: ObjectKey) {
        self.changes.lock().ingresses.insert(key);
        self.notify.notify_one();
    }

    /// Requests only a look for obstacles, which follows every sync.
    pub(crate) fn obstacles(&self) {
        self.notify.notify_one();
    }

    pub(crate) fn take(&self) -> Changes {
        std::mem::take(&mut self.changes.lock())
    }

    pub(crate) async fn woken(&self) {
        self.notify.notified().await;
    }
}

/// The resource of that name.
pub(crate) fn resource(group: &str, version: &str, kind: &str, plural: &str) -> ApiResource {
    let api_version = if group.is_empty() { version.to_owned() } else { format!("{group}/{version}") };
    ApiResource {
        group: group.to_owned(),
        version: version.to_owned(),
        api_version,
        kind: kind.to_owned(),
        plural: plural.to_owned(),
    }
}

/// The resource of a built-in kind.
pub(crate) fn resource_of<K: BuiltInKind>() -> ApiResource {
    resource(K::GROUP, K::VERSION, K::KIND_NAME, K::PLURAL)
}

/// Starts groups of watches.
#[derive(Clone)]
pub(crate) struct Watcher {
    pub(crate) client: Client,
    pub(crate) shutdown: CancellationToken,
    pub(crate) wake: Arc<Wake>,
}

impl Watcher {
    pub(crate) fn watches(&self) -> Watches {
        let stop = self.shutdown.child_token();
        let informers = Informers::new(self.client.clone(), stop.clone());
        Watches { informers, end: stop.clone().drop_guard(), stop, wake: self.wake.clone() }
    }
}

/// Watches that end when this is dropped.
pub(crate) struct Watches {
    pub(crate) informers: Informers,
    stop: CancellationToken,
    pub(crate) end: DropGuard,
    wake: Arc<Wake>,
}

impl Watches {
    /// Requests a full sync when an informer has synced, and on every relevant change.
    pub(crate) fn follow<K>(
        &self,
        informer: Informer<K>,
        counts: impl Fn(&Change<K>) -> bool + Send + Sync + 'static,
    ) -> Informer<K>
    where
        K: ApiObject,
    {
        let wake = self.wake.clone();
        informer.on_change(move |change| {
            if counts(change) {
                wake.all();
            }
        });
        let (synced, stop, wake) = (informer.clone(), self.stop.clone(), self.wake.clone());
        tokio::spawn(async move {
            tokio::select! {
                () = stop.cancelled() => {}
                () = synced.wait_synced() => wake.all(),
            }
        });
        informer
    }

    /// Watches all objects of a custom resource.
    pub(crate) fn objects(&self, resource: &ApiResource) -> Informer<AnyObject> {
        self.follow(self.informers.custom(resource, Scope::default()), |_| true)
    }
}
