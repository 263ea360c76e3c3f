//! The controller's watches, which start on demand.
//!
//! | when | what is watched |
//! |---|---|
//! | always | Ingresses, IngressClasses, and the GatewayClass CRD by name |
//! | the Gateway API is installed | its kinds, and the metadata of CRDs and namespaces |
//! | there is something to serve | Services, EndpointSlices, NetworkPolicies |
//! | the same, once a NetworkPolicy exists | the metadata of namespaces, and the pods of this node |
//! | the same, on a server | Secrets of type `kubernetes.io/tls`, the Nodes of [`agents`], and the events for [`taken_ports`] |
//! | an object names a CA bundle, a Secret for basic authentication or, on an agent, a certificate | that object |
//!
//! Each watch stops when its condition no longer holds.

use crate::Config;
use crate::agents::{self, Announcement};
use crate::certificates::{Keys, SECRET_TYPE, TlsSecrets};
use crate::gateway_api::{GatewayApi, WatchedKind};
use crate::named::NamedWatches;
use crate::passwords::{Passwords, SecretWatch};
use crate::publish::{NAMESPACE, is_ours, is_published_by, service_key};
use crate::service_endpoints::is_managed;
use crate::taken_ports;
use crate::upstream::reach::{self, Reach};
use crate::upstream::{Cluster, ServiceEndpoints, Upstreams};
use crate::watches::{Watcher, Watches};
use ipnet::IpNet;
use isopod_api::Value;
use isopod_api::view::View;
use isopod_api::view::apiextensions::CustomResourceDefinition;
use isopod_api::view::core::{ConfigMap, Event, Node, Secret, Service};
use isopod_api::view::discovery::EndpointSlice;
use isopod_api::view::networking::{Ingress, IngressClass};
use isopod_client::index_keys::service_of;
use isopod_client::{Change, Informer, Informers, ObjectKey, Scope, Store};
use isopod_ingress_core::endpoints::load_balancer_addresses;
use isopod_ingress_core::{
    BasicAuth, CaBundle, CaKind, ClusterObjects, Item, Kind, Lookup, PasswordProblem, PortHolder,
    Secret as SecretName, Socket, access_annotations,
};
use jiff::Timestamp;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::sync::atomic::Ordering;

const BY_SERVICE: &str = "ingress-service";
/// The older form of `loadBalancerSourceRanges`, as a comma-separated list.
const SOURCE_RANGES: &str = "service.beta.kubernetes.io/load-balancer-source-ranges";
/// The key of a CA bundle in a ConfigMap or Secret.
const CA_KEY: &str = "ca.crt";
/// The annotation of a Gateway API CRD that names its release channel.
const CHANNEL: &str = "gateway.networking.k8s.io/channel";

/// Where the controller runs, which decides what it may read and write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Role {
    /// It reads all TLS Secrets, and writes the classes, Services, EndpointSlices, statuses and events.
    Server,
    /// It reads Secrets by name, and writes only its Node.
    Agent,
}

struct Backends {
    _watches: Watches,
    services: Informer<Service>,
    slices: Informer<EndpointSlice>,
    /// `None` on an agent, as are `agents` and `events`.
    secrets: Option<Informer<Secret>>,
    agents: Option<Informer<Node>>,
    events: Option<Informer<Event>>,
    keys: Arc<Keys>,
    reach: Arc<Reach>,
}

/// Everything that is watched.
pub(crate) struct Sources {
    watcher: Watcher,
    role: Role,
    _watches: Watches,
    pub(crate) ingresses: Informer<Ingress>,
    pub(crate) classes: Informer<IngressClass>,
    definition: Informer<CustomResourceDefinition>,
    gateway: Option<GatewayApi>,
    backends: Option<Backends>,
    config_maps: NamedWatches<ConfigMap>,
    secrets: Arc<NamedWatches<Secret>>,
    passwords: Arc<Passwords>,
    has_acme: bool,
}

impl Sources {
    pub(crate) fn new(watcher: Watcher, role: Role, passwords: Arc<Passwords>, has_acme: bool) -> Self {
        let watches = watcher.watches();
        let ingresses = watches.follow(watches.informers.get::<Ingress>(), |_| false);
        ingresses.on_change({
            let wake = watcher.wake.clone();
            move |change| wake.ingress(change.key())
        });
        let classes = watches.follow(watches.informers.get::<IngressClass>(), |_| true);
        let of_gateways = Scope::fields("metadata.name=gatewayclasses.gateway.networking.k8s.io");
        // The whole CRD, since metadata informers drop annotations.
        let definition = watches.informers.scoped::<CustomResourceDefinition>(of_gateways);
        Self {
            role,
            ingresses,
            classes,
            definition: watches.follow(definition, |_| true),
            _watches: watches,
            gateway: None,
            backends: None,
            config_maps: NamedWatches::new(watcher.clone(), Informers::namespaced),
            secrets: Arc::new(NamedWatches::new(watcher.clone(), Informers::namespaced)),
            passwords,
            has_acme,
            watcher,
        }
    }

    /// Watches the Gateway API kinds that are installed. Returns whether some are still being installed.
    pub(crate) async fn follow_gateway_api(&mut self) -> Result<bool, kube::Error> {
        if self.definition.store().is_empty() {
            self.gateway = None;
            return Ok(false);
        }
        self.gateway.get_or_insert_with(|| GatewayApi::new(&self.watcher)).follow().await
    }

    /// A kind of the Gateway API, if it is watched.
    pub(crate) fn kind(&self, kind: Kind) -> Option<&WatchedKind> {
        let plural = match kind {
            Kind::Ingress | Kind::IngressClass => return None,
            Kind::GatewayClass => "gatewayclasses",
            Kind::Gateway => "gateways",
            Kind::ListenerSet => "listenersets",
            Kind::HttpRoute => "httproutes",
            Kind::GrpcRoute => "grpcroutes",
            Kind::TlsRoute => "tlsroutes",
            Kind::TcpRoute => "tcproutes",
            Kind::UdpRoute => "udproutes",
            Kind::BackendTlsPolicy => "backendtlspolicies",
        };
        self.gateway.as_ref()?.kind(plural)
    }

    /// Whether all informers have synced.
    pub(crate) fn have_synced(&self) -> bool {
        let backends = self.backends.as_ref().is_none_or(|backends| {
            backends.services.has_synced()
                && backends.slices.has_synced()
                && backends.reach.has_synced()
                && backends.secrets.as_ref().is_none_or(Informer::has_synced)
                && backends.agents.as_ref().is_none_or(Informer::has_synced)
        });
        let first = self.ingresses.has_synced() && self.classes.has_synced() && self.definition.has_synced();
        // The CRD may have arrived since `follow_gateway_api`.
        let gateway =
            self.gateway.as_ref().map_or_else(|| self.definition.store().is_empty(), GatewayApi::has_synced);
        first && backends && gateway
    }

    /// Starts or stops watching what only serving needs. Returns whether that changed anything.
    pub(crate) fn follow_backends(
        &mut self,
        wanted: bool,
        upstreams: &Arc<Upstreams>,
        config: &Config,
    ) -> bool {
        if wanted == self.backends.is_some() {
            return false;
        }
        self.backends = wanted.then(|| self.watch_backends(upstreams, config));
        upstreams.restrict(self.backends.as_ref().map(|backends| backends.reach.clone()));
        upstreams.attach(self.backends.as_ref().map(|backends| {
            let (services, slices, keys) =
                (backends.services.store(), backends.slices.store(), backends.keys.clone());
            Cluster {
                domain: config.cluster_domain.clone(),
                service: Box::new(move |key| known(&services, &slices, key)),
                certificate: Box::new(move |(namespace, name)| keys.get(namespace, name)),
            }
        }));
        true
    }

    fn watch_backends(&self, upstreams: &Arc<Upstreams>, config: &Config) -> Backends {
        let node = config.node_name.clone();
        let (watches, wake) = (self.watcher.watches(), self.watcher.wake.clone());
        let services = watches.follow(watches.informers.get::<Service>(), move |change| {
            if changes_access(change) {
                return true;
            }
            if !matches!(change, Change::Updated { old, new } if old.spec() == new.spec()) {
                wake.obstacles();
            }
            let is_ours = is_ours(change.object());
            match change {
                // Endpoints are tracked separately from rules, below. The other inputs are which ports exist, and where
                // clients reach ours.
                Change::Updated { old, new } if old.spec() == new.spec() && old.status() == new.status() => {
                    is_ours
                }
                _ => is_ours || wake.has_routes.load(Ordering::Relaxed),
            }
        });
        let is_server = self.role == Role::Server;
        // Other servers delete this server's slices while they consider it down. All servers' make up the Endpoints.
        let slices = watches.follow(watches.informers.get::<EndpointSlice>(), move |change| {
            is_server && is_managed(change.object().metadata())
                || matches!(change, Change::Deleted(slice) if is_published_by(slice, &node))
        });
        keep_endpoints_current(&services, &slices, upstreams.clone());
        let secrets = is_server.then(|| {
            let scope = Scope::fields(&format!("type={SECRET_TYPE}"));
            watches.follow(watches.informers.scoped::<Secret>(scope), |_| true)
        });
        let agents = is_server.then(|| {
            watches.follow(watches.informers.scoped::<Node>(agents::scope()), |change| match change {
                Change::Updated { old, new } => Announcement::of(old) != Announcement::of(new),
                _ => true,
            })
        });
        let events = is_server.then(|| {
            let events = watches.informers.namespaced::<Event>(NAMESPACE, taken_ports::scope());
            let wake = self.watcher.wake.clone();
            events.on_change(move |_| wake.obstacles());
            events
        });
        let typed = secrets.as_ref().map(|all| all.store());
        let keys = Arc::new(Keys::new(TlsSecrets { typed, named: self.secrets.clone() }));
        let stores = (services.store(), slices.store());
        let inputs = reach::Inputs {
            node_name: config.node_name.clone(),
            pod_cidrs: config.pod_cidrs.clone(),
            services: services.clone(),
            slices: slices.clone(),
            service: Box::new(move |key| known(&stores.0, &stores.1, key)),
        };
        let reach = Reach::start(self.watcher.watches(), inputs);
        Backends { _watches: watches, services, slices, secrets, agents, events, keys, reach }
    }

    /// Runs a full evaluation, and then watches exactly the Secrets and ConfigMaps that it looked up by name. `None` if
    /// one of them has not been read yet.
    pub(crate) fn follow_lookups<T>(&self, evaluate: impl FnOnce() -> T) -> Option<T> {
        let outcome =
            self.config_maps.keep_requested_by(|| self.secrets.keep_requested_by(|| Some(evaluate())));
        self.keys().inspect(|keys| keys.prune());
        outcome
    }

    /// Watches these Secrets for basic authentication, and no others.
    pub(crate) fn follow_passwords(&self, secrets: &BTreeSet<SecretName>) {
        self.passwords.follow(secrets, |(namespace, name)| -> SecretWatch {
            let (watches, scope) = (self.watcher.watches(), Scope::fields(&format!("metadata.name={name}")));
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

    /// The Secrets of type `kubernetes.io/tls`, on a server that has something to serve.
    pub(crate) fn tls_secrets(&self) -> Option<Store<Secret>> {
        Some(self.backends.as_ref()?.secrets.as_ref()?.store())
    }

    /// Where agents listen.
    pub(crate) fn agents(&self) -> Vec<Announcement> {
        let nodes = self.backends.iter().flat_map(|backends| &backends.agents);
        nodes.flat_map(|nodes| nodes.store().list()).filter_map(|node| Announcement::of(&node)).collect()
    }

    /// A snapshot of all objects that rules are built from.
    pub(crate) fn objects(&self) -> Objects {
        // Set before reading the routes, so that any later change triggers a full sync.
        self.watcher.wake.has_routes.store(self.gateway.is_some(), Ordering::Relaxed);
        let definition = self.definition.store().list().pop();
        let channel = definition.as_ref().and_then(|crd| crd.metadata().annotations().get(CHANNEL));
        Objects {
            has_experimental_channel: channel == Some("experimental"),
            classes: self.classes.store().list(),
            ingresses: self.ingresses.store().list(),
            gateway: self.gateway.as_ref().map(GatewayApi::objects).unwrap_or_default(),
        }
    }

    /// The IPs or hostnames at which clients reach a shared socket.
    pub(crate) fn addresses(&self, socket: Socket) -> Vec<String> {
        let (service, _) = self.known(&service_key(socket));
        service.as_deref().map(load_balancer_addresses).unwrap_or_default()
    }

    /// What has a shared socket's port in place of this controller.
    pub(crate) fn port_holder(&self, socket: Socket, now: Timestamp) -> Option<PortHolder> {
        let service = self.known(&service_key(socket)).0?;
        let mut events = self.backends.as_ref()?.events.as_ref()?.store().list();
        // With several nodes, the same one is named each time.
        events.sort_by(|a, b| a.source().host().cmp(b.source().host()));
        events.iter().find_map(|event| taken_ports::holder(event, &service, now))
    }

    /// The `loadBalancerSourceRanges` of a Service.
    pub(crate) fn source_ranges(&self, service: &ObjectKey) -> Vec<IpNet> {
        let (Some(service), _) = self.known(service) else { return Vec::new() };
        let mut ranges: Vec<&str> = service.spec().load_balancer_source_ranges().iter().collect();
        if ranges.is_empty() {
            let annotation = service.metadata().annotations().get(SOURCE_RANGES);
            ranges.extend(annotation.into_iter().flat_map(|list| list.split(',')));
        }
        ranges.into_iter().filter_map(|range| isopod_api::ip::parse_cidr(range.trim())).collect()
    }
}

/// Passes every change of a Service or its EndpointSlices to its balancers.
fn keep_endpoints_current(
    services: &Informer<Service>,
    slices: &Informer<EndpointSlice>,
    upstreams: Arc<Upstreams>,
) {
    slices.add_index(BY_SERVICE, |slice: &EndpointSlice| service_of(slice).into_iter().collect());
    let read = {
        let (services, slices) = (services.store(), slices.store());
        move |key: &ObjectKey| known(&services, &slices, key)
    };
    let refresh = move |key: &ObjectKey| upstreams.refresh(key, &read);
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
}

/// Whether a Service gains or loses an access annotation.
fn changes_access(change: &Change<Service>) -> bool {
    match change {
        Change::Updated { old, new } => {
            !access_annotations(old.metadata()).eq(access_annotations(new.metadata()))
        }
        Change::Added(service) | Change::Deleted(service) => {
            access_annotations(service.metadata()).next().is_some()
        }
    }
}

fn known(services: &Store<Service>, slices: &Store<EndpointSlice>, key: &ObjectKey) -> ServiceEndpoints {
    (services.get(key), slices.by_index(BY_SERVICE, key.as_str()))
}

/// A snapshot of the watched objects.
pub(crate) struct Objects {
    classes: Vec<Arc<IngressClass>>,
    ingresses: Vec<Arc<Ingress>>,
    /// By the plural of their kind.
    gateway: BTreeMap<&'static str, Vec<Value>>,
    has_experimental_channel: bool,
}

pub(crate) fn item<K: View>(object: &Arc<K>) -> Item<'_> {
    Item::of(object.json())
}

pub(crate) fn items<K: View>(objects: &[Arc<K>]) -> Vec<Item<'_>> {
    objects.iter().map(item).collect()
}

impl Objects {
    /// The Ingresses, by their keys.
    pub(crate) fn ingresses(&self) -> HashMap<ObjectKey, Arc<Ingress>> {
        self.ingresses.iter().map(|ingress| (ObjectKey::of(&**ingress), ingress.clone())).collect()
    }

    pub(crate) fn world(&self, addresses: BTreeMap<Socket, Vec<String>>) -> ClusterObjects<'_> {
        let all = |plural: &str| self.gateway.get(plural).into_iter().flatten().map(Item::of).collect();
        ClusterObjects {
            ingress_classes: items(&self.classes),
            ingresses: items(&self.ingresses),
            gateway_classes: all("gatewayclasses"),
            gateways: all("gateways"),
            listener_sets: all("listenersets"),
            http_routes: all("httproutes"),
            grpc_routes: all("grpcroutes"),
            tls_routes: all("tlsroutes"),
            tcp_routes: all("tcproutes"),
            udp_routes: all("udproutes"),
            backend_tls_policies: all("backendtlspolicies"),
            grants: all("referencegrants"),
            has_experimental_channel: self.has_experimental_channel,
            addresses,
        }
    }
}

impl Lookup for Sources {
    fn service(&self, namespace: &str, name: &str) -> Option<Arc<Service>> {
        self.backends.as_ref()?.services.store().find(namespace, name)
    }

    fn has_certificate(&self, namespace: &str, name: &str) -> bool {
        self.keys().is_some_and(|keys| keys.request(namespace, name).is_some())
    }

    fn has_secret(&self, namespace: &str, name: &str) -> bool {
        self.secrets.request(namespace, name).is_some()
    }

    fn ca_bundle(&self, kind: CaKind, namespace: &str, name: &str) -> Option<CaBundle> {
        let pem = match kind {
            CaKind::ConfigMap => self.config_maps.request(namespace, name)?.data().get(CA_KEY)?.to_owned(),
            CaKind::Secret => {
                String::from_utf8(self.secrets.request(namespace, name)?.data().get(CA_KEY)?.decode()).ok()?
            }
        };
        // Editors on Windows add a byte order mark, which would hide the first certificate.
        let pem = pem.trim_start_matches('\u{feff}');
        isopod_pki::CaBundle::check(pem).is_ok().then(|| CaBundle(pem.into()))
    }

    fn password_problem(&self, auth: &BasicAuth) -> Option<PasswordProblem> {
        self.passwords.problem(auth)
    }

    fn orders_certificates(&self) -> bool {
        self.has_acme
    }

    fn namespace_labels(&self, name: &str) -> BTreeMap<String, String> {
        self.gateway.as_ref().and_then(|gateway| gateway.namespace_labels(name)).unwrap_or_default()
    }
}
