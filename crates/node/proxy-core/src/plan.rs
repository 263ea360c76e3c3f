//! Computes the nftables elements that one Service and its endpoints need on this node.

use crate::chains::{AffinityChain, CLUSTER_SLOTS, Chain, room};
use crate::frontends::{Frontend, FrontendConfig, offers};
use crate::input::{Endpoint, Family, NodePortAddresses, NodeView, Service};
use crate::model::{Key, Tuple, Value};
use std::collections::{BTreeMap, BTreeSet};

/// The elements of one owner.
pub type Elements = BTreeMap<Key, Value>;

/// The elements of a Service. An address or port that another Service also claims is settled later, by
/// [`crate::Ruleset`].
#[must_use]
pub fn service_elements(service: &Service, endpoints: &[Endpoint], view: &NodeView) -> Elements {
    let mut out = Elements::new();
    for ip in service.cluster_ips.iter().filter(|ip| view.families.contains(&Family::of(**ip))) {
        out.insert(Key::ClusterIp(*ip), Value::Unit);
    }
    for offer in offers(service, endpoints, view) {
        frontend(&mut out, &offer);
        if offer.is_held && view.queue.is_some() {
            out.insert(Keys::of(offer.at).held, Value::Unit);
        }
    }
    for endpoint in endpoints.iter().filter(|e| e.local && (e.ready || e.serving)) {
        if view.families.contains(&Family::of(endpoint.address)) {
            out.insert(Key::Hairpin(endpoint.address), Value::Unit);
        }
    }
    out
}

/// Removes all elements of the given addresses and ports, so that their packets are neither NATed nor rejected.
pub fn leave_alone(elements: &mut Elements, frontends: &BTreeSet<Tuple>) {
    elements.retain(|key, _| match key.frontend() {
        Some(Frontend::Ip(at)) => !frontends.contains(&at),
        _ => true,
    });
}

/// The elements that belong to the node and to no Service.
#[must_use]
pub fn node_elements(view: &NodeView) -> Elements {
    let mut out = Elements::new();
    if let NodePortAddresses::Only(ips) = &view.node_port_addresses {
        for ip in ips.iter().filter(|ip| view.families.contains(&Family::of(**ip))) {
            out.insert(Key::NodePortIp(*ip), Value::Unit);
        }
    }
    out
}

/// The elements of a frontend. It keeps its chains while it has no endpoints, so that adding the first is a small
/// change.
fn frontend(out: &mut Elements, offer: &FrontendConfig) {
    let (first, second) = (&offer.endpoints, &offer.inside);
    let keys = Keys::of(offer.at);
    if let (Some(sources), Frontend::Ip(tuple)) = (&offer.sources, offer.at) {
        out.insert(Key::Firewalled(tuple), Value::Unit);
        out.extend(sources.iter().map(|range| (Key::FirewallAllow(tuple, *range), Value::Unit)));
    }
    if first.is_empty() {
        out.insert(if offer.elsewhere { keys.silent } else { keys.refused }, Value::Unit);
    }
    let (family, protocol) = (offer.at.family(), offer.at.protocol());
    let chain = Chain {
        family,
        front: offer.front,
        protocol,
        affinity: offer.affinity_seconds.is_some(),
        first: room(first.len()),
        second: if offer.front.has_two_lists() { room(second.len()) } else { 0 },
    };
    out.insert(keys.service, Value::Chain(chain));
    let slots = (0..).zip(first.iter()).chain((CLUSTER_SLOTS..).zip(second.iter()));
    out.extend(slots.map(|(slot, endpoint)| ((keys.endpoint)(offer.at, slot), Value::Endpoint(*endpoint))));
    if let Some(seconds) = offer.affinity_seconds {
        out.insert(keys.affinity, Value::AffinityChain(AffinityChain { family, protocol, seconds }));
    }
}

/// The elements that a kind of frontend has.
struct Keys {
    refused: Key,
    silent: Key,
    held: Key,
    service: Key,
    affinity: Key,
    endpoint: fn(Frontend, u32) -> Key,
}

impl Keys {
    fn of(at: Frontend) -> Self {
        let endpoint = |at, slot| match at {
            Frontend::Ip(tuple) => Key::Endpoint(tuple, slot),
            Frontend::NodePort(port) => Key::NodePortEndpoint(port, slot),
        };
        match at {
            Frontend::Ip(tuple) => Self {
                refused: Key::RefusedIp(tuple),
                silent: Key::SilentIp(tuple),
                held: Key::HeldIp(tuple),
                service: Key::ServiceIp(tuple),
                affinity: Key::AffinityIp(tuple),
                endpoint,
            },
            Frontend::NodePort(port) => Self {
                refused: Key::RefusedNodePort(port),
                silent: Key::SilentNodePort(port),
                held: Key::HeldNodePort(port),
                service: Key::ServiceNodePort(port),
                affinity: Key::AffinityNodePort(port),
                endpoint,
            },
        }
    }
}
