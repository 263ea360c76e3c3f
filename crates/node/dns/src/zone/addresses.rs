//! Looks up the addresses of the names that pods usually ask for, without allocating.
//!
//! It decides only what `answer.rs` decides alike, which the tests of the fast path compare.

use super::Zone;
use super::answer::rotate;
use super::index::{Endpoint, Index, Kind};
use hickory_proto::op::ResponseCode;
use hickory_proto::rr::RecordType;
use std::net::IpAddr;

/// The result of [`Zone::addresses`].
pub(crate) enum AddressLookup {
    /// The name is outside the cluster's zones.
    NotOurs,
    /// The name has addresses of that type.
    Addresses,
    /// It has none, or does not exist. `zone_at` is where the cluster's domain begins in the name.
    Denial { code: ResponseCode, zone_at: usize, serial: u32 },
}

impl Zone {
    /// Replaces `ips` with the A or AAAA records of a name in lower case with its final dot. `None` for a name that
    /// needs [`Zone::lookup`].
    pub(crate) fn addresses(
        &self,
        name: &str,
        wanted: RecordType,
        turn: usize,
        ips: &mut Vec<IpAddr>,
    ) -> Option<AddressLookup> {
        if name.ends_with("in-addr.arpa.") || name.ends_with("ip6.arpa.") {
            return None;
        }
        let Some(before) = name.strip_suffix('.')?.strip_suffix(&*self.settings.domain) else {
            return Some(AddressLookup::NotOurs);
        };
        let index = self.index.read();
        ips.clear();
        let exists = collect(&index, before.strip_suffix('.')?, ips)?;
        ips.retain(|ip| ip.is_ipv4() == (wanted == RecordType::A));
        if ips.is_empty() {
            let code = if exists { ResponseCode::NoError } else { ResponseCode::NXDomain };
            return Some(AddressLookup::Denial { code, zone_at: before.len(), serial: index.generation() });
        }
        ips.sort_unstable();
        ips.dedup();
        rotate(ips, turn);
        Some(AddressLookup::Addresses)
    }

    /// The TTL of records, in seconds.
    pub(crate) fn ttl(&self) -> u32 {
        self.settings.ttl
    }
}

/// Adds the addresses of a name relative to the zone, and returns whether it exists.
fn collect(index: &Index, name: &str, ips: &mut Vec<IpAddr>) -> Option<bool> {
    let mut labels = name.rsplit('.');
    match labels.next()? {
        "svc" => {}
        // The last has no records, but would change how the SOA is compressed.
        "pod" | "dns" | "dns-version" | "hostmaster" => return None,
        _ => return Some(false),
    }
    let namespace = labels.next()?;
    let Some(service) = labels.next() else { return Some(index.has_namespace(namespace)) };
    let Some(service) = index.service(namespace, service) else { return Some(false) };
    let ip = |endpoint: &Endpoint| endpoint.ip;
    match (&service.kind, labels.next(), labels.next()) {
        (Kind::Cluster(cluster_ips, ..), None, _) => {
            ips.extend(cluster_ips);
            return Some(true);
        }
        (Kind::Headless(endpoints), None, _) => ips.extend(endpoints.iter().map(ip)),
        (kind, Some(hostname), None) if !hostname.starts_with('_') => {
            ips.extend(kind.endpoints().iter().filter(|endpoint| endpoint.hostname == hostname).map(ip));
        }
        _ => return None,
    }
    Some(!ips.is_empty())
}
