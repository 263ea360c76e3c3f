//! Identifies stale UDP conntrack entries.
//!
//! The kernel treats every packet of a tracked flow like the first, and a flow lasts as long as the client keeps
//! sending from the same port. A broken TCP connection ends by itself, but nothing notifies a UDP client. So when a
//! frontend changes, its flows are checked. A flow is stale if its endpoint is no longer serving, or if it started
//! before the frontend existed and was not NATed.
//!
//! As in upstream, traffic policies, topology hints and endpoint termination do not end a flow, just as they do not end
//! TCP connections. Unlike upstream, flows also end when no endpoint is left, so their clients are rejected like new
//! ones.

use crate::frontends::{Frontend, FrontendConfig};
use crate::input::{Family, NodePortAddresses, NodeView, Protocol};
use crate::model::{Port, Tuple};
use crate::switchboard::Change;
use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;

/// The changed UDP frontends against which flows are checked.
#[derive(Debug)]
pub struct Flows {
    frontends: HashMap<Frontend, Option<Arc<FrontendConfig>>>,
    node_port_addresses: NodePortAddresses,
}

impl Flows {
    /// The flows to the frontends of `changes`; those of other protocols are left out.
    #[must_use]
    pub fn new(changes: Vec<Change>, view: &NodeView) -> Self {
        let udp = changes.into_iter().filter(|change| change.at.protocol() == Protocol::Udp);
        Self {
            frontends: udp.map(|change| (change.at, change.offer.map(|(_, offer)| offer))).collect(),
            node_port_addresses: view.node_port_addresses.clone(),
        }
    }

    /// Whether there are no frontends to check.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.frontends.is_empty()
    }

    /// Whether a flow is stale. `to` is its original destination, `answered_by` the source of its replies.
    #[must_use]
    pub fn is_astray(&self, to: SocketAddr, answered_by: SocketAddr) -> bool {
        let (ip, port, protocol) = (to.ip(), to.port(), Protocol::Udp);
        let leads_on = |offer: &Option<Arc<FrontendConfig>>| {
            offer.as_ref().is_some_and(|offer| offer.serving.binary_search(&answered_by).is_ok())
        };
        if let Some(offer) = self.frontends.get(&Frontend::Ip(Tuple { protocol, ip, port })) {
            return !leads_on(offer);
        }
        // Ignore the same port on another machine or on an unrelated container.
        let ours = match &self.node_port_addresses {
            NodePortAddresses::Only(only) => only.contains(&ip),
            NodePortAddresses::AnyLocal | NodePortAddresses::Within(_) => answered_by != to,
        };
        let at = Frontend::NodePort(Port { family: Family::of(ip), protocol, port });
        ours && self.frontends.get(&at).is_some_and(|offer| !leads_on(offer))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::frontends::offers;
    use crate::input::{Endpoint, Service, ServicePort};
    use crate::switchboard::FrontendTable;

    const CLUSTER_IP: &str = "10.43.0.10:53";
    const NODE_PORT: &str = "192.0.2.1:30053";

    /// The flows to a Service with endpoints by the last byte of their address, of which only the first is ready.
    fn flows(endpoints: &[u8], node_port_addresses: NodePortAddresses) -> Flows {
        let service = Service {
            cluster_ips: vec![[10, 43, 0, 10].into()],
            ports: vec![ServicePort {
                name: String::new(),
                protocol: Protocol::Udp,
                port: 53,
                node_port: Some(30_053),
            }],
            ..Service::default()
        };
        let endpoint = |(n, last): (usize, &u8)| Endpoint {
            port_name: String::new(),
            protocol: Protocol::Udp,
            address: [10, 42, 0, *last].into(),
            port: 53,
            ready: n == 0,
            serving: true,
            terminating: n > 0,
            local: false,
            node_hint: None,
            zone_hint: None,
        };
        let view = NodeView { node_port_addresses, ..NodeView::default() };
        let endpoints: Vec<_> = endpoints.iter().enumerate().map(endpoint).collect();
        let mut board = FrontendTable::default();
        board.set_service("ns/dns", offers(&service, &endpoints, &view));
        Flows::new(board.take_changes(), &view)
    }

    fn astray(flows: &Flows, to: &str, answered_by: &str) -> bool {
        flows.is_astray(to.parse().unwrap(), answered_by.parse().unwrap())
    }

    #[test]
    fn flows_last_as_long_as_their_endpoint_serves() {
        let node = || NodePortAddresses::Only(vec![[192, 0, 2, 1].into()]);
        let both = flows(&[2, 3], node());
        for to in [CLUSTER_IP, NODE_PORT] {
            assert!(!astray(&both, to, "10.42.0.2:53"), "{to}");
            assert!(!astray(&both, to, "10.42.0.3:53"), "{to}: it terminates, and still serves");
            assert!(astray(&both, to, "10.42.0.4:53"), "{to}");
            assert!(astray(&both, to, to), "{to}: begun before the Service was there");
            assert!(astray(&flows(&[], node()), to, "10.42.0.2:53"), "{to}");
        }
    }

    #[test]
    fn flows_that_belong_to_no_service_are_left_alone() {
        let only = flows(&[2], NodePortAddresses::Only(vec![[192, 0, 2, 1].into()]));
        let any = flows(&[2], NodePortAddresses::AnyLocal);
        for flows in [&only, &any] {
            assert!(!astray(flows, "192.0.2.1:53", "10.42.0.4:53"));
            assert!(!astray(flows, "198.51.100.7:30053", "198.51.100.7:30053"));
        }
        assert!(!astray(&only, "198.51.100.7:30053", "172.17.0.2:53"));
        assert!(astray(&any, NODE_PORT, "10.42.0.4:53"));
    }
}
