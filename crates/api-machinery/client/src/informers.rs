//! The shared informer factory: one watch and one typed cache per kind, process and scope.
//!
//! Another consumer costs only an index and a handler. All users of a factory read with its identity. A component with
//! another identity has a factory of its own, which [borrows](Informers::borrowing) the informers of those resources
//! that its identity may read anyway.

use std::any::{Any, TypeId};
use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use isopod_api::kind::BuiltInKind;
use isopod_api::view::AnyObject;
use isopod_api::view::meta::PartialObjectMetadata;
use kube::core::ApiResource;
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use crate::api::{collection_path, path_of};
use crate::informer::Informer;
use crate::list_watch::{Freshness, ListWatch, Selectors};

/// Which objects of a kind an informer watches; the default is all of them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct Scope {
    namespace: Option<String>,
    fields: Option<String>,
    labels: Option<String>,
}

impl Scope {
    /// Objects that match a field selector.
    pub fn fields(selector: &str) -> Self {
        Self { fields: Some(selector.to_owned()), ..Self::default() }
    }

    /// Objects that match a label selector.
    pub fn labels(selector: &str) -> Self {
        Self { labels: Some(selector.to_owned()), ..Self::default() }
    }

    fn watch(&self, client: crate::Client, path: String) -> ListWatch {
        let selectors = Selectors { labels: self.labels.clone(), fields: self.fields.clone() };
        ListWatch::new(client, path, selectors)
    }
}

/// Identifies an informer: the type, the resource (for dynamic types) and the scope.
type Slot = (TypeId, String, Scope);

struct Running {
    informer: Box<dyn Any + Send + Sync>,
    stop: CancellationToken,
}

struct Inner {
    client: crate::Client,
    shutdown: CancellationToken,
    running: Mutex<HashMap<Slot, Running>>,
    /// Another factory, and the resources whose informers are taken from it.
    lender: Option<(Informers, HashSet<GroupResource>)>,
}

/// An API group, empty for the core group, and the plural name of one of its resources.
pub type GroupResource = (String, String);

/// A shared informer factory that starts each informer on first use; clones share the informers.
#[derive(Clone)]
pub struct Informers(Arc<Inner>);

impl Informers {
    /// A factory whose informers list and watch with `client` until `shutdown`.
    pub fn new(client: crate::Client, shutdown: CancellationToken) -> Self {
        Self(Arc::new(Inner { client, shutdown, running: Mutex::default(), lender: None }))
    }

    /// A factory for the identity of `client`. It shares this factory's typed informers of the `authorized` resources,
    /// which that identity must be allowed to list and watch in all namespaces. It reads all others with `client`.
    #[must_use]
    pub fn borrowing(&self, client: crate::Client, authorized: HashSet<GroupResource>) -> Self {
        let (shutdown, lender) = (self.0.shutdown.clone(), Some((self.clone(), authorized)));
        Self(Arc::new(Inner { client, shutdown, running: Mutex::default(), lender }))
    }

    /// The factory that runs the informers of a resource.
    fn reader_of(&self, group: &str, plural: &str) -> &Self {
        match &self.0.lender {
            Some((lender, authorized)) if authorized.contains(&(group.to_owned(), plural.to_owned())) => {
                lender
            }
            _ => self,
        }
    }

    /// The client the informers use.
    pub fn client(&self) -> crate::Client {
        self.0.client.clone()
    }

    /// The informer of all objects of `K`.
    pub fn get<K: BuiltInKind>(&self) -> Informer<K> {
        self.scoped(Scope::default())
    }

    /// The informer of those objects of `K`, in all namespaces, that are in scope.
    pub fn scoped<K: BuiltInKind>(&self, scope: Scope) -> Informer<K> {
        self.reader_of(K::GROUP, K::PLURAL).shared(String::new(), scope, |client, scope, stop| {
            Informer::spawn(scope.watch(client, path_of::<K>(None)), stop)
        })
    }

    /// As [`Self::scoped`], but not shared, and with a watch that keeps confirming to `freshness` that it is current.
    /// It lists again on any doubt, so the scope must be small.
    pub fn monitored<K: BuiltInKind>(&self, scope: &Scope, freshness: Freshness) -> Informer<K> {
        let watch = scope.watch(self.client(), path_of::<K>(None)).monitored(freshness);
        Informer::spawn(watch, self.0.shutdown.child_token())
    }

    /// The informer of those objects of `K` that are in one namespace and in scope.
    pub fn namespaced<K: BuiltInKind>(&self, namespace: &str, scope: Scope) -> Informer<K> {
        let scope = Scope { namespace: Some(namespace.to_owned()), ..scope };
        self.shared(String::new(), scope, |client, scope, stop| {
            Informer::spawn(scope.watch(client, path_of::<K>(Some(namespace))), stop)
        })
    }

    /// The informer of a resource known only at run time, with whole objects, in all namespaces.
    pub fn custom(&self, resource: &ApiResource, scope: Scope) -> Informer<AnyObject> {
        self.shared(slot_name(resource), scope, |client, scope, stop| {
            let path = collection_path(&resource.api_version, &resource.plural, None);
            Informer::spawn(scope.watch(client, path), stop)
        })
    }

    /// The informer of a resource's metadata alone, without annotations: what garbage collection and counting
    /// need, at a fraction of the memory.
    pub fn metadata(&self, resource: &ApiResource, scope: Scope) -> Informer<PartialObjectMetadata> {
        self.shared(slot_name(resource), scope, |client, scope, stop| {
            let watch = scope.watch(client, collection_path(&resource.api_version, &resource.plural, None));
            Informer::spawn(watch.metadata_only(), stop)
        })
    }

    /// Forgets and stops the metadata informer of a resource that is no longer served.
    pub fn stop_metadata(&self, resource: &ApiResource, scope: &Scope) {
        let slot = (TypeId::of::<PartialObjectMetadata>(), slot_name(resource), scope.clone());
        if let Some(running) = self.0.running.lock().remove(&slot) {
            running.stop.cancel();
        }
    }

    fn shared<K: Send + Sync + 'static>(
        &self,
        resource: String,
        scope: Scope,
        start: impl FnOnce(crate::Client, &Scope, CancellationToken) -> Informer<K>,
    ) -> Informer<K> {
        let slot = (TypeId::of::<K>(), resource, scope);
        let mut running = self.0.running.lock();
        if let Some(running) = running.get(&slot) {
            return running
                .informer
                .downcast_ref::<Informer<K>>()
                .expect("the slot holds the type's id")
                .clone();
        }
        let stop = self.0.shutdown.child_token();
        let informer = start(self.0.client.clone(), &slot.2, stop.clone());
        running.insert(slot, Running { informer: Box::new(informer.clone()), stop });
        informer
    }
}

fn slot_name(resource: &ApiResource) -> String {
    format!("{}/{}", resource.api_version, resource.plural)
}
