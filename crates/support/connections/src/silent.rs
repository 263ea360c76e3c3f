//! The addresses on other machines that have stopped answering this one.
//!
//! The pod network finds them. kube-proxy, the ingress and the API client send nothing new to them while there is an
//! alternative. The state is global, as the routing table is.

use ipnet::IpNet;
use std::net::IpAddr;
use std::sync::{Arc, LazyLock};
use tokio::sync::watch;

static CURRENT: LazyLock<watch::Sender<AddressSet>> = LazyLock::new(watch::Sender::default);

/// A set of addresses.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AddressSet(
    /// Sorted, and without overlaps.
    Arc<[IpNet]>,
);

impl AddressSet {
    /// The addresses in these ranges.
    #[must_use]
    pub fn new(ranges: impl IntoIterator<Item = IpNet>) -> Self {
        Self(IpNet::aggregate(&ranges.into_iter().collect()).into())
    }

    /// Whether it has no address.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether it has this address.
    #[must_use]
    pub fn contains(&self, ip: IpAddr) -> bool {
        let below = self.0.partition_point(|range| range.network() <= ip);
        self.0[..below].last().is_some_and(|range| range.contains(&ip))
    }
}

/// The addresses that are silent now.
#[must_use]
pub fn current() -> AddressSet {
    CURRENT.borrow().clone()
}

/// Reports each later change. The sender is never dropped.
#[must_use]
pub fn changes() -> watch::Receiver<AddressSet> {
    CURRENT.subscribe()
}

/// Replaces the addresses.
pub fn set(silent: AddressSet) {
    CURRENT.send_if_modified(|current| {
        let is_changed = *current != silent;
        *current = silent;
        is_changed
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn set_has_exactly_the_addresses_of_its_ranges_in_both_families() {
        let ranges = ["fd42:0:0:1::/64", "192.0.2.2/32", "10.42.1.0/24", "10.42.1.128/25", "10.42.3.0/24"];
        let silent = AddressSet::new(ranges.map(|range| range.parse().unwrap()));
        let has = |ip: &str| silent.contains(ip.parse().unwrap());
        assert!(["10.42.1.0", "10.42.1.255", "10.42.3.9", "192.0.2.2", "fd42:0:0:1::9"].into_iter().all(has));
        assert!(!["10.42.0.255", "10.42.2.0", "192.0.2.3", "::1", "fd42:0:0:2::"].into_iter().any(has));
    }
}
