//! Where the built-in registry is, and whether it can serve.

use std::path::Path;

use anyhow::Result;
use isopod_installation::node_record::NodeRecord;
use isopod_membership::NodeSettings;
use serde::Serialize;

use crate::report::Report;

/// Which server has the cluster's registry.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum RegistryServer {
    This,
    Other(String),
    /// The cluster has no registry.
    None,
}

pub(super) async fn gather(client: &isopod_client::Client, data_dir: &Path) -> Result<RegistryServer> {
    Ok(match NodeSettings::fetch(client.clone()).await?.images.registry_server {
        None => RegistryServer::None,
        Some(name) if NodeRecord::node_name(data_dir)?.is_none_or(|own| own == name) => RegistryServer::This,
        Some(name) => RegistryServer::Other(name),
    })
}

/// Whether this server has a registry's files that no client reaches.
pub(super) fn has_unserved_files(report: &Report) -> bool {
    report.registry.is_some() && report.registry_server.as_ref().is_some_and(|at| *at != RegistryServer::This)
}

pub(super) fn assess(report: &Report, warnings: &mut Vec<String>) {
    if report.registry.is_some_and(|registry| registry.available_bytes == 0) && !has_unserved_files(report) {
        warnings.push(
            "the registry has no disk space for pushes: run `isopod registry prune`, or free disk space"
                .to_owned(),
        );
    }
    if let Some(RegistryServer::Other(name)) = &report.registry_server
        && report.nodes.iter().any(|node| node.name == *name && !node.ready)
    {
        warnings.push(format!(
            "the registry's server {name} is not ready: pushes fail, and pods start \
                               only from images that are already on a node"
        ));
    }
}
