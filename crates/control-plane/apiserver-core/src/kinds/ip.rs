//! Strict validation of IP addresses and CIDRs (KEP-4858), and warnings about unusual spellings.
//!
//! Programs disagree on what `010.0.0.1`, `::ffff:1.2.3.4` and `10.0.0.5/24` mean, so a policy with such a value could
//! apply to other addresses than its author intended.

use std::net::IpAddr;

use ipnet::IpNet;
use isopod_api::Value;
use isopod_api::field::Path;

use super::shared::list_at;

/// Parses an address, reading IPv4 octets with leading zeros as decimal.
fn parse_lenient(text: &str) -> Option<IpAddr> {
    text.parse().ok().or_else(|| {
        let (head, dotted) = text.split_at(text.rfind(':').map_or(0, |colon| colon + 1));
        let octets: Option<Vec<String>> = dotted.split('.').map(|n| Some(decimal(n)?.to_string())).collect();
        format!("{head}{}", octets?.join(".")).parse().ok().filter(|_| dotted.contains('.'))
    })
}

fn decimal(digits: &str) -> Option<u8> {
    digits.parse().ok().filter(|_| !digits.starts_with('+'))
}

fn parse_cidr_lenient(text: &str) -> Option<IpNet> {
    let (address, length) = text.split_once('/')?;
    IpNet::new(parse_lenient(address)?, decimal(length)?).ok()
}

fn is_mapped(ip: IpAddr) -> bool {
    ip.to_canonical() != ip
}

/// Validates an IP address.
pub(super) fn ip_address(text: &str) -> Vec<String> {
    let fault = match text.parse::<IpAddr>() {
        Ok(ip) if is_mapped(ip) => "must not be an IPv4-mapped IPv6 address",
        Ok(_) => return Vec::new(),
        Err(_) if parse_lenient(text).is_some() => "must not have leading 0s",
        Err(_) => "must be a valid IP address, (e.g. 10.9.8.7 or 2001:db8::ffff)",
    };
    vec![fault.to_owned()]
}

/// Validates an IP address that must be spelt as RFC 5952 says.
pub(super) fn canonical_ip(text: &str) -> Vec<String> {
    match text.parse::<IpAddr>() {
        Ok(ip) if !is_mapped(ip) && ip.to_string() != text => {
            vec![format!("must be in canonical form (\"{ip}\")")]
        }
        _ => ip_address(text),
    }
}

/// Validates a CIDR.
pub(super) fn cidr(text: &str) -> Vec<String> {
    let (address, length) = text.split_once('/').unwrap_or_default();
    let fault = match parse_cidr_lenient(text) {
        None => "must be a valid CIDR value, (e.g. 10.9.8.0/24 or 2001:db8::/64)",
        Some(net) if address.parse::<IpAddr>().is_err() || net.prefix_len().to_string() != length => {
            "must not have leading 0s in IP or prefix length"
        }
        Some(net) if is_mapped(net.addr()) => "must not have an IPv4-mapped IPv6 address",
        Some(net) if net != net.trunc() => "must not have bits set beyond the prefix length",
        Some(_) => return Vec::new(),
    };
    vec![fault.to_owned()]
}

/// Validates the address of a network interface with its prefix length.
pub(super) fn interface_address(text: &str) -> Vec<String> {
    match parse_cidr_lenient(text).map(unmapped) {
        None => vec!["must be a valid address in CIDR form, (e.g. 10.9.8.7/24 or 2001:db8::1/64)".to_owned()],
        Some(net) if net.to_string() != text => vec![format!("must be in canonical form (\"{net}\")")],
        Some(_) => Vec::new(),
    }
}

/// An IPv4-mapped CIDR as IPv4.
fn unmapped(net: IpNet) -> IpNet {
    let length = net.prefix_len().checked_sub(96).filter(|_| is_mapped(net.addr()));
    length.and_then(|length| IpNet::new(net.addr().to_canonical(), length).ok()).unwrap_or(net)
}

/// The warning about an address that is not in canonical form.
pub(super) fn ip_warning(path: &Path, text: &str) -> Option<String> {
    let ip = parse_lenient(text)?.to_canonical();
    if !ip_address(text).is_empty() {
        return Some(format!("{path}: non-standard IP address {text:?} is invalid: use \"{ip}\""));
    }
    (ip.to_string() != text)
        .then(|| format!("{path}: IPv6 address {text:?} should be in RFC 5952 canonical format (\"{ip}\")"))
}

/// The warning about a CIDR that is not in canonical form.
pub(super) fn cidr_warning(path: &Path, text: &str) -> Option<String> {
    let net = unmapped(parse_cidr_lenient(text)?);
    let (network, single) = (net.trunc(), IpNet::from(net.addr()));
    let warning = if net != network {
        format!("CIDR value {text:?} is ambiguous in this context (should be \"{network}\" or \"{single}\"?)")
    } else if !cidr(text).is_empty() {
        format!("non-standard CIDR value {text:?} is invalid: use \"{net}\"")
    } else if net.to_string() != text {
        format!("IPv6 CIDR value {text:?} should be in RFC 5952 canonical format (\"{net}\")")
    } else {
        return None;
    };
    Some(format!("{path}: {warning}"))
}

/// The warnings about each address or CIDR in the list at a dotted path.
pub(super) fn list_warnings(
    object: &Value,
    list: &str,
    path: &Path,
    warning: fn(&Path, &str) -> Option<String>,
) -> Vec<String> {
    list_at(object, list)
        .iter()
        .enumerate()
        .filter_map(|(i, item)| warning(&path.index(i), item.as_str()?))
        .collect()
}

/// The warnings about the `ip` field of each item of the list at a dotted path, which is shown as `shown`.
pub(super) fn item_warnings(object: &Value, list: &str, shown: &Path) -> Vec<String> {
    let items = list_at(object, list).iter().enumerate();
    // Nearly all addresses are canonical, and need no path.
    let unusual = items
        .filter_map(|(i, item)| Some((i, item["ip"].as_str().filter(|ip| !canonical_ip(ip).is_empty())?)));
    unusual.filter_map(|(i, ip)| ip_warning(&shown.index(i).child("ip"), ip)).collect()
}

/// The warnings about the load balancer's addresses in the status of a Service or an Ingress.
pub(super) fn load_balancer_warnings(object: &Value) -> Vec<String> {
    let list = "status.loadBalancer.ingress";
    item_warnings(object, list, &Path::new(list))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ambiguous_spellings_are_refused() {
        type Rule = fn(&str) -> Vec<String>;
        let cases: &[(Rule, &str, &str)] = &[
            (ip_address, "10.0.0.1", ""),
            (ip_address, "FD00:0::1", ""),
            (ip_address, "010.0.0.1", "leading 0s"),
            (ip_address, "::ffff:1.2.3.4", "IPv4-mapped"),
            (ip_address, "+1.2.3.4", "valid IP"),
            (ip_address, "fe80::1%eth0", "valid IP"),
            (canonical_ip, "FD00:0::1", "canonical form (\"fd00::1\")"),
            (cidr, "0.0.0.0/0", ""),
            (cidr, "FD00::/64", ""),
            (cidr, "10.0.0.5/24", "bits set"),
            (cidr, "10.0.0.0/024", "leading 0s"),
            (cidr, "10.00.0.0/24", "leading 0s"),
            (cidr, "::ffff:1.2.3.0/120", "IPv4-mapped"),
            (cidr, "10.0.0.0/33", "valid CIDR"),
            (cidr, "10.0.0.0", "valid CIDR"),
            (interface_address, "10.0.0.5/24", ""),
            (interface_address, "::ffff:1.2.3.4/120", "canonical form (\"1.2.3.4/24\")"),
        ];
        for (rule, text, want) in cases {
            let faults = rule(text).concat();
            assert!(faults.contains(want) && faults.is_empty() == want.is_empty(), "{text}: {faults}");
        }
    }
}
