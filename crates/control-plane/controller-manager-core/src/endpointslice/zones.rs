//! Topology Aware Routing: zone hints for Services with `service.kubernetes.io/topology-mode: Auto`.
//!
//! Each zone gets endpoints in proportion to its nodes' allocatable CPU. If that would overload a zone by more than
//! 20%, no hints are set and every zone uses all endpoints. Matches upstream's `topologycache`, but is stateless: an
//! endpoint's hint is stored in its slice and is kept while the distribution stays balanced.

use std::collections::BTreeMap;
use std::sync::Arc;

use isopod_api::view::View;
use isopod_api::view::core::{Node, Service};
use isopod_api::view::discovery::{Endpoint, EndpointHints, EndpointSlice, ForZone};
use isopod_rules::node::is_ready;

use super::diff::endpoint_key;
use crate::node_summary::NodeSummary;
use isopod_api::kind::ApiObject;

/// Label with a node's zone.
pub const ZONE: &str = "topology.kubernetes.io/zone";
/// The annotation and its deprecated name, which takes precedence.
const ANNOTATIONS: [&str; 2] =
    ["service.kubernetes.io/topology-aware-hints", "service.kubernetes.io/topology-mode"];
/// Labels of nodes that are excluded from the zone shares.
const EXCLUDED: [&str; 2] = ["node-role.kubernetes.io/control-plane", "node-role.kubernetes.io/master"];
/// The maximum overload of an endpoint, relative to its fair share.
const OVERLOAD: f64 = 0.2;

/// Each zone's share of allocatable CPU. Empty if a node's zone or CPU is unknown, or if there is only one zone.
pub type Shares = BTreeMap<String, f64>;

/// Whether a Service enables Topology Aware Routing.
pub fn wanted(service: &Service) -> bool {
    let annotations = service.annotations();
    let value = ANNOTATIONS.iter().find_map(|name| annotations.get(name));
    value.is_some_and(|value| matches!(value, "Auto" | "auto"))
}

/// A node's zone and allocatable millicores, if the node counts. Unknown values are `None` and zero.
pub fn part(node: &Node) -> Option<(Option<&str>, i64)> {
    if EXCLUDED.iter().any(|label| node.labels().contains_key(label)) || !is_ready(node) {
        return None;
    }
    let processors = node.status().allocatable().entry("cpu").get();
    let zone = node.labels().get(ZONE).filter(|zone| !zone.is_empty());
    Some((zone, processors.map_or(0, |processors| processors.milli_value())))
}

/// Computes the CPU share of each zone.
pub fn shares(nodes: &[Arc<NodeSummary>]) -> Shares {
    let mut zones: BTreeMap<String, i64> = BTreeMap::new();
    for node in nodes {
        let Some(processors) = node.routing_cpu else { continue };
        match node.labels.get(ZONE).filter(|zone| !zone.is_empty()) {
            Some(zone) if processors > 0 => *zones.entry(zone.clone()).or_default() += processors,
            _ => return Shares::new(),
        }
    }
    if zones.len() < 2 {
        return Shares::new();
    }
    let all = zones.values().sum::<i64>() as f64;
    zones.into_iter().map(|(zone, processors)| (zone, processors as f64 / all)).collect()
}

/// Why a Service gets no topology hints. The messages are upstream's and appear in events.
#[derive(Debug, thiserror::Error)]
pub(super) enum HintsDisabled {
    #[error("Insufficient Node information: allocatable CPU or zone not specified on one or more nodes")]
    NodeInformation,
    #[error("Insufficient number of endpoints ({endpoints} endpoints, {zones} zones)")]
    TooFewEndpoints { endpoints: usize, zones: usize },
    #[error(
        "Unable to allocate minimum required endpoints to each zone without exceeding overload threshold \
         ({endpoints} endpoints, {zones} zones)"
    )]
    Overload { endpoints: usize, zones: usize },
    #[error("One or more endpoints do not have a zone specified")]
    EndpointWithoutZone,
}

/// Each zone's unrounded share of endpoints, or why hints are disabled.
fn fair(shares: &Shares, count: usize) -> Result<BTreeMap<&str, f64>, HintsDisabled> {
    if shares.is_empty() {
        return Err(HintsDisabled::NodeInformation);
    }
    if shares.len() > count {
        return Err(HintsDisabled::TooFewEndpoints { endpoints: count, zones: shares.len() });
    }
    let mut least = 0.0;
    let parts = shares.iter().map(|(zone, share)| {
        let part = share * count as f64;
        let minimum = (part / (1.0 + OVERLOAD)).ceil();
        least += minimum;
        (zone.as_str(), part.max(minimum))
    });
    let parts = parts.collect();
    if least > count as f64 {
        return Err(HintsDisabled::Overload { endpoints: count, zones: shares.len() });
    }
    Ok(parts)
}

/// The zone in an endpoint's hints.
pub(super) fn hinted(endpoint: &Endpoint) -> Option<&str> {
    let zones = endpoint.hints().for_zones().if_set()?;
    zones.first().map(|zone| zone.name())
}

/// Assigns a zone hint to each endpoint, or returns why hints are disabled.
pub(super) fn spread(
    endpoints: &mut [&mut Endpoint],
    existing: &[Arc<EndpointSlice>],
    shares: &Shares,
) -> Result<(), HintsDisabled> {
    let is_ready = |endpoint: &Endpoint| endpoint.conditions().ready() == Some(true);
    endpoints.iter_mut().for_each(|endpoint| drop(endpoint.remove(Endpoint::HINTS)));
    let mut ready: Vec<&mut Endpoint> =
        endpoints.iter_mut().filter(|endpoint| is_ready(endpoint)).map(|endpoint| &mut **endpoint).collect();
    let wanted = fair(shares, ready.len())?;
    let before: BTreeMap<String, &str> = existing
        .iter()
        .flat_map(|slice| slice.endpoints().iter())
        .filter_map(|endpoint| Some((endpoint_key(endpoint), hinted(endpoint)?)))
        .collect();
    // Each endpoint's own zone and hinted zone.
    let mut places: Vec<(String, String)> = Vec::with_capacity(ready.len());
    let mut surplus: BTreeMap<&str, f64> = wanted.iter().map(|(zone, part)| (*zone, -part)).collect();
    for endpoint in &ready {
        let own = endpoint.zone().filter(|zone| !zone.is_empty());
        let own = own.ok_or(HintsDisabled::EndpointWithoutZone)?;
        let kept = before.get(&endpoint_key(endpoint)).filter(|zone| wanted.contains_key(*zone));
        let zone = kept.map_or_else(|| own.to_owned(), |zone| (*zone).to_owned());
        if let Some(surplus) = surplus.get_mut(zone.as_str()) {
            *surplus += 1.0;
        }
        places.push((own.to_owned(), zone));
    }
    let by_surplus = |one: &(&&str, &f64), other: &(&&str, &f64)| one.1.total_cmp(other.1);
    while let (Some((&to, &lacks)), Some((&from, &more))) =
        (surplus.iter().min_by(by_surplus), surplus.iter().max_by(by_surplus))
    {
        if -lacks < 0.5 || more < 0.5 || (-lacks < 1.0 && more < 1.0) {
            break;
        }
        // Prefer an endpoint that returns to its own zone, or that already serves another zone.
        let lent = places.iter_mut().filter(|(_, zone)| zone == from);
        let Some((_, zone)) = lent.min_by_key(|(own, _)| (own != to, own == from)) else { break };
        to.clone_into(zone);
        *surplus.entry(from).or_default() -= 1.0;
        *surplus.entry(to).or_default() += 1.0;
    }
    for (endpoint, (_, name)) in ready.iter_mut().zip(places) {
        endpoint.set(
            Endpoint::HINTS,
            EndpointHints::default()
                .with(EndpointHints::FOR_ZONES, [ForZone::default().with(ForZone::NAME, name)]),
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use isopod_api::json;

    fn node(zone: &str, processors: &str, label: &str) -> Arc<NodeSummary> {
        let value = json!({"metadata": {"labels": {ZONE: zone, label: ""}}, "status": {
            "allocatable": {"cpu": processors}, "conditions": [{"type": "Ready", "status": "True"}]}});
        Arc::new(NodeSummary::of(&Node::from_json(value)))
    }

    fn endpoints(zones: &str) -> Vec<Endpoint> {
        let all = zones.chars().enumerate().map(|(number, zone)| {
            json!({"addresses": [format!("10.42.0.{number}")], "zone": zone.to_string(), "conditions": {"ready": true}})
        });
        all.map(Endpoint::from_json).collect()
    }

    /// The hinted zones of the endpoints in order, or why there are none.
    fn spread_over(endpoints: &mut [Endpoint], before: &[Endpoint], shares: &[(&str, f64)]) -> String {
        let shares = shares.iter().map(|(zone, share)| ((*zone).to_owned(), *share)).collect();
        let slice = EndpointSlice::default().with(EndpointSlice::ENDPOINTS, before.to_vec());
        let mut all: Vec<&mut Endpoint> = endpoints.iter_mut().collect();
        match spread(&mut all, &[Arc::new(slice)], &shares) {
            Ok(()) => endpoints.iter().map(|endpoint| hinted(endpoint).unwrap_or("-")).collect(),
            Err(why) => why.to_string(),
        }
    }

    #[test]
    fn zone_shares_are_proportional_to_allocatable_cpu() {
        let nodes =
            [node("a", "2", "x"), node("a", "1", "x"), node("b", "1", "x"), node("", "8", EXCLUDED[0])];
        assert_eq!(shares(&nodes), Shares::from([("a".to_owned(), 0.75), ("b".to_owned(), 0.25)]));
        assert_eq!(shares(&nodes[..2]), Shares::new(), "one zone");
        assert_eq!(shares(&[node("a", "1", "x"), node("", "1", "x"), node("b", "1", "x")]), Shares::new());
        assert_eq!(shares(&[node("a", "1", "x"), node("b", "0", "x")]), Shares::new());
    }

    #[test]
    fn hints_prefer_the_own_zone_and_fill_underserved_zones() {
        let halves = [("a", 0.5), ("b", 0.5)];
        for (zones, shares, wanted) in [
            ("aabb", &halves[..], "aabb"),
            ("aaaa", &halves, "bbaa"),
            ("aaab", &halves, "baab"),
            ("aaaabbb", &halves, "aaaabbb"),
            ("aabbcc", &[("a", 0.5), ("b", 0.5)], "aabbcc"),
            ("aaaabc", &[("a", 0.34), ("b", 0.33), ("c", 0.33)], "bcaabc"),
            ("a", &halves, "Insufficient number of endpoints (1 endpoints, 2 zones)"),
            (
                "ab",
                &[("a", 0.7), ("b", 0.3)],
                "Unable to allocate minimum required endpoints to each zone without exceeding overload threshold (2 endpoints, 2 zones)",
            ),
            (
                "ab",
                &[],
                "Insufficient Node information: allocatable CPU or zone not specified on one or more nodes",
            ),
        ] {
            assert_eq!(spread_over(&mut endpoints(zones), &[], shares), wanted, "{zones} {shares:?}");
        }
        let mut some = endpoints("aabb");
        some[1].remove(Endpoint::ZONE);
        assert_eq!(
            spread_over(&mut some, &[], &halves),
            "One or more endpoints do not have a zone specified"
        );
        assert!(some.iter().all(|endpoint| !endpoint.hints().is_set()));
    }

    #[test]
    fn balanced_hints_are_stable_and_surplus_ones_return_to_their_zone() {
        let halves = [("a", 0.5), ("b", 0.5)];
        let mut before = endpoints("aaaa");
        assert_eq!(spread_over(&mut before, &[], &halves), "bbaa");
        // With an endpoint in the empty zone, one of the two that were lent to it is not needed there.
        let mut after = endpoints("aaaabb");
        assert_eq!(spread_over(&mut after, &before, &halves), "abaabb");
        assert_eq!(spread_over(&mut endpoints("aaaabb"), &after, &halves), "abaabb");
        // A small change of the shares moves nothing.
        assert_eq!(spread_over(&mut endpoints("aaaabb"), &after, &[("a", 0.45), ("b", 0.55)]), "abaabb");
    }
}
