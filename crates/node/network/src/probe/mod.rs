//! Finds out whether pod traffic passes directly to each neighbour, which is a node on one of this node's links.
//!
//! Sharing a subnet does not settle that: the networks of EC2, Azure and OpenStack drop packets whose addresses are not
//! the instances' own. So nodes exchange [packets](segment) with pod addresses, and [`evidence`] derives the route. A
//! reply counts only if it returns on the path of its request, so both nodes reach the same verdict.
//!
//! A node without neighbours has no socket and no timer.
//!
//! A direct route is added only after a probe over it has succeeded. A tunnel replaces it only if the tunnel works or
//! the configuration forces it. A standalone kube-proxy without a pod gateway or a packet socket cannot probe, and
//! routes directly.
//!
//! With strict `rp_filter`, a few packets can be lost while two nodes return from a tunnel to a direct route.

mod evidence;
mod segment;
mod socket;

pub(crate) use evidence::Choice;

use crate::links::KernelRoute;
use crate::neighbours;
use crate::path_selection::{Neighbour, Tunnel};
use evidence::{Clock, Evidence};
use futures::future::{pending, select_all};
use segment::{Kind, Path, Segment};
use socket::{ProbeSocket, Station};
use std::collections::BTreeMap;
use std::hash::{BuildHasher, RandomState};
use std::net::IpAddr;
use tokio::time::Instant;

/// What [`Prober::next`] has waited for.
pub(crate) struct ProbeEvent(Option<(Segment, Station)>);

struct Target {
    neighbour: Neighbour,
    evidence: Evidence,
    /// The MAC address of its VXLAN link, if this node has set up a tunnel to it.
    tunnel_mac: Option<[u8; 6]>,
}

/// Probes the neighbours, and answers their probes.
pub(crate) struct Prober {
    /// By the neighbour's pod gateway.
    targets: BTreeMap<IpAddr, Target>,
    /// By whether they are for IPv6. `None` if the socket could not be opened.
    sockets: BTreeMap<bool, Option<ProbeSocket>>,
    tunnel_link: Option<u32>,
    epoch: Instant,
    /// Makes a reply hard to forge for a host that does not see the request.
    nonces: RandomState,
}

impl Prober {
    pub(crate) fn new() -> Self {
        let (targets, sockets) = (BTreeMap::new(), BTreeMap::new());
        Self { targets, sockets, tunnel_link: None, epoch: Instant::now(), nonces: RandomState::new() }
    }

    /// Sets the neighbours, and returns the choice for each pod gateway. `routes` are isopod's routes to other nodes.
    pub(crate) fn choose(
        &mut self,
        neighbours: Vec<Neighbour>,
        routes: &[KernelRoute],
    ) -> BTreeMap<IpAddr, Choice> {
        let next_hops: BTreeMap<_, _> = routes.iter().map(|route| (route.to, route.via)).collect();
        self.sockets.retain(|ipv6, _| neighbours.iter().any(|near| near.gateway.is_ipv6() == *ipv6));
        let (mut known, mut choices) = (std::mem::take(&mut self.targets), BTreeMap::new());
        for neighbour in neighbours {
            let gateway = neighbour.gateway;
            if self.sockets.entry(gateway.is_ipv6()).or_insert_with(|| open(gateway.is_ipv6())).is_none() {
                choices.insert(gateway, if neighbour.is_forced { Choice::Tunnel } else { Choice::Direct });
                continue;
            }
            let same = known.remove(&gateway).filter(|old| old.neighbour == neighbour);
            let mut evidence = same.map_or_else(|| Evidence::new(Instant::now()), |old| old.evidence);
            evidence.is_forced = neighbour.is_forced;
            evidence.installed = match next_hops.get(&neighbour.range) {
                Some(via) if *via == Some(neighbour.address) => Some(Path::Direct),
                Some(via) if *via == Some(gateway) => Some(Path::Tunnel),
                _ => None,
            };
            choices.insert(gateway, evidence.choice());
            self.targets.insert(gateway, Target { neighbour, evidence, tunnel_mac: None });
        }
        choices
    }

    /// Records the VXLAN tunnels that follow from the choices. `link` is `None` if it could not be set up.
    pub(crate) fn set_tunnels<'a>(&mut self, link: Option<u32>, tunnels: impl Iterator<Item = &'a Tunnel>) {
        let macs: BTreeMap<IpAddr, &[u8]> = tunnels.map(|tunnel| (tunnel.gateway, &tunnel.mac[..])).collect();
        self.tunnel_link = link;
        for (gateway, target) in &mut self.targets {
            target.tunnel_mac = macs.get(gateway).and_then(|mac| (*mac).try_into().ok());
            target.evidence.set_tunnel(target.tunnel_mac.is_some(), Instant::now());
        }
    }

    /// Waits until a request is due or a packet has arrived. It is safe to cancel.
    pub(crate) async fn next(&self) -> ProbeEvent {
        let Some(due) = self.targets.values().filter_map(|target| target.evidence.due()).min() else {
            return pending().await;
        };
        let received = select_all(self.sockets.values().flatten().map(|socket| Box::pin(socket.receive())));
        tokio::select! {
            // A reply that is waiting must not be counted as missing.
            biased;
            (Ok(packet), ..) = received => ProbeEvent(Some(packet)),
            () = tokio::time::sleep_until(due) => ProbeEvent(None),
        }
    }

    /// Handles an event, and returns whether a choice has changed.
    pub(crate) async fn handle(&mut self, event: ProbeEvent, handle: &rtnetlink::Handle) -> bool {
        let clock = Clock { epoch: self.epoch, now: Instant::now() };
        match event.0 {
            Some((segment, from)) => self.receive(segment, from, clock),
            None => self.send_due(handle, clock).await,
        }
    }

    fn receive(&mut self, segment: Segment, from: Station, clock: Clock) -> bool {
        let Some(target) = self.targets.get_mut(&segment.from) else { return false };
        let link = if segment.path == Path::Direct { Some(target.neighbour.link) } else { self.tunnel_link };
        if segment.to != target.neighbour.own_gateway || link != Some(from.link) {
            return false;
        }
        let before = target.evidence.choice();
        match segment.kind {
            Kind::Request => {
                // The kernel's own reply follows the route, which may be the other path.
                if let Some(Some(socket)) = self.sockets.get(&segment.from.is_ipv6()) {
                    socket.send(segment.reply(), from);
                }
                target.evidence.prompted(segment.path, clock.now);
            }
            Kind::Reply if segment.nonce == self.nonces.hash_one(segment.from) as u32 => {
                target.evidence.answered(segment.path, clock);
            }
            Kind::Reply => {}
        }
        target.evidence.choice() != before
    }

    async fn send_due(&mut self, handle: &rtnetlink::Handle, clock: Clock) -> bool {
        // Without the table, no direct request leaves, and the next round reads it again.
        let table = neighbours::Table::read(handle).await.unwrap_or_default();
        let mut is_changed = false;
        for Target { neighbour, evidence, tunnel_mac } in self.targets.values_mut() {
            let before = evidence.choice();
            for path in Path::ALL {
                if !evidence.take_turn(path, clock) {
                    continue;
                }
                let (link, mac) = match path {
                    Path::Direct => {
                        (Some(neighbour.link), table.resolve(handle, neighbour.link, neighbour.address).await)
                    }
                    Path::Tunnel => (self.tunnel_link, *tunnel_mac),
                };
                let (from, to) = (neighbour.own_gateway, neighbour.gateway);
                if let (Some(link), Some(mac), Some(Some(socket))) =
                    (link, mac, self.sockets.get(&to.is_ipv6()))
                {
                    let nonce = self.nonces.hash_one(to) as u32;
                    socket
                        .send(Segment { from, to, path, kind: Kind::Request, nonce }, Station { link, mac });
                }
            }
            is_changed |= evidence.choice() != before;
        }
        is_changed
    }
}

fn open(ipv6: bool) -> Option<ProbeSocket> {
    let opened = ProbeSocket::open(ipv6).inspect_err(|error| {
        tracing::warn!(
            %error,
            "failed to open a packet socket (needs CAP_NET_RAW), so direct routes to other nodes are \
             used without a test; on a cloud network, set --force-overlay"
        );
    });
    opened.ok()
}
