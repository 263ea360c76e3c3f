//! Load-balancing chains: one per frontend type, protocol and slot count, shared by all Services.
//!
//! The chain `cluster-tcp-8` serves frontends with eight slots, that is, five to eight endpoints. It jumps to
//! `draw-tcp-8`, which picks one of eight slots and DNATs to the endpoint mapped to that slot and the packet's
//! destination. Chains and maps are per protocol, because nft 1.0.6 (Debian 12) rejects a rule whose protocol differs
//! from the one in the map's declaration.
//!
//! The slot is random. A hash of the client would always pick the same slot, which would be unrequested affinity.
//!
//! Slot counts are powers of two, so that a Service usually keeps its chain when an endpoint is added or removed.
//! Changing an element that jumps to a chain makes the kernel revalidate the whole map, which takes ten times as long
//! as the change itself. An empty slot causes another draw. After [`TRIES`] draws, the lower half is used, which is
//! always full, or the first slot where it may not be. Each endpoint thus gets its share to within 1 in 256.

use crate::input::{Family, NodeView, Protocol};
use crate::model::affinity_map;
use isopod_nftables::{Constant, Field, Relation, Rule, Statement};
use std::fmt;

/// The first slot of the cluster-wide endpoints, at a frontend that also has a list of local ones.
pub const CLUSTER_SLOTS: u32 = 65_536;

/// How many random slots are tried, since a slot may be empty.
const TRIES: usize = 8;

/// The minimum slot count. Most Services have few endpoints, and one more during a rollout.
const ROOM_MIN: u32 = 4;

/// The slot count for a number of endpoints. More than half of the slots are full, except at the minimum count.
#[must_use]
pub fn room(endpoints: usize) -> u32 {
    u32::try_from(endpoints.next_power_of_two()).unwrap_or(u32::MAX).max(ROOM_MIN)
}

/// The kinds of frontend, which differ in who is masqueraded and which list of endpoints is used.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum FrontendKind {
    /// A cluster IP.
    ClusterIp,
    /// An external or load balancer IP with policy Cluster. The source is masqueraded, so that replies return through
    /// this node.
    External,
    /// An external or load balancer IP, policy Local: the source is kept.
    ExternalLocal,
    /// A node port, policy Cluster.
    NodePort,
    /// A node port, policy Local.
    NodePortLocal,
}

impl FrontendKind {
    fn word(self) -> &'static str {
        match self {
            Self::ClusterIp => "cluster",
            Self::External => "external",
            Self::ExternalLocal => "extlocal",
            Self::NodePort => "nodeport",
            Self::NodePortLocal => "nodelocal",
        }
    }

    fn is_node_port(self) -> bool {
        matches!(self, Self::NodePort | Self::NodePortLocal)
    }

    /// Whether it has a list of local endpoints in addition to the cluster-wide one.
    pub(crate) fn has_two_lists(self) -> bool {
        matches!(self, Self::ExternalLocal | Self::NodePortLocal)
    }
}

/// A balancing chain.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Chain {
    /// The IP family, which selects the table.
    pub family: Family,
    /// Kind of frontend.
    pub front: FrontendKind,
    /// Transport protocol.
    pub protocol: Protocol,
    /// Whether session affinity is enabled.
    pub affinity: bool,
    /// [`room`] of the endpoints in the slots from 0: the only list, or the local one.
    pub first: u32,
    /// The same for the slots from [`CLUSTER_SLOTS`], for kinds with two lists; otherwise 0.
    pub second: u32,
}

/// A chain that DNATs to a random endpoint of a list.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct DnatChain {
    /// The IP family, which selects the table.
    pub family: Family,
    /// Transport protocol.
    pub protocol: Protocol,
    /// Whether the endpoints are found by port alone.
    pub is_node_port: bool,
    /// Whether they are those from [`CLUSTER_SLOTS`] on.
    pub is_second: bool,
    /// The slot count.
    pub room: u32,
}

/// A chain that records session affinity.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct AffinityChain {
    /// The IP family, which selects the table.
    pub family: Family,
    /// Transport protocol.
    pub protocol: Protocol,
    /// The affinity timeout, in seconds since the last connection.
    pub seconds: u32,
}

impl fmt::Display for Chain {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let affinity = if self.affinity { "sticky-" } else { "" };
        write!(f, "{}-{affinity}{}-{}", self.front.word(), self.protocol.word(), self.first)?;
        if self.front.has_two_lists() { write!(f, "-{}", self.second) } else { Ok(()) }
    }
}

impl fmt::Display for DnatChain {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let at = if self.is_node_port { "nodeport-" } else { "" };
        let list = if self.is_second { "any-" } else { "" };
        write!(f, "draw-{at}{list}{}-{}", self.protocol.word(), self.room)
    }
}

impl fmt::Display for AffinityChain {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "learn-{}-{}", self.protocol.word(), self.seconds)
    }
}

impl Chain {
    /// The chains that a Service which uses this one will need next as its endpoints come and go.
    pub(crate) fn near(self) -> impl Iterator<Item = Self> {
        let rooms = |room: u32| [room / 2, room, room * 2].into_iter().filter(|room| *room >= ROOM_MIN);
        let seconds: Vec<u32> =
            if self.front.has_two_lists() { rooms(self.second).collect() } else { vec![self.second] };
        rooms(self.first).flat_map(move |first| {
            seconds.clone().into_iter().map(move |second| Self { first, second, ..self })
        })
    }

    /// The chains that this one jumps to.
    pub(crate) fn draws(self) -> impl Iterator<Item = DnatChain> {
        [false, true]
            .into_iter()
            .take(if self.front.has_two_lists() { 2 } else { 1 })
            .map(move |s| self.draw(s))
    }

    fn draw(&self, is_second: bool) -> DnatChain {
        DnatChain {
            family: self.family,
            protocol: self.protocol,
            is_node_port: self.front.is_node_port(),
            is_second,
            room: if is_second { self.second } else { self.first },
        }
    }

    /// The rules of the chain, in order.
    #[must_use]
    pub fn rules(&self, view: &NodeView) -> Vec<Rule> {
        let mark = || Statement::jump("mark-masquerade");
        let pods = |relation| pod_traffic(view, self.family, relation);
        let mut out = Vec::new();
        match self.front {
            FrontendKind::ClusterIp if view.masquerade_all => out.push(vec![mark()]),
            FrontendKind::ClusterIp => out.extend(pods(Relation::IsNot).map(|others| vec![others, mark()])),
            FrontendKind::External | FrontendKind::NodePort => out.push(vec![mark()]),
            FrontendKind::ExternalLocal | FrontendKind::NodePortLocal => {
                out.push(vec![Statement::FromLocal, mark()]);
            }
        }
        if self.affinity {
            out.push(self.remembered());
        }
        if self.front.has_two_lists() {
            // Pods and the node itself reach an external IP as if it were the cluster IP: no external load balancer
            // chose this node, so local endpoints need not be preferred.
            let any = Statement::jump(&self.draw(true).to_string());
            out.extend(pods(Relation::Is).map(|pods| vec![pods, any.clone()]));
            out.push(vec![Statement::FromLocal, any]);
        }
        out.push(vec![Statement::goto(&self.draw(false).to_string())]);
        out
    }

    fn remembered(&self) -> Rule {
        let key =
            vec![Field::Destination(self.family), Field::Port(self.protocol), Field::Source(self.family)];
        vec![Statement::Dnat(self.family, key, affinity_map(self.protocol).into())]
    }
}

impl DnatChain {
    /// The rules of the chain, in order.
    #[must_use]
    pub fn rules(&self, view: &NodeView) -> Vec<Rule> {
        let tries = std::iter::repeat_n(self.room, TRIES).chain([self.room / 2]);
        tries.chain((self.room == ROOM_MIN).then_some(1)).map(|slots| self.one_of(slots, view)).collect()
    }

    fn one_of(&self, count: u32, view: &NodeView) -> Rule {
        let random = Field::Random { count, first: if self.is_second { CLUSTER_SLOTS } else { 0 } };
        let (port, slot, word) = (Field::Port(self.protocol), slot_field(random, view), self.protocol.word());
        let (key, map) = if self.is_node_port {
            (vec![port, slot], format!("nodeport-endpoints-{word}"))
        } else {
            (vec![Field::Destination(self.family), port, slot], format!("endpoints-{word}"))
        };
        let store = view.is_slot_in_priority.then_some(Statement::SetPriority(random));
        store.into_iter().chain([Statement::Dnat(self.family, key, map)]).collect()
    }
}

/// The field of a key that has the slot. `nft` 1.0.2 (Ubuntu 22.04) can neither list nor load `numgen` in a
/// concatenation. The packet's priority has a data type of the same size and byte order, so map elements are the same,
/// and only the first packet of a connection is affected.
pub(crate) fn slot_field(random: Field, view: &NodeView) -> Field {
    if view.is_slot_in_priority { Field::Priority } else { random }
}

impl AffinityChain {
    /// The rules of the chain, in order. It runs after DNAT, so the packet has the endpoint and conntrack has the
    /// frontend. `update` keeps a known client's endpoint and restarts the timeout.
    #[must_use]
    pub fn rules(&self) -> Vec<Rule> {
        let Self { family, protocol, seconds } = *self;
        let update = Statement::Update {
            map: affinity_map(protocol).into(),
            key: vec![Field::OriginalDestination(family), Field::OriginalPort, Field::OriginalSource(family)],
            seconds,
            data: vec![Field::Destination(family), Field::Port(protocol)],
        };
        // `nft list` omits one match, as implied by the port. `nft -f` needs the other to type the original port.
        let is_protocol = Statement::is(Field::Protocol, protocol.into());
        vec![vec![is_protocol.clone(), is_protocol, update]]
    }
}

/// The statement that matches packets from pods, or all others. `None` if they cannot be distinguished.
fn pod_traffic(view: &NodeView, family: Family, relation: Relation) -> Option<Statement> {
    if let Some(interface) = &view.pod_interface {
        return Some(Statement::Compare(Field::InputLink, relation, Constant::Link(interface.clone())));
    }
    let own = view.cluster_cidrs.iter().filter(|n| Family::of(n.addr()) == family);
    let ranges: Vec<Constant> = own.copied().map(Constant::Cidr).collect();
    (!ranges.is_empty()).then_some(Statement::AnyOf(Field::Source(family), relation, ranges))
}

#[cfg(test)]
mod tests {
    use super::*;
    use isopod_nftables::rule_text;

    /// Each endpoint's share of traffic, computed from the rules' random number ranges.
    fn shares(endpoints: u16) -> Vec<f64> {
        let room = room(endpoints.into());
        let draw = DnatChain {
            family: Family::V4,
            protocol: Protocol::Tcp,
            is_node_port: false,
            is_second: false,
            room,
        };
        let mut shares = vec![0.0; endpoints.into()];
        let mut left = 1.0;
        for rule in draw.rules(&NodeView::default()).iter().map(|rule| rule_text(rule)) {
            let slots = rule.split_once(" mod ").expect("a draw").1.split(' ').next().expect("a number");
            let slots: f64 = slots.parse().expect("a number");
            let full = slots.min(endpoints.into());
            shares.iter_mut().take(full as usize).for_each(|share| *share += left / slots);
            left *= 1.0 - full / slots;
        }
        assert_eq!(left, 0.0, "somebody always answers");
        shares
    }

    #[test]
    fn endpoints_get_the_same_share() {
        for endpoints in 1..300 {
            let fair = 1.0 / f64::from(endpoints);
            for share in shares(endpoints) {
                assert!((share / fair - 1.0).abs() < 1.0 / 256.0, "{share} instead of {fair}");
            }
        }
    }

    #[test]
    fn traffic_of_the_node_is_marked_before_affinity_and_pods_are_found_by_interface() {
        let (family, protocol, front) = (Family::V4, Protocol::Tcp, FrontendKind::ExternalLocal);
        let chain = Chain { family, front, protocol, affinity: true, first: 4, second: 4 };
        let view = NodeView { pod_interface: Some("cali*".into()), ..NodeView::default() };
        let rules = chain.rules(&view);
        assert_eq!(
            rules[..2],
            [vec![Statement::FromLocal, Statement::jump("mark-masquerade")], chain.remembered()]
        );
        assert_eq!(rule_text(&rules[2]), "iifname \"cali*\" jump draw-any-tcp-4");
        let cluster = Chain { front: FrontendKind::ClusterIp, ..chain };
        assert_eq!(rule_text(&cluster.rules(&view)[0]), "iifname != \"cali*\" jump mark-masquerade");
    }
}
