//! The sysctls of a sandbox. Only those of its own namespaces are allowed, since others would change the node.
//!
//! As with containerd, a pod's network sysctls are set after its network is attached, so that they can name its
//! interfaces and cannot disturb the setup.

use std::collections::BTreeMap;
use std::path::PathBuf;

use isopod_shim::error::{Context, Error};

/// The highest group that `ping_group_range` accepts.
const PING_GROUP_MAX: u32 = 2_147_483_647;

/// The sysctls of a sandbox, by when they are set.
#[derive(Debug, Default)]
pub(crate) struct Sysctls {
    /// Names and values that the shim sets when it creates the namespaces.
    pub(crate) at_start: Vec<(String, String)>,
    /// Names and values for [`set_network`].
    pub(crate) network: Vec<(String, String)>,
}

impl Sysctls {
    /// Checks the sysctls that a sandbox with or without network and IPC namespaces asks for, and adds the defaults.
    pub(crate) fn new(
        requested: &BTreeMap<String, String>,
        own_network: bool,
        own_ipc: bool,
    ) -> Result<Self, Error> {
        let mut sysctls = Self::default();
        if own_network {
            // Any user may bind low ports and send pings inside a pod, as with containerd's defaults.
            sysctls.at_start.push(("net.ipv4.ip_unprivileged_port_start".to_owned(), "0".to_owned()));
            sysctls.at_start.push(("net.ipv4.ping_group_range".to_owned(), ping_groups()));
        }
        for (name, value) in requested {
            let name = dotted(name);
            if swap_separators(&name).split('/').any(|part| matches!(part, "" | "." | "..")) {
                return Err(Error::Invalid(format!("sysctl name {name:?} is not valid")));
            }
            let list = if own_network && name.starts_with("net.") {
                &mut sysctls.network
            } else if own_ipc && is_ipc(&name) {
                &mut sysctls.at_start
            } else {
                return Err(Error::Invalid(format!(
                    "sysctl {name:?} does not belong to one of the pod's own namespaces"
                )));
            };
            list.push((name, value.clone()));
        }
        Ok(sysctls)
    }
}

/// All groups, of which a node in a user namespace can name only the mapped ones.
fn ping_groups() -> String {
    let mapped = isopod_host::userns::current().and_then(|namespace| namespace.gids.widest_range());
    let (first, last) = mapped.unwrap_or((0, PING_GROUP_MAX));
    format!("{first} {}", last.min(PING_GROUP_MAX))
}

/// Sets checked sysctls in the network namespace of the calling thread.
pub(crate) fn set_network(sysctls: &[(String, String)]) -> Result<(), Error> {
    for (name, value) in sysctls {
        std::fs::write(path(name), value).what(|| format!("set sysctl {name}={value}"))?;
    }
    Ok(())
}

fn path(name: &str) -> PathBuf {
    PathBuf::from(format!("/proc/sys/{}", swap_separators(name)))
}

/// The name with dots as separators, in which a slash stands for a dot in an interface name. If the first separator is
/// a slash, the two have each other's meaning (sysctl.d(5)).
fn dotted(name: &str) -> String {
    match name.chars().find(|c| matches!(c, '.' | '/')) {
        Some('/') => swap_separators(name),
        _ => name.to_owned(),
    }
}

fn swap_separators(name: &str) -> String {
    let swap = |c| match c {
        '.' => '/',
        '/' => '.',
        other => other,
    };
    name.chars().map(swap).collect()
}

fn is_ipc(name: &str) -> bool {
    ["kernel.msg", "kernel.shm", "fs.mqueue."].iter().any(|prefix| name.starts_with(prefix))
        || name == "kernel.sem"
}

#[cfg(test)]
mod tests {
    use super::*;

    fn checked(name: &str, own: bool) -> Result<Sysctls, Error> {
        Sysctls::new(&[(name.to_owned(), "1".to_owned())].into(), own, own)
    }

    #[test]
    fn interface_sysctls_are_deferred_until_the_network_is_set_up() {
        for name in ["net.ipv4.conf.eno2/100.rp_filter", "net/ipv4/conf/eno2.100/rp_filter"] {
            let sysctls = checked(name, true).unwrap();
            let expected = PathBuf::from("/proc/sys/net/ipv4/conf/eno2.100/rp_filter");
            assert_eq!((path(&sysctls.network[0].0), sysctls.at_start.len()), (expected, 2), "{name}");
        }
        assert_eq!(checked("kernel/sem", true).unwrap().at_start[2].0, "kernel.sem");
    }

    #[test]
    fn sysctls_that_would_affect_the_host_are_refused() {
        for name in
            ["vm.swappiness", "net.//.vm.swappiness", "net/../vm/swappiness", "/net/core", "net..core"]
        {
            assert!(checked(name, true).is_err(), "{name}");
        }
        for name in ["net.core.somaxconn", "kernel.sem"] {
            assert!(checked(name, true).is_ok() && checked(name, false).is_err(), "{name}");
        }
    }
}
