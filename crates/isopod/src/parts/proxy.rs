//! `isopod kube-proxy`.

use anyhow::Result;
use clap::Args;
use isopod_api::duration;
use isopod_proxy::{Config, Conntrack, DetectLocal};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

/// Upstream's flags that are supported.
#[derive(Args, Debug, Clone)]
pub(crate) struct Flags {
    /// Kubeconfig for connecting to the API server
    #[arg(long, value_name = "FILE")]
    kubeconfig: PathBuf,
    /// KubeProxyConfiguration file; command-line flags take precedence
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Name of the node [default: the hostname]
    #[arg(long, value_name = "NAME")]
    hostname_override: Option<String>,
    /// Pod CIDRs of the cluster
    #[arg(long, value_delimiter = ',', value_name = "CIDR", help_heading = "Networking")]
    cluster_cidr: Vec<ipnet::IpNet>,
    /// kube-proxy mode: nftables, or userspace to proxy connections in this process; iptables and ipvs select the
    /// default [default: nftables if available, else userspace]
    #[arg(long, value_name = "MODE", help_heading = "Networking")]
    proxy_mode: Option<String>,
    /// Masquerade (SNAT) all traffic to Service cluster IPs
    #[arg(long, num_args = 0..=1, default_missing_value = "true", require_equals = true)]
    #[arg(default_value_t = false, action = clap::ArgAction::Set)]
    #[arg(value_name = "BOOL", help_heading = "Networking")]
    masquerade_all: bool,
    /// How traffic from pods is detected
    #[arg(long, default_value = "ClusterCIDR", value_name = "MODE", help_heading = "Networking")]
    #[arg(value_parser = ["ClusterCIDR", "NodeCIDR", "BridgeInterface", "InterfaceNamePrefix"])]
    detect_local_mode: String,
    /// Bridge that pods are attached to, for --detect-local-mode=BridgeInterface
    #[arg(long, value_name = "NAME", help_heading = "Networking")]
    pod_bridge_interface: Option<String>,
    /// Name prefix of pod interfaces, for --detect-local-mode=InterfaceNamePrefix
    #[arg(long, value_name = "PREFIX", help_heading = "Networking")]
    pod_interface_name_prefix: Option<String>,
    /// Tracked connections per CPU; 0 leaves the limit unchanged
    #[arg(long, default_value_t = Conntrack::default().max_per_core, value_name = "N", help_heading = "Conntrack")]
    conntrack_max_per_core: u32,
    /// Minimum limit of tracked connections, regardless of the number of CPUs
    #[arg(long, default_value_t = Conntrack::default().min, value_name = "N", help_heading = "Conntrack")]
    conntrack_min: u32,
    /// Accept TCP segments outside the window instead of marking them invalid
    #[arg(long, num_args = 0..=1, default_missing_value = "true", require_equals = true)]
    #[arg(default_value_t = false, action = clap::ArgAction::Set)]
    #[arg(value_name = "BOOL", help_heading = "Conntrack")]
    conntrack_tcp_be_liberal: bool,
    /// Timeout of TCP connections in the state CLOSE_WAIT; 0s leaves it unchanged
    #[arg(long, default_value = "1h", value_parser = duration::parse)]
    #[arg(value_name = "DURATION", help_heading = "Conntrack")]
    conntrack_tcp_timeout_close_wait: Duration,
    /// Idle timeout of established TCP connections; 0s leaves it unchanged
    #[arg(long, default_value = "24h", value_parser = duration::parse)]
    #[arg(value_name = "DURATION", help_heading = "Conntrack")]
    conntrack_tcp_timeout_established: Duration,
    /// Idle timeout of UDP flows without a reply; 0s leaves it unchanged
    #[arg(long, default_value = "0s", value_parser = duration::parse)]
    #[arg(value_name = "DURATION", help_heading = "Conntrack")]
    conntrack_udp_timeout: Duration,
    /// Idle timeout of UDP flows in both directions; 0s leaves it unchanged
    #[arg(long, default_value = "0s", value_parser = duration::parse)]
    #[arg(value_name = "DURATION", help_heading = "Conntrack")]
    conntrack_udp_timeout_stream: Duration,
    /// Address to serve /healthz and /livez on
    #[arg(
        long,
        default_value = "0.0.0.0:10256",
        value_name = "IP:PORT",
        help_heading = "Health and metrics"
    )]
    healthz_bind_address: SocketAddr,
    /// Address to serve /metrics on
    #[arg(long, default_value = "127.0.0.1:10249")]
    #[arg(value_name = "IP:PORT", help_heading = "Health and metrics")]
    metrics_bind_address: SocketAddr,
}

/// Runs the component.
pub(crate) async fn run(flags: Flags) -> Result<()> {
    super::upstream::log_config_file(flags.config.as_deref());
    let mode = crate::flags::proxy_mode(flags.proxy_mode.as_deref())?;
    let node_name = match flags.hostname_override {
        Some(name) => name,
        None => crate::config::hostname()?,
    };
    let detect_local = match flags.detect_local_mode.as_str() {
        "NodeCIDR" => DetectLocal::NodeCidr,
        "BridgeInterface" => DetectLocal::BridgeInterface(flags.pod_bridge_interface.unwrap_or_default()),
        "InterfaceNamePrefix" => {
            DetectLocal::InterfaceNamePrefix(flags.pod_interface_name_prefix.unwrap_or_default())
        }
        _ => DetectLocal::ClusterCidr,
    };
    let config = Config {
        mode,
        detect_local,
        conntrack: Conntrack {
            max_per_core: flags.conntrack_max_per_core,
            min: flags.conntrack_min,
            tcp_established_timeout: flags.conntrack_tcp_timeout_established,
            tcp_close_wait_timeout: flags.conntrack_tcp_timeout_close_wait,
            tcp_be_liberal: flags.conntrack_tcp_be_liberal,
            udp_timeout: flags.conntrack_udp_timeout,
            udp_stream_timeout: flags.conntrack_udp_timeout_stream,
        },
        cluster_cidrs: flags.cluster_cidr,
        masquerade_all: flags.masquerade_all,
        healthz_bind_address: Some(flags.healthz_bind_address),
        metrics_bind_address: Some(flags.metrics_bind_address),
        ..Config::new(node_name)
    };
    let client = super::client(&flags.kubeconfig).await?;
    crate::shutdown::until_signal(async |shutdown| {
        let mut parts = tokio::task::JoinSet::new();
        // Routes to other nodes' pods only need to read Nodes, which kube-proxy may. WireGuard needs more permissions.
        let (node, ranges) = (&config.node_name, &config.cluster_cidrs);
        crate::agent::run_routes(client.clone(), node, ranges, None, &mut parts, &shutdown);
        Ok(isopod_proxy::run(config, client, shutdown).await?)
    })
    .await
}
