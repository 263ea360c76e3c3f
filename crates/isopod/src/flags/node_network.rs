//! Port, kube-proxy and overlay flags shared by `isopod server` and `isopod agent`.

use super::ProxyFlags;
use super::ingress::IngressFlags;
use anyhow::{Context, Result, bail};
use clap::Args;
use ipnet::IpNet;
use isopod_cli::flags::Switch;
use isopod_network::wireguard::PORT;
use isopod_proxy::Mode;
use std::net::{IpAddr, SocketAddr};

/// How a node is reached and how it reaches Services and other nodes.
#[derive(Args, Debug, Clone)]
pub(crate) struct NodeNetworkFlags {
    /// Port on which the kubelet listens
    #[arg(long, default_value_t = 10250, value_name = "PORT", help_heading = "Node")]
    pub(crate) kubelet_port: u16,
    /// Network interface whose addresses are the node IPs, unless --node-ip is set
    #[arg(long, visible_alias = "flannel-iface", value_name = "NAME", help_heading = "Node")]
    pub(crate) node_interface: Option<String>,
    /// kube-proxy mode: nftables, or userspace to proxy connections in this process; iptables and ipvs select the
    /// default [default: nftables if available, else userspace]
    #[arg(long, value_name = "MODE", help_heading = "Networking")]
    pub(crate) proxy_mode: Option<String>,
    /// Overlay network between nodes that have no direct route: vxlan, or auto to use WireGuard if available
    #[arg(long, default_value = "auto", value_name = "MODE", help_heading = "Networking")]
    overlay: String,
    /// Use the overlay network even for nodes on the same link as this node, instead of testing for a direct route
    #[arg(long, switch = false, help_heading = "Networking")]
    force_overlay: bool,
    /// WireGuard endpoint at which nodes behind NAT reach this node [default: the node IP, port 8473]
    #[arg(long, value_name = "IP[:PORT]", help_heading = "Networking")]
    overlay_endpoint: Option<String>,
    #[command(flatten)]
    pub(crate) ingress: IngressFlags,
    #[command(flatten)]
    pub(crate) proxy: ProxyFlags,
}

/// The validated `--overlay`, `--force-overlay` and `--overlay-endpoint`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Overlay {
    /// Use VXLAN even if WireGuard is available.
    pub(crate) vxlan: bool,
    pub(crate) endpoint: Option<SocketAddr>,
    pub(crate) is_forced: bool,
}

impl NodeNetworkFlags {
    /// The `configured_ips` or, without any, those of `--node-interface` in the IP families of the cluster's `ranges`.
    pub(crate) fn node_ips(&self, configured_ips: Vec<IpAddr>, ranges: &[IpNet]) -> Result<Vec<IpAddr>> {
        let Some(link) = self.node_interface.as_ref().filter(|_| configured_ips.is_empty()) else {
            return Ok(configured_ips);
        };
        let addresses = isopod_network::host::addresses()?;
        let of_family = |range: &IpNet| {
            let own = addresses.iter().filter(|address| address.link == *link && address.is_stable);
            // One without a subnet may be a virtual IP.
            own.filter(|address| address.net.addr().is_ipv6() == range.addr().is_ipv6())
                .min_by_key(|address| address.net.prefix_len() == address.net.max_prefix_len())
                .map(|address| address.net.addr())
                .with_context(|| {
                    format!("--node-interface: {link} has no address in the IP family of {range}")
                })
        };
        ranges.iter().map(of_family).collect()
    }

    pub(crate) fn overlay(&self) -> Result<Overlay> {
        let vxlan = match self.overlay.as_str() {
            "auto" => false,
            "vxlan" => true,
            other => bail!("--overlay: {other:?} must be auto or vxlan"),
        };
        let endpoint = self.overlay_endpoint.as_ref().map(|text| {
            let with_port = text.parse::<SocketAddr>();
            with_port.or_else(|_| text.parse::<IpAddr>().map(|ip| SocketAddr::new(ip, PORT)))
        });
        let endpoint = endpoint.transpose().context("--overlay-endpoint must be IP or IP:PORT")?;
        Ok(Overlay { vxlan, endpoint, is_forced: self.force_overlay })
    }
}

/// Parses `--proxy-mode`; `None` lets kube-proxy choose. Upstream's iptables and ipvs also select `None`, so that
/// existing unit files work unchanged.
pub(crate) fn proxy_mode(word: Option<&str>) -> Result<Option<Mode>> {
    match word {
        None | Some("") => Ok(None),
        Some("nftables") => Ok(Some(Mode::Nftables)),
        Some("userspace") => Ok(Some(Mode::Userspace)),
        Some(old @ ("iptables" | "ipvs")) => {
            tracing::warn!("--proxy-mode {old} is not implemented, using nftables if available");
            Ok(None)
        }
        Some(other) => bail!("--proxy-mode: {other:?} must be nftables or userspace"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::flags::tests::parse;

    #[test]
    fn overlay_flags_are_parsed_and_validated() {
        let read = |line: &[&str]| parse::<NodeNetworkFlags>(line).args.overlay().map_err(|e| e.to_string());
        let overlay =
            |vxlan, endpoint: &str| Ok(Overlay { vxlan, endpoint: endpoint.parse().ok(), is_forced: false });
        assert_eq!(read(&[]), Ok(Overlay::default()));
        assert_eq!(read(&["--overlay-endpoint=[2001:db8::1]:9"]), overlay(false, "[2001:db8::1]:9"));
        assert_eq!(
            read(&["--overlay=vxlan", "--overlay-endpoint=203.0.113.1"]),
            overlay(true, "203.0.113.1:8473")
        );
        assert_eq!(read(&["--overlay=ipsec"]), Err("--overlay: \"ipsec\" must be auto or vxlan".into()));
        assert_eq!(
            read(&["--overlay-endpoint=me.example"]),
            Err("--overlay-endpoint must be IP or IP:PORT".into())
        );
    }

    #[test]
    fn proxy_modes_parse_with_iptables_and_ipvs_as_the_default() {
        let read = |word| proxy_mode(word).map_err(|error| error.to_string());
        assert_eq!(read(Some("nftables")), Ok(Some(Mode::Nftables)));
        assert_eq!(read(Some("userspace")), Ok(Some(Mode::Userspace)));
        for word in [None, Some(""), Some("iptables"), Some("ipvs")] {
            assert_eq!(read(word), Ok(None), "{word:?}");
        }
        let message = "--proxy-mode: \"kernelspace\" must be nftables or userspace";
        assert_eq!(read(Some("kernelspace")), Err(message.into()));
    }
}
