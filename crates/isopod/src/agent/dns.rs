//! Cluster DNS on this node.
//!
//! Every node answers its own pods: kube-proxy learns in-process where the DNS server listens. Servers also publish
//! theirs in the `kube-dns` Service, for nodes that run none. An agent only reads Services, EndpointSlices and
//! namespaces, which its node identity may read anyway for kube-proxy and network policies, and the ConfigMap
//! with the DNS rules.

use super::{Node, NodeNetwork, kubelet_config};
use anyhow::{Context, Result};
use ipnet::IpNet;
use isopod_client::Informers;
use isopod_dns::Clients;
use isopod_proxy::LocalDns;
use std::net::IpAddr;
use std::sync::Arc;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

/// CIDRs that are not routed on the internet. CNI plugins may take pod addresses from any of them.
const PRIVATE: [&str; 5] = ["10.0.0.0/8", "100.64.0.0/10", "172.16.0.0/12", "192.168.0.0/16", "fc00::/7"];

/// Which nodes' queries the DNS server answers.
pub(super) enum Role {
    /// Those of every node. The informers have the node's identity, and supply the Nodes.
    Server(Informers),
    /// Those of this node only.
    Agent,
}

/// A DNS server that is yet to be started.
pub(super) struct ClusterDns {
    config: isopod_dns::Config,
    local: LocalDns,
}

impl ClusterDns {
    pub(super) fn new(node: &Node, service_ip: IpAddr) -> Self {
        // Queries have been waiting there through a restart. If kube-proxy chose another address even briefly, it would
        // delete their conntrack entries, and the answers would be lost.
        let (sender, listening) = watch::channel(isopod_connections::handover::unclaimed_addresses(
            isopod_connections::handover::Owner::Dns,
        ));
        let defaults = isopod_dns::Config::new(&node.name, node.addresses.clone());
        // The kubelet's file, which is what CoreDNS would inherit. An invalid configuration stops the node's start.
        let resolv_conf = kubelet_config(node).ok().map(|kubelet| kubelet.resolv_conf);
        let resolv_conf = resolv_conf.filter(|path| !path.as_os_str().is_empty());
        let config = isopod_dns::Config {
            domain: node.cluster_domain.clone(),
            service_ip: Some(service_ip),
            cluster_cidrs: [&node.cluster_cidrs[..], &node.service_cidrs[..]].concat(),
            resolv_conf: resolv_conf.unwrap_or_else(|| defaults.resolv_conf.clone()),
            listening: Some(sender),
            ..defaults
        };
        Self { config, local: LocalDns { service_ip, listening } }
    }

    /// The local DNS address, for kube-proxy and the kubelet.
    pub(super) fn local(&self) -> LocalDns {
        self.local.clone()
    }

    /// Listens on the pod network's gateway, which exists once the node has its pod CIDR. With CNI plugins it listens on
    /// the node's own addresses, and answers only the cluster.
    pub(super) fn run(
        self,
        role: Role,
        network: NodeNetwork,
        informers: Informers,
        parts: &mut JoinSet<Result<()>>,
        shutdown: &CancellationToken,
    ) {
        let (mut config, stop) = (self.config, shutdown.clone());
        config.publish = matches!(role, Role::Server(_));
        if network.built_in().is_none() {
            let private = PRIVATE.iter().filter_map(|range| range.parse::<IpNet>().ok());
            let ranges = private.chain(config.cluster_cidrs.iter().copied()).collect();
            let nodes = match &role {
                Role::Server(plane) => Some(plane.get()),
                Role::Agent => None,
            };
            config.clients = Some(Arc::new(Clients::new(ranges, nodes)));
        }
        let is_agent = matches!(role, Role::Agent);
        parts.spawn(async move {
            let (config, informers) = (&config, &informers);
            let serve = |listen, stop: CancellationToken| async move {
                let config = isopod_dns::Config { listen, ..config.clone() };
                match isopod_dns::run_shared(config, informers, stop.clone()).await {
                    Err(error @ isopod_dns::Error::Listen(..)) if is_agent => {
                        tracing::warn!(
                            error = &error as &dyn std::error::Error,
                            "failed to start cluster DNS on this node, sending its queries to the servers"
                        );
                        stop.cancelled().await;
                        Ok(())
                    }
                    ended => ended.context("failed to start cluster DNS"),
                }
            };
            network.serve(&config.listen, &stop, serve).await
        });
    }
}
