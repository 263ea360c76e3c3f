//! Which endpoints take the traffic of a Service port on this node.
//!
//! The rules are those of upstream's `CategorizeEndpoints`: ready endpoints, narrowed by node hints, else by zone
//! hints, if *every* ready endpoint carries such hints and at least one names this node or zone; when no endpoint is
//! ready, those which are terminating but still serving.

use crate::input::{Endpoint, Family, ServicePort};
use std::collections::HashSet;
use std::net::{IpAddr, SocketAddr};

/// The endpoints of one Service port in one family, sorted, each once.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Selection {
    /// For traffic under policy Cluster.
    pub cluster: Vec<SocketAddr>,
    /// For traffic under policy Local.
    pub local: Vec<SocketAddr>,
    /// All serving endpoints, including terminating ones, regardless of hints and traffic policies. Existing flows to
    /// them may continue.
    pub serving: Vec<SocketAddr>,
    /// Whether any endpoint in the cluster could serve. Decides between dropping, as other nodes may answer, and
    /// rejecting.
    pub any: bool,
    /// Whether any endpoint in the cluster is ready.
    pub is_ready: bool,
}

/// Picks the endpoints for `port` in `family`.
#[must_use]
pub fn select(endpoints: &[Endpoint], port: &ServicePort, family: Family) -> Selection {
    let mine: Vec<&Endpoint> = endpoints
        .iter()
        .filter(|e| {
            e.protocol == port.protocol && e.port_name == port.name && Family::of(e.address) == family
        })
        .collect();
    let ready: Vec<&Endpoint> = mine.iter().copied().filter(|e| e.ready).collect();
    let fallback = |e: &&Endpoint| e.serving && e.terminating;
    let cluster = if ready.is_empty() {
        addresses(mine.iter().copied().filter(fallback))
    } else {
        addresses(narrow_by_hints(&ready).into_iter())
    };
    let mut local = addresses(ready.iter().copied().filter(|e| e.local));
    if local.is_empty() {
        local = addresses(mine.iter().copied().filter(|e| e.local).filter(fallback));
    }
    let serving = addresses(mine.iter().copied().filter(|e| e.ready || e.serving));
    Selection {
        any: !cluster.is_empty() || !local.is_empty(),
        is_ready: !ready.is_empty(),
        cluster,
        local,
        serving,
    }
}

/// Removes the endpoints on silent nodes, except from a port that would have no other endpoint.
pub fn avoid_silent(endpoints: &mut Vec<Endpoint>, is_silent: impl Fn(IpAddr) -> bool) {
    let port = |e: &Endpoint| (e.port_name.clone(), e.protocol, Family::of(e.address));
    if !endpoints.iter().any(|e| is_silent(e.address)) {
        return;
    }
    let usable =
        endpoints.iter().filter(|e| (e.ready || e.serving && e.terminating) && !is_silent(e.address));
    let served: HashSet<_> = usable.map(port).collect();
    endpoints.retain(|e| !is_silent(e.address) || !served.contains(&port(e)));
}

/// Narrows ready endpoints by their hints.
fn narrow_by_hints<'a>(ready: &[&'a Endpoint]) -> Vec<&'a Endpoint> {
    for hint in [(|e: &Endpoint| e.node_hint) as fn(&Endpoint) -> Option<bool>, |e| e.zone_hint] {
        let all_hinted = ready.iter().all(|e| hint(e).is_some());
        let for_us: Vec<&Endpoint> = ready.iter().copied().filter(|e| hint(e) == Some(true)).collect();
        if all_hinted && !for_us.is_empty() {
            return for_us;
        }
    }
    ready.to_vec()
}

fn addresses<'a>(endpoints: impl Iterator<Item = &'a Endpoint>) -> Vec<SocketAddr> {
    let mut out: Vec<SocketAddr> = endpoints.map(|e| SocketAddr::new(e.address, e.port)).collect();
    out.sort_unstable();
    out.dedup();
    out
}

/// The number of endpoints that a health check node port reports: the distinct ready addresses on this node.
/// Terminating endpoints do not count, so that a load balancer drains the node while they still serve.
#[must_use]
pub fn local_endpoint_count(endpoints: &[Endpoint]) -> usize {
    let mut ips: Vec<_> = endpoints.iter().filter(|e| e.local && e.ready).map(|e| e.address).collect();
    ips.sort_unstable();
    ips.dedup();
    // The endpoints of a dual-stack Service have an address in each family.
    let ipv4 = ips.iter().filter(|ip| ip.is_ipv4()).count();
    ipv4.max(ips.len() - ipv4)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::input::Protocol;

    /// `a=10.0.0.1 rsl` style: letters are r(eady) s(erving) t(erminating) l(ocal) n/N (node hint no/yes) z/Z (zone).
    fn endpoint(last: u8, flags: &str) -> Endpoint {
        let hint = |no: char, yes: char| flags.contains([no, yes]).then(|| flags.contains(yes));
        Endpoint {
            port_name: String::new(),
            protocol: Protocol::Tcp,
            address: [10, 0, 0, last].into(),
            port: 80,
            ready: flags.contains('r'),
            serving: flags.contains('r') || flags.contains('s'),
            terminating: flags.contains('t'),
            local: flags.contains('l'),
            node_hint: hint('n', 'N'),
            zone_hint: hint('z', 'Z'),
        }
    }

    fn check(flags: &[&str], cluster: &[u8], local: &[u8]) {
        let endpoints: Vec<_> = flags.iter().zip(1..).map(|(f, n)| endpoint(n, f)).collect();
        let port = ServicePort { name: String::new(), protocol: Protocol::Tcp, port: 80, node_port: None };
        let got = select(&endpoints, &port, Family::V4);
        let last = |list: &[SocketAddr]| -> Vec<u8> {
            list.iter().map(|a| if let SocketAddr::V4(a) = a { a.ip().octets()[3] } else { 0 }).collect()
        };
        assert_eq!((last(&got.cluster), last(&got.local)), (cluster.to_vec(), local.to_vec()), "{flags:?}");
    }

    #[test]
    fn ready_endpoints_are_selected_with_fallback_to_terminating_ones() {
        check(&["r", "r", ""], &[1, 2], &[]);
        check(&["rl", "r"], &[1, 2], &[1]);
        check(&["st", "r"], &[2], &[]);
        check(&["st", "t", ""], &[1], &[]);
        check(&["stl", "r"], &[2], &[1]);
        check(&["", ""], &[], &[]);
    }

    #[test]
    fn serving_endpoints_include_terminating_ones_and_ignore_hints() {
        let endpoints: Vec<_> =
            ["rz", "rZl", "st", "t", ""].iter().zip(1..).map(|(f, n)| endpoint(n, f)).collect();
        let port = ServicePort { name: String::new(), protocol: Protocol::Tcp, port: 80, node_port: None };
        let serving = select(&endpoints, &port, Family::V4).serving;
        assert_eq!(serving, [1, 2, 3].map(|last| SocketAddr::from(([10, 0, 0, last], 80))));
    }

    #[test]
    fn topology_hints_prefer_the_same_node_then_the_same_zone() {
        check(&["rZ", "rz"], &[1], &[]);
        check(&["rz", "rz"], &[1, 2], &[]);
        check(&["rZ", "r"], &[1, 2], &[]);
        check(&["rNZ", "rnZ"], &[1], &[]);
        check(&["rnZ", "rnz"], &[1], &[]);
        check(&["rZ", "rzl"], &[1], &[2]);
    }

    #[test]
    fn health_check_counts_distinct_ready_local_endpoints() {
        assert_eq!(local_endpoint_count(&[endpoint(1, "rl"), endpoint(1, "rl"), endpoint(2, "r")]), 1);
        assert_eq!(local_endpoint_count(&[endpoint(1, "stl")]), 0);
        let ipv6 = Endpoint { address: [0xfd00; 8].into(), ..endpoint(1, "rl") };
        assert_eq!(local_endpoint_count(&[endpoint(1, "rl"), ipv6]), 1);
        assert_eq!(local_endpoint_count(&[endpoint(1, "l")]), 0);
    }

    #[test]
    fn endpoints_on_silent_nodes_are_avoided_unless_they_are_the_last_of_their_port() {
        let left = |mut endpoints: Vec<Endpoint>| {
            avoid_silent(&mut endpoints, |ip| ip <= IpAddr::from([10, 0, 0, 2]));
            Vec::from_iter(endpoints.iter().map(|e| e.address.to_string()))
        };
        let silent = || vec![endpoint(1, "r"), endpoint(2, "r")];
        let with = |other: Endpoint| left([silent(), vec![other]].concat());
        assert_eq!(with(endpoint(3, "r")), ["10.0.0.3"]);
        assert_eq!(with(endpoint(3, "st")), ["10.0.0.3"]);
        assert_eq!(left(silent()).len(), 2);
        assert_eq!(with(endpoint(3, "")).len(), 3);
        assert_eq!(with(Endpoint { port_name: "other".into(), ..endpoint(3, "r") }).len(), 3);
        assert_eq!(with(Endpoint { address: [0xfd00; 8].into(), ..endpoint(3, "r") }).len(), 3);
    }
}
