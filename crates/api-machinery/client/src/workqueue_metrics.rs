//! The `workqueue_*` metrics, named and bucketed as upstream's.

use isopod_metrics::{Gauge, Histogram, IntCounter, IntGauge, Target, exponential};

isopod_metrics::metrics! {
    shared;
    DEPTH: IntGaugeVec = Beta("workqueue_depth", "Keys that are ready.", ["name"]);
    ADDS: IntCounterVec = Beta("workqueue_adds_total", "Keys added.", ["name"]);
    RETRIES: IntCounterVec = Beta("workqueue_retries_total", "Keys added with a delay.", ["name"]);
    UNFINISHED: GaugeVec = Beta("workqueue_unfinished_work_seconds", "Age of all work in progress, summed.", ["name"]);
    LONGEST: GaugeVec =
        Beta("workqueue_longest_running_processor_seconds", "Age of the oldest work in progress.", ["name"]);
    QUEUE_DURATION: HistogramVec =
        Beta("workqueue_queue_duration_seconds", "Time that a key waits.", ["name"], exponential(10e-9, 10.0, 10));
    WORK_DURATION: HistogramVec =
        Beta("workqueue_work_duration_seconds", "Time to process a key.", ["name"], exponential(10e-9, 10.0, 10));
}

/// The metrics of one queue.
pub(crate) struct Metrics {
    pub(crate) depth: IntGauge,
    pub(crate) adds: IntCounter,
    pub(crate) retries: IntCounter,
    pub(crate) unfinished: Gauge,
    pub(crate) longest: Gauge,
    pub(crate) queue_duration: Histogram,
    pub(crate) work_duration: Histogram,
}

impl Metrics {
    pub(crate) fn new(target: Target, name: &str) -> Self {
        let name = &[name];
        Self {
            depth: DEPTH.of(target).with_label_values(name),
            adds: ADDS.of(target).with_label_values(name),
            retries: RETRIES.of(target).with_label_values(name),
            unfinished: UNFINISHED.of(target).with_label_values(name),
            longest: LONGEST.of(target).with_label_values(name),
            queue_duration: QUEUE_DURATION.of(target).with_label_values(name),
            work_duration: WORK_DURATION.of(target).with_label_values(name),
        }
    }
}
