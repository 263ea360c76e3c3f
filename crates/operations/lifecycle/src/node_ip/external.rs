//! `--node-external-ip`: addresses at which clients outside reach the node, usually through NAT.

use anyhow::{Result, bail};
use std::net::IpAddr;

/// Validates the flag's addresses, given the value of `--cloud-provider`.
pub fn validate(ips: &[IpAddr], cloud_provider: Option<&str>) -> Result<()> {
    if !ips.is_empty() && cloud_provider == Some("external") {
        bail!(
            "--node-external-ip cannot be used with --cloud-provider=external, whose controller sets the node's \
             addresses"
        );
    }
    for ip in ips {
        let is_link_local = match ip {
            IpAddr::V4(ip) => ip.is_link_local(),
            IpAddr::V6(ip) => ip.is_unicast_link_local(),
        };
        let is_mapped = ip.to_canonical() != *ip;
        if ip.is_unspecified() || ip.is_loopback() || ip.is_multicast() || is_link_local || is_mapped {
            bail!("--node-external-ip {ip} must be a unicast address that other machines can reach");
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn external_ips_must_be_unicast_and_exclude_a_cloud_provider() {
        let is_valid = |ip: &str, cloud| validate(&[ip.parse().expect("an address")], cloud).is_ok();
        assert!(is_valid("203.0.113.7", None) && is_valid("2001:db8::7", Some("")));
        assert!(!is_valid("203.0.113.7", Some("external")));
        assert!(validate(&[], Some("external")).is_ok());
        for ip in ["0.0.0.0", "::1", "224.0.0.1", "fe80::1", "::ffff:203.0.113.7"] {
            assert!(!is_valid(ip, None), "{ip}");
        }
    }
}
