//! The controllers' metrics, with upstream's names, labels and buckets. Work queue metrics are defined with the queues.
//!
//! The pure controllers return [`Observation`]s, which are counted here. Gauges belong to a value that clears them when
//! it is dropped, so that a former leader reports no state.

pub(crate) mod autoscaling;
pub(crate) mod backups;
pub(crate) mod endpoint_slices;
pub(crate) mod jobs;
pub(crate) mod nodes;

use std::time::Duration;

use isopod_controller_manager_core::plan::Observation;
use isopod_metrics::{IntGauge, exponential};

use crate::executor::SyncResult;
use crate::names::SELF;

isopod_metrics::metrics! {
    target = ControllerManager;
    SYNC_SECONDS: HistogramVec = Unrated(
        "isopod_controller_sync_duration_seconds",
        "Time from taking a key off the queue to the end of its plan, by controller and result.",
        ["controller", "result"],
        exponential(0.0001, 4.0, 9),
    );
    RUNNING: IntGaugeVec = Beta(
        "running_managed_controllers",
        "1 for each controller that runs in this process.",
        ["name", "manager"],
    );
    SELINUX_CONFLICTS: IntGaugeVec = Alpha(
        "selinux_warning_controller_selinux_volume_conflict",
        "1 for each pair of pods that use a volume with different SELinux labels or change policies.",
        ["property", "pod1_namespace", "pod1_name", "pod1_value", "pod2_namespace", "pod2_name", "pod2_value"],
    );
}

/// Makes the metrics without labels appear before their first use.
pub(crate) fn register_all() {
    register();
    autoscaling::register();
    endpoint_slices::register();
    jobs::register();
    nodes::register();
}

/// Reports a controller as running until it is dropped.
pub(crate) struct RunningController(IntGauge);

impl RunningController {
    pub(crate) fn start(name: &str) -> Self {
        let gauge = RUNNING.with_label_values(&[name, SELF]);
        gauge.inc();
        Self(gauge)
    }
}

impl Drop for RunningController {
    fn drop(&mut self) {
        self.0.dec();
    }
}

/// Records one pass of a controller, and what it observed.
pub(crate) fn observe(controller: &str, took: Duration, pass: &SyncResult) {
    let result = if pass.failure.is_some() { "error" } else { "success" };
    SYNC_SECONDS.with_label_values(&[controller, result]).observe(took.as_secs_f64());
    for observation in &pass.observations {
        match *observation {
            Observation::JobSync { indexed, action } => jobs::synced(indexed, action, result, took),
            Observation::JobPodsFinished { indexed, succeeded, failed } => {
                jobs::pods_finished(indexed, succeeded, failed);
            }
            Observation::JobFinished { indexed, succeeded, reason } => {
                jobs::finished(indexed, succeeded, reason)
            }
            Observation::PodFailureHandled(action) => {
                jobs::HANDLED_FAILURES.with_label_values(&[action]).inc()
            }
            Observation::CronJobStarted(delay) => jobs::CREATION_SKEW.observe(delay.as_secs_f64()),
            Observation::EndpointSlicesSynced(counts) => endpoint_slices::synced(counts),
            Observation::NodeEvicted(ref zone) => nodes::EVICTIONS.with_label_values(&[zone]).inc(),
        }
    }
}

fn gauge_value(count: usize) -> i64 {
    i64::try_from(count).unwrap_or(i64::MAX)
}
