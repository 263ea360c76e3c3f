//! The controller's watches, which start on demand.
//!
//! | when | what is watched |
//! |---|---|
//! | always | Ingresses, IngressClasses, and the GatewayClass CRD by name |
//! | the Gateway API is installed | its kinds, namespaces |
//! | there is something to serve | Services, EndpointSlices, Secrets of type `kubernetes.io/tls` |
//! | an Ingress names a Secret for basic authentication | that Secret |
//!
//! Each watch stops when its condition no longer holds.

use crate::certificates::Keys;
use crate::passwords::{Passwords, SecretWatch};
use crate::publish::{is_ours, is_own_slice};
use crate::upstream::{ServiceEndpoints, Upstreams};
use isopod_client::{Change, Informer, Informers, ObjectKey, Scope, Store};
use isopod_ingress_core::{
    BasicAuth, ClusterObjects, Item, Lookup, PasswordProblem, Secret, access_annotations,
};
use k8s_openapi::api::core::v1::Service;
use k8s_openapi::api::discovery::v1::EndpointSlice;
use kube::Client;
use kube::core::{ApiResource, DynamicObject, PartialObjectMeta};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::sync::Notify;
use tokio_util::sync::{CancellationToken, DropGuard};

const GATEWAY_GROUP: &str = "gateway.networking.k8s.io";
/// The Gateway API kinds, in the order of [`GatewayApi::kinds`]. The first three exist in every release.
const GATEWAY_KINDS: [(&str, &str); 5] = [
    ("GatewayClass", "gatewayclasses"),
    ("Gateway", "gateways"),
    ("HTTPRoute", "httproutes"),
    ("GRPCRoute", "grpcroutes"),
    ("ReferenceGrant", "referencegrants"),
];
/// API versions to try, in order of preference.
const GATEWAY_VERSIONS: [&str; 2] = ["v1", "v1beta1"];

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
    has_routes: AtomicBool,
}

impl Wake {
    /// Requests a full sync.
    pub(crate) fn all(&self) {
        self.changes.lock().all = true;
        self.notify.notify_one();
    }

    fn ingress(&self, key: ObjectKey) {
        self.changes.lock().ingresses.insert(key);
        self.notify.notify_one();
    }

    pub(crate) fn take(&self) -> Changes {
        std::mem::take(&mut self.changes.lock())
    }

    pub(crate) async fn woken(&self) {
        self.notify.notified().await;
    }
}

const BY_SERVICE: &str = "ingress-service";
const SERVICE_NAME: &str = "kubernetes.io/service-name";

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

/// Watches that end when this is dropped.
struct Watches {
    informers: Informers,
    stop: CancellationToken,
    end: DropGuard,
    wake: Arc<Wake>,
}

impl Watches {
    fn new(client: &Client, shutdown: &CancellationToken, wake: &Arc<Wake>) -> Self {
        let stop = shutdown.child_token();
        let informers = Informers::new(client.clone(), stop.clone());
        Self { informers, end: stop.clone().drop_guard(), stop, wake: wake.clone() }
    }

    /// Requests a full sync when an informer has synced, and on every relevant change.
    fn follow<K>(
        &self,
        informer: Informer<K>,
        counts: impl Fn(&Change<K>) -> bool + Send + Sync + 'static,
    ) -> Informer<K>
    where
        K: kube::Resource + Send + Sync + 'static,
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

    fn objects(&self, resource: &ApiResource, scope: Scope) -> Informer<DynamicObject> {
        self.follow(self.informers.dynamic(resource, scope), |_| true)
    }
}

struct GatewayApi {
    watches: Watches,
    kinds: [Option<(ApiResource, Informer<DynamicObject>)>; 5],
    namespaces: Informer<PartialObjectMeta<DynamicObject>>,
}

struct Backends {
    _watches: Watches,
    services: Informer<Service>,
    slices: Informer<EndpointSlice>,
    secrets: Informer<DynamicObject>,
    keys: Arc<Keys>,
}

/// Everything that is watched.
pub(crate) struct Sources {
    client: Client,
    shutdown: CancellationToken,
    wake: Arc<Wake>,
    _watches: Watches,
    pub(crate) ingresses: (ApiResource, Informer<DynamicObject>),
    pub(crate) classes: (ApiResource, Informer<DynamicObject>),
    definition: Informer<PartialObjectMeta<DynamicObject>>,
    gateway: Option<GatewayApi>,
    backends: Option<Backends>,
    passwords: Arc<Passwords>,
}

impl Sources {
    pub(crate) fn new(
        client: &Client,
        shutdown: &CancellationToken,
        wake: &Arc<Wake>,
        passwords: Arc<Passwords>,
    ) -> Self {
        let watches = Watches::new(client, shutdown, wake);
        let networking = |kind, plural| resource("networking.k8s.io", "v1", kind, plural);
        let (ingresses, classes) =
            (networking("Ingress", "ingresses"), networking("IngressClass", "ingressclasses"));
        let known_ingresses =
            watches.follow(watches.informers.dynamic(&ingresses, Scope::default()), |_| false);
        known_ingresses.on_change({
            let wake = wake.clone();
            move |change| wake.ingress(change.key())
        });
        let known_classes = watches.objects(&classes, Scope::default());
        let definitions =
            resource("apiextensions.k8s.io", "v1", "CustomResourceDefinition", "customresourcedefinitions");
        let of_gateways = Scope::fields("metadata.name=gatewayclasses.gateway.networking.k8s.io");
        let definition = watches.informers.metadata(&definitions, of_gateways);
        Self {
            client: client.clone(),
            shutdown: shutdown.clone(),
            wake: wake.clone(),
            ingresses: (ingresses, known_ingresses),
            classes: (classes, known_classes),
            definition: watches.follow(definition, |_| true),
            _watches: watches,
            gateway: None,
            backends: None,
            passwords,
        }
    }

    /// Watches the Gateway API kinds that are installed. Returns whether all of them are.
    pub(crate) async fn follow_gateway_api(&mut self) -> Result<bool, kube::Error> {
        if self.definition.store().is_empty() {
            self.gateway = None;
            return Ok(true);
        }
        let gateway = self.gateway.get_or_insert_with(|| {
            let watches = Watches::new(&self.client, &self.shutdown, &self.wake);
            let namespaces = resource("", "v1", "Namespace", "namespaces");
            let namespaces = watches.informers.metadata(&namespaces, Scope::default());
            let counts = |change: &Change<PartialObjectMeta<DynamicObject>>| match change {
                Change::Updated { old, new } => old.metadata.labels != new.metadata.labels,
                _ => true,
            };
            let namespaces = watches.follow(namespaces, counts);
            GatewayApi { watches, kinds: Default::default(), namespaces }
        });
        for version in GATEWAY_VERSIONS {
            if gateway.kinds.iter().all(Option::is_some) {
                break;
            }
            let served =
                match self.client.list_api_group_resources(&format!("{GATEWAY_GROUP}/{version}")).await {
                    Ok(served) => served.resources,
                    Err(kube::Error::Api(status)) if status.code == 404 => continue,
                    Err(error) => return Err(error),
                };
            for (place, (kind, plural)) in gateway.kinds.iter_mut().zip(GATEWAY_KINDS) {
                if place.is_none() && served.iter().any(|served| served.name == plural) {
                    let resource = resource(GATEWAY_GROUP, version, kind, plural);
                    let informer = gateway.watches.objects(&resource, Scope::default());
                    *place = Some((resource, informer));
                }
            }
        }
        Ok(gateway.kinds.iter().all(Option::is_some))
    }

    /// The watched Gateway API kind at that index.
    pub(crate) fn gateway_kind(&self, place: usize) -> Option<&(ApiResource, Informer<DynamicObject>)> {
        self.gateway.as_ref()?.kinds[place].as_ref()
    }

    /// Whether all informers have synced.
    pub(crate) fn have_synced(&self) -> bool {
        let backends = self.backends.as_ref().is_none_or(|backends| {
            backends.services.has_synced() && backends.slices.has_synced() && backends.secrets.has_synced()
        });
        let gateway = self.gateway.as_ref().is_none_or(|gateway| {
            gateway.namespaces.has_synced()
                && gateway.kinds.iter().flatten().all(|(_, informer)| informer.has_synced())
        });
        let first =
            self.ingresses.1.has_synced() && self.classes.1.has_synced() && self.definition.has_synced();
        first && backends && gateway
    }

    /// Starts or stops watching Services, EndpointSlices and TLS Secrets. Returns whether that changed anything.
    pub(crate) fn follow_backends(&mut self, wanted: bool, upstreams: &Arc<Upstreams>, node: &str) -> bool {
        if wanted == self.backends.is_some() {
            return false;
        }
        self.backends = wanted.then(|| {
            let watches = Watches::new(&self.client, &self.shutdown, &self.wake);
            let wake = self.wake.clone();
            let services = watches.follow(watches.informers.get::<Service>(), move |change| {
                if changes_access(change) {
                    return true;
                }
                let concerns = wake.has_routes.load(Ordering::Relaxed) || is_ours(&change.key());
                concerns
                    && match change {
                        // Endpoints are tracked separately from rules, below. The other inputs are which ports exist,
                        // and where clients reach ours.
                        Change::Updated { old, new } => old.spec != new.spec || old.status != new.status,
                        _ => true,
                    }
            });
            // Other servers delete this server's slices while they consider it down.
            let node = node.to_owned();
            let slices = watches.follow(
                watches.informers.get::<EndpointSlice>(),
                move |change| matches!(change, Change::Deleted(slice) if is_own_slice(slice, &node)),
            );
            slices.add_index(BY_SERVICE, |slice: &EndpointSlice| service_of(slice).into_iter().collect());
            let read = {
                let (services, slices) = (services.store(), slices.store());
                move |key: &ObjectKey| known(&services, &slices, key)
            };
            let (upstreams, reader) = (upstreams.clone(), read.clone());
            let refresh = move |key: &ObjectKey| upstreams.refresh(key, &reader);
            services.on_change({
                let refresh = refresh.clone();
                move |change| refresh(&change.key())
            });
            slices.on_change(move |change| {
                let before = match change {
                    Change::Updated { old, .. } => service_of(old),
                    _ => None,
                };
                let after = service_of(change.object());
                for service in before.iter().filter(|_| before != after).chain(&after) {
                    refresh(&ObjectKey::from(service.as_str()));
                }
            });
            let secrets = resource("", "v1", "Secret", "secrets");
            let secrets = watches.objects(&secrets, Scope::fields("type=kubernetes.io/tls"));
            let keys = Arc::new(Keys::new(secrets.store()));
            Backends { _watches: watches, services, slices, secrets, keys }
        });
        true
    }

    /// Watches these Secrets for basic authentication, and no others.
    pub(crate) fn follow_passwords(&self, secrets: &BTreeSet<Secret>) {
        self.passwords.follow(secrets, |(namespace, name)| -> SecretWatch {
            let watches = Watches::new(&self.client, &self.shutdown, &self.wake);
            let scope = Scope::fields(&format!("metadata.name={name}"));
            (watches.follow(watches.informers.namespaced(namespace, scope), |_| true), watches.end)
        });
    }

    /// The cached Service and its EndpointSlices.
    pub(crate) fn known(&self, key: &ObjectKey) -> ServiceEndpoints {
        let Some(backends) = &self.backends else { return ServiceEndpoints::default() };
        known(&backends.services.store(), &backends.slices.store(), key)
    }

    pub(crate) fn keys(&self) -> Option<&Arc<Keys>> {
        self.backends.as_ref().map(|backends| &backends.keys)
    }

    /// A snapshot of all objects that rules are built from.
    pub(crate) fn objects(&self) -> Objects {
        // Set before reading the routes, so that any later change triggers a full sync.
        self.wake.has_routes.store(self.gateway.is_some(), Ordering::Relaxed);
        let of_gateway =
            |place| self.gateway_kind(place).map(|(_, kind)| kind.store().list()).unwrap_or_default();
        Objects {
            classes: self.classes.1.store().list(),
            ingresses: self.ingresses.1.store().list(),
            gateway: [0, 1, 2, 3, 4].map(of_gateway),
        }
    }

    /// The IPs or hostnames at which clients reach a port.
    pub(crate) fn addresses(&self, port: u16) -> Vec<String> {
        let (service, _) = self.known(&crate::publish::service_key(port));
        let status = service.as_ref().and_then(|service| service.status.as_ref()?.load_balancer.as_ref());
        let points = status.into_iter().flat_map(|balancer| balancer.ingress.iter().flatten());
        points.filter_map(|point| point.ip.clone().or_else(|| point.hostname.clone())).collect()
    }
}

/// Whether a Service gains or loses an access annotation.
fn changes_access(change: &Change<Service>) -> bool {
    match change {
        Change::Updated { old, new } => {
            !access_annotations(&old.metadata).eq(access_annotations(&new.metadata))
        }
        Change::Added(service) | Change::Deleted(service) => {
            access_annotations(&service.metadata).next().is_some()
        }
    }
}

fn service_of(slice: &EndpointSlice) -> Option<String> {
    let service = slice.metadata.labels.as_ref()?.get(SERVICE_NAME)?;
    Some(format!("{}/{service}", slice.metadata.namespace.as_deref().unwrap_or_default()))
}

fn known(services: &Store<Service>, slices: &Store<EndpointSlice>, key: &ObjectKey) -> ServiceEndpoints {
    (services.get(key), slices.by_index(BY_SERVICE, key.as_str()))
}

/// A snapshot of the watched objects.
pub(crate) struct Objects {
    classes: Vec<Arc<DynamicObject>>,
    ingresses: Vec<Arc<DynamicObject>>,
    gateway: [Vec<Arc<DynamicObject>>; 5],
}

pub(crate) fn item(object: &Arc<DynamicObject>) -> Item<'_> {
    Item { meta: &object.metadata, data: &object.data }
}

pub(crate) fn items(objects: &[Arc<DynamicObject>]) -> Vec<Item<'_>> {
    objects.iter().map(item).collect()
}

impl Objects {
    /// The Ingresses, by their keys.
    pub(crate) fn ingresses(&self) -> HashMap<ObjectKey, Arc<DynamicObject>> {
        self.ingresses.iter().map(|ingress| (ObjectKey::of(&**ingress), ingress.clone())).collect()
    }

    pub(crate) fn world(
        &self,
        addresses: BTreeMap<isopod_ingress_core::Socket, Vec<String>>,
    ) -> ClusterObjects<'_> {
        let [gateway_classes, gateways, http_routes, grpc_routes, grants] = &self.gateway;
        ClusterObjects {
            ingress_classes: items(&self.classes),
            ingresses: items(&self.ingresses),
            gateway_classes: items(gateway_classes),
            gateways: items(gateways),
            http_routes: items(http_routes),
            grpc_routes: items(grpc_routes),
            grants: items(grants),
            addresses,
            ..ClusterObjects::default()
        }
    }
}

impl Lookup for Sources {
    fn service(&self, namespace: &str, name: &str) -> Option<Arc<Service>> {
        self.backends.as_ref()?.services.store().find(namespace, name)
    }

    fn has_certificate(&self, namespace: &str, name: &str) -> bool {
        self.keys().is_some_and(|keys| keys.get(namespace, name).is_some())
    }

    fn password_problem(&self, auth: &BasicAuth) -> Option<PasswordProblem> {
        self.passwords.problem(auth)
    }

    fn namespace_labels(&self, name: &str) -> BTreeMap<String, String> {
        let namespace = self.gateway.as_ref().and_then(|gateway| gateway.namespaces.store().find("", name));
        namespace.and_then(|namespace| namespace.metadata.labels.clone()).unwrap_or_default()
    }
}
