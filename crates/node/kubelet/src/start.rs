//! Assembles and starts the kubelet.

mod described;
mod subsystems;
mod workers;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::os::unix::fs::DirBuilderExt;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use isopod_api::release::Gate;
use isopod_api::view::View;
use isopod_api::view::core::{Node, Pod};
use isopod_client::{Change, Client, Clock, Informer, Informers, Scope};
use isopod_component_server::plain;
use isopod_cri::{ImageService, RuntimeService, v1};
use isopod_plugin_api::registration;
use isopod_streaming::StreamingServer;
use tokio::net::TcpListener;
use tokio::sync::{Notify, watch};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use crate::cgroups::{Cgroups, Gauges};
use crate::config::{CgroupDriver, Config};
use crate::csi;
use crate::health::Health;
use crate::kubelet::Kubelet;
use crate::node::devices::{DevicePlugins, DraDrivers};
use crate::node::placement::Placement;
use crate::plugins::{Registrar, Registrars};
use crate::pods::manifest::PodValidator;
use crate::pods::static_pods::{self, StaticPods};
use crate::pods::{orphans, source};
use crate::runtime_timeouts::WithTimeout;
use crate::userns::UserRanges;
use crate::{
    Error, eviction, image_gc, logs, metrics, node, plugins, runtime_events, server, shutdown, volumes,
};
pub use described::run_on;
use workers::{Opened, assemble};

/// Called with the node's pod CIDRs when they become known and when they change.
pub type PodCidrObserver = Arc<dyn Fn(Vec<String>) + Send + Sync>;

/// The services that a kubelet depends on.
pub struct Dependencies {
    /// API client with the node's credentials.
    pub client: Client,
    /// The CRI runtime service.
    pub runtime: Arc<dyn RuntimeService>,
    /// The CRI image service.
    pub images: Arc<dyn ImageService>,
    /// The streaming server of a runtime in this process. Another runtime's is dialed at the URLs that it returns.
    pub streaming: Option<StreamingServer>,
    /// The wall clock.
    pub clock: Arc<dyn Clock>,
    /// Receives the node's pod CIDRs.
    pub on_pod_cidr: PodCidrObserver,
    /// Validates static pods.
    pub validate_pod: PodValidator,
}

impl Dependencies {
    fn limit_calls(&mut self, timeout: Duration) {
        self.runtime = Arc::new(WithTimeout { service: self.runtime.clone(), timeout });
        self.images = Arc::new(WithTimeout { service: self.images.clone(), timeout });
    }
}

/// The retry delay while waiting for the runtime at startup.
const RUNTIME_RETRY: Duration = Duration::from_millis(200);
/// How often the pods' state is checked, and the files of cgroups that are no longer scraped are closed.
const HOUSEKEEPING: Duration = Duration::from_secs(30);

/// Runs the kubelet until `shutdown`. Containers keep running afterwards.
///
/// # Errors
/// Startup failed. Later failures are retried.
pub fn run(
    mut config: Config,
    mut dependencies: Dependencies,
    shutdown: CancellationToken,
) -> BoxFuture<'static, Result<(), Error>> {
    Box::pin(isopod_files::blocking::future(async move {
        config.machine = None;
        config.validate()?;
        metrics::register();
        crate::host::avoid_other_kubelet(&mut config)?;
        dependencies.limit_calls(config.runtime_request_timeout);
        let runtime = dependencies.runtime.clone();
        let listener = listen(&mut config).await?;
        make_directories(&config)?;
        let mut cgroups =
            Cgroups::detect(&config.cgroup_root, config.pod_pids_limit, config.cpu_quota_period);
        if config.single_process_oom_kill == Some(false) && !cgroups.is_v2() {
            let text = "singleProcessOOMKill must not be explicitly set to false when using cgroup v1";
            return Err(Error::Config(text.to_owned()));
        }
        node::allocatable::check(&config)?;
        if config.fail_swap_on && node::facts::meminfo("SwapTotal").is_some_and(|bytes| bytes > 0) {
            let text = "running with swap on is not supported, please disable swap or set --fail-swap-on flag to false";
            return Err(Error::Config(text.to_owned()));
        }
        crate::volume_transfer::recover(&config.local_volume_dir, &config.node_name);
        if let Err(error) = volumes::mounts::share(&config.data_dir) {
            tracing::warn!(
                %error,
                "failed to make the data directory a shared mount; CSI driver mounts will not propagate to pods"
            );
        }
        let (user_ranges, placement) = (open_user_ranges(&config), Placement::open(&config)?);
        let stop = shutdown.child_token();
        let Some((runtime_version, driver)) = wait_for_runtime(&*runtime, &stop).await else { return Ok(()) };
        cgroups.use_driver(driver.unwrap_or(config.cgroup_driver), &config).map_err(Error::Cgroups)?;
        cgroups.use_memory_qos(config.memory_qos);
        cgroups.set_up().await.map_err(Error::Cgroups)?;
        node::allocatable::hold_others(&config, &cgroups)?;
        crate::host::publish(&config, &*runtime).await;
        let opened = Opened { runtime_version, cgroups, placement, user_ranges };
        let (kubelet, informers) = assemble(config, &dependencies, opened, stop).await?;
        let Dependencies { streaming, on_pod_cidr, validate_pod, .. } = dependencies;
        let (status, sources, gauges) =
            (subsystems::node(&kubelet), subsystems::sources(&kubelet), Arc::<Gauges>::default());
        tracing::info!(
            node = kubelet.config.node_name,
            port = kubelet.config.port,
            runtime = kubelet.runtime_version.0,
            cgroup_v2 = kubelet.cgroups.is_v2(),
            cgroup_driver = kubelet.cgroups.driver().name(),
            "starting kubelet"
        );
        // Static pods are admitted before the API server has the node.
        let first = node::register::initial(&status).await;
        kubelet.node.send_replace(Arc::new(first));
        let mut tasks = Tasks::default();
        let server = listener.map(|listener| {
            let cx = subsystems::server(&kubelet, streaming, gauges.clone());
            if cx.config.usage_history {
                tasks.spawn(server::sample_usage(cx.clone()));
            }
            tokio::spawn(server::run(cx, listener))
        });
        if let Some(path) = kubelet.config.static_pod_dir.clone() {
            let start = StaticPods::start(sources.clone(), path, validate_pod);
            let Some(pods) = shutdown.run_until_cancelled(start).await else { return Ok(()) };
            tasks.spawn(static_pods::follow(pods));
        }
        if let Some(source) = kubelet.config.static_pod_url.clone() {
            kubelet.pods.set_url_read(false);
            tasks.spawn(crate::pods::url_pods::follow(sources.clone(), source, validate_pod));
        }
        let (pods, node_changed) =
            manage_pods(&kubelet, status, sources, &informers, on_pod_cidr, &mut tasks);
        manage_host(&kubelet, pods, node_changed, &mut tasks);
        tasks.spawn(keep_house(kubelet.clone(), gauges));
        if let Some(at) = kubelet.config.healthz {
            let checks = kubelet.config.health.clone();
            let handler: plain::Handler = Arc::new(move |uri| health(&checks, uri));
            tasks.spawn(plain::serve(at, handler, Box::new(drop), kubelet.shutdown.clone()));
        }
        shutdown.cancelled().await;
        tasks.0.shutdown().await;
        match server {
            Some(server) => server.await.unwrap_or(Ok(())),
            None => Ok(()),
        }
    }))
}

fn open_user_ranges(config: &Config) -> UserRanges {
    UserRanges::open(&config.data_dir.join("pods"), config.user_namespace_ids_per_pod, config.max_pods)
}

/// Binds the port of the HTTPS server, if that runs.
async fn listen(config: &mut Config) -> Result<Option<TcpListener>, Error> {
    if !config.enable_server {
        return Ok(None);
    }
    let address = SocketAddr::new(config.bind_address, config.port);
    let listener = TcpListener::bind(address).await.map_err(|source| Error::Listen { address, source })?;
    config.port = listener.local_addr().map_or(config.port, |a| a.port());
    Ok(Some(listener))
}

/// Serves the unauthenticated health endpoints for tools on the node.
fn health(checks: &Health, uri: &http::Uri) -> plain::PlainResponse {
    let (status, text) = match uri.path().split('/').nth(1) {
        Some("healthz") => checks.respond(uri),
        _ => (
            http::StatusCode::NOT_FOUND,
            "404 page not found
"
            .to_owned(),
        ),
    };
    plain::answer(status.as_u16(), "text/plain; charset=utf-8", text)
}

fn make_directories(config: &Config) -> Result<(), Error> {
    // Driver manifests expect these two in the kubelet's root directory.
    let (pods, plugins) = (config.data_dir.join("pods"), config.data_dir.join("plugins"));
    let own = [(&config.data_dir, 0o700), (&pods, 0o750), (&plugins, 0o750)];
    for (path, mode) in own.into_iter().chain([(&config.pod_log_dir, 0o755), (&config.run_dir, 0o755)]) {
        if *path == pods {
            crate::id_prefix::begin(config)
                .map_err(|source| Error::Directory { path: config.data_dir.clone(), source })?;
        }
        std::fs::DirBuilder::new()
            .recursive(true)
            .mode(mode)
            .create(path)
            .map_err(|source| Error::Directory { path: path.clone(), source })?;
    }
    Ok(())
}

/// Waits for the runtime and returns its name and version, and its cgroup driver if it reports one; `None` on shutdown.
async fn wait_for_runtime(
    runtime: &dyn RuntimeService,
    shutdown: &CancellationToken,
) -> Option<((String, String), Option<CgroupDriver>)> {
    loop {
        let ask = async {
            let v = runtime.version(v1::VersionRequest { version: "0.1.0".into() }).await?;
            let driver = crate::cgroups::driver::of_runtime(runtime).await?;
            Ok::<_, isopod_cri::Error>(((v.runtime_name, v.runtime_version), driver))
        };
        match ask.await {
            Ok(facts) => return Some(facts),
            Err(error) => tracing::info!(%error, "waiting for the container runtime"),
        }
        tokio::select! {
            () = tokio::time::sleep(RUNTIME_RETRY) => {}
            () = shutdown.cancelled() => return None,
        }
    }
}

/// The kubelet's background tasks.
#[derive(Default)]
struct Tasks(JoinSet<()>);

impl Tasks {
    /// Starts a task that may use the disk.
    fn spawn(&mut self, task: impl Future<Output = ()> + Send + 'static) {
        self.0.spawn(isopod_files::blocking::future(task));
    }
}

/// The plugin handlers by type. New types are added here.
fn registrars(kubelet: &Kubelet) -> Registrars {
    let volumes: Arc<dyn Registrar> = Arc::new(csi::Drivers::new(kubelet.volumes.csi.clone()));
    let devices: Arc<dyn Registrar> = Arc::new(DraDrivers(kubelet.devices.clone()));
    let device_plugins: Arc<dyn Registrar> = Arc::new(DevicePlugins(kubelet.devices.clone()));
    BTreeMap::from([
        (registration::CSI_PLUGIN, volumes),
        (registration::DRA_PLUGIN, devices),
        (registration::DEVICE_PLUGIN, device_plugins),
    ])
}

/// Starts the tasks that run pods and report to the API server. Returns its pods, and the trigger of a node status update.
fn manage_pods(
    kubelet: &Arc<Kubelet>,
    status: Arc<node::context::Context>,
    sources: Arc<source::Context>,
    informers: &Informers,
    on_pod_cidr: PodCidrObserver,
    tasks: &mut Tasks,
) -> (Option<Informer<Pod>>, Arc<Notify>) {
    let node_changed = Arc::new(Notify::new());
    let pods = if let Some(standalone) = &kubelet.config.standalone {
        tasks.spawn(node::standalone::run(status, kubelet.orphans.clone(), standalone.pod_cidrs.clone()));
        None
    } else {
        let own = Scope::fields(&format!("spec.nodeName={}", kubelet.config.node_name));
        let pods = informers.monitored::<Pod>(&own, kubelet.conditions.view.pods.clone());
        follow_node(&status, informers, on_pod_cidr, node_changed.clone(), tasks);
        tasks.spawn(node::lease::run(subsystems::lease(kubelet), node_changed.clone()));
        tasks.spawn(join_cluster(kubelet.clone(), status, sources, pods.clone(), node_changed.clone()));
        Some(pods)
    };
    tasks.spawn(runtime_events::follow(subsystems::runtime_events(kubelet)));
    tasks.spawn(logs::retired::run(kubelet.retired_logs.clone(), kubelet.config.clone()));
    (pods, node_changed)
}

/// Starts the tasks that watch and serve the host.
fn manage_host(
    kubelet: &Arc<Kubelet>,
    pods: Option<Informer<Pod>>,
    node_changed: Arc<Notify>,
    tasks: &mut Tasks,
) {
    if kubelet.config.standalone.is_none() {
        // Its checks have threads of their own.
        let (config, conditions) = (kubelet.config.clone(), kubelet.conditions.clone());
        tasks.0.spawn(node::disk::run(config, kubelet.pods.clone(), conditions, node_changed.clone()));
    }
    if Gate::PodsAPI.is_on() {
        tasks.spawn(crate::pods::api::serve(kubelet.pods.clone(), kubelet.config.data_dir.clone()));
    }
    tasks.spawn(plugins::follow(kubelet.config.data_dir.join("plugins_registry"), registrars(kubelet)));
    let (devices, changed) = (kubelet.devices.clone(), node_changed.clone());
    tasks.spawn(async move { node::devices::run(&devices, pods, &changed).await });
    tasks.spawn(shutdown::run(subsystems::shutdown(kubelet), node_changed.clone()));
    let eviction = subsystems::eviction(kubelet);
    tasks.spawn(eviction::run(eviction.clone(), node_changed));
    tasks.spawn(Cgroups::clone(&kubelet.cgroups).update_units());
    tasks.spawn(eviction::limits::run(eviction));
    tasks.spawn(node::allocatable::hold_pods(
        kubelet.config.clone(),
        kubelet.cgroups.clone(),
        kubelet.events.clone(),
    ));
    let k = kubelet.clone();
    tasks.spawn(async move { k.placement.reconcile(&k.pods, &*k.runtime, k.config.placing.reconcile).await });
    tasks.spawn(image_gc::run(kubelet.images.clone(), kubelet.tracer.clone()));
    tasks.spawn(logs::rotate::run(subsystems::log_rotation(kubelet)));
    tasks.spawn(logs::kept::run(kubelet.kept_logs.clone()));
    tasks.spawn(volumes::payload_watch::run(kubelet.pods.clone()));
}

async fn keep_house(kubelet: Arc<Kubelet>, gauges: Arc<Gauges>) {
    loop {
        gauges.rest();
        kubelet.pods.read_all();
        kubelet.config.health.record_pods_read();
        tokio::time::sleep(HOUSEKEEPING).await;
    }
}

/// Registers the node, and then runs its pods and reports its status.
async fn join_cluster(
    kubelet: Arc<Kubelet>,
    status: Arc<node::context::Context>,
    sources: Arc<source::Context>,
    pods: Informer<Pod>,
    node_changed: Arc<Notify>,
) {
    // Registered first: admission and mirrors need the node.
    node::register::register(&status).await;
    kubelet.events.node(false, "Starting", "Starting kubelet.".to_owned());
    if kubelet.config.is_on_host() {
        warn_about_host(&kubelet);
    }
    crate::sandbox_config::check_resolv_conf(&kubelet.sandboxes);
    source::follow(&sources, &pods);
    let report = node::report::run(status, node_changed);
    let clean = async {
        pods.wait_synced().await;
        kubelet.pods.set_listed();
        kubelet.pods.wait_for_url().await;
        orphans::clean(&kubelet.orphans).await;
        csi::release_unused(&kubelet.volumes.csi);
    };
    tokio::join!(report, clean, csi::keep_node_info(&kubelet.volumes.csi));
}

/// Records the node events with which upstream warns about the machine's setup.
fn warn_about_host(kubelet: &Kubelet) {
    if kubelet.cgroups.version() == Some(1) {
        let text = "cgroup v1 detected. Kubernetes has deprecated it; migrate the node to cgroup v2.";
        kubelet.events.node(true, "CgroupV1", text.to_owned());
    }
    if node::facts::meminfo("SwapTotal").is_some_and(|bytes| bytes > 0)
        && !volumes::mounts::supports_noswap(&kubelet.config.run_dir.join("noswap-test"))
    {
        let text = "The tmpfs noswap option is not supported, so Secrets and other volumes in memory may be swapped to disk.";
        kubelet.events.node(true, "PossibleMemoryBackedVolumesOnDisk", text.to_owned());
    }
}

/// Caches the Node, and passes its pod CIDRs to the network and the runtime.
fn follow_node(
    cx: &Arc<node::context::Context>,
    informers: &Informers,
    on_pod_cidr: PodCidrObserver,
    node_changed: Arc<Notify>,
    tasks: &mut Tasks,
) {
    let name = &cx.config.node_name;
    let nodes = informers.scoped::<Node>(Scope::fields(&format!("metadata.name={name}")));
    let (sender, mut pod_cidrs) = watch::channel(Vec::<String>::new());
    let (status, changed) = (cx.clone(), node_changed.clone());
    nodes.on_change(move |change| {
        let node = match change {
            Change::Added(node) | Change::Updated { new: node, .. } => node,
            Change::Deleted(node) => {
                // The next status update finds the node missing and registers it.
                let mut node = Node::clone(node);
                node.remove(Node::STATUS);
                status.node.send_replace(Arc::new(node));
                changed.notify_one();
                return;
            }
        };
        status.node.send_replace(node.clone());
        let spec = node.spec();
        let mut ranges = spec.pod_cidrs().to_strings();
        if ranges.is_empty() && !spec.pod_cidr().is_empty() {
            ranges.push(spec.pod_cidr().to_owned());
        }
        // Runtimes and their network plugins refuse leading zeros.
        for range in &mut ranges {
            if let Some(parsed) = isopod_api::ip::parse_cidr(range) {
                *range = parsed.to_string();
            }
        }
        sender.send_if_modified(|old| {
            // Unlike upstream, not before the Node is known: a restart must not move the runtime off its allocated range.
            if ranges.is_empty() && old.is_empty() {
                ranges.clone_from(&status.config.initial_pod_cidrs);
            }
            let changed = !ranges.is_empty() && *old != ranges;
            if changed {
                old.clone_from(&ranges);
            }
            changed
        });
    });
    let status = cx.clone();
    tasks.spawn(async move {
        // The informer lives as long as this task.
        let _nodes = nodes;
        while pod_cidrs.changed().await.is_ok() {
            let ranges = pod_cidrs.borrow_and_update().clone();
            on_pod_cidr(ranges.clone());
            status.update_pod_cidrs(&ranges).await;
            node_changed.notify_one();
        }
    });
}
