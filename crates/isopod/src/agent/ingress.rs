//! The ingress controller of this process.
//!
//! It listens on the pod network's gateway or, with CNI plugins, on the node's addresses, where it distinguishes
//! in-cluster clients from external ones.

use super::pod_network::NodeNetwork;
use crate::config::Config;
use crate::control_plane::ControlPlane;
use anyhow::Result;
use futures::FutureExt;
use ipnet::IpNet;
use isopod_api::view::core::Node;
use isopod_client::{Client, Clock, Informer, Informers, Scope, SystemClock};
use isopod_ingress::{Neighbours, TrustedProxies, is_ingress_node};
use jiff::Timestamp;
use std::net::IpAddr;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

const USER: &str = "isopod:ingress";

/// The settings of a node's ingress controller.
pub(crate) struct Ingress {
    pub(super) node_name: String,
    pub(super) tls_options: isopod_pki::TlsOptions,
    pub(super) node_ips: Vec<IpAddr>,
    pub(super) cluster_cidrs: Vec<IpNet>,
    pub(super) cluster_domain: String,
    pub(super) trusted_proxies: TrustedProxies,
    pub(super) acme: Option<isopod_ingress::Acme>,
    pub(super) dedicates_gateways: bool,
    /// When the process started.
    pub(super) start: Timestamp,
}

impl Ingress {
    pub(crate) fn of_server(config: &Config, plane: &ControlPlane) -> Result<Self> {
        Ok(Self {
            node_name: config.node_name.clone(),
            tls_options: config.flags.api.tls.parse()?,
            node_ips: config.node_ips.clone(),
            cluster_cidrs: config.cluster_cidrs.clone(),
            cluster_domain: config.flags.cluster_domain.clone(),
            trusted_proxies: config.flags.network.ingress.trusted_proxies()?,
            acme: config.flags.acme.load(|| plane.client("isopod:acme"), config.is_clustered())?,
            dedicates_gateways: !config.flags.load_balancer_pool.is_empty(),
            start: SystemClock.now(),
        })
    }

    /// The configuration of a controller that listens nowhere.
    fn config(&self) -> isopod_ingress::Config {
        isopod_ingress::Config {
            node_name: self.node_name.clone(),
            tls_options: self.tls_options.clone(),
            start: self.start,
            listen: Vec::new(),
            neighbours: None,
            pod_cidrs: self.cluster_cidrs.clone(),
            cluster_domain: self.cluster_domain.clone(),
            trusted_proxies: self.trusted_proxies.clone(),
            acme: self.acme.clone(),
            dedicates_gateways: self.dedicates_gateways,
        }
    }

    /// Runs `serve` with the configuration of a node, once its pod network is ready and whenever its gateway moves.
    async fn serve<F: Future<Output = ()>>(
        &self,
        network: &NodeNetwork,
        informers: &Informers,
        shutdown: &CancellationToken,
        serve: impl Fn(isopod_ingress::Config, CancellationToken) -> F,
    ) -> Result<()> {
        let on_addresses = |listen, stop| {
            let neighbours = network.built_in().is_none().then(|| {
                let own = self.node_ips.iter().copied().map(IpNet::from);
                Neighbours::new(own.chain(self.cluster_cidrs.iter().copied()).collect(), informers.get())
            });
            serve(isopod_ingress::Config { listen, neighbours, ..self.config() }, stop).map(Ok)
        };
        network.serve(&self.node_ips, shutdown, on_addresses).await
    }

    /// Serves Ingresses and Gateways on a server or, unless `is_enabled`, removes the IngressClass.
    pub(super) fn run_on_server(
        self,
        is_enabled: bool,
        network: NodeNetwork,
        plane: &mut ControlPlane,
        shutdown: &CancellationToken,
    ) {
        let (client, informers, stop) =
            (plane.traffic_client(USER), plane.readers.ingress.clone(), shutdown.clone());
        plane.parts.spawn(async move {
            if !is_enabled {
                if let Err(error) = isopod_ingress::remove(client, self.node_name).await {
                    tracing::warn!(
                        error = &error as &dyn std::error::Error,
                        "failed to delete the IngressClass isopod"
                    );
                }
                stop.cancelled().await;
                return Ok(());
            }
            let serve = |config, stop| isopod_ingress::run(config, client.clone(), stop);
            self.serve(&network, &informers, &stop, serve).await
        });
    }

    /// On a server without a node, publishes the listeners of agents and writes statuses, once an agent is chosen.
    pub(crate) fn run_without_node(self, plane: &mut ControlPlane, shutdown: &CancellationToken) {
        let (nodes, client, stop) =
            (plane.readers.ingress.get::<Node>(), plane.client(USER), shutdown.clone());
        let mut is_chosen = follow_choice(&nodes);
        plane.parts.spawn(async move {
            if stop.run_until_cancelled(until(&mut is_chosen, true)).await.is_some() {
                isopod_ingress::run(self.config(), client, stop).await;
            }
            Ok(())
        });
    }

    /// Serves Ingresses and Gateways on an agent while its Node has the label. `informers` are kube-proxy's, which
    /// already watch that Node.
    pub(super) fn run_on_agent(
        self,
        network: NodeNetwork,
        client: Client,
        informers: &Informers,
        parts: &mut JoinSet<Result<()>>,
        shutdown: &CancellationToken,
    ) {
        let own = informers.scoped::<Node>(Scope::fields(&format!("metadata.name={}", self.node_name)));
        let (mut is_chosen, shutdown) = (follow_choice(&own), shutdown.clone());
        parts.spawn(async move {
            while shutdown.run_until_cancelled(until(&mut is_chosen, true)).await.is_some() {
                let stop = shutdown.child_token();
                let serve = async {
                    let informers = Informers::new(client.clone(), stop.clone());
                    let serve = |config, stop| isopod_ingress::run_on_agent(config, client.clone(), stop);
                    self.serve(&network, &informers, &stop, serve).await
                };
                let withdraw = async {
                    stop.run_until_cancelled(until(&mut is_chosen, false)).await;
                    stop.cancel();
                };
                tokio::join!(serve, withdraw).0?;
                if shutdown.is_cancelled() {
                    break;
                }
            }
            Ok(())
        });
    }
}

/// Whether any of the nodes is chosen to serve Ingresses.
fn follow_choice(nodes: &Informer<Node>) -> watch::Receiver<bool> {
    let ((sender, receiver), store) = (watch::channel(false), nodes.store());
    nodes.on_change(move |change| {
        let was_chosen = *sender.borrow();
        if was_chosen || is_ingress_node(change.object()) {
            sender.send_replace(store.list().iter().any(|node| is_ingress_node(node)));
        }
    });
    receiver
}

async fn until(is_chosen: &mut watch::Receiver<bool>, wanted: bool) {
    // The sender ends only at shutdown.
    if is_chosen.wait_for(|is_chosen| *is_chosen == wanted).await.is_err() {
        std::future::pending::<()>().await;
    }
}
