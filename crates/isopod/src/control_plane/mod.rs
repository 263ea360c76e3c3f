//! The control plane in one process: etcd, API server, controllers and scheduler.
//!
//! Components keep the boundaries they would have over the network: the API server uses a `Store`, and every other
//! component uses an API client with its own identity, which is subject to authorization.

mod settings;
mod store;

use self::settings::{api_config, controller_config, node_settings, pki_config};
use self::store::{EmbeddedStore, embedded_store, external_store};
use crate::cluster_info::ClusterInfo;
use crate::components::serving::{CONTROLLER_MANAGER, SCHEDULER};
use crate::config::Config;
use crate::flags::component_args::error_of;
use crate::high_availability::Joining;
use crate::identities::{NodeClients, component, controller_clients};
use crate::readers::Readers;
use crate::registry::BoundRegistry;
use anyhow::{Context, Result};
use isopod_admin::certificates::ServedCertificates;
use isopod_api::identity::{GROUP_MASTERS, GROUP_NODES, UserInfo};
use isopod_api::release::Release;
use isopod_apiserver::ApiServer;
use isopod_cli::tls_files::etcd_client;
use isopod_client::{Client, Clock, Informers, SystemClock};
use isopod_controller_manager::OwnerGraph;
use isopod_etcd::Engine;
use isopod_installation::admin;
use isopod_kv::Store;
use isopod_membership::{Services, SharedTokens, StaleUntil};
use isopod_pki::Pki;
use isopod_pki::tls::{ClientTrust, Clients, ServingCertificate, server_config_with};
use isopod_scheduler::ResourceMetrics;
use isopod_store_snapshot::Scheduler;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use tracing::info;

/// Delay before a component that lost its lease rejoins leader election.
const LEAD_AGAIN: Duration = Duration::from_secs(1);

/// How long clients that have waited through a restart are kept waiting for the API server to start. Its start may depend
/// on one of them, such as a KMS plugin.
const START_WAIT_MAX: Duration = Duration::from_secs(30);

/// A running control plane.
pub(crate) struct ControlPlane {
    pub(crate) api: Arc<ApiServer>,
    pub(crate) pki: Arc<Pki>,
    /// The informers of the controller manager and of the server's own tasks.
    pub(crate) informers: Informers,
    /// The informers of the other components.
    pub(crate) readers: Readers,
    pub(crate) clients: NodeClients,
    /// Replaced when it is renewed.
    kubelet_serving: Arc<ServingCertificate>,
    /// Ends when any part fails.
    pub(crate) parts: JoinSet<Result<()>>,
    /// The store's tasks, which stop after the components.
    pub(crate) store_services: Services,
    /// The embedded store, which stops last.
    pub(crate) engine: Option<Arc<Engine>>,
}

/// The part of a start that needs a quorum.
pub(crate) struct Remainder {
    /// Set if the server has none yet.
    pub(crate) joining: Option<Joining>,
    /// Lets in the clients that have waited through a restart.
    started: oneshot::Sender<()>,
    served: ServedCertificates,
    registry: Option<BoundRegistry>,
    shared_tokens: SharedTokens,
    snapshots: Option<Arc<Scheduler>>,
}

/// Runs a leader-elected component, and rejoins the election whenever it loses its lease.
async fn lead_again<F, E>(
    what: &str,
    shutdown: &CancellationToken,
    mut run: impl FnMut() -> F,
    lost: impl Fn(&E) -> bool,
) -> Result<()>
where
    F: Future<Output = Result<(), E>>,
    E: std::error::Error + Send + Sync + 'static,
{
    loop {
        match run().await {
            Err(error) if lost(&error) && !shutdown.is_cancelled() => {
                tracing::warn!(%error, "{what} lost leadership, rejoining the election");
            }
            ended => return ended.with_context(|| what.to_owned()),
        }
        tokio::select! {
            () = shutdown.cancelled() => return Ok(()),
            () = tokio::time::sleep(LEAD_AGAIN) => {}
        }
    }
}

impl ControlPlane {
    /// Starts what a node needs; [`ControlPlane::finish`] starts the rest. Listens before anything is written, so that an
    /// occupied port leaves the data untouched.
    pub(crate) async fn open(config: &Config, shutdown: &CancellationToken) -> Result<(Self, Remainder)> {
        let address = SocketAddr::new(config.bind_address, config.flags.https_port);
        let (listener, kept) =
            isopod_connections::handover::tcp(isopod_connections::handover::Owner::ApiServer, address)
                .with_context(|| format!("cannot listen on {address} (--bind-address, --https-port)"))?;
        let has_waiting_clients = kept.is_inherited();
        kept.until_exit();
        let registry = BoundRegistry::open(config)?;
        let signer = tokio::select! {
            biased;
            signer = config.flags.api.service_accounts.connect_signer() => signer?,
            () = shutdown.cancelled() => anyhow::bail!("stopped while waiting for the external token signer"),
        };
        let pki = isopod_pki::ensure(&pki_config(config), SystemClock.now())
            .context("failed to set up certificates")?;
        let (mut parts, mut store_services) = (JoinSet::new(), Services::default());
        let (mut store, engine, member, joining, snapshots) = match &config.etcd {
            Some(etcd) => (external_store(etcd).await?, None, None, None, None),
            None => {
                let EmbeddedStore { engine, member, joining, snapshots } =
                    embedded_store(config, &pki, &mut parts, &mut store_services, shutdown).await?;
                (engine.clone() as Arc<dyn Store>, Some(engine), member, joining, Some(snapshots))
            }
        };
        let joined = joining.as_ref().map(|joining| joining.joined.clone());
        if let Some(joined) = joined.clone() {
            store = Arc::new(StaleUntil { store, joined });
        }
        crate::release::select_for_server(config, &*store).await?;
        let served = ServedCertificates::new(&pki, member)?;
        let mut api_config = api_config(config, &pki, &served, signer)?;
        api_config.registry = registry.as_ref().map(|bound| bound.registry.clone() as _);
        api_config.status = Some(Arc::new(isopod_status::alerts::StatusRoute::new(
            &config.flags.directories,
            &config.node_name,
        )));
        api_config.why = Some(Arc::new(isopod_diagnosis::route::Route::default()));
        let flags = &config.flags;
        let (ca, cert, key) = (&flags.etcd_cafile, &flags.etcd_certfile, &flags.etcd_keyfile);
        let client = async |servers: &[String]| {
            etcd_client(servers, ca.as_deref(), cert.as_deref(), key.as_deref()).await
        };
        api_config.store_overrides = config.control_plane.api_server.settings.store_overrides(client).await?;
        let api = ApiServer::new(api_config, store).await.context("failed to start the API server")?;
        let hint = format!("{}{}", pki.client_ca.certificate_pem(), pki.front_proxy_ca.certificate_pem());
        let clients = Clients::Optional { hint_pem: hint };
        let options = config.flags.api.tls.options()?;
        let tls = server_config_with(served.apiserver.clone(), &clients, &["h2", "http/1.1"], &options)?;
        let (token, agent_token) = config.tokens.shared();
        let shared_tokens = SharedTokens::new(&config.data_dir, token, agent_token);
        let tls = shared_tokens.serve_proofs(&tls);

        let (server, stop, opened) = (api.clone(), shutdown.clone(), joined.clone());
        let (started, has_started) = oneshot::channel::<()>();
        parts.spawn(async move {
            if let Some(opened) = opened
                && stop.run_until_cancelled(opened.cancelled()).await.is_none()
            {
                return Ok(());
            }
            // Until then, custom resources and aggregated APIs are not found.
            if has_waiting_clients {
                let (Ok(Ok(())) | Err(_)) = tokio::time::timeout(START_WAIT_MAX, has_started).await else {
                    return Ok(());
                };
            }
            server.serve(listener, tls, stop).await;
            Ok(())
        });
        let begun = if joined.is_some() { api.start_reading().await } else { api.start().await };
        begun.context("failed to start the API server")?;
        let clients = NodeClients::new(api.clone(), config.is_clustered(), joined);
        let client = clients.possibly_stale(component("system:kube-controller-manager"));
        let informers = Informers::new(client, shutdown.clone());
        let mut plane = ControlPlane {
            readers: Readers::new(&clients, &informers, &config.node_name).await,
            clients,
            informers,
            kubelet_serving: served.kubelet.clone(),
            pki: Arc::new(pki),
            api,
            parts,
            store_services,
            engine,
        };
        if let Some(member) = &served.member {
            let (engine, is_failing) = (member.engine.clone(), joining.is_some());
            let follow =
                crate::sick_server::follow_others(config, engine, is_failing, &plane, shutdown).await;
            plane.spawn(follow);
        }
        Ok((plane, Remainder { joining, started, served, registry, shared_tokens, snapshots }))
    }

    /// Completes the start. The server must have a quorum.
    pub(crate) async fn finish(
        &mut self,
        remainder: Remainder,
        config: &Config,
        shutdown: &CancellationToken,
    ) -> Result<()> {
        let Remainder { joining, started, served, registry, shared_tokens, snapshots } = remainder;
        let (plane, flags) = (self, &config.flags);
        if joining.is_some() {
            plane.api.start().await.context("failed to start the API server")?;
        }
        let _ = started.send(());
        info!(address = %SocketAddr::new(config.bind_address, flags.https_port), "API server is ready");
        if let Some(snapshots) = snapshots {
            isopod_snapshot_commands::keep_schedule(snapshots, &mut plane.parts, shutdown);
        }
        write_kubeconfig(config, &plane.pki)?;
        plane.spawn(isopod_files::blocking::future(shared_tokens.run(
            &plane.informers,
            plane.admin_client(),
            shutdown.clone(),
        )));
        let resource_metrics = plane.run_scheduler(config, shutdown)?;
        let owner_graph = plane.run_controllers(config, shutdown)?;
        plane.run_addons(config, shutdown);
        plane.run_backups(config, shutdown);
        plane.offer_metrics(config, resource_metrics, owner_graph, shutdown).await?;
        plane.run_fake_nodes(config, shutdown);
        crate::registry::start(config, registry, served.apiserver.clone(), plane, shutdown)?;
        crate::high_availability::spawn_tasks(config, served.member.as_ref(), plane, shutdown);
        let own = config.clone();
        let on_renewal = Box::new(move |pki: &Pki| write_kubeconfig(&own, pki));
        let renewals = served.keep(plane.pki.clone(), pki_config(config), on_renewal, shutdown.clone());
        plane.parts.spawn(isopod_files::blocking::future(renewals));
        let publication = node_settings(config, &plane.pki).publish(plane.admin_client(), shutdown.clone());
        plane.parts.spawn(async move { Ok(publication.await?) });
        let address = flags.api_vip.or(flags.advertise_address).unwrap_or(config.node_ip());
        let info = ClusterInfo {
            server: SocketAddr::new(address, flags.https_port),
            ca_pem: plane.pki.serving_ca.certificate_pem().to_owned(),
            has_other_servers: config.is_clustered() && flags.api_vip.is_none(),
        };
        let published = info.publish(plane.admin_client(), shutdown.clone());
        plane.spawn(published);
        let (informers, client) = (plane.informers.clone(), plane.admin_client());
        let expiry = isopod_membership::expire_lost_endpoints(informers, client, shutdown.clone());
        plane.spawn(expiry);
        let api = plane.api.clone();
        tokio::spawn(shutdown.clone().run_until_cancelled_owned(async move {
            api.release_raised().await;
            crate::release::restart();
        }));
        Ok(())
    }

    /// Starts a part that cannot fail.
    pub(crate) fn spawn(&mut self, part: impl Future<Output = ()> + Send + 'static) {
        self.parts.spawn(async move {
            part.await;
            Ok(())
        });
    }

    /// Applies the manifests in the add-on directory, which may grant any permission.
    fn run_addons(&mut self, config: &Config, shutdown: &CancellationToken) {
        let addons =
            isopod_addons::Config { data_dir: config.data_dir.clone(), node_name: config.node_name.clone() };
        let client = self.api.in_process(UserInfo::authenticated("isopod:addons", &[GROUP_MASTERS]));
        self.spawn(isopod_files::blocking::future(isopod_addons::run(addons, client, shutdown.clone())));
    }

    /// Finishes the restore of a backup, and follows the backup schedule.
    fn run_backups(&mut self, config: &Config, shutdown: &CancellationToken) {
        use isopod_backup::backup::{first_start, schedule};
        let restore =
            first_start::run(self.admin_client(), config.node_name.clone(), config.data_dir.clone());
        let (schedule, shutdown) = (
            schedule::run(self.admin_client(), config.node_name.clone(), config.data_dir.clone()),
            shutdown.clone(),
        );
        self.spawn(isopod_files::blocking::future(async move {
            shutdown.run_until_cancelled(async { tokio::join!(restore, schedule) }).await;
        }));
    }

    /// A client with the identity of a node's kubelet.
    pub(crate) fn kubelet_client(&self, node: &str) -> Client {
        self.clients.of(UserInfo::authenticated(format!("system:node:{node}"), &[GROUP_NODES]))
    }
    /// A client in `system:masters`, for the server's own tasks. It reaches only this server.
    pub(crate) fn admin_client(&self) -> Client {
        self.api.in_process(UserInfo::authenticated("isopod:server", &[GROUP_MASTERS]))
    }
    /// A client with a component's identity, such as `system:kube-proxy`.
    pub(crate) fn client(&self, user: &str) -> Client {
        self.clients.of(component(user))
    }
    /// As [`ControlPlane::client`], for a component that carries traffic.
    pub(crate) fn traffic_client(&self, user: &str) -> Client {
        self.clients.possibly_stale(component(user))
    }

    /// The kubelet's serving certificate, and the CA of its clients.
    pub(crate) fn kubelet_tls(&self) -> Result<isopod_kubelet::Tls> {
        let clients = Arc::new(ClientTrust::new(self.pki.client_ca.certificate_pem())?);
        Ok(isopod_kubelet::Tls { serving: self.kubelet_serving.clone(), clients })
    }

    /// Serves the metrics of the scheduler and the controller manager, and publishes the cluster's scrape targets.
    async fn offer_metrics(
        &self,
        config: &Config,
        resource_metrics: ResourceMetrics,
        owner_graph: OwnerGraph,
        shutdown: &CancellationToken,
    ) -> Result<()> {
        let (args, tls) = (&config.control_plane, self.kubelet_tls()?);
        let scheduler = args.has_scheduler_port.then_some(&args.scheduler.serving);
        let controller_manager = args.has_controller_manager_port.then_some(&args.controller_manager.serving);
        if let Some(flags) = scheduler {
            let page = isopod_monitoring::server::resources(resource_metrics.clone());
            let started =
                flags.start(SCHEDULER, page, Some(&tls), self.readers.scheduler.client(), shutdown.clone());
            started.await.map_err(|error| error_of("kube-scheduler", &error))?;
        }
        if let Some(flags) = controller_manager {
            let page = isopod_monitoring::server::owner_graph(owner_graph.clone());
            let started =
                flags.start(CONTROLLER_MANAGER, page, Some(&tls), self.informers.client(), shutdown.clone());
            started.await.map_err(|error| error_of("kube-controller-manager", &error))?;
        }
        let server = isopod_monitoring::server::Config {
            name: &config.node_name,
            ip: config.node_ip(),
            forced: config.flags.metrics_targets,
            tls: &tls,
            tls_options: &config.flags.api.tls.parse()?,
            admin: self.admin_client(),
            scheduler: self.readers.scheduler.client(),
            resource_metrics,
            owner_graph,
            scheduler_address: scheduler.map(|flags| flags.address(SCHEDULER)),
            controller_manager_address: controller_manager.map(|flags| flags.address(CONTROLLER_MANAGER)),
        };
        isopod_monitoring::server::start(server, &self.informers, shutdown)
    }

    /// Starts the simulator of `--fake-nodes`.
    fn run_fake_nodes(&mut self, config: &Config, shutdown: &CancellationToken) {
        let Some(count) = config.flags.fake_nodes else { return };
        let nodes = isopod_local_cluster::fake_nodes::Config {
            taint: config.agent,
            ip_families: config.cluster_cidrs.iter().map(Into::into).collect(),
            identity: config.is_clustered().then(|| config.node_name.clone()),
            ..isopod_local_cluster::fake_nodes::Config::new(count, Release::current().git_version())
        };
        let run = isopod_local_cluster::fake_nodes::run(
            nodes,
            self.admin_client(),
            self.informers.clone(),
            shutdown.clone(),
        );
        self.spawn(run);
    }

    /// Starts the scheduler, unless it is disabled.
    fn run_scheduler(&mut self, config: &Config, shutdown: &CancellationToken) -> Result<ResourceMetrics> {
        if config.flags.disable_scheduler {
            return Ok(ResourceMetrics::default());
        }
        let (client, informers) = (self.readers.scheduler.client(), self.readers.scheduler.clone());
        let scheduler = config.scheduler()?;
        let resource_metrics = scheduler.resource_metrics.clone();
        let (api, stop) = (self.api.clone(), shutdown.clone());
        self.parts.spawn(async move {
            api.serves_waiting_requests().await;
            let run =
                || isopod_scheduler::run(scheduler.clone(), client.clone(), informers.clone(), stop.clone());
            let lost = |error: &isopod_scheduler::Error| matches!(error, isopod_scheduler::Error::LostLease);
            lead_again("kube-scheduler", &stop, run, lost).await
        });
        Ok(resource_metrics)
    }

    /// Starts the controllers, and returns the garbage collector's graph.
    fn run_controllers(&mut self, config: &Config, shutdown: &CancellationToken) -> Result<OwnerGraph> {
        let clients = controller_clients(self.api.clone());
        let informers = self.informers.clone();
        let manager = controller_config(config, &self.pki)?;
        let owner_graph = manager.owner_graph.clone();
        let (api, stop) = (self.api.clone(), shutdown.clone());
        self.parts.spawn(async move {
            api.serves_waiting_requests().await;
            let run = || {
                let (config, clients) = (manager.clone(), clients.clone());
                isopod_controller_manager::run(config, clients, informers.clone(), stop.clone())
            };
            let lost = |error: &isopod_controller_manager::Error| {
                matches!(error, isopod_controller_manager::Error::LostLease)
            };
            lead_again("kube-controller-manager", &stop, run, lost).await
        });
        Ok(owner_graph)
    }
}

/// Writes the administrator's kubeconfig.
fn write_kubeconfig(config: &Config, pki: &Pki) -> Result<()> {
    let text = isopod_pki::kubeconfig(
        isopod_membership::user_kubeconfig::NAME,
        &config.local_url(),
        pki.serving_ca.certificate_pem(),
        "isopod-admin",
        &isopod_pki::Credentials::Certificate(&pki.admin),
    );
    let written = config.flags.kubeconfig.write(&config.kubeconfig, &text);
    written.with_context(|| format!("failed to write {}", config.kubeconfig.display()))?;
    admin::remember_kubeconfig(&config.data_dir, &config.kubeconfig)
}
