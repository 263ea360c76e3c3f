//! VolumeZone: a volume with zone or region labels can be mounted only by nodes in those zones or regions.
//!
//! CSI volumes use node affinity instead; the labels are for older volumes.

use crate::framework::{ClusterEvent, Demand, Plugin, Rejection};
use crate::{Cache, PodInfo};
use isopod_api::view::{Str, StringMap};

const ZONE: &str = "topology.kubernetes.io/zone";
const REGION: &str = "topology.kubernetes.io/region";
/// Topology labels of PVs, with the equivalent labels that nodes may have instead.
const LABELS: [(&str, &str); 4] = [
    ("failure-domain.beta.kubernetes.io/zone", ZONE),
    ("failure-domain.beta.kubernetes.io/region", REGION),
    (ZONE, ZONE),
    (REGION, REGION),
];

/// The plugin.
pub struct VolumeZone;

type TopologyLabel<'a> = (&'static str, &'static str, Vec<&'a str>);

/// The zones and regions of a volume. One label may list several zones; an invalid label is ignored.
fn topology_labels(labels: &StringMap<Str>) -> Vec<TopologyLabel<'_>> {
    let place = |(label, instead): (&'static str, &'static str)| {
        let zones: Vec<&str> = labels.get(label)?.split("__").map(str::trim).collect();
        (!zones.contains(&"")).then_some((label, instead, zones))
    };
    LABELS.into_iter().filter_map(place).collect()
}

impl Plugin for VolumeZone {
    fn name(&self) -> &'static str {
        "VolumeZone"
    }
    fn pre_filter<'a>(&'a self, pod: &'a PodInfo, cache: &'a Cache) -> Result<Demand<'a>, Rejection> {
        let volumes = cache.storage.claims_of(pod).filter_map(|(_, claim)| cache.storage.volume_of(claim));
        let places: Vec<TopologyLabel<'_>> =
            volumes.flat_map(|volume| topology_labels(volume.metadata().labels())).collect();
        if places.is_empty() {
            return Ok(Demand::nothing());
        }
        Ok(Demand::each(move |node| {
            // A node without topology labels is in a cluster without zones.
            let somewhere = LABELS.iter().any(|(label, _)| node.labels.contains_key(*label));
            let within = |(label, instead, zones): &TopologyLabel<'_>| {
                let zone = node.labels.get(*label).or_else(|| node.labels.get(*instead));
                zone.is_some_and(|zone| zones.contains(&zone.as_str()))
            };
            if !somewhere || places.iter().all(within) {
                return Ok(());
            }
            Err(Rejection::unresolvable(self.name(), "node(s) had no available volume zone"))
        }))
    }
    fn hint(&self, event: &ClusterEvent<'_>, _pod: &PodInfo) -> bool {
        matches!(
            event,
            ClusterEvent::StorageChanged | ClusterEvent::NodeAdded(_) | ClusterEvent::NodeChanged(_)
        )
    }
}
