//! Host names that are neither in `/etc/hosts` nor in DNS: those of mDNS, the machine's own, those of libvirt's guests.

use crate::name_service::program;
use std::io::ErrorKind;
use std::net::IpAddr;

/// The sources that the binary's own libc has.
const BUILT_IN: [&str; 2] = ["files", "dns"];

/// Why the host's modules have not resolved a name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum LookupError {
    /// No module knows it, or there is none.
    #[error("no NSS module knows the name")]
    Unknown,
    /// There are modules, but no program to ask them.
    #[error("getent is not installed")]
    NoGetent,
    /// They did not answer in time.
    #[error("getent timed out")]
    TimedOut,
}

/// Whether a name is one that mDNS resolves, as `nas.local` is and `db.svc.cluster.local` is not.
pub fn is_multicast(name: &str) -> bool {
    let labels = name.strip_suffix('.').unwrap_or(name).split_once('.');
    labels.is_some_and(|(_, domain)| domain.eq_ignore_ascii_case("local"))
}

/// The addresses of a name according to `/etc/hosts` and the host's modules, in their order of preference. DNS is not
/// queried, unless a module does so.
pub fn look_up(name: &str) -> Result<Vec<IpAddr>, LookupError> {
    let mut modules = crate::name_service::modules("hosts");
    modules.retain(|module| !BUILT_IN.contains(&module.as_str()));
    if modules.is_empty() || !is_host_name(name) {
        return Err(LookupError::Unknown);
    }
    let sources = format!("hosts:files {}", modules.join(" "));
    match program::output("getent", &["-s", &sources, "ahosts", name]).map(|output| addresses(&output)) {
        Ok(addresses) if !addresses.is_empty() => Ok(addresses),
        Err(error) if error.kind() == ErrorKind::NotFound => Err(LookupError::NoGetent),
        Err(error) if error.kind() == ErrorKind::TimedOut => Err(LookupError::TimedOut),
        _ => Err(LookupError::Unknown),
    }
}

/// The name may come from a tenant's object, and must not be taken for an option.
fn is_host_name(name: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-._".contains(&byte);
    (1..=254).contains(&name.len()) && !name.starts_with('-') && name.bytes().all(is_allowed)
}

/// `getent ahosts` repeats each address for three socket types. One with a zone, which is link-local, is left out.
fn addresses(output: &str) -> Vec<IpAddr> {
    let mut addresses: Vec<IpAddr> =
        output.lines().filter_map(|line| line.split_whitespace().next()?.parse().ok()).collect();
    addresses.dedup();
    addresses
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_names_directly_below_local_are_multicast() {
        assert!(["nas.local", "NAS.Local."].into_iter().all(is_multicast));
        assert!(!["local", "db.svc.cluster.local", "nas.locale"].into_iter().any(is_multicast));
    }

    #[test]
    fn options_and_blanks_are_not_passed_to_getent() {
        assert!(["_gateway", "a-b.example."].into_iter().all(is_host_name));
        assert!(!["", "--help", "-s", "a b", "a\nb"].into_iter().any(is_host_name));
    }

    #[test]
    fn each_address_is_listed_once() {
        let output =
            "192.0.2.7  STREAM nas.local\n192.0.2.7  DGRAM  \nfe80::7%2  STREAM \n2001:db8::7  STREAM \n";
        assert_eq!(addresses(output), ["192.0.2.7", "2001:db8::7"].map(|ip| ip.parse::<IpAddr>().unwrap()));
    }
}
