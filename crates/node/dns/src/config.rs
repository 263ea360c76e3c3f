//! Configuration of the DNS server.

use crate::clients::Clients;
use crate::error::Error;
use crate::zone::Settings;
use ipnet::IpNet;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use tokio::sync::watch;

/// Configuration of the DNS server.
#[derive(Debug, Clone)]
pub struct Config {
    /// Name of the node that the server runs on.
    pub node_name: String,
    /// Addresses of the node to listen on: those of the pod network's gateway.
    pub listen: Vec<IpAddr>,
    /// Port to listen on. 0: any, for tests.
    pub port: u16,
    /// Port to try if `port` is in use. `None` makes that an error.
    pub fallback_port: Option<u16>,
    /// The cluster's domain.
    pub domain: String,
    /// Cluster IP of the Service `kube-system/kube-dns`. `None`: nothing is published.
    pub service_ip: Option<IpAddr>,
    /// Whether to create that Service and publish this server in it. If not, nothing is written to the API.
    pub publish: bool,
    /// Receives the bound addresses once queries are answered.
    pub listening: Option<watch::Sender<Vec<SocketAddr>>>,
    /// Pod and Service CIDRs. Reverse lookups of unknown addresses in them are answered locally, not forwarded.
    pub cluster_cidrs: Vec<IpNet>,
    /// The allowed clients, for when `listen` is reachable from outside the cluster. `None` allows all.
    pub clients: Option<Arc<Clients>>,
    /// TTL of records, in seconds.
    pub ttl_seconds: u32,
    /// The file that lists the upstream nameservers. Reloaded when it changes.
    pub resolv_conf: PathBuf,
    /// Where `/metrics` is served, without authentication. `None` disables it.
    pub metrics_bind_address: Option<SocketAddr>,
}

impl Config {
    /// The defaults, for a server on `listen`.
    #[must_use]
    pub fn new(node_name: impl Into<String>, listen: Vec<IpAddr>) -> Self {
        Self {
            node_name: node_name.into(),
            listen,
            port: 53,
            fallback_port: Some(10_053),
            domain: "cluster.local".into(),
            service_ip: None,
            publish: true,
            listening: None,
            cluster_cidrs: Vec::new(),
            clients: None,
            ttl_seconds: 5,
            resolv_conf: "/etc/resolv.conf".into(),
            metrics_bind_address: Some(([127, 0, 0, 1], 9153).into()),
        }
    }

    /// Checks the fields.
    pub fn validate(&self) -> Result<(), Error> {
        if self.listen.is_empty() {
            return Err(Error::Config("listen: must not be empty".into()));
        }
        let label_ok = |label: &str| {
            !label.is_empty()
                && label.len() < 64
                && label.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-')
        };
        if !self.domain.split('.').all(label_ok) {
            return Err(Error::Config(format!("clusterDomain: {:?} is not a DNS name", self.domain)));
        }
        Ok(())
    }

    pub(crate) fn zone_settings(&self) -> Settings {
        Settings {
            domain: self.domain.to_ascii_lowercase(),
            ttl: self.ttl_seconds,
            service_ip: self.service_ip,
            reverse: self.cluster_cidrs.clone(),
        }
    }
}
