//! High availability (HA) settings, and the `token` and `user` commands.

pub(crate) mod token_command;
pub(crate) mod user_command;

use crate::config::{Config, list};
use anyhow::{Result, bail};
use isopod_membership::{Server, settings_path};
use isopod_pki::shared::Settings;

/// Whether this server is, or is about to become, part of an HA cluster.
pub(crate) fn is_clustered(config: &Config) -> bool {
    config.flags.cluster_init || config.join.is_some() || settings_path(&config.data_dir).exists()
}

/// The settings that must be equal on all servers.
pub(crate) fn settings(config: &Config) -> Settings {
    Settings {
        cluster_cidr: list(&config.cluster_cidrs),
        service_cidr: list(&config.service_cidrs),
        cluster_domain: config.flags.cluster_domain.clone(),
    }
}

/// This server as a member of an HA cluster.
pub(crate) fn server(config: &Config) -> Server {
    Server {
        data_dir: config.data_dir.clone(),
        name: config.node_name.clone(),
        address: config.node_ip(),
        settings: settings(config),
        join: config.join.clone(),
    }
}

/// Validates the HA settings and, when joining, fetches the cluster's shared keys. Runs before anything else.
pub(crate) async fn prepare(config: &Config) -> Result<()> {
    if !is_clustered(config) {
        return Ok(());
    }
    if config.etcd.is_some() {
        bail!("--cluster-init and --server require the embedded etcd and cannot be used with --etcd-servers");
    }
    if config.node_ip().is_loopback() {
        bail!("an HA server needs an IP address that the other servers can reach: pass --node-ip");
    }
    Ok(server(config).prepare().await?)
}
