//! The API server's process-wide state, startup and shutdown.

use futures::future::BoxFuture;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use async_trait::async_trait;
use isopod_api::Value;
use isopod_api::identity::UserInfo;
use isopod_api::status::Status;
use isopod_api::view::View;
use isopod_api::view::apidiscovery::{APIResourceDiscovery, APIVersionDiscovery};
use isopod_api::view::meta::GroupVersionKind;
use isopod_client::clock::{Clock, SystemClock};
use isopod_kv::Store;
use tokio_util::sync::CancellationToken;

use crate::aggregator::Aggregator;
use crate::audit::Audit;
use crate::config::{Config, ConfigError};
use crate::definitions::Definitions;
use crate::flow::Flow;
use crate::layers::{Layers, Objects};
use crate::leases::EventLeases;
use crate::loopback::{self, Loopback};
use crate::registry::Registry;
use crate::registry::hooks::Hook;
use crate::registry::writer::Writer;
use crate::services::Allocator;
use crate::signing_requests::SignatureCheck;
use crate::stores::Stores;
use crate::termination::Termination;
use crate::{authn, authz, bootstrap};

/// Why the server cannot start.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The configuration is wrong.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The audit log cannot be started.
    #[error(transparent)]
    Audit(#[from] crate::audit::Error),
    /// The static admission manifests are unusable.
    #[error(transparent)]
    Admission(#[from] crate::admission::ConfigError),
    /// The store does not answer.
    #[error("failed to watch the store")]
    Store,
    /// The built-in objects could not be created.
    #[error("failed to bootstrap built-in objects: {0}")]
    PostStart(Status),
}

/// The Kubernetes API server.
#[derive(isopod_thread_safe::ThreadSafe)]
pub struct ApiServer {
    pub(crate) config: Arc<Config>,
    pub(crate) registry: Arc<Registry>,
    /// Writes objects, and reads them for the server itself.
    pub(crate) objects: Arc<Writer>,
    pub(crate) layers: Layers,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) flow: Arc<Flow>,
    pub(crate) audit: Option<Audit>,
    pub(crate) tracer: isopod_component_server::traces::Tracer,
    pub(crate) aggregator: Arc<Aggregator>,
    pub(crate) published: crate::discovery::Published,
    pub(crate) usage: crate::usage::Spans,
    /// Connections to kubelets for resource metrics.
    pub(crate) scraper: crate::tunnel::scrape::Scraper,
    pub(crate) tunnels: crate::tunnel::reverse::Tunnels,
    pub(crate) kubelet_port: isopod_streaming::InProcessPort,
    pub(crate) kubelet_streams: isopod_streaming::OpenStreams,
    pub(crate) version_change: crate::cluster_version::change::VersionChange,
    allocator: Allocator,
    pub(crate) shutdown: CancellationToken,
    /// Cancelled when shutdown begins, which may be before the server stops.
    pub(crate) draining: CancellationToken,
    /// Closes the connections at one of this machine's addresses.
    pub(crate) closers: parking_lot::Mutex<std::collections::BTreeMap<std::net::IpAddr, CancellationToken>>,
    pub(crate) termination: Termination,
    pub(crate) started: jiff::Timestamp,
    pub(crate) warm_up: bootstrap::warm_up::WarmUp,
    is_reading: tokio::sync::OnceCell<()>,
    ready: AtomicBool,
}

impl std::fmt::Debug for ApiServer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "ApiServer({:?})", self.registry)
    }
}

impl ApiServer {
    /// Creates a server and starts watching `store` and those of the overrides. It handles requests immediately;
    /// [`ApiServer::ready`] becomes true when [`ApiServer::start`] completes.
    pub async fn new(config: Config, store: Arc<dyn Store>) -> Result<Arc<ApiServer>, Error> {
        ApiServer::with_layers(config, store, Box::new(|layers| layers)).await
    }

    /// Like [`ApiServer::new`], but lets `change` modify the layers.
    pub fn with_layers(
        config: Config,
        store: Arc<dyn Store>,
        change: Box<dyn FnOnce(Layers) -> Layers + Send>,
    ) -> BoxFuture<'static, Result<Arc<ApiServer>, Error>> {
        Box::pin(async move {
            config.validate()?;
            for version in config.runtime_config.without_effect() {
                tracing::warn!(
                    version,
                    "--runtime-config: isopod has no such API version in this Kubernetes release"
                );
            }
            let clock: Arc<dyn Clock> = Arc::new(SystemClock);
            if let Some(encryption) = &config.encryption {
                encryption.start().await;
            }
            let stores = Stores::new(store, &config.store_overrides, &config.storage_prefix);
            let registry = Registry::new(stores, config.storage(), &config.runtime_config);
            let (config, registry) = (Arc::new(config), Arc::new(registry));
            // IPAddresses are objects too, and their writes need no hooks.
            let plain = Writer::new(&config, &registry, &clock, Vec::new());
            let allocator = Allocator::new(&config, &registry, Arc::new(plain));
            let events = EventLeases::new(&registry.stores, config.event_ttl_seconds);
            let hooks: Vec<Arc<dyn Hook>> =
                vec![Arc::new(allocator.clone()), Arc::new(events), Arc::new(SignatureCheck)];
            let writer = Arc::new(Writer::new(&config, &registry, &clock, hooks));
            let objects: Arc<dyn Objects> = Arc::clone(&writer) as Arc<dyn Objects>;
            let audit =
                config.audit.as_ref().map(|c| Audit::new(c, Arc::clone(&clock), &objects)).transpose()?;
            let authorization = authz::authorization(&config.authorization, &objects);
            let admission = crate::admission::layers(&config.admission, &objects, &authorization)?;
            let mut virtual_resources = authn::virtual_resources(
                &config.authentication,
                &objects,
                &authorization.authorizers,
                config.admission.is_enabled("NodeRestriction"),
            );
            virtual_resources.extend(authorization.virtual_resources);
            let layers = Layers {
                authenticators: authn::layers(&config.authentication, &objects),
                authorizers: authorization.authorizers,
                admission,
                virtual_resources,
            };
            let shutdown = CancellationToken::new();
            let shown = config.proxy_client.clone();
            let identity = &config.authentication.front_proxy_headers;
            let server = Arc::new(ApiServer {
                aggregator: Aggregator::new(&registry, &writer, &clock, identity, shown, &shutdown),
                layers: change(layers),
                flow: Arc::new(Flow::new(config.seats, config.streams_per_user_max)),
                published: crate::discovery::Published::default(),
                usage: crate::usage::Spans::default(),
                scraper: crate::tunnel::scrape::Scraper::default(),
                tunnels: crate::tunnel::reverse::Tunnels::default(),
                kubelet_port: isopod_streaming::InProcessPort::default(),
                kubelet_streams: isopod_streaming::OpenStreams::default(),
                version_change: crate::cluster_version::change::VersionChange::default(),
                draining: shutdown.child_token(),
                closers: parking_lot::Mutex::default(),
                termination: Termination::new(
                    config.shutdown_send_retry_after,
                    config.shutdown_watch_grace,
                    &shutdown,
                ),
                started: clock.now(),
                tracer: crate::traces::tracer(&config, &clock),
                shutdown,
                warm_up: bootstrap::warm_up::WarmUp::new(),
                is_reading: tokio::sync::OnceCell::new(),
                ready: AtomicBool::new(false),
                objects: writer,
                config,
                registry,
                clock,
                audit,
                allocator,
            });
            let loopback = Arc::clone(&server) as Arc<dyn Loopback>;
            server.objects.loopback.get_or_init(|| Arc::downgrade(&loopback));
            let watches = server.registry.stores.all().iter().map(|feed| {
                let (started, has_started) = tokio::sync::oneshot::channel();
                tokio::spawn(Arc::clone(feed).run(server.shutdown.clone(), started));
                has_started
            });
            futures::future::try_join_all(watches).await.map_err(|_| Error::Store)?;
            Ok(server)
        })
    }

    /// The part of [`ApiServer::start`] that needs no write. Existing objects can be read afterwards.
    pub async fn start_reading(&self) -> Result<(), Error> {
        let start = || async {
            self.warm_up.run(&self.registry).await;
            Definitions::start(&self.registry, &self.objects, &self.clock, &self.shutdown).await
        };
        self.is_reading.get_or_try_init(start).await.map(drop).map_err(Error::PostStart)
    }

    /// Creates the built-in objects and starts the background tasks that reconcile them.
    pub fn start(self: &Arc<Self>) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            let tools = bootstrap::Tools {
                config: Arc::clone(&self.config),
                clock: Arc::clone(&self.clock),
                registry: Arc::clone(&self.registry),
                objects: Arc::clone(&self.objects) as Arc<dyn Objects>,
                allocator: self.allocator.clone(),
                flow: Arc::clone(&self.flow),
                shutdown: self.shutdown.clone(),
                draining: self.draining.clone(),
            };
            self.start_reading().await?;
            let started = tokio::try_join!(bootstrap::run(tools), self.aggregator.start());
            started.map_err(Error::PostStart)?;
            if self.config.prebuilds_openapi {
                self.published.openapi.follow(&self.registry, &self.shutdown);
            }
            self.ready.store(true, Ordering::Release);
            Ok(())
        })
    }

    /// Returns when the requests that waited for the start are being served. After a restart those are the watches of
    /// all nodes, which should not compete with the first lists of controllers.
    pub async fn serves_waiting_requests(&self) {
        self.warm_up.released().await;
    }

    /// Whether the server has started up.
    pub fn ready(&self) -> bool {
        self.ready.load(Ordering::Acquire) && !self.shutdown.is_cancelled()
    }

    /// Fails until custom resources and aggregated APIs are served. Before that, 404 would tell a client, such as a
    /// garbage collector, that existing objects are gone.
    pub(crate) fn check_paths_installed(&self) -> Result<(), Status> {
        if self.ready.load(Ordering::Acquire) {
            return Ok(());
        }
        let message =
            "the request has been made before all known HTTP paths have been installed, please try again";
        Err(Status::service_unavailable(message).retry_after(5))
    }

    /// Fails `/readyz` and leaves the `kubernetes` Service, then waits for the shutdown delay while requests are still
    /// served, so that load balancers stop sending clients before the listener closes. Then drains requests and
    /// watches, if that is configured.
    pub async fn drain(&self) {
        self.draining.cancel();
        let delay = self.config.shutdown_delay;
        if !delay.is_zero() {
            tracing::info!(?delay, "failing readiness checks before shutdown");
            tokio::time::sleep(delay).await;
        }
        self.termination.run().await;
    }

    /// Stops watches and background tasks, and closes connections once their requests finish.
    pub fn stop(&self) {
        self.shutdown.cancel();
    }

    /// Waits until the audit events of completed requests are written. Blocks for at most a few seconds.
    pub fn flush_audit(&self) {
        if let Some(audit) = &self.audit {
            audit.flush();
        }
    }

    /// Like [`ApiServer::flush_audit`], and also sends the events that wait for the audit webhook.
    pub async fn finish_audit(&self) {
        self.flush_audit();
        if let Some(audit) = &self.audit {
            audit.flush_webhook().await;
        }
    }

    /// Waits until a client has asked the server to restart with the cluster's [new release](crate::cluster_version).
    pub async fn release_raised(&self) {
        self.version_change.raised.cancelled().await;
    }

    /// Cancelled when the server stops.
    pub fn shutdown(&self) -> &CancellationToken {
        &self.shutdown
    }

    /// Returns an in-process client that passes through the same layers as `user`.
    pub fn in_process(self: &Arc<Self>, user: UserInfo) -> isopod_client::Client {
        isopod_client::in_process::sharing(crate::net::in_process::Service::new(Arc::clone(self)), user)
    }

    /// The resources.
    pub fn registry(&self) -> &Registry {
        &self.registry
    }

    /// The layers.
    pub fn layers(&self) -> &Layers {
        &self.layers
    }
}

#[async_trait]
impl Loopback for ApiServer {
    async fn request(
        self: Arc<Self>,
        method: http::Method,
        path: &str,
        body: &Value,
    ) -> Result<Value, Status> {
        loopback::send(self.in_process(loopback::system_user()), method, path, body).await
    }

    fn aggregated_resource(&self, group: &str, version: &str, kind: &str) -> Option<(String, bool)> {
        let entry = self.aggregator.entry(group, version)?;
        let mut resources = APIVersionDiscovery::of(&entry).resources().iter();
        let found = resources
            .find(|resource| resource.response_kind().field(GroupVersionKind::KIND).get() == Some(kind))?;
        Some((found.field(APIResourceDiscovery::RESOURCE).get()?.to_owned(), found.scope() == "Namespaced"))
    }

    fn aggregated_edition(&self) -> u64 {
        self.aggregator.edition()
    }
}
