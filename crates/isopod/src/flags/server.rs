//! The flags of `isopod server`, `isopod up` and `isopod check`.

use super::kubeconfig::KubeconfigFlags;
use super::{ApiFlags, LogFlags, NodeFlags, NodeNetworkFlags};
use crate::components::apiserver::oidc_flags::OidcFlags;
use anyhow::{Context, Result};
use clap::Args;
use isopod_api::release::Release;
use isopod_cli::flags::{CommaSeparated, Switch};
use isopod_installation::directories::Directories;
use isopod_installation::last_start::DEFAULT_CLUSTER_DOMAIN;
use isopod_installation::node::node_name;
use isopod_snapshot_commands::SnapshotFlags;
use std::net::IpAddr;
use std::ops::RangeInclusive;
use std::path::PathBuf;

/// Parses `MIN-MAX` or, as in upstream, `MIN+OFFSET` or a single port.
pub(crate) fn port_range(text: &str) -> Result<RangeInclusive<u16>> {
    let (low, rest) = text.split_once(['-', '+']).unwrap_or((text, text));
    let range =
        low.trim().parse::<u16>().ok().zip(rest.trim().parse::<u16>().ok()).and_then(|(low, rest)| {
            Some(low..=if text.contains('+') { low.checked_add(rest)? } else { rest })
        });
    range
        .filter(|range| !range.is_empty())
        .with_context(|| format!("{text:?} is not a range such as 30000-32767"))
}

/// Flags of `isopod server`; each is also a key of the `--config` file.
#[derive(Args, Debug, Clone)]
pub(crate) struct ServerArgs {
    #[command(flatten)]
    pub(crate) directories: Directories,
    /// YAML file that sets these flags by name, without the leading dashes; command-line flags take precedence
    /// [default: /etc/isopod.yaml, with the default data directory]
    #[arg(long, value_name = "FILE")]
    pub(crate) config: Option<PathBuf>,
    /// Kubernetes release of a new cluster, from 1.34 to 1.37, with exactly its APIs and feature gates; only `isopod
    /// upgrade` changes it later [default: 1.36]
    #[arg(long, value_parser = Release::parse_served, value_name = "VERSION")]
    pub(crate) kubernetes_version: Option<Release>,
    /// IP address on which the API server listens [default: all interfaces]
    #[arg(long, value_name = "IP", help_heading = "API server")]
    pub(crate) bind_address: Option<IpAddr>,
    /// IP address at which pods and agents reach this API server [default: the node IP]
    #[arg(long, value_name = "IP", help_heading = "API server")]
    pub(crate) advertise_address: Option<IpAddr>,
    /// Port on which the API server listens
    #[arg(long, default_value_t = 6443, value_name = "PORT", help_heading = "API server")]
    #[arg(visible_alias = "https-listen-port")]
    pub(crate) https_port: u16,
    /// Name of this node; cannot be changed later [default: the hostname at the first start]
    #[arg(long, value_parser = node_name, value_name = "NAME", help_heading = "Node")]
    pub(crate) node_name: Option<String>,
    /// IP address of this node, or an IPv4 and an IPv6 address for dual-stack [default: for each IP family of the
    /// cluster, the address of the default route, else the first non-loopback address]
    #[arg(long, value_name = "IP", help_heading = "Node")]
    pub(crate) node_ip: Vec<CommaSeparated>,
    /// Pod CIDR, or an IPv4 and an IPv6 CIDR for dual-stack
    #[arg(long, default_value = "10.42.0.0/16", value_name = "CIDR", help_heading = "Networking")]
    pub(crate) cluster_cidr: Vec<CommaSeparated>,
    /// Service CIDR, or an IPv4 and an IPv6 CIDR for dual-stack, where the first is used for Services that request no
    /// IP family; 16 to 2^20 addresses, or up to 2^64 for IPv6
    #[arg(long, default_value = "10.43.0.0/16", value_name = "CIDR", help_heading = "Networking")]
    #[arg(visible_alias = "service-cidr")]
    pub(crate) service_cluster_ip_range: Vec<CommaSeparated>,
    /// Port range for NodePort Services
    #[arg(long, default_value = "30000-32767", value_parser = port_range)]
    #[arg(value_name = "MIN-MAX", help_heading = "Networking")]
    pub(crate) service_node_port_range: RangeInclusive<u16>,
    /// Address of the cluster DNS Service, in the first Service CIDR; must be the same on every server and at every
    /// start [default: the tenth address of the first Service CIDR]
    #[arg(long, value_delimiter = ',', value_name = "IP", help_heading = "Networking")]
    pub(crate) cluster_dns: Vec<IpAddr>,
    /// DNS domain of the cluster
    #[arg(long, default_value = DEFAULT_CLUSTER_DOMAIN, value_name = "DOMAIN", help_heading = "Networking")]
    pub(crate) cluster_domain: String,
    #[command(flatten)]
    pub(crate) kubeconfig: KubeconfigFlags,
    /// At each start, write a join token for agents to this file, with mode 0600; the token expires after an hour
    #[arg(long, value_name = "FILE", help_heading = "API server")]
    pub(crate) write_node_token: Option<PathBuf>,
    /// Additional hostnames and IP addresses (Subject Alternative Names) for the API server's certificate
    #[arg(long, value_delimiter = ',', value_name = "LIST", help_heading = "API server")]
    pub(crate) tls_san: Vec<String>,
    /// Run only the control plane, without a node; does not require root
    #[arg(long, switch = false, help_heading = "Node")]
    pub(crate) disable_agent: bool,
    /// Number of simulated nodes, whose pods become Running without containers; they are tainted unless
    /// --disable-agent is set [default: no simulation]
    #[arg(long, value_name = "N", help_heading = "Node")]
    #[arg(value_parser = clap::value_parser!(u32).range(..=i64::from(isopod_local_cluster::fake_nodes::COUNT_MAX)))]
    pub(crate) fake_nodes: Option<u32>,
    /// Allow other servers to join this one; an existing single server keeps its data
    #[arg(long, switch = false, help_heading = "High availability")]
    pub(crate) cluster_init: bool,
    /// URL of a server whose cluster to join, e.g. https://HOST:6443
    #[arg(long, value_name = "URL", help_heading = "High availability")]
    pub(crate) server: Option<String>,
    /// Join token from `isopod token create`, or a shared secret that you choose (at least 16 characters), which lets
    /// servers and agents join; @FILE reads it from a file
    #[arg(long, value_name = "TOKEN", help_heading = "High availability")]
    pub(crate) token: Option<String>,
    /// Shared secret that you choose, at least 16 characters long, which lets agents join but not servers; @FILE reads
    /// it from a file
    #[arg(long, value_name = "TOKEN", help_heading = "API server")]
    pub(crate) agent_token: Option<String>,
    /// Virtual IP for the API server, held by one healthy server at a time; must be an unused address in the servers'
    /// subnet, and the same on every server
    #[arg(long, value_name = "ADDRESS", help_heading = "High availability")]
    pub(crate) api_vip: Option<IpAddr>,
    /// Storage quota of the embedded etcd, in bytes or as a quantity such as 4Gi; at least 32Mi [default: 25% of
    /// memory, at most 2Gi]
    #[arg(long, value_name = "SIZE", help_heading = "etcd")]
    pub(crate) quota_backend_bytes: Option<String>,
    /// Disk space that the embedded etcd preallocates, so that etcd can still write if a pod fills the disk; 0 for
    /// none, or 16Mi to 1Gi [default: 32Mi]
    #[arg(long, value_name = "SIZE", help_heading = "etcd")]
    pub(crate) etcd_disk_reserve: Option<String>,
    /// URLs of an external etcd to use instead of the embedded one
    #[arg(long, value_delimiter = ',', value_name = "URL", help_heading = "etcd")]
    pub(crate) etcd_servers: Vec<String>,
    /// CA bundle that verifies etcd's serving certificate
    #[arg(long, value_name = "FILE", help_heading = "etcd")]
    pub(crate) etcd_cafile: Option<PathBuf>,
    /// Client certificate for etcd
    #[arg(long, value_name = "FILE", help_heading = "etcd")]
    pub(crate) etcd_certfile: Option<PathBuf>,
    /// Private key for --etcd-certfile
    #[arg(long, value_name = "FILE", help_heading = "etcd")]
    pub(crate) etcd_keyfile: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) network: NodeNetworkFlags,
    /// Run the ingress controller for Ingresses, and for the Gateway API if it is installed
    #[arg(long, switch = true, help_heading = "Networking")]
    pub(crate) ingress: bool,
    #[command(flatten)]
    pub(crate) acme: super::acme::AcmeFlags,
    /// Unused addresses in the nodes' subnet for LoadBalancer Services and Gateways, as CIDRs or ranges such as
    /// 192.0.2.10-192.0.2.20; must be the same on every server [default: the nodes' own addresses]
    #[arg(long, value_delimiter = ',', value_name = "LIST", help_heading = "Networking")]
    pub(crate) load_balancer_pool: Vec<isopod_controller_manager::PoolRange>,
    /// Serve an OCI registry whose images every node can run, on one server; beyond loopback it requires TLS and a
    /// Kubernetes token [default address: localhost:5000]
    #[arg(long, num_args = 0..=1, default_missing_value = isopod_registry::DEFAULT_ADDRESS)]
    #[arg(value_name = "HOST:PORT", help_heading = "Images and registries")]
    pub(crate) registry: Option<isopod_registry::Setting>,
    /// Address from which the host of a local cluster connects to a loopback --registry on the node IP
    #[arg(long, hide = true, value_name = "IP")]
    pub(crate) registry_host: Option<IpAddr>,
    /// Let nodes pull image layers from each other before they try a registry; must be the same on every server
    #[arg(long, switch = false, help_heading = "Images and registries")]
    pub(crate) share_images: bool,
    /// Directory of static pod manifests [default: <data-dir>/manifests]
    #[arg(long, value_name = "DIR", help_heading = "Node")]
    pub(crate) pod_manifest_path: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) log: LogFlags,
    /// Serve the metrics of the scheduler, controller manager, kube-proxy and DNS on the node IPs, with Services for
    /// Prometheus; must be the same on every server [default: while the ServiceMonitor CRD exists]
    #[arg(long, optional_switch(), help_heading = "Networking")]
    pub(crate) metrics_targets: Option<bool>,
    /// How long a node may miss heartbeats before it is marked Unknown
    #[arg(long, default_value = "50s", value_name = "DURATION", help_heading = "Controllers")]
    pub(crate) node_monitor_grace_period: String,
    /// Number of terminated pods to keep before the oldest are garbage collected; 0 or less keeps all
    #[arg(long, default_value_t = 12_500, allow_negative_numbers = true)]
    #[arg(value_name = "N", help_heading = "Controllers")]
    pub(crate) terminated_pod_gc_threshold: i64,
    /// Prefix length of each new node's pod CIDR; applies to IPv4 in a dual-stack cluster [default: 24 for IPv4, 64 for
    /// IPv6]
    #[arg(long, value_name = "N", help_heading = "Controllers")]
    pub(crate) node_cidr_mask_size: Option<u8>,
    /// Controllers to run: * for all, NAME to enable one, -NAME to disable one
    #[arg(long, default_value = "*", value_delimiter = ',', allow_hyphen_values = true)]
    #[arg(value_name = "LIST", help_heading = "Controllers")]
    pub(crate) controllers: Vec<String>,
    /// Built-in components to switch off, by the names of their counterparts in k3s: traefik, servicelb, local-storage,
    /// coredns, metrics-server or runtimes
    #[arg(long, value_delimiter = ',', value_name = "LIST", help_heading = "Controllers")]
    pub(crate) disable: Vec<String>,
    /// Do not run the scheduler
    #[arg(long, switch = false, help_heading = "Controllers")]
    pub(crate) disable_scheduler: bool,
    /// Flag for the API server, as NAME=VALUE; can be repeated
    #[arg(long, allow_hyphen_values = true, value_name = "FLAG", help_heading = "Component flags")]
    pub(crate) kube_apiserver_arg: Vec<String>,
    /// Flag for the controller manager, as NAME=VALUE; can be repeated
    #[arg(long, allow_hyphen_values = true, value_name = "FLAG", help_heading = "Component flags")]
    pub(crate) kube_controller_manager_arg: Vec<String>,
    /// Flag for the scheduler, as NAME=VALUE; can be repeated
    #[arg(long, allow_hyphen_values = true, value_name = "FLAG", help_heading = "Component flags")]
    pub(crate) kube_scheduler_arg: Vec<String>,
    /// Flag for the embedded etcd, as NAME=VALUE; can be repeated
    #[arg(long, allow_hyphen_values = true, value_name = "FLAG", help_heading = "Component flags")]
    pub(crate) etcd_arg: Vec<String>,
    /// Allow anonymous requests to the health, version and issuer discovery endpoints
    #[arg(long, switch = true, help_heading = "Authentication")]
    pub(crate) anonymous_auth: bool,
    /// Files with additional keys that verify service account tokens: public keys, private keys or certificates
    #[arg(long, value_delimiter = ',', value_name = "FILE", help_heading = "Authentication")]
    pub(crate) service_account_key_file: Vec<PathBuf>,
    #[command(flatten)]
    pub(crate) oidc: OidcFlags,
    #[command(flatten)]
    pub(crate) api: ApiFlags,
    #[command(flatten)]
    pub(crate) alerts: isopod_status::alerts::AlertFlags,
    #[command(flatten)]
    pub(crate) snapshots: SnapshotFlags,
    #[command(flatten)]
    pub(crate) upgrade: isopod_lifecycle::upgrade::RemoteUpgradeFlags,
    #[command(flatten)]
    pub(crate) node: NodeFlags,
    #[command(flatten)]
    pub(crate) components: super::ComponentFlags,
    #[command(flatten)]
    pub(crate) rootless: super::RootlessFlags,
}
