//! The node's pod network: the built-in one, or CNI plugins.
//!
//! A new pod CIDR restarts no process: DNS and the ingress move to the new gateway.

use super::Node;
use anyhow::{Context, Result};
use ipnet::IpNet;
use isopod_client::{Client, EventRecorder, Informers};
use isopod_cri::{PodNetwork, RuntimeService};
use isopod_installation::node::{NETWORK, PLUGINS};
use isopod_netpolicy::Sandbox;
use isopod_network::addresses::Addresses;
use isopod_network::cni::{self, Cni};
use isopod_network::{Network, firewall};
use isopod_runtime::Runtime;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tokio_util::sync::CancellationToken;
use tracing::warn;

/// The network that a node has.
#[derive(Clone)]
pub(crate) enum NodeNetwork {
    BuiltIn(Arc<Network>),
    Plugins(Arc<Cni>),
    /// An external container runtime attaches the pods.
    External,
}

impl NodeNetwork {
    pub(super) async fn start(node: &Node, client: Client) -> Result<Self> {
        if node.flags.runtime.external(&node.run_dir).is_some() {
            return Ok(Self::External);
        }
        if let Some(directory) = &node.flags.cni_conf_dir {
            let state_dir = node.data_dir.join(NETWORK);
            let purged = isopod_files::blocking::future(async move {
                isopod_network::purge::purge_replaced(&state_dir).await
            });
            if let Err(error) = purged.await {
                warn!(error = error.report(), "failed to remove the built-in pod network");
            }
            return Self::plugins(&node.data_dir, directory, &node.flags.cni_bin_dir);
        }
        let recorder =
            EventRecorder::new(client, "pod-network", &node.name).of(isopod_metrics::Target::Kubelet);
        Self::bridge(&node.data_dir, &node.cluster_cidrs, &node.service_cidrs, Some(recorder)).await
    }

    /// Opens the network that the CNI configuration in `conf_dir` defines.
    pub(crate) fn plugins(data_dir: &Path, conf_dir: &Path, bin_dirs: &[PathBuf]) -> Result<Self> {
        let config = cni::Config {
            configuration: conf_dir.to_owned(),
            plugins: bin_dirs.to_vec(),
            state_dir: data_dir.join(PLUGINS),
        };
        Ok(Self::Plugins(Cni::open(config).context("failed to set up CNI plugins")?))
    }

    /// Starts the built-in network.
    pub(crate) async fn bridge(
        data_dir: &Path,
        cluster_cidrs: &[IpNet],
        service_cidrs: &[IpNet],
        recorder: Option<EventRecorder>,
    ) -> Result<Self> {
        let network = Network::start(isopod_network::Config {
            state_dir: data_dir.join(NETWORK),
            cluster_cidrs: cluster_cidrs.to_vec(),
            service_cidrs: service_cidrs.to_vec(),
            mtu: None,
            recorder,
        });
        Ok(Self::BuiltIn(network.await.context("failed to set up the pod network")?))
    }

    /// The network as the built-in runtime's `PodNetwork`; `None` with an external runtime.
    pub(crate) fn shared(&self) -> Option<Arc<dyn PodNetwork>> {
        match self {
            Self::BuiltIn(network) => Some(network.clone()),
            Self::Plugins(plugins) => Some(plugins.clone()),
            Self::External => None,
        }
    }

    /// The built-in network, unless CNI plugins are used.
    pub(crate) fn built_in(&self) -> Option<&Arc<Network>> {
        if let Self::BuiltIn(network) = self { Some(network) } else { None }
    }

    /// Keeps the built-in network's Service CIDRs in sync with the cluster's, until `shutdown`.
    pub(super) fn follow_service_cidrs(&self, informers: &Informers, shutdown: &CancellationToken) {
        let Self::BuiltIn(network) = self else { return };
        let (network, objects, stop) = (network.clone(), informers.get(), shutdown.clone());
        isopod_files::blocking::spawn(async move {
            stop.run_until_cancelled(network.follow_service_cidrs(objects)).await
        });
    }

    /// Keeps the built-in network's links, routes and sysctls, and its rules in its own tables and in the host firewall,
    /// until `shutdown`.
    pub(crate) fn keep(&self, manage_firewall: bool, data_dir: &Path, shutdown: &CancellationToken) {
        let (network, state_dir) = (self.built_in().cloned(), data_dir.join(NETWORK));
        if let Some(network) = network.clone() {
            isopod_files::blocking::spawn(shutdown.clone().run_until_cancelled_owned(async move {
                let host = async {
                    if let Err(error) = network.keep_host().await {
                        warn!(
                            error = error.report(),
                            "deleted links and routes of the pod network will not be restored"
                        );
                    }
                };
                tokio::join!(network.keep_rules(), host);
            }));
        }
        isopod_files::blocking::spawn(shutdown.clone().run_until_cancelled_owned(async move {
            let result = match network.filter(|_| manage_firewall) {
                Some(network) => firewall::maintain(&network).await,
                None => firewall::remove(&state_dir).await,
            };
            if let Err(error) = result {
                warn!(error = error.report(), "failed to update the host firewall");
            }
        }));
    }

    /// Releases the IP addresses of sandboxes that have stopped or no longer exist, and stops those that have lost theirs.
    pub(crate) async fn release_stale_addresses(&self, runtime: &Runtime) -> Result<()> {
        let request = isopod_cri::v1::ListPodSandboxRequest::default();
        let sandboxes =
            runtime.list_pod_sandbox(request).await.context("failed to list pod sandboxes")?.items;
        let ready = isopod_cri::v1::PodSandboxState::SandboxReady as i32;
        let mut live: BTreeSet<String> =
            sandboxes.into_iter().filter(|s| s.state == ready).map(|s| s.id).collect();
        match self {
            Self::BuiltIn(network) => {
                network.reconcile(&live).await.context("failed to reconcile the pod network")?;
                live.retain(|sandbox| !network.has_lease(sandbox));
            }
            Self::Plugins(plugins) => {
                plugins.reconcile(&live).await;
                for pod in plugins.attached() {
                    live.remove(&pod.sandbox_id);
                }
            }
            Self::External => return Ok(()),
        }
        super::disconnected::stop_without_lease(runtime, live);
        Ok(())
    }

    /// The pods that an earlier process attached.
    pub(super) fn sandboxes(&self, data_dir: &Path) -> Result<Vec<Sandbox>> {
        if let Self::Plugins(plugins) = self {
            let pods = plugins.attached().into_iter().map(|pod| {
                let ips = pod.ips();
                Sandbox { id: pod.sandbox_id, namespace: pod.namespace, name: pod.name, uid: pod.uid, ips }
            });
            return Ok(pods.collect());
        }
        let leased = Addresses::open(&data_dir.join(NETWORK).join("addresses"))
            .context("failed to restore pod IP addresses")?;
        let mut sandboxes: BTreeMap<&str, Sandbox> = BTreeMap::new();
        for (ip, lease) in leased.leases() {
            let sandbox = sandboxes.entry(&lease.sandbox_id).or_insert_with(|| Sandbox {
                id: lease.sandbox_id.clone(),
                namespace: lease.namespace.clone(),
                name: lease.name.clone(),
                uid: lease.uid.clone(),
                ips: Vec::new(),
            });
            sandbox.ips.push(*ip);
        }
        Ok(sandboxes.into_values().collect())
    }

    /// Applies the node's pod CIDRs. CNI plugins do their own IPAM.
    pub(super) async fn take_ranges(&self, ranges: &[String]) {
        let Self::BuiltIn(network) = self else { return };
        let parsed: Result<Vec<IpNet>, _> = ranges.iter().map(|r| r.parse()).collect();
        match parsed {
            Err(error) => warn!(?ranges, %error, "failed to parse the node's pod CIDR"),
            Ok(parsed) => {
                if let Err(error) = network.set_pod_cidrs(&parsed).await {
                    warn!(?ranges, error = error.report(), "failed to apply the node's pod CIDR");
                }
            }
        }
    }

    /// Waits for the addresses at which pods reach this node: the gateway's or, with CNI plugins, the node's own.
    async fn serving_addresses(&self, node: &[IpAddr]) -> Vec<IpAddr> {
        match self {
            Self::BuiltIn(network) => network.wait_ready().await,
            Self::Plugins(_) | Self::External => node.to_vec(),
        }
    }

    /// Runs `serve` on the [`Self::serving_addresses`], and again whenever those change, until it ends by itself or at
    /// `shutdown`. It must end when its token is cancelled. A restart of the process instead could cost the quorum.
    pub(super) async fn serve<F: Future<Output = Result<()>>>(
        &self,
        node: &[IpAddr],
        shutdown: &CancellationToken,
        mut serve: impl FnMut(Vec<IpAddr>, CancellationToken) -> F,
    ) -> Result<()> {
        while let Some(addresses) = shutdown.run_until_cancelled(self.serving_addresses(node)).await {
            let stop = shutdown.child_token();
            let mut serving = std::pin::pin!(serve(addresses.clone(), stop.clone()));
            tokio::select! {
                ended = &mut serving => return ended,
                () = self.moved_from(&addresses) => stop.cancel(),
            }
            // It may have been waiting for an address that is gone.
            if let Err(error) = serving.await {
                warn!(error = format!("{error:#}"), "failed to serve on the previous pod gateway");
            }
        }
        Ok(())
    }

    async fn moved_from(&self, addresses: &[IpAddr]) {
        let Self::BuiltIn(network) = self else { return std::future::pending().await };
        let mut ranges = network.pod_cidrs();
        while network.gateways() == addresses {
            ranges = network.other_pod_cidrs(&ranges).await;
        }
    }
}
