//! The reconcile loop. Any change triggers a full sync, except that changes to only a few Ingresses are applied
//! incrementally.

use crate::Config;
use crate::acme::challenges::Challenges;
use crate::acme::{self, Demand};
use crate::agents::{self, Listeners};
use crate::concurrency_limits::Limits;
use crate::dedicated::DedicatedServices;
use crate::named::PENDING_MAX;
use crate::open_ports::OpenPorts;
use crate::proxy::{Proxy, Routing};
use crate::publish;
use crate::reports::Reports;
use crate::service_endpoints::EndpointsPublisher;
use crate::sources::{Role, Sources, item, items};
use crate::upstream::Balancer;
use crate::watches::{Changes, Wake, Watcher};
use futures::future::BoxFuture;
use isopod_api::view::networking::Ingress;
use isopod_backoff::Backoff;
use isopod_client::Client;
use isopod_client::{Clock, ObjectKey, SystemClock};
use isopod_ingress_core::{
    ClusterObjects, Draft, Kind, NAME, Outcome, Owner, Pages, Socket, Status, evaluate, is_used,
    should_be_default,
};
use std::collections::{BTreeMap, HashMap, HashSet};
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
const PAUSE_FACTOR: u32 = 4;
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// Delay before retrying a port that could not be bound.
const LISTEN_AGAIN: Duration = Duration::from_secs(1);
/// Grace period for in-flight requests at shutdown.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);

/// Serves Ingresses and Gateways on a server until `shutdown`.
pub fn run(config: Config, client: Client, shutdown: CancellationToken) -> BoxFuture<'static, ()> {
    run_as(Role::Server, config, client, shutdown)
}

/// Serves Ingresses and shared Gateways on an [ingress node](crate::is_ingress_node) until `shutdown`. `client` has the
/// node's identity.
pub fn run_on_agent(config: Config, client: Client, shutdown: CancellationToken) -> BoxFuture<'static, ()> {
    run_as(Role::Agent, config, client, shutdown)
}

fn run_as(
    role: Role,
    mut config: Config,
    client: Client,
    shutdown: CancellationToken,
) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let wake = Arc::new(Wake::default());
        let proxy = Proxy::new(shutdown.clone(), Limits::of_process(), config.neighbours.take(), true);
        proxy.challenges.get_or_init(|| Challenges::new(client.clone()));
        tokio::spawn(
            shutdown.clone().run_until_cancelled_owned(proxy.upstreams.clone().avoid_silent_nodes()),
        );
        let watcher = Watcher { client: client.clone(), shutdown: shutdown.clone(), wake: wake.clone() };
        let mut controller = Controller {
            role,
            sources: Sources::new(watcher, role, proxy.passwords.clone(), config.acme.is_some()),
            open: OpenPorts::new(
                proxy.clone(),
                config.listen.clone(),
                config.tls_options.clone(),
                config.trusted_proxies.clone(),
            ),
            proxy,
            has_class: false,
            has_gateway_class: false,
            reports: (role == Role::Server).then(|| Reports::new(client.clone(), &config.node_name)),
            dedicated: DedicatedServices::new(client.clone(), &config.node_name),
            endpoints: EndpointsPublisher::new(client.clone()),
            acme: config
                .acme
                .take()
                .map(|acme| acme::start(acme, config.node_name.clone(), shutdown.clone())),
            published: None,
            served: None,
            looked: Instant::now(),
            announced: Instant::now(),
            config,
            client,
        };
        let mut backoff = Backoff::new(RETRY_MIN, RETRY_MAX);
        loop {
            let begun = Instant::now();
            let next = match controller.sync_changes(wake.take()).await {
                Ok(next) => {
                    backoff.reset();
                    next.into_iter().chain(controller.look_for_obstacles()).min()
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
            let rest = (begun.elapsed() * PAUSE_FACTOR).min(PAUSE_MAX);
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
        // The requests have had their time. In a restart, new clients are waiting.
        if isopod_connections::handover::is_restarting() || isopod_connections::handover::is_draining() {
            return;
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
    ingresses: HashMap<ObjectKey, Arc<Ingress>>,
}

struct Controller {
    role: Role,
    config: Config,
    client: Client,
    sources: Sources,
    proxy: Arc<Proxy>,
    open: OpenPorts,
    has_class: bool,
    has_gateway_class: bool,
    /// `None` on an agent.
    reports: Option<Reports>,
    dedicated: DedicatedServices,
    endpoints: EndpointsPublisher,
    acme: Option<tokio::sync::watch::Sender<Demand>>,
    /// The shared sockets as they were last published.
    published: Option<BTreeMap<Socket, Vec<SocketAddr>>>,
    /// `None` while a full sync is pending, so that an incremental one is not enough.
    served: Option<IncrementalState>,
    /// When the controller's own objects were last synced.
    looked: Instant,
    /// When an agent last wrote its Node.
    announced: Instant,
}

impl Controller {
    /// Syncs what changed. Returns the delay until the next sync if nothing else changes.
    async fn sync_changes(&mut self, changes: Changes) -> Result<Option<Duration>, kube::Error> {
        // Only a full sync stops an agent's watches of Secrets that are no longer named.
        let is_full = changes.all || (self.role == Role::Agent && self.looked.elapsed() >= RESYNC);
        let few = if is_full { None } else { self.change(&changes.ingresses) };
        let Some(statuses) = few else {
            self.served = None;
            return self.sync_all().await;
        };
        self.write_all(statuses).await?;
        if self.looked.elapsed() >= RESYNC {
            self.proxy.upstreams.close_idle();
            self.publish().await?;
            self.endpoints.forget();
            self.publish_endpoints().await?;
        }
        Ok((!self.open.is_empty()).then_some(RESYNC))
    }

    /// Applies changes to a few Ingresses and returns their statuses. `None` if a full sync is needed.
    fn change(&mut self, changed: &HashSet<ObjectKey>) -> Option<Vec<Status>> {
        let mut served = self.served.take()?;
        let classes = self.sources.classes.store().list();
        let addresses = self.addresses();
        let world =
            ClusterObjects { ingress_classes: items(&classes), addresses, ..ClusterObjects::default() };
        let mut all = Vec::new();
        for key in changed {
            let new = self.sources.ingresses.store().get(key);
            let old = served.ingresses.get(key);
            let (old_item, new_item) = (old.map(item), new.as_ref().map(item));
            let (statuses, warnings) = served.draft.change(old_item, new_item, &world, &self.sources)?;
            all.extend(statuses);
            if let Some(reports) = &mut self.reports {
                reports.warn(key, warnings);
            }
            match new {
                Some(new) => served.ingresses.insert(key.clone(), new),
                None => served.ingresses.remove(key),
            };
        }
        if !changed.is_empty() {
            let table = served.draft.table();
            self.sources.follow_passwords(&table.auth_secrets);
            let more = table.backends.from(served.balancers.len());
            served.balancers.extend(self.proxy.upstreams.extend(more, |key| self.sources.known(key)));
            let balancers = served.balancers.clone();
            self.proxy.serve(Routing { table, balancers, keys: self.sources.keys().cloned() });
        }
        self.served = Some(served);
        Some(all)
    }

    /// Runs a full sync.
    async fn sync_all(&mut self) -> Result<Option<Duration>, kube::Error> {
        let next = self.sources.follow_gateway_api().await?.then_some(INSTALL_POLL);
        if !self.sources.have_synced() {
            return Ok(next);
        }
        if self.role == Role::Server {
            self.make_classes().await?;
        }
        let evaluated_with = self.shared_sockets();
        let Some((outcome, ingresses)) = self.decide() else { return Ok(next.or(Some(PENDING_MAX))) };
        let Outcome { table, draft, statuses, warnings, dedicated, certificates } = outcome;
        self.sources.follow_passwords(&table.auth_secrets);
        if self.published.is_none() {
            // Clients that have waited through a restart would be told that their password is wrong.
            let _ = tokio::time::timeout(PENDING_MAX, self.proxy.passwords.wait_synced()).await;
        }
        let balancers = self.proxy.upstreams.set(table.backends.from(0), |key| self.sources.known(key));
        let mut sockets = table.sockets();
        sockets.retain(|socket| self.role == Role::Server || socket.port.owner == Owner::Shared);
        let keys = self.sources.keys().cloned();
        self.proxy.serve(Routing { table, balancers: balancers.clone(), keys });
        let service =
            |socket: Socket| match dedicated.iter().find(|gateway| gateway.owner == socket.port.owner) {
                Some(gateway) => ObjectKey::new(&gateway.namespace, &gateway.service),
                None => publish::service_key(socket),
            };
        let all_listen = self.open.listen(&sockets, |socket| self.sources.source_ranges(&service(socket)));
        self.publish().await?;
        if self.role == Role::Server {
            self.dedicated.sync(&dedicated, &self.open.addresses(), |key| self.sources.known(key)).await?;
        }
        self.publish_endpoints().await?;
        // The statuses lack the addresses of sockets that have just been opened, which are all of them after a restart.
        if self.shared_sockets().keys().any(|socket| !evaluated_with.contains_key(socket)) {
            return Ok(Some(Duration::ZERO));
        }
        if let Some(reports) = &mut self.reports {
            reports.warn_all(warnings);
        }
        if let Some(acme) = &self.acme {
            acme.send_replace(Demand {
                requests: Arc::new(certificates),
                secrets: self.sources.tls_secrets(),
            });
        }
        self.proxy.upstreams.close_idle();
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

    fn look_for_obstacles(&mut self) -> Option<Duration> {
        let sockets = self.shared_sockets().into_keys();
        self.reports.as_mut()?.look_for_obstacles(&self.sources, sockets)
    }

    async fn write_all(&self, statuses: Vec<Status>) -> Result<(), kube::Error> {
        let Some(reports) = &self.reports else { return Ok(()) };
        reports.write_all(statuses, &self.sources).await
    }

    async fn make_classes(&mut self) -> Result<(), kube::Error> {
        if !self.has_class && self.sources.classes.store().find("", NAME).is_none() {
            let objects = self.sources.objects();
            let default = should_be_default(&objects.world(BTreeMap::new()), self.config.start);
            publish::ingress_class(&self.client, default).await?;
        }
        self.has_class = true;
        let classes = self.sources.kind(Kind::GatewayClass);
        if let Some((classes, known)) = classes.filter(|_| !self.has_gateway_class)
            && known.store().find("", NAME).is_none()
        {
            publish::gateway_class(&self.client, classes, self.config.dedicates_gateways).await?;
        }
        self.has_gateway_class = classes.is_some();
        Ok(())
    }

    /// The shared sockets, with the addresses at which they listen.
    fn shared_sockets(&self) -> BTreeMap<Socket, Vec<SocketAddr>> {
        let mut sockets = self.open.addresses();
        sockets.retain(|socket, _| socket.port.owner == Owner::Shared);
        sockets
    }

    /// The addresses at which clients reach the shared sockets.
    fn addresses(&self) -> BTreeMap<Socket, Vec<String>> {
        self.shared_sockets().into_keys().map(|socket| (socket, self.sources.addresses(socket))).collect()
    }

    /// Evaluates all objects. Returns the outcome and the Ingresses it is based on, or `None` until the informers have
    /// synced.
    fn decide(&mut self) -> Option<(Outcome, HashMap<ObjectKey, Arc<Ingress>>)> {
        let objects = self.sources.objects();
        let world = objects.world(self.addresses());
        let used = is_used(&world);
        if self.sources.follow_backends(used, &self.proxy.upstreams, &self.config) && used {
            return None;
        }
        let outcome = self.sources.follow_lookups(|| evaluate(&world, &self.sources, SystemClock.now()))?;
        Some((outcome, objects.ingresses()))
    }

    async fn publish_endpoints(&mut self) -> Result<(), kube::Error> {
        if self.role == Role::Agent {
            return Ok(());
        }
        let keys =
            self.shared_sockets().into_keys().map(publish::service_key).chain(self.dedicated.services());
        let services = keys.map(|key| (key.clone(), self.sources.known(&key))).collect();
        self.endpoints.sync(services).await
    }

    /// Publishes the shared sockets: a server as Services and EndpointSlices, an agent on its Node.
    async fn publish(&mut self) -> Result<(), kube::Error> {
        let (sockets, node) = (self.shared_sockets(), &self.config.node_name);
        let is_changed = self.published.as_ref() != Some(&sockets);
        match self.role {
            Role::Server if is_changed || !sockets.is_empty() => {
                publish::sockets(&self.client, node, &sockets, &self.sources.agents()).await?;
            }
            // Also at every resync, since others may have changed the Node.
            Role::Agent if is_changed || (!sockets.is_empty() && self.announced.elapsed() >= RESYNC) => {
                let listeners: Listeners =
                    sockets.iter().map(|(socket, at)| (socket.service_name(), at.clone())).collect();
                agents::announce(&self.client, node, &listeners).await?;
                self.announced = Instant::now();
            }
            Role::Server | Role::Agent => {}
        }
        self.published = Some(sockets);
        self.looked = Instant::now();
        Ok(())
    }
}
