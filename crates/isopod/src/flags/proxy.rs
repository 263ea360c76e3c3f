//! kube-proxy's flags that `isopod server`, `isopod agent` and `isopod kube-proxy` share.

use anyhow::{Context, Result};
use clap::Args;
use isopod_api::duration;
use isopod_cli::flags::Switch;
use isopod_proxy::{Config, Conntrack, NodePortAddresses};
use std::time::Duration;

/// Where NodePorts are served, and the kernel's conntrack settings.
#[derive(Args, Debug, Clone)]
pub(crate) struct ProxyFlags {
    /// CIDRs of the local addresses on which NodePorts and health check node ports are served, or primary for the node's
    /// IPs [default: primary]
    #[arg(long, value_delimiter = ',', value_name = "CIDR", help_heading = "Networking")]
    nodeport_addresses: Vec<String>,
    /// Tracked connections per CPU; 0 leaves the limit unchanged
    #[arg(long, default_value_t = Conntrack::default().max_per_core, value_name = "N", help_heading = "Conntrack")]
    conntrack_max_per_core: u32,
    /// Minimum limit of tracked connections, regardless of the number of CPUs
    #[arg(long, default_value_t = Conntrack::default().min, value_name = "N", help_heading = "Conntrack")]
    conntrack_min: u32,
    /// Accept TCP segments outside the window instead of marking them invalid
    #[arg(long, switch = false, help_heading = "Conntrack")]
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
}

impl ProxyFlags {
    /// kube-proxy's configuration for a node, with defaults for what these flags do not cover.
    pub(crate) fn config(&self, node_name: &str) -> Result<Config> {
        let node_port_addresses = if self.nodeport_addresses.iter().all(|item| item == "primary") {
            NodePortAddresses::Primary
        } else {
            let cidrs: Result<_, _> = self.nodeport_addresses.iter().map(|cidr| cidr.parse()).collect();
            NodePortAddresses::Within(cidrs.context("--nodeport-addresses must be CIDRs, or primary alone")?)
        };
        let conntrack = Conntrack {
            max_per_core: self.conntrack_max_per_core,
            min: self.conntrack_min,
            tcp_established_timeout: self.conntrack_tcp_timeout_established,
            tcp_close_wait_timeout: self.conntrack_tcp_timeout_close_wait,
            tcp_be_liberal: self.conntrack_tcp_be_liberal,
            udp_timeout: self.conntrack_udp_timeout,
            udp_stream_timeout: self.conntrack_udp_timeout_stream,
        };
        Ok(Config { node_port_addresses, conntrack, ..Config::new(node_name) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::flags::tests::parse;

    #[test]
    fn node_port_addresses_are_primary_or_cidrs() {
        let read = |line: &[&str]| parse::<ProxyFlags>(line).args.config("n").ok();
        let addresses = |flag: &str| read(&[flag]).map(|config| config.node_port_addresses);
        assert_eq!(read(&[]).map(|config| config.conntrack), Some(Conntrack::default()));
        assert_eq!(addresses("--nodeport-addresses=primary"), Some(NodePortAddresses::Primary));
        let cidrs = ["10.0.0.0/8", "fd00::/8"].map(|cidr| cidr.parse().expect("a CIDR")).to_vec();
        assert_eq!(
            addresses("--nodeport-addresses=10.0.0.0/8,fd00::/8"),
            Some(NodePortAddresses::Within(cidrs))
        );
        assert_eq!(addresses("--nodeport-addresses=primary,10.0.0.0/8"), None);
    }
}
