//! The ingress controller's flags that `isopod server` and `isopod agent` share.

use anyhow::{Result, ensure};
use clap::Args;
use ipnet::IpNet;
use isopod_cli::flags::Switch;
use isopod_ingress::TrustedProxies;
use std::net::IpAddr;

/// The proxies in front of this node's ingress controller.
#[derive(Args, Debug, Clone)]
pub(crate) struct IngressFlags {
    /// IP addresses and CIDRs of the load balancers in front of Ingresses and Gateways whose X-Forwarded-For header is
    /// trusted
    #[arg(long, value_delimiter = ',', value_parser = range, value_name = "CIDR", help_heading = "Networking")]
    ingress_trusted_proxies: Vec<IpNet>,
    /// Require a PROXY protocol header (v1 or v2) on every TCP connection from --ingress-trusted-proxies
    #[arg(long, switch = false, help_heading = "Networking")]
    ingress_proxy_protocol: bool,
}

fn range(text: &str) -> Result<IpNet, &'static str> {
    let text = text.trim();
    text.parse()
        .or_else(|_| text.parse::<IpAddr>().map(IpNet::from))
        .map_err(|_| "must be an IP address or a CIDR")
}

impl IngressFlags {
    pub(crate) fn trusted_proxies(&self) -> Result<TrustedProxies> {
        let (ranges, proxy_protocol) = (&self.ingress_trusted_proxies, self.ingress_proxy_protocol);
        ensure!(
            !proxy_protocol || !ranges.is_empty(),
            "--ingress-proxy-protocol requires --ingress-trusted-proxies: the addresses of the load balancers that send it"
        );
        Ok(TrustedProxies { ranges: ranges[..].into(), proxy_protocol })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::flags::tests::parse;

    #[test]
    fn the_proxy_protocol_needs_trusted_proxies() {
        let read = |line: &[&str]| parse::<IngressFlags>(line).args.trusted_proxies();
        let both =
            read(&["--ingress-trusted-proxies=192.0.2.7,2001:db8::/32", "--ingress-proxy-protocol"]).unwrap();
        assert_eq!(
            format!("{:?} {}", both.ranges, both.proxy_protocol),
            "[192.0.2.7/32, 2001:db8::/32] true"
        );
        assert!(read(&["--ingress-proxy-protocol"]).is_err());
        assert!(range("lb.example.com").is_err());
    }
}
