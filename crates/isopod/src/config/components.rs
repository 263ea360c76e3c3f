//! The configurations of a server's components, as far as they follow from flags: the server's own, and those of
//! `--kube-apiserver-arg` and its siblings.

use super::Config;
use crate::flags::component_args::error_of;
use anyhow::{Result, bail, ensure};
use ipnet::IpNet;
use isopod_api::release::Gate;
use isopod_api::release::cluster::ClusterVersion;
use isopod_cli::flag_file;
use isopod_client::ElectionSettings;

/// The IPv6 node CIDR mask: /64 if that leaves room for 256 nodes, else 1/256 of the cluster CIDR.
fn node_mask_ipv6(cluster: &[IpNet]) -> u8 {
    let cluster = cluster.iter().find(|range| range.addr().is_ipv6());
    cluster.map_or(64, |range| (range.prefix_len() + 8).clamp(64, 120).max(range.prefix_len()))
}

impl Config {
    /// Fails for the settings that a component would refuse.
    pub(super) fn check_components(&self) -> Result<()> {
        let has_key_files = self.signing_key()?.is_some() || !self.service_account_keys()?.is_empty();
        self.flags.api.service_accounts.check_key_source(has_key_files)?;
        let selection = ClusterVersion::new(self.flags.kubernetes_version).selection();
        crate::components::feature_gates::check(selection, &self.flags.api.feature_gates)?;
        self.controller_manager()?;
        self.scheduler()?;
        self.proxy()?;
        self.etcd(isopod_etcd::Config::embedded(&self.data_dir)).map(drop)
    }

    /// Fails for a pool that has the cluster's other addresses, or that nothing would assign.
    pub(super) fn check_load_balancer_pool(&self) -> Result<()> {
        let pool = &self.flags.load_balancer_pool;
        let others = self.cluster_cidrs.iter().chain(&self.service_cidrs).copied();
        let mut others = others.chain(self.flags.api_vip.map(IpNet::from));
        if let Some(other) = others.find(|other| pool.iter().any(|range| range.overlaps(*other))) {
            bail!("--load-balancer-pool overlaps {other}, which the cluster already uses");
        }
        ensure!(
            pool.is_empty() || self.controller_manager()?.enables("service-lb-controller"),
            "--load-balancer-pool requires the load balancer controller, which is disabled"
        );
        Ok(())
    }

    /// The API server's defaults in this cluster, for [`Config::configure_api`].
    pub(crate) fn new_api(&self) -> isopod_apiserver::Config {
        let address = self.flags.advertise_address.unwrap_or(self.node_ip());
        let mut api = isopod_apiserver::Config::new(address, self.flags.https_port, self.service_cidrs[0]);
        api.authentication.front_proxy_names = vec!["front-proxy-client".into()];
        api
    }

    /// The key that signs service account tokens instead of the generated one.
    pub(crate) fn signing_key(&self) -> Result<Option<String>> {
        let file = self.control_plane.api_server.service_account_signing_key_file.as_deref();
        let key = file.map(|path| flag_file::text("service-account-signing-key-file", path));
        key.transpose().map_err(|error| error_of("kube-apiserver", &error))
    }

    /// The controller manager's configuration, without its CAs and keys.
    pub(crate) fn controller_manager(&self) -> Result<isopod_controller_manager::Config> {
        let mut settings = self.control_plane.controller_manager.clone();
        if let Some(size) = self.flags.node_cidr_mask_size {
            let is_same = *settings.node_cidr_mask_size.get_or_insert(size) == size;
            anyhow::ensure!(
                is_same,
                "--node-cidr-mask-size differs from that in --kube-controller-manager-arg"
            );
        }
        let named = |error: anyhow::Error| error_of("kube-controller-manager", &error);
        let defaults = isopod_controller_manager::leader_election(&self.node_name);
        let election = settings.election.embedded(ElectionSettings::default(), defaults, self.is_clustered());
        let mut config = isopod_controller_manager::Config {
            leader_elect: election.map_err(named)?,
            allocate_node_cidrs: true,
            local_volumes: true,
            server_features: Some(isopod_controller_manager::ServerFeatures {
                has_ingress: self.flags.ingress,
                ignores_network_policies: self.agent
                    && self.flags.components.disable_network_policy
                    && self.flags.node.has_built_in_network(&self.flags.directories.run_dir),
            }),
            load_balancer_pool: self.flags.load_balancer_pool.clone(),
            cluster_cidrs: self.cluster_cidrs.clone(),
            node_cidr_mask_size_ipv6: node_mask_ipv6(&self.cluster_cidrs),
            service_cidrs: self.service_cidrs.clone(),
            node_monitor_grace_period: self.node_monitor_grace_period,
            terminated_pod_gc_threshold: self.flags.terminated_pod_gc_threshold,
            controllers: self.flags.controllers.clone(),
            ..isopod_controller_manager::Config::default()
        };
        settings.apply(&mut config);
        let has_arguments = !self.flags.kube_controller_manager_arg.is_empty();
        config.validate().map_err(|error| if has_arguments { named(error.into()) } else { error.into() })?;
        Ok(config)
    }

    /// The scheduler's configuration.
    pub(crate) fn scheduler(&self) -> Result<isopod_scheduler::Config> {
        let settings = &self.control_plane.scheduler;
        let named = |error: anyhow::Error| error_of("kube-scheduler", &error);
        let file = settings.config().map_err(named)?;
        let defaults = isopod_scheduler::leader_election(&self.node_name);
        let election = settings.election.embedded(file.election.clone(), defaults, self.is_clustered());
        Ok(isopod_scheduler::Config {
            leader_elect: election.map_err(named)?,
            gang_scheduling: Gate::GangScheduling.is_on(),
            ..file
        })
    }

    /// kube-proxy's configuration, without the node's DNS server.
    pub(crate) fn proxy(&self) -> Result<isopod_proxy::Config> {
        let config = isopod_proxy::Config {
            mode: self.proxy_mode,
            cluster_cidrs: self.cluster_cidrs.clone(),
            service_cidrs: self.service_cidrs.clone(),
            ..self.kube_proxy.over(self.flags.network.proxy.config(&self.node_name)?)
        };
        config.validate().map_err(|error| error_of("kube-proxy", &error.into()))?;
        Ok(config)
    }

    /// Adds `--etcd-arg` to the defaults of the embedded etcd.
    pub(crate) fn etcd(&self, mut config: isopod_etcd::Config) -> Result<isopod_etcd::Config> {
        let applied = self.control_plane.etcd.apply(&mut config).and_then(|()| Ok(config.validate()?));
        applied.map(|()| config).map_err(|error| error_of("etcd", &error))
    }
}
