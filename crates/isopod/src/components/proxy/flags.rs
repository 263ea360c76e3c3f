//! The flags of `isopod kube-proxy`.

use crate::flags::ProxyFlags;
use clap::Args;
use isopod_installation::node::node_name;
use isopod_proxy::{Config, DetectLocal};
use std::net::{AddrParseError, SocketAddr};
use std::path::PathBuf;

/// Upstream's flags that are supported. One that a server can honor too belongs in [`Settings`] or [`ProxyFlags`].
#[derive(Args, Debug, Clone)]
pub(crate) struct Flags {
    /// Kubeconfig for connecting to the API server
    #[arg(long, value_name = "FILE")]
    pub(super) kubeconfig: PathBuf,
    /// Address of the API server, instead of the one in --kubeconfig
    #[arg(long, value_name = "URL")]
    pub(super) master: Option<String>,
    /// KubeProxyConfiguration file; command-line flags take precedence
    #[arg(long, value_name = "FILE")]
    pub(super) config: Option<PathBuf>,
    /// Name of the node [default: the hostname]
    #[arg(long, value_parser = node_name, value_name = "NAME")]
    pub(super) hostname_override: Option<String>,
    /// Pod CIDRs of the cluster
    #[arg(long, value_delimiter = ',', value_name = "CIDR", help_heading = "Networking")]
    pub(super) cluster_cidr: Vec<ipnet::IpNet>,
    /// kube-proxy mode: nftables, or userspace to proxy connections in this process; iptables and ipvs select the
    /// default [default: nftables if available, else userspace]
    #[arg(long, value_name = "MODE", help_heading = "Networking")]
    pub(super) proxy_mode: Option<String>,
    #[command(flatten)]
    pub(super) proxy: ProxyFlags,
    #[command(flatten)]
    pub(super) settings: Settings,
}

/// The settings that mean the same in a standalone and in an embedded kube-proxy.
#[derive(Args, Debug, Clone)]
pub(crate) struct Settings {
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
    /// Address to serve /healthz and /livez on
    #[arg(long, default_value = "0.0.0.0:10256", value_parser = |text: &str| address(text, 10256))]
    #[arg(value_name = "IP[:PORT]", help_heading = "Health and metrics")]
    healthz_bind_address: SocketAddr,
    /// Address to serve /metrics on
    #[arg(long, default_value = "127.0.0.1:10249", value_parser = |text: &str| address(text, 10249))]
    #[arg(value_name = "IP[:PORT]", help_heading = "Health and metrics")]
    pub(crate) metrics_bind_address: SocketAddr,
}

impl Settings {
    /// Adds the flags to a configuration.
    pub(crate) fn over(&self, config: Config) -> Config {
        let interface = |name: &Option<String>| name.clone().unwrap_or_default();
        let detect_local = match self.detect_local_mode.as_str() {
            "NodeCIDR" => DetectLocal::NodeCidr,
            "BridgeInterface" => DetectLocal::BridgeInterface(interface(&self.pod_bridge_interface)),
            "InterfaceNamePrefix" => {
                DetectLocal::InterfaceNamePrefix(interface(&self.pod_interface_name_prefix))
            }
            _ => DetectLocal::ClusterCidr,
        };
        Config {
            detect_local,
            masquerade_bit: self.iptables_masquerade_bit,
            masquerade_all: self.masquerade_all,
            healthz_bind_address: Some(self.healthz_bind_address),
            metrics_bind_address: Some(self.metrics_bind_address),
            ..config
        }
    }
}

fn address(text: &str, default_port: u16) -> Result<SocketAddr, AddrParseError> {
    text.parse().map(|ip| SocketAddr::new(ip, default_port)).or_else(|_| text.parse())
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
