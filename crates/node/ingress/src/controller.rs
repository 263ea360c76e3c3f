//! The reconcile loop. Any change triggers a full sync, except that changes to only a few Ingresses are applied
//! incrementally.

use crate::Config;
use crate::listener;
use crate::places::Limits;
use crate::proxy::{Proxy, Routing};
use crate::publish::{self, is_settled};
use crate::sources::{Changes, Sources, Wake, item, items};
use crate::upstream::{Balancer, Upstreams};
use futures::StreamExt;
use futures::future::BoxFuture;
use isopod_backoff::Backoff;
use isopod_client::{Clock, EventRecorder, EventType, ObjectKey, SystemClock};
use isopod_ingress_core::{
    ClusterObjects, Draft, Kind, NAME, Outcome, Pages, Status, Warning, evaluate, is_made_default, is_used,
};
use k8s_openapi::api::core::v1::ObjectReference;
use kube::api::PostParams;
use kube::core::{DynamicObject, TypeMeta};
use kube::{Api, Client};
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// Resync period of the controller's own objects, while there is something to serve.
const RESYNC: Duration = Duration::from_secs(60);
/// Poll interval for Gateway API CRDs that are being installed.
const INSTALL_POLL: Duration = Duration::from_millis(200);
/// Backoff after a failed sync.
const RETRY_MIN: Duration = Duration::from_millis(400);
const RETRY_MAX: Duration = Duration::from_secs(30);
/// Failures are logged once the backoff has reached this delay, so that transient ones are not.
const WARN_AFTER: Duration = Duration::from_secs(2);
/// The pause after a sync, as a multiple of its duration, and the longest pause. It batches changes that arrive in
/// quick succession.
const REST: u32 = 4;
const REST_MAX: Duration = Duration::from_secs(1);
/// Delay before retrying a port that could not be bound.
const LISTEN_AGAIN: Duration = Duration::from_secs(1);
/// Maximum number of concurrent status updates.
const WRITES_MAX: usize = 16;
/// Grace period for in-flight requests at shutdown.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);

/// Serves Ingresses and Gateways until `shutdown`.
pub fn run(mut config: Config, client: Client, shutdown: CancellationToken) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let wake = Arc::new(Wake::default());
        let proxy = Proxy::new(shutdown.clone(), Limits::of_process(), config.neighbours.take(), true);
        let mut controller = Controller {
            sources: Sources::new(&client, &shutdown, &wake, proxy.passwords.clone()),
            proxy,
            upstreams: Arc::default(),
            open: BTreeMap::new(),
            has_class: false,
            has_gateway_class: false,
            events: EventRecorder::new(client.clone(), "isopod-ingress", &config.node_name)
                .of(isopod_metrics::Target::Ingress),
            told: HashMap::new(),
            is_clean: false,
            served: None,
            looked: Instant::now(),
            config,
            client,
        };
        let mut backoff = Backoff::new(RETRY_MIN, RETRY_MAX);
        loop {
            let begun = Instant::now();
            let next = match controller.look(wake.take()).await {
                Ok(next) => {
                    backoff.reset();
                    next
                }
                Err(error) => {
                    wake.all();
                    let pause = backoff.next_delay();
                    if pause >= WARN_AFTER {
                        tracing::warn!(
                            error = &error as &dyn std::error::Error,
                            "failed to sync Ingresses and Gateways, retrying"
                        );
                    }
                    Some(pause)
                }
            };
            let rest = (begun.elapsed() * REST).min(REST_MAX);
            let due = async {
                match next {
                    Some(next) => tokio::time::sleep(next).await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                () = shutdown.cancelled() => break,
                () = async { tokio::time::sleep(rest).await; wake.woken().await } => {}
                () = due => {}
            }
        }
        controller.proxy.tasks.close();
        if tokio::time::timeout(STOP_TIMEOUT, controller.proxy.tasks.wait()).await.is_err() {
            tracing::warn!("ingress stopped with requests still in flight");
        }
    })
}

/// The state needed to update the routing table for a single Ingress.
struct IncrementalState {
    draft: Draft,
    balancers: Pages<Arc<Balancer>>,
    /// The Ingresses that the table was built from.
    ingresses: HashMap<ObjectKey, Arc<DynamicObject>>,
}

/// An open port.
struct OpenPort {
    at: Vec<SocketAddr>,
    stop: CancellationToken,
}

struct Controller {
    config: Config,
    client: Client,
    sources: Sources,
    proxy: Arc<Proxy>,
    upstreams: Arc<Upstreams>,
    open: BTreeMap<u16, OpenPort>,
    has_class: bool,
    has_gateway_class: bool,
    events: EventRecorder,
    /// Current warnings that have already been reported, by Ingress.
    told: HashMap<ObjectKey, HashSet<Warning>>,
    /// Whether the objects of ports that are no longer served have been deleted.
    is_clean: bool,
    /// `None` while a full sync is pending, so that an incremental one is not enough.
    served: Option<IncrementalState>,
    /// When the controller's own objects were last synced.
    looked: Instant,
}

impl Controller {
    /// Syncs what changed. Returns the delay until the next sync if nothing else changes.
    async fn look(&mut self, changes: Changes) -> Result<Option<Duration>, kube::Error> {
        let few = if changes.all { None } else { self.change(&changes.ingresses) };
        let Some(statuses) = few else {
            self.served = None;
            return self.look_at_all().await;
        };
        self.write_all(statuses).await?;
        if self.looked.elapsed() >= RESYNC {
            self.upstreams.tidy();
            self.publish().await?;
        }
        Ok((!self.open.is_empty()).then_some(RESYNC))
    }

    /// Applies changes to a few Ingresses and returns their statuses. `None` if a full sync is needed.
    fn change(&mut self, changed: &HashSet<ObjectKey>) -> Option<Vec<Status>> {
        let mut served = self.served.take()?;
        let classes = self.sources.classes.1.store().list();
        let addresses = self.addresses();
        let world =
            ClusterObjects { ingress_classes: items(&classes), addresses, ..ClusterObjects::default() };
        let mut all = Vec::new();
        for key in changed {
            let new = self.sources.ingresses.1.store().get(key);
            let old = served.ingresses.get(key);
            let (old_item, new_item) = (old.map(item), new.as_ref().map(item));
            let (statuses, warnings) = served.draft.change(old_item, new_item, &world, &self.sources)?;
            all.extend(statuses);
            self.warn(key, warnings);
            match new {
                Some(new) => served.ingresses.insert(key.clone(), new),
                None => served.ingresses.remove(key),
            };
        }
        if !changed.is_empty() {
            let table = served.draft.table();
            self.sources.follow_passwords(&table.auth_secrets);
            let more = table.backends.from(served.balancers.len());
            served.balancers.extend(self.upstreams.extend(more, |key| self.sources.known(key)));
            let balancers = served.balancers.clone();
            self.proxy.serve(Routing { table, balancers, keys: self.sources.keys().cloned() });
        }
        self.served = Some(served);
        Some(all)
    }

    /// Runs a full sync.
    async fn look_at_all(&mut self) -> Result<Option<Duration>, kube::Error> {
        let gateway_api = self.sources.follow_gateway_api().await?;
        // Missing CRDs may still be being installed, or may not exist in that Gateway API release.
        let installing = !gateway_api && self.sources.gateway_kind(2).is_none();
        let next = match (installing, gateway_api && self.open.is_empty()) {
            (true, _) => Some(INSTALL_POLL),
            (false, true) => None,
            (false, false) => Some(RESYNC),
        };
        if !self.sources.have_synced() {
            return Ok(next);
        }
        self.make_classes().await?;
        let Some((outcome, ingresses)) = self.decide() else { return Ok(next) };
        let Outcome { table, draft, statuses, warnings } = outcome;
        self.sources.follow_passwords(&table.auth_secrets);
        let balancers = self.upstreams.set(table.backends.from(0), |key| self.sources.known(key));
        let ports: BTreeSet<u16> = table.sockets().iter().map(|socket| socket.port.number).collect();
        let keys = self.sources.keys().cloned();
        self.proxy.serve(Routing { table, balancers: balancers.clone(), keys });
        let all_listen = self.listen(&ports).await;
        self.publish().await?;
        self.warn_all(warnings);
        self.upstreams.tidy();
        self.write_all(statuses).await?;
        let next = match (all_listen, self.open.is_empty()) {
            (false, _) => Some(LISTEN_AGAIN),
            (true, true) => next,
            (true, false) => next.or(Some(RESYNC)),
        };
        if next.is_none_or(|next| next == RESYNC) {
            self.served = Some(IncrementalState { draft, balancers, ingresses });
        }
        Ok(next)
    }

    async fn write_all(&self, statuses: Vec<Status>) -> Result<(), kube::Error> {
        let writes: Vec<_> = statuses.into_iter().map(|status| self.write(status)).collect();
        let written: Vec<_> = futures::stream::iter(writes).buffer_unordered(WRITES_MAX).collect().await;
        // A rejected update does not block the others.
        written.into_iter().collect()
    }

    async fn make_classes(&mut self) -> Result<(), kube::Error> {
        if !self.has_class && self.sources.classes.1.store().find("", NAME).is_none() {
            let objects = self.sources.objects();
            let default = is_made_default(&objects.world(BTreeMap::new()), self.config.start);
            publish::ingress_class(&self.client, default).await?;
        }
        self.has_class = true;
        let classes = self.sources.gateway_kind(0);
        if let Some((classes, known)) = classes.filter(|_| !self.has_gateway_class)
            && known.store().find("", NAME).is_none()
        {
            publish::gateway_class(&self.client, classes).await?;
        }
        self.has_gateway_class = classes.is_some();
        Ok(())
    }

    fn addresses(&self) -> BTreeMap<isopod_ingress_core::Socket, Vec<String>> {
        self.open
            .keys()
            .map(|port| (isopod_ingress_core::Socket::tcp(*port), self.sources.addresses(*port)))
            .collect()
    }

    /// Evaluates all objects. Returns the outcome and the Ingresses it is based on, or `None` until the informers have
    /// synced.
    fn decide(&mut self) -> Option<(Outcome, HashMap<ObjectKey, Arc<DynamicObject>>)> {
        let objects = self.sources.objects();
        let world = objects.world(self.addresses());
        let used = is_used(&world);
        if self.sources.follow_backends(used, &self.upstreams, &self.config.node_name) && used {
            return None;
        }
        Some((evaluate(&world, &self.sources, SystemClock.now()), objects.ingresses()))
    }

    /// Listens on exactly these ports. Returns whether all of them could be bound.
    async fn listen(&mut self, ports: &BTreeSet<u16>) -> bool {
        self.open.retain(|port, open| {
            let wanted = ports.contains(port);
            if !wanted {
                open.stop.cancel();
            }
            wanted
        });
        for port in ports {
            let port = *port;
            if !self.open.contains_key(&port) {
                let stop = self.proxy.stop.child_token();
                let mut at = Vec::new();
                for ip in &self.config.listen {
                    match listener::open(&self.proxy, *ip, port, &stop).await {
                        Ok(address) => at.push(address),
                        Err(error) => tracing::warn!(%ip, port, %error, "failed to open ingress listener"),
                    }
                }
                if !at.is_empty() {
                    tracing::info!(port, ?at, "serving Ingresses and Gateways");
                    self.open.insert(port, OpenPort { at, stop });
                }
            }
        }
        ports.iter().all(|port| self.open.contains_key(port))
    }

    /// Publishes Services and EndpointSlices for the open ports.
    async fn publish(&mut self) -> Result<(), kube::Error> {
        if !self.open.is_empty() || !self.is_clean {
            let wanted = self.open.iter().map(|(port, open)| (*port, open.at.clone())).collect();
            publish::ports(&self.client, &self.config.node_name, &wanted).await?;
            self.is_clean = self.open.is_empty();
        }
        self.looked = Instant::now();
        Ok(())
    }

    /// Emits an Event for each warning of an Ingress that has not been reported yet.
    fn warn(&mut self, key: &ObjectKey, warnings: Vec<Warning>) {
        let told = self.told.remove(key).unwrap_or_default();
        let warnings: HashSet<_> = warnings.into_iter().collect();
        for warning in warnings.difference(&told) {
            let about = ObjectReference {
                api_version: Some("networking.k8s.io/v1".to_owned()),
                kind: Some("Ingress".to_owned()),
                namespace: Some(warning.namespace.clone()),
                name: Some(warning.name.clone()),
                uid: Some(warning.uid.clone()),
                ..ObjectReference::default()
            };
            self.events.event(about, EventType::Warning, warning.reason, warning.text.clone());
        }
        if !warnings.is_empty() {
            self.told.insert(key.clone(), warnings);
        }
    }

    fn warn_all(&mut self, warnings: Vec<Warning>) {
        let mut all: HashMap<ObjectKey, Vec<Warning>> = HashMap::new();
        for warning in warnings {
            all.entry(ObjectKey::new(&warning.namespace, &warning.name)).or_default().push(warning);
        }
        self.told.retain(|key, _| all.contains_key(key));
        for (key, warnings) in all {
            self.warn(&key, warnings);
        }
    }

    async fn write(&self, status: Status) -> Result<(), kube::Error> {
        let kind = match status.kind {
            Kind::Ingress => Some(&self.sources.ingresses),
            Kind::GatewayClass => self.sources.gateway_kind(0),
            Kind::Gateway => self.sources.gateway_kind(1),
            Kind::HttpRoute => self.sources.gateway_kind(2),
            Kind::GrpcRoute => self.sources.gateway_kind(3),
            _ => None,
        };
        let Some((resource, objects)) = kind else { return Ok(()) };
        let Some(object) = objects.store().find(&status.namespace, &status.name) else { return Ok(()) };
        let mut object = DynamicObject::clone(&object);
        object.types =
            Some(TypeMeta { api_version: resource.api_version.clone(), kind: resource.kind.clone() });
        object.data["status"] = status.status;
        let api: Api<DynamicObject> = match status.namespace.as_str() {
            "" => Api::all_with(self.client.clone(), resource),
            namespace => Api::namespaced_with(self.client.clone(), namespace, resource),
        };
        match api.replace_status(&status.name, &PostParams::default(), &object).await {
            // A conflict means that the object changed, which triggers another sync.
            Err(error) if !is_settled(&error) => Err(error),
            _ => Ok(()),
        }
    }
}
