//! The node components in this process: pod network, container runtime, kubelet, kube-proxy, DNS and ingress.

pub(crate) mod command;
mod credentials;
pub(crate) mod disconnected;
mod dns;
mod images;
mod ingress;
mod other_runtime;
mod pod_cidr;
mod pod_network;
mod policy_gate;
mod replaced;
pub(crate) mod runtime;
mod tunnels;

pub(crate) use ingress::Ingress;
pub(crate) use other_runtime::start_on;
pub(crate) use pod_network::NodeNetwork;

use crate::components::kubelet::config_file::KubeletFile;
use crate::components::kubelet::tuning::Tuning;
use crate::components::proxy::flags::Settings as ProxySettings;
use crate::config::Config;
use crate::control_plane::ControlPlane;
use crate::flags::{ComponentFlags, NodeFlags, Overlay};
use anyhow::{Context, Result};
use dns::{ClusterDns, Role};
use ipnet::IpNet;
use isopod_api::kind::ApiObject;
use isopod_api::view::core::{Node as NodeObject, Taint};
use isopod_client::{Client, EventRecorder, Informers, SystemClock};
use isopod_installation::node::{CRI_SOCKET, NETWORK};
use isopod_installation::run_dir;
use isopod_kubelet::SystemLogs;
use isopod_kubelet::thresholds::{Signal, Value};
use isopod_lifecycle::node_ip::everywhere;
use isopod_netpolicy::Policies;
use isopod_network::{routes, wireguard};
use isopod_runtime::images::{Cluster, Registries};
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

/// The longest delay between attempts to set the control-plane label.
const LABEL_RETRY_MAX: std::time::Duration = std::time::Duration::from_secs(10);
/// Free disk, in percent, below which pods are evicted. Upstream's 10 and 15 are tens of gigabytes on a large disk, and
/// make a laptop or a small server that is fuller than that useless as a node.
const DISK_AVAILABLE_PERCENT_MIN: f32 = 5.0;

/// A node's settings, whether or not it shares the process with a control plane.
pub(crate) struct Node {
    pub(crate) name: String,
    pub(crate) addresses: Vec<IpAddr>,
    /// Receives the addresses from which API servers call the kubelet.
    pub(crate) api_server_addresses: Option<tokio::sync::mpsc::Sender<IpAddr>>,
    pub(crate) data_dir: PathBuf,
    pub(crate) run_dir: PathBuf,
    pub(crate) cluster_cidrs: Vec<IpNet>,
    pub(crate) service_cidrs: Vec<IpNet>,
    pub(crate) tls: isopod_kubelet::Tls,
    pub(crate) tls_options: isopod_pki::TlsOptions,
    pub(crate) bind_address: IpAddr,
    pub(crate) port: u16,
    pub(crate) manifests: Option<PathBuf>,
    pub(crate) cluster_dns: Vec<IpAddr>,
    pub(crate) cluster_domain: String,
    pub(crate) labels: BTreeMap<String, String>,
    pub(crate) taints: Vec<Taint>,
    pub(crate) max_pods: u32,
    pub(crate) flags: NodeFlags,
    pub(crate) components: ComponentFlags,
    pub(crate) tuning: Tuning,
    /// The built-in registry, and the images of other nodes.
    pub(crate) cluster_images: Option<Arc<dyn Cluster>>,
    /// Whether the control plane may be upstream's, which need not let nodes read NetworkPolicies.
    pub(crate) is_standalone_kubelet: bool,
}

impl Node {
    /// Applies the `--kubelet-config` of a server or agent, and records its container runtime.
    fn prepare(mut self, file: &KubeletFile) -> Result<Self> {
        file.notes.iter().for_each(|note| tracing::warn!("{note}"));
        if let Some((domain, location)) = &file.cluster_domain {
            let (configured, own) = (domain.trim_matches('.'), &self.cluster_domain);
            anyhow::ensure!(
                configured == own.as_str(),
                "{location} is {configured}, but the cluster's domain is {own}"
            );
        }
        if !file.cluster_dns.is_empty() {
            if !file.cluster_dns.iter().any(|server| self.cluster_dns.contains(server)) {
                tracing::warn!(
                    "clusterDNS is {:?}, but cluster DNS is at {:?}: pods resolve no names unless another nameserver \
                     runs there",
                    file.cluster_dns,
                    self.cluster_dns
                );
            }
            self.cluster_dns.clone_from(&file.cluster_dns);
        }
        self.bind_address = file.address.unwrap_or(self.bind_address);
        self.tls_options = file.tls.clone().unwrap_or(self.tls_options);
        self.tuning = file.tuning.clone();
        other_runtime::claim(&self)?;
        Ok(self)
    }

    /// Offers the metrics of kube-proxy and DNS to a cluster's Prometheus. `client` has the node's identity.
    fn offer_metrics(
        &self,
        proxy: &ProxySettings,
        client: Client,
        informers: Informers,
        shutdown: &CancellationToken,
    ) -> Result<()> {
        let node = isopod_monitoring::node::Config {
            name: &self.name,
            ip: *self.addresses.first().context("the node has no IP address")?,
            proxy: (!self.components.disable_kube_proxy).then_some(proxy.metrics_bind_address),
            tls: &self.tls,
            tls_options: &self.tls_options,
        };
        isopod_monitoring::node::start(&node, client, informers, shutdown)
    }
}

/// The default of `--deleted-pod-log-retention`.
const KEPT_LOG_RETENTION: std::time::Duration = std::time::Duration::from_secs(24 * 3600);

pub(crate) fn kubelet_config(node: &Node) -> Result<isopod_kubelet::Config> {
    let primary = *node.addresses.first().context("the node has no IP address")?;
    let mut config = isopod_kubelet::Config {
        node_ips: node.addresses.clone(),
        external_ips: node.flags.node_external_ip.clone(),
        api_server_addresses: node.api_server_addresses.clone(),
        run_dir: node.run_dir.clone(),
        host_paths: Some(isopod_kubelet::HostPaths::default()),
        bind_address: node.bind_address,
        port: node.port,
        tls_options: node.tls_options.clone(),
        static_pod_dir: node.manifests.clone(),
        cluster_dns: node.cluster_dns.clone(),
        cluster_domain: node.cluster_domain.clone(),
        max_pods: node.max_pods,
        user_namespace_ids_per_pod: node.flags.user_namespace_ids_per_pod,
        image_credentials: node.flags.images.verification()?,
        credential_providers: node.flags.images.credential_providers()?,
        single_process_oom_kill: node.flags.single_process_oom_kill,
        container_id_prefix: node.flags.runtime.container_id_prefix.clone(),
        node_labels: node.labels.clone(),
        register_with_taints: node.taints.clone(),
        unsafe_sysctls: node.flags.unsafe_sysctls()?,
        external_cloud_provider: node.flags.cloud_provider.as_deref() == Some("external"),
        provider_id: node.flags.provider_id.clone().filter(|id| !id.is_empty()),
        system_logs: if node.flags.enable_system_log_query { SystemLogs::Query } else { SystemLogs::Files },
        ..isopod_kubelet::Config::new(&node.name, primary, node.data_dir.clone(), node.tls.clone())
    };
    for limit in &mut config.eviction.thresholds {
        if [Signal::NodefsAvailable, Signal::ImagefsAvailable].contains(&limit.signal) {
            limit.value = Value::Percent(DISK_AVAILABLE_PERCENT_MIN);
        }
    }
    if !node.is_standalone_kubelet {
        config.kept_log_retention = KEPT_LOG_RETENTION;
        config.usage_history = true;
        config.ingress_responses = Some(Arc::new(isopod_ingress::ResponseCounts {
            since: isopod_client::Clock::now(&isopod_client::SystemClock),
        }));
    }
    config.kept_log_retention = node.flags.deleted_pod_log_retention.unwrap_or(config.kept_log_retention);
    node.tuning.apply(&mut config)?;
    config.validate()?;
    Ok(config)
}

/// Starts the pod network, the runtime, the kubelet and NetworkPolicy enforcement, which uses `informers`.
pub(crate) async fn start_node(
    node: Node,
    dns: Option<isopod_proxy::LocalDns>,
    client: Client,
    informers: Informers,
    parts: &mut JoinSet<Result<()>>,
    shutdown: &CancellationToken,
) -> Result<NodeNetwork> {
    // Errors in it are reported before anything starts.
    let config = kubelet_config(&node)?;
    start_node_with(node, config, dns, client, informers, parts, shutdown).await
}

/// As [`start_node`], with a [`kubelet_config`] that the caller has adjusted.
pub(crate) async fn start_node_with(
    node: Node,
    mut config: isopod_kubelet::Config,
    dns: Option<isopod_proxy::LocalDns>,
    client: Client,
    informers: Informers,
    parts: &mut JoinSet<Result<()>>,
    shutdown: &CancellationToken,
) -> Result<NodeNetwork> {
    let dns_service_ip = dns.as_ref().map(|dns| dns.service_ip);
    config.node_dns = dns.map(|dns| dns.listening);
    let network = NodeNetwork::start(&node, client.clone()).await?;
    run_dir::claim(&node.data_dir, &node.run_dir)?;
    network.keep(node.flags.manage_firewall, &node.data_dir, shutdown);
    let reports = isopod_traffic::report(client.clone(), config.node_name.clone());
    tokio::spawn(shutdown.clone().run_until_cancelled_owned(reports));
    let policies = Policies::default();
    let is_enforced = !node.components.disable_network_policy;
    if !is_enforced {
        replaced::remove_policies().await?;
    }
    let Some(pod_network) = network.shared() else {
        let endpoints =
            node.flags.runtime.external(&node.run_dir).context("the node has no container runtime")?;
        enforce_external_policies(&node, &mut config, client.clone(), informers, parts, shutdown);
        start_on(&node, config, endpoints, client, parts, shutdown)?;
        return Ok(network);
    };
    let (runtime, streams) = runtime::open(runtime::Options {
        data_dir: &node.data_dir,
        run_dir: &node.run_dir,
        network: if is_enforced { policies.guard(pod_network) } else { pod_network },
        snapshotter: node.flags.runtime.snapshotter(),
        registries: Registries {
            cluster: node.cluster_images.clone(),
            ..node.flags.images.registries.load()
        },
        shared_images: node.flags.images.shared_stores()?,
    })
    .await?;
    other_runtime::serve(&runtime, streams, node.run_dir.join(CRI_SOCKET), parts, shutdown);
    config.peer_images = node.cluster_images.as_ref().map(|_| runtime.peer_images());
    network.release_stale_addresses(&runtime).await?;
    disconnected::stop_sandboxes(&network, runtime.clone(), shutdown);
    policies.take_over(network.sandboxes(&node.data_dir)?);
    if let Some(network) = network.built_in() {
        let targets = isopod_network::check::traffic::Targets {
            services: !node.components.disable_kube_proxy,
            dns: dns_service_ip,
            cluster_domain: node.cluster_domain.clone(),
        };
        isopod_network::check::socket::serve(network.clone(), targets, &node.data_dir, shutdown.clone());
    }
    run_policies(policies, &node, client.clone(), informers, parts, shutdown);
    if let Some(manifests) = node.manifests.as_ref().filter(|path| !path.is_file()) {
        isopod_pki::make_directory(manifests)?;
    }
    let services = Arc::new(runtime);
    pod_cidr::follow(network.clone(), services.clone(), node.data_dir.clone(), shutdown);
    let shared_network = network.clone();
    let on_pod_cidr: isopod_kubelet::PodCidrObserver = Arc::new(move |ranges: Vec<String>| {
        let (network, ranges) = (shared_network.clone(), ranges);
        isopod_files::blocking::spawn(async move { network.take_ranges(&ranges).await });
    });
    let dependencies = isopod_kubelet::Dependencies {
        client: client.clone(),
        runtime: services.clone(),
        images: services.clone(),
        streaming: services.streaming_server(),
        clock: Arc::new(SystemClock),
        on_pod_cidr,
        validate_pod: isopod_apiserver::validate_pod,
    };
    let stop = shutdown.clone();
    parts.spawn(async move { isopod_kubelet::run(config, dependencies, stop).await.context("kubelet") });
    Ok(network)
}

/// Enforces NetworkPolicies for the pods of a runtime in another process, and makes the kubelet wait for them.
pub(crate) fn enforce_external_policies(
    node: &Node,
    kubelet: &mut isopod_kubelet::Config,
    client: Client,
    informers: Informers,
    parts: &mut JoinSet<Result<()>>,
    shutdown: &CancellationToken,
) {
    let policies = Policies::default();
    policies.use_reported_ips();
    if !node.components.disable_network_policy {
        kubelet.start_gate = Some(Arc::new(policy_gate::PolicyGate(policies.clone())));
    }
    run_policies(policies, node, client, informers, parts, shutdown);
}

/// Enforces NetworkPolicies, including for pods left running by an earlier process.
fn run_policies(
    policies: Policies,
    node: &Node,
    client: Client,
    informers: Informers,
    parts: &mut JoinSet<Result<()>>,
    shutdown: &CancellationToken,
) {
    if node.components.disable_network_policy {
        return;
    }
    let config = isopod_netpolicy::Config {
        node_name: node.name.clone(),
        cluster_cidrs: node.cluster_cidrs.clone(),
        is_opt_in: node.is_standalone_kubelet,
    };
    let recorder =
        EventRecorder::new(client, "network-policy", &node.name).of(isopod_metrics::Target::Kubelet);
    let stop = shutdown.clone();
    parts.spawn(async move {
        policies.run(config, informers, recorder, stop).await;
        Ok(())
    });
}

/// Keeps routes to the pods of other nodes, which are all in `ranges`.
pub(crate) fn run_routes(
    client: Client,
    node: &str,
    ranges: &[IpNet],
    overlay: Option<routes::OverlayConfig>,
    parts: &mut JoinSet<Result<()>>,
    shutdown: &CancellationToken,
) {
    let config = routes::Config { node_name: node.to_owned(), cluster_cidrs: ranges.to_vec(), overlay };
    let stop = shutdown.clone();
    parts.spawn(
        async move { routes::run(client, config, stop).await.context("failed to maintain pod routes") },
    );
}

/// Takes part in announcing the addresses of `--load-balancer-pool`. `client` and `informers` are kube-proxy's.
fn announce_addresses(
    node: &str,
    node_ips: &[IpAddr],
    client: Client,
    informers: Informers,
    shutdown: &CancellationToken,
) {
    let config =
        isopod_network::load_balancer::Config { node_name: node.to_owned(), node_ips: node_ips.to_vec() };
    tokio::spawn(isopod_network::load_balancer::run(config, client, informers, shutdown.clone()));
}

/// This node's overlay configuration. `client` must be allowed to update the Node.
pub(crate) fn overlay(
    flags: Overlay,
    network: &isopod_network::Network,
    client: Client,
    data_dir: &Path,
    hidden: watch::Receiver<Option<wireguard::UnreachableNode>>,
) -> routes::OverlayConfig {
    let Overlay { vxlan, endpoint, is_forced } = flags;
    let wireguard =
        wireguard::Config { client, on: !vxlan, state_dir: data_dir.join(NETWORK), endpoint, hidden };
    routes::OverlayConfig { is_forced, wireguard, routed: network.routed.clone() }
}

/// Starts the node beside the control plane.
pub(crate) async fn start(
    config: &Config,
    plane: &mut ControlPlane,
    shutdown: &CancellationToken,
) -> Result<()> {
    let ingress = Ingress::of_server(config, plane)?;
    let node = Node {
        name: config.node_name.clone(),
        addresses: config.node_ips.clone(),
        api_server_addresses: None,
        data_dir: config.data_dir.clone(),
        run_dir: config.flags.directories.run_dir.clone(),
        cluster_cidrs: config.cluster_cidrs.clone(),
        service_cidrs: config.service_cidrs.clone(),
        tls: plane.kubelet_tls()?,
        tls_options: config.flags.api.tls.parse()?,
        bind_address: everywhere(&config.node_ips),
        port: config.flags.network.kubelet_port,
        manifests: Some(
            config.flags.pod_manifest_path.clone().unwrap_or_else(|| config.data_dir.join("manifests")),
        ),
        cluster_dns: vec![config.dns_service_ip()],
        cluster_domain: config.flags.cluster_domain.clone(),
        labels: config.flags.node.registration.labels()?,
        taints: config.flags.node.registration.taints()?,
        max_pods: config.flags.node.registration.max_pods,
        flags: config.flags.node.clone(),
        components: config.flags.components.clone(),
        tuning: Tuning::default(),
        cluster_images: Some(images::ClusterImages::of_server(config, plane)),
        is_standalone_kubelet: false,
    };
    let node = node.prepare(&config.kubelet)?;
    let dns = ClusterDns::new(&node, config.dns_service_ip());
    let client = plane.kubelet_client(&config.node_name);
    node.offer_metrics(&config.kube_proxy, client.clone(), plane.readers.node.clone(), shutdown)?;
    let own_client = client.clone();
    let kubelet =
        isopod_kubelet::Config { in_process_port: Some(plane.api.kubelet_port()), ..kubelet_config(&node)? };
    let informers = plane.readers.node.clone();
    let network =
        start_node_with(node, kubelet, Some(dns.local()), client, informers, &mut plane.parts, shutdown)
            .await?;
    if plane.clients.has_started_without_quorum() {
        pod_cidr::assume_last(network.clone(), &plane.readers.node, &config.node_name, shutdown);
    }
    label_control_plane(plane.admin_client(), &config.node_name, &mut plane.parts, shutdown);
    network.follow_service_cidrs(&plane.readers.node, shutdown);
    let client = plane.traffic_client("system:kube-proxy");
    if let Some(network) = network.built_in() {
        // Servers connect to each other directly, so none is behind NAT.
        let (_, hidden) = watch::channel(None);
        let overlay = overlay(config.overlay, network, own_client, &config.data_dir, hidden);
        let (node, ranges) = (&config.node_name, &config.cluster_cidrs);
        run_routes(client.clone(), node, ranges, Some(overlay), &mut plane.parts, shutdown);
    }
    run_proxy(config, dns.local(), client, plane.readers.proxy.clone(), &mut plane.parts, shutdown)?;
    let (client, informers) = (plane.client("system:kube-proxy"), plane.readers.proxy.clone());
    announce_addresses(&config.node_name, &config.node_ips, client, informers, shutdown);
    ingress.run_on_server(config.flags.ingress, network.clone(), plane, shutdown);
    // DNS writes its Service under its own identity.
    let informers = Informers::new(plane.traffic_client("system:kube-dns"), shutdown.clone());
    dns.run(Role::Server(plane.readers.node.clone()), network, informers, &mut plane.parts, shutdown);
    Ok(())
}

/// Sets the node's role label, which NodeRestriction forbids the kubelet to set.
fn label_control_plane(
    client: Client,
    node: &str,
    parts: &mut JoinSet<Result<()>>,
    shutdown: &CancellationToken,
) {
    let (node, stop) = (node.to_owned(), shutdown.clone());
    let label = isopod_api::json!({"metadata": {"labels": {"node-role.kubernetes.io/control-plane": ""}}});
    parts.spawn(async move {
        let api: isopod_client::Api<NodeObject> = isopod_client::Api::all(client.clone());
        let mut watch = isopod_client::Watch::<NodeObject>::object(client, None, &node);
        let (params, patch) = (kube::api::PatchParams::default(), kube::api::Patch::Merge(label));
        let mut labelled = String::new();
        // The kubelet registers a deleted Node again.
        while let Some(new) = stop.run_until_cancelled(watch.until(|n| n.uid() != labelled)).await {
            let mut backoff = isopod_backoff::Backoff::up_to(LABEL_RETRY_MAX);
            // A full store or a webhook may refuse it, which is no reason to stop the server.
            while let Err(error) = api.patch(&node, &params, &patch).await {
                tracing::warn!(node, %error, "failed to set the control-plane label, retrying");
                if stop.run_until_cancelled(tokio::time::sleep(backoff.next_delay())).await.is_none() {
                    break;
                }
            }
            labelled = new.uid().to_owned();
        }
        Ok(())
    });
}

fn run_proxy(
    config: &Config,
    dns: isopod_proxy::LocalDns,
    client: Client,
    informers: Informers,
    parts: &mut JoinSet<Result<()>>,
    shutdown: &CancellationToken,
) -> Result<()> {
    let proxy = isopod_proxy::Config { local_dns: Some(dns), ..config.proxy()? };
    replaced::run_proxy(&config.flags.components, proxy, client, informers, parts, shutdown);
    Ok(())
}
