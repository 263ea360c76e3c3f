//! The node name and the CIDRs that a server's data directory remembers.
//!
//! Stored objects depend on them: another name would register a second Node, and other CIDRs would strand every pod
//! and Service address. The remembered values therefore replace the defaults, and flags may only extend them. A data
//! directory without a record gets one at its next successful start.

use anyhow::{Context, Result};
use ipnet::IpNet;
use isopod_cli::output::list;
use isopod_pki::shared::Settings;
use serde::{Deserialize, Serialize};
use std::io::ErrorKind;
use std::path::Path;

/// File in the data directory.
pub const FILE: &str = "node.json";

/// The values of the last successful start, in the syntax of their flags.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct NodeRecord {
    /// `--node-name`.
    pub node_name: String,
    /// `--cluster-cidr`.
    pub cluster_cidr: String,
    /// `--service-cluster-ip-range`.
    pub service_cluster_ip_range: String,
    /// The store was replaced by a snapshot, which may be another cluster's, so flags may contradict the values.
    #[serde(default)]
    pub restored: bool,
}

impl NodeRecord {
    /// The record of a start with these values.
    pub fn new(node_name: &str, cluster_cidrs: &[IpNet], service_cidrs: &[IpNet]) -> Self {
        Self {
            node_name: node_name.to_owned(),
            cluster_cidr: list(cluster_cidrs),
            service_cluster_ip_range: list(service_cidrs),
            restored: false,
        }
    }

    /// The record of a data directory, if it has one.
    pub fn read(data_dir: &Path) -> Result<Option<Self>> {
        let path = data_dir.join(FILE);
        match std::fs::read(&path) {
            Ok(bytes) => isopod_files::checksummed::json::from_slice(&bytes).with_context(|| {
                format!("{} is corrupt: remove it, and start with the original flags", path.display())
            }),
            Err(error) => match error.kind() {
                // Whatever needs the directory reports that it is unusable.
                ErrorKind::NotFound | ErrorKind::NotADirectory | ErrorKind::PermissionDenied => Ok(None),
                _ => Err(error).with_context(|| format!("failed to read {}", path.display())),
            },
        }
    }

    /// The name of the server's node, if it has started before.
    pub fn node_name(data_dir: &Path) -> Result<Option<String>> {
        Ok(Self::read(data_dir)?.map(|record| record.node_name))
    }

    /// Records the values, unless the directory has them already.
    pub fn save(&self, data_dir: &Path) -> Result<()> {
        if Self::read(data_dir)?.as_ref() == Some(self) {
            return Ok(());
        }
        Ok(isopod_pki::write_private(
            &data_dir.join(FILE),
            &isopod_files::checksummed::json::to_vec_pretty(self)?,
        )?)
    }

    /// Lets the next start choose other values, because a snapshot was restored.
    pub fn after_restore(data_dir: &Path) -> Result<()> {
        Self::read(data_dir)?.map_or(Ok(()), |record| Self { restored: true, ..record }.save(data_dir))
    }

    /// Takes over a cluster's CIDRs under this name. After a restore, flags may still choose other values.
    pub fn adopt(data_dir: &Path, node_name: &str, settings: &Settings, restored: bool) -> Result<()> {
        let Settings { cluster_cidr, service_cidr: service_cluster_ip_range, .. } = settings.clone();
        Self { node_name: node_name.to_owned(), cluster_cidr, service_cluster_ip_range, restored }
            .save(data_dir)
    }
}
