//! `isopod kube-proxy`.

use crate::flags::ProxyFlags;
use anyhow::Result;
use clap::Args;
use isopod_daemon::shutdown::until_signal;
use isopod_installation::node::hostname;
use isopod_proxy::{Config, DetectLocal};
use std::net::{AddrParseError, SocketAddr};
use std::path::PathBuf;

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
    /// Bit of the packet mark that selects packets for masquerading
    #[arg(long, default_value_t = 14, value_name = "BIT", help_heading = "Networking")]
    iptables_masquerade_bit: u8,
    #[command(flatten)]
    proxy: ProxyFlags,
    /// Address to serve /healthz and /livez on
    #[arg(long, default_value = "0.0.0.0:10256", value_parser = |text: &str| address(text, 10256))]
    #[arg(value_name = "IP[:PORT]", help_heading = "Health and metrics")]
    healthz_bind_address: SocketAddr,
    /// Address to serve /metrics on
    #[arg(long, default_value = "127.0.0.1:10249", value_parser = |text: &str| address(text, 10249))]
    #[arg(value_name = "IP[:PORT]", help_heading = "Health and metrics")]
    metrics_bind_address: SocketAddr,
}

fn address(text: &str, default_port: u16) -> Result<SocketAddr, AddrParseError> {
    text.parse().map(|ip| SocketAddr::new(ip, default_port)).or_else(|_| text.parse())
}

/// Runs the component.
pub(crate) async fn run(flags: Flags) -> Result<()> {
    super::upstream::log_config_file(flags.config.as_deref());
    let mode = crate::flags::proxy_mode(flags.proxy_mode.as_deref())?;
    let node_name = match flags.hostname_override {
        Some(name) => name,
        None => hostname()?,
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
        masquerade_bit: flags.iptables_masquerade_bit,
        cluster_cidrs: flags.cluster_cidr,
        masquerade_all: flags.masquerade_all,
        healthz_bind_address: Some(flags.healthz_bind_address),
        metrics_bind_address: Some(flags.metrics_bind_address),
        serve_flags: true,
        ..flags.proxy.config(&node_name)?
    };
    let client = super::client(&flags.kubeconfig, isopod_client::Component::Proxy).await?;
    until_signal(async |shutdown| {
        let mut parts = tokio::task::JoinSet::new();
        // Routes to other nodes' pods only need to read Nodes, which kube-proxy may. WireGuard needs more permissions.
        let (node, ranges) = (&config.node_name, &config.cluster_cidrs);
        crate::agent::run_routes(client.clone(), node, ranges, None, &mut parts, &shutdown);
        Ok(isopod_proxy::run(config, client, shutdown).await?)
    })
    .await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_port_of_an_address_is_optional() {
        let read = |text: &str| address(text, 10249).map(|at| at.to_string()).unwrap_or_default();
        assert_eq!(
            ["0.0.0.0", "::", "[::1]:9", "host"].map(read),
            ["0.0.0.0:10249", "[::]:10249", "[::1]:9", ""]
        );
    }
}
