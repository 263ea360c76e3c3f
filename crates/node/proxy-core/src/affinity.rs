//! Finds session affinity entries that point to removed endpoints.
//!
//! The kernel fills the `affinity-PROTOCOL` maps itself, so they must be read back ([`crate::netlink::get_affinity`])
//! and compared with the current endpoints.
//!
//! Affinity is kept for each address and port of a Service, as in upstream's IPVS mode; upstream's nftables mode shares
//! it between the cluster IP, the node port and the external IPs. All Services can thus share one bounded map and a few
//! chains, so that a change of a Service changes only map elements.

use crate::frontends::Frontend;
use crate::input::Protocol;
use crate::model::{Key, Tuple};
use crate::ruleset::Ruleset;
use crate::transaction::Change;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

/// A session affinity entry in the kernel.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AffinityEntry {
    /// The frontend that the client connected to.
    pub frontend: SocketAddr,
    /// The client's IP.
    pub client: IpAddr,
    /// The endpoint it was given.
    pub endpoint: SocketAddr,
}

/// Returns deletions for entries whose endpoint no longer belongs to their frontend.
#[must_use]
pub fn forget_stale(rules: &Ruleset, protocol: Protocol, remembered: &[AffinityEntry]) -> Vec<Change> {
    let mut known: BTreeMap<Frontend, BTreeSet<SocketAddr>> = BTreeMap::new();
    let mut out = Vec::new();
    for one in remembered {
        let tuple = Tuple { protocol, ip: one.frontend.ip(), port: one.frontend.port() };
        let frontend = rules.frontend(tuple);
        let endpoints = known.entry(frontend).or_insert_with(|| rules.endpoints_at(&frontend));
        if !endpoints.contains(&one.endpoint) {
            out.push(Change::Delete(Key::Affinity(tuple, one.client)));
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::input::{Endpoint, NodeView, Service, ServicePort};
    use crate::plan::service_elements;
    use crate::transaction::write_elements;
    use expect_test::expect;
    use isopod_nftables::Script;

    #[test]
    fn affinity_entries_of_removed_endpoints_are_deleted() {
        let service = Service {
            cluster_ips: vec![[10, 43, 0, 80].into()],
            affinity_seconds: Some(10),
            ports: vec![ServicePort {
                name: String::new(),
                protocol: Protocol::Tcp,
                port: 80,
                node_port: Some(30080),
            }],
            ..Service::default()
        };
        let endpoint = Endpoint {
            port_name: String::new(),
            protocol: Protocol::Tcp,
            address: [10, 42, 0, 5].into(),
            port: 8080,
            ready: true,
            serving: true,
            terminating: false,
            local: false,
            node_hint: None,
            zone_hint: None,
        };
        let mut rules = Ruleset::new(NodeView::default());
        let elements = service_elements(&service, &[endpoint], rules.view());
        rules.set_service("ns/web", elements);
        let of = |frontend: &str, client: u8, endpoint: &str| AffinityEntry {
            frontend: frontend.parse().unwrap(),
            client: [10, 42, 0, client].into(),
            endpoint: endpoint.parse().unwrap(),
        };
        let remembered = [
            of("10.43.0.80:80", 9, "10.42.0.5:8080"),
            of("10.43.0.80:80", 10, "10.42.0.6:8080"),
            of("192.0.2.1:30080", 9, "10.42.0.5:8080"),
            of("192.0.2.1:30080", 8, "10.42.0.7:8080"),
            of("10.43.0.99:53", 9, "10.42.0.5:8080"),
        ];
        let mut script = Script::default();
        write_elements(&mut script, &forget_stale(&rules, Protocol::Tcp, &remembered));
        expect![[r#"
            delete element ip isopod-proxy affinity-tcp { 10.43.0.80 . 80 . 10.42.0.10, 192.0.2.1 . 30080 . 10.42.0.8, 10.43.0.99 . 53 . 10.42.0.9 }
        "#]]
        .assert_eq(&script.to_string());
    }
}
