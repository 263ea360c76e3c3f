//! Metrics of the node lifecycle controller. A zone's series are removed with its last node.

use isopod_controller_manager_core::node_lifecycle::health::ZoneCounts;

use super::gauge_value;

isopod_metrics::metrics! {
    target = ControllerManager;
    EVICTIONS: IntCounterVec = Stable(
        "node_collector_evictions_total",
        "Unhealthy nodes that were tainted to evict their pods.",
        ["zone"],
    );
    SIZE: IntGaugeVec = Alpha("node_collector_zone_size", "Nodes in a zone.", ["zone"]);
    UNHEALTHY: IntGaugeVec =
        Alpha("node_collector_unhealthy_nodes_in_zone", "Nodes in a zone that are not ready.", ["zone"]);
    HEALTH: GaugeVec =
        Alpha("node_collector_zone_health", "The percentage of a zone's nodes that are ready.", ["zone"]);
}

/// The zones that have series.
#[derive(Default)]
pub(crate) struct ZoneGauges(ZoneCounts);

impl ZoneGauges {
    pub(crate) fn set(&mut self, zones: &ZoneCounts) {
        if self.0 == *zones {
            return;
        }
        for zone in self.0.keys().filter(|zone| !zones.contains_key(*zone)) {
            let _ = EVICTIONS.remove_label_values(&[zone]);
            let _ = SIZE.remove_label_values(&[zone]);
            let _ = UNHEALTHY.remove_label_values(&[zone]);
            let _ = HEALTH.remove_label_values(&[zone]);
        }
        for (zone, &(ready, unready)) in zones {
            // Starting at zero lets `increase()` see the first eviction.
            EVICTIONS.with_label_values(&[zone]).inc_by(0);
            SIZE.with_label_values(&[zone]).set(gauge_value(ready + unready));
            UNHEALTHY.with_label_values(&[zone]).set(gauge_value(unready));
            let health = if unready == 0 { 1.0 } else { ready as f64 / (ready + unready) as f64 };
            HEALTH.with_label_values(&[zone]).set(100.0 * health);
        }
        self.0.clone_from(zones);
    }
}

impl Drop for ZoneGauges {
    fn drop(&mut self) {
        self.set(&ZoneCounts::new());
    }
}
