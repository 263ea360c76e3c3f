//! The policy of one frontend in the userspace proxy: which sources it accepts, and which endpoints it tries in what
//! order.

use crate::chains::FrontendKind;
use crate::frontends::{Frontend, FrontendConfig};
use crate::input::Family;
use ipnet::IpNet;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

/// Maximum number of endpoints tried per client. Terminating endpoints refuse connections until the API reports them;
/// more than a few at once mean that the Service is down.
const ATTEMPTS_MAX: usize = 5;

/// The sources that a frontend accepts. Packets from all others are dropped silently.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AllowedSources {
    /// Everyone.
    All,
    /// Only these sources; nobody, if there are none.
    Only(Vec<IpNet>),
}

/// An [`FrontendConfig`] combined with the sources that count as inside the cluster on this node.
#[derive(Debug)]
pub struct Policy {
    offer: Arc<FrontendConfig>,
    inside: Arc<[IpNet]>,
    audience: AllowedSources,
    service: Option<Arc<str>>,
}

impl Policy {
    /// `inside` are the addresses of pods and of the node itself. Returns `None` if all clients must be rejected, which
    /// the kernel does when nothing listens.
    #[must_use]
    pub fn new(offer: Arc<FrontendConfig>, inside: Arc<[IpNet]>) -> Option<Self> {
        let own = || {
            let family = offer.at.family();
            inside.iter().copied().filter(move |range| Family::of(range.addr()) == family).collect::<Vec<_>>()
        };
        let is_unserved = offer.endpoints.is_empty() && !offer.is_held;
        let audience = match (is_unserved, offer.inside.is_empty(), &offer.sources) {
            (true, true, _) if !offer.elsewhere => return None,
            (true, true, _) => AllowedSources::Only(Vec::new()),
            (true, false, None) => AllowedSources::Only(own()),
            (true, false, Some(sources)) => AllowedSources::Only(common(&own(), sources)),
            (false, _, None) => AllowedSources::All,
            (false, _, Some(sources)) => AllowedSources::Only(sources.clone()),
        };
        Some(Self { offer, inside, audience, service: None })
    }

    /// A policy that forwards all clients to one endpoint.
    #[must_use]
    pub fn only(at: Frontend, endpoint: SocketAddr) -> Self {
        let endpoints: Arc<[SocketAddr]> = [endpoint].into();
        let offer = FrontendConfig {
            at,
            front: FrontendKind::External,
            endpoints: endpoints.clone(),
            inside: Arc::default(),
            serving: endpoints,
            elsewhere: false,
            affinity_seconds: None,
            sources: None,
            is_metered: false,
            is_held: false,
        };
        Self { offer: offer.into(), inside: Arc::default(), audience: AllowedSources::All, service: None }
    }

    /// Names the Service (`namespace/name`) that has the frontend.
    #[must_use]
    pub fn of_service(self, service: &Arc<str>) -> Self {
        Self { service: Some(service.clone()), ..self }
    }

    /// The Service, if its traffic is counted for an autoscaler.
    #[must_use]
    pub fn metered_service(&self) -> Option<&str> {
        self.service.as_deref().filter(|_| self.offer.is_metered)
    }

    /// The namespace of the Service; empty without one.
    #[must_use]
    pub fn namespace(&self) -> &str {
        self.service.as_deref().and_then(|service| service.split('/').next()).unwrap_or_default()
    }

    /// The frontend's configuration.
    #[must_use]
    pub fn offer(&self) -> &FrontendConfig {
        &self.offer
    }

    /// The accepted sources.
    #[must_use]
    pub fn audience(&self) -> &AllowedSources {
        &self.audience
    }

    /// Whether a client is accepted.
    #[must_use]
    pub fn hears(&self, client: IpAddr) -> bool {
        match &self.audience {
            AllowedSources::All => true,
            AllowedSources::Only(sources) => sources.iter().any(|range| range.contains(&client)),
        }
    }

    /// Whether an existing flow to an endpoint may continue.
    #[must_use]
    pub fn keeps(&self, endpoint: &SocketAddr) -> bool {
        self.offer.serving.binary_search(endpoint).is_ok()
    }

    /// The endpoints to try for a client: its affinity endpoint if that is still offered, then the others starting at
    /// `turn`. Incrementing `turn` gives round-robin balancing.
    #[must_use]
    pub fn candidates(&self, client: IpAddr, remembered: Option<SocketAddr>, turn: usize) -> Candidates {
        let (offer, inside) = (&self.offer, &self.inside);
        let list = if !offer.inside.is_empty() && inside.iter().any(|range| range.contains(&client)) {
            &offer.inside
        } else {
            &offer.endpoints
        };
        let first = remembered.filter(|endpoint| list.binary_search(endpoint).is_ok());
        Candidates { next: turn, left: list.len().min(ATTEMPTS_MAX), list: list.clone(), first, skip: None }
    }
}

/// Endpoints in the order in which they are to be tried, each once.
#[derive(Debug)]
pub struct Candidates {
    list: Arc<[SocketAddr]>,
    next: usize,
    left: usize,
    first: Option<SocketAddr>,
    skip: Option<SocketAddr>,
}

impl Iterator for Candidates {
    type Item = SocketAddr;

    fn next(&mut self) -> Option<SocketAddr> {
        if let Some(first) = self.first.take() {
            self.skip = Some(first);
            return Some(first);
        }
        while self.left > 0 {
            let endpoint = self.list[self.next % self.list.len()];
            self.next = self.next.wrapping_add(1);
            self.left -= 1;
            if self.skip != Some(endpoint) {
                return Some(endpoint);
            }
        }
        None
    }
}

/// The intersection of two lists of CIDRs.
fn common(a: &[IpNet], b: &[IpNet]) -> Vec<IpNet> {
    let smaller = |x: &IpNet, y: &IpNet| match (x.contains(y), y.contains(x)) {
        (true, _) => Some(*y),
        (_, true) => Some(*x),
        _ => None,
    };
    a.iter().flat_map(|x| b.iter().filter_map(move |y| smaller(x, y))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::frontends::offers;
    use crate::input::{Endpoint, NodeView, Protocol, Service, ServicePort};

    /// The policy at the load balancer's address of a Service; endpoints by the last byte of their address, those below
    /// 10 on this node.
    fn policy(endpoints: &[u8], service: Service) -> Option<Policy> {
        let endpoint = |last: &u8| Endpoint {
            port_name: String::new(),
            protocol: Protocol::Tcp,
            address: [10, 42, 0, *last].into(),
            port: 8080,
            ready: true,
            serving: true,
            terminating: false,
            local: *last < 10,
            node_hint: None,
            zone_hint: None,
        };
        let service = Service {
            load_balancer_ips: vec![[198, 51, 100, 7].into()],
            ports: vec![ServicePort {
                name: String::new(),
                protocol: Protocol::Tcp,
                port: 80,
                node_port: None,
            }],
            ..service
        };
        let endpoints: Vec<_> = endpoints.iter().map(endpoint).collect();
        let offer = offers(&service, &endpoints, &NodeView::default()).remove(0);
        Policy::new(offer.into(), ["10.42.0.0/16".parse().unwrap()].into())
    }

    fn tried(policy: &Policy, client: [u8; 4], remembered: Option<u8>, turn: usize) -> Vec<u8> {
        let remembered = remembered.map(|last| SocketAddr::from(([10, 42, 0, last], 8080)));
        let last = |endpoint: SocketAddr| match endpoint {
            SocketAddr::V4(endpoint) => endpoint.ip().octets()[3],
            SocketAddr::V6(_) => panic!("IPv4"),
        };
        policy.candidates(client.into(), remembered, turn).map(last).collect()
    }

    const POD: [u8; 4] = [10, 42, 0, 9];
    const OUTSIDE: [u8; 4] = [192, 0, 2, 9];

    #[test]
    fn endpoints_are_tried_round_robin_with_the_affinity_endpoint_first() {
        let three = policy(&[1, 2, 3], Service::default()).unwrap();
        assert_eq!(tried(&three, OUTSIDE, None, 0), [1, 2, 3]);
        assert_eq!(tried(&three, OUTSIDE, None, 4), [2, 3, 1]);
        assert_eq!(tried(&three, OUTSIDE, Some(3), 1), [3, 2, 1]);
        assert_eq!(tried(&three, OUTSIDE, Some(9), 1), [2, 3, 1], "one that is gone is not remembered");
        let many: Vec<u8> = (1..=20).collect();
        assert_eq!(tried(&policy(&many, Service::default()).unwrap(), OUTSIDE, None, 18), [19, 20, 1, 2, 3]);
    }

    #[test]
    fn external_traffic_policy_local_applies_only_to_external_clients() {
        let local = || Service { external_local: true, ..Service::default() };
        let both = policy(&[1, 12], local()).unwrap();
        assert_eq!(tried(&both, OUTSIDE, None, 0), [1]);
        assert_eq!(tried(&both, POD, None, 0), [1, 12]);
        let other_node = policy(&[12], local()).unwrap();
        assert!(!other_node.hears(OUTSIDE.into()) && other_node.hears(POD.into()));
        assert_eq!(tried(&other_node, POD, None, 0), [12]);
        assert!(policy(&[], local()).is_none(), "refused at once");
    }

    #[test]
    fn source_ranges_restrict_the_allowed_clients() {
        let ranges = |ranges: &[&str]| ranges.iter().map(|r| r.parse().unwrap()).collect::<Vec<IpNet>>();
        let service = |external_local| Service {
            source_ranges: ranges(&["192.0.2.0/24", "10.42.0.8/29"]),
            external_local,
            ..Service::default()
        };
        let open = policy(&[1], service(false)).unwrap();
        assert!(open.hears(OUTSIDE.into()) && open.hears(POD.into()) && !open.hears([10, 42, 0, 1].into()));
        // With policy Local and no local endpoint, only pods within the source ranges are accepted.
        let closed = policy(&[12], service(true)).unwrap();
        assert_eq!(*closed.audience(), AllowedSources::Only(ranges(&["10.42.0.8/29"])));
    }
}
