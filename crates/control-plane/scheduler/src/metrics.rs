//! Scheduler metrics, with upstream's names, labels and buckets.

use crate::state::{Decision, State};
use prometheus::{
    Histogram, HistogramVec, IntCounter, IntCounterVec, IntGaugeVec, exponential_buckets, register_histogram,
    register_histogram_vec, register_int_counter, register_int_counter_vec, register_int_gauge_vec,
};
use std::sync::LazyLock;
use std::time::Duration;

pub(crate) const ONCE: &str = "registered once, by this static";

pub(crate) fn buckets(first: f64, factor: f64, count: usize) -> Vec<f64> {
    exponential_buckets(first, factor, count).expect("positive")
}

static ATTEMPTS: LazyLock<IntCounterVec> = LazyLock::new(|| {
    register_int_counter_vec!(
        "scheduler_schedule_attempts_total",
        "Attempts to schedule pods, by result",
        &["result", "profile"]
    )
    .expect(ONCE)
});
static ATTEMPT: LazyLock<HistogramVec> = LazyLock::new(|| {
    register_histogram_vec!(
        "scheduler_scheduling_attempt_duration_seconds",
        "Time of the decision and of the binding",
        &["result", "profile"],
        buckets(0.001, 2.0, 15)
    )
    .expect(ONCE)
});
static ALGORITHM: LazyLock<Histogram> = LazyLock::new(|| {
    register_histogram!(
        "scheduler_scheduling_algorithm_duration_seconds",
        "Time of the decision",
        buckets(0.001, 2.0, 15)
    )
    .expect(ONCE)
});
static SLI: LazyLock<HistogramVec> = LazyLock::new(|| {
    register_histogram_vec!(
        "scheduler_pod_scheduling_sli_duration_seconds",
        "Time from a pod's first appearance to its binding, over all attempts",
        &["attempts"],
        buckets(0.01, 2.0, 20)
    )
    .expect(ONCE)
});
static POD_ATTEMPTS: LazyLock<Histogram> = LazyLock::new(|| {
    register_histogram!(
        "scheduler_pod_scheduling_attempts",
        "Attempts until a pod had its node",
        buckets(1.0, 2.0, 5)
    )
    .expect(ONCE)
});
static PENDING: LazyLock<IntGaugeVec> = LazyLock::new(|| {
    register_int_gauge_vec!("scheduler_pending_pods", "Pods that await a node, by queue", &["queue"])
        .expect(ONCE)
});
static UNSCHEDULABLE: LazyLock<IntGaugeVec> = LazyLock::new(|| {
    register_int_gauge_vec!(
        "scheduler_unschedulable_pods",
        "Pods that found no node, by each plugin that refused them one",
        &["plugin", "profile"]
    )
    .expect(ONCE)
});
static CACHE: LazyLock<IntGaugeVec> = LazyLock::new(|| {
    register_int_gauge_vec!(
        "scheduler_cache_size",
        "Nodes, pods, and pods whose binding was not seen yet",
        &["type"]
    )
    .expect(ONCE)
});
static PREEMPTIONS: LazyLock<IntCounter> = LazyLock::new(|| {
    register_int_counter!("scheduler_preemption_attempts_total", "Times that others had to leave for a pod")
        .expect(ONCE)
});
static VICTIMS: LazyLock<Histogram> = LazyLock::new(|| {
    register_histogram!(
        "scheduler_preemption_victims",
        "Pods that had to leave a node for another",
        buckets(1.0, 2.0, 7)
    )
    .expect(ONCE)
});

fn attempted(result: &str, profile: &str, took: Duration) {
    ATTEMPTS.with_label_values(&[result, profile]).inc();
    ATTEMPT.with_label_values(&[result, profile]).observe(took.as_secs_f64());
}

/// Records a decision. Choosing a node counts as an attempt only once the pod is bound.
pub(crate) fn decided(decision: &Decision, profile: &str, took: Duration) {
    ALGORITHM.observe(took.as_secs_f64());
    match decision {
        Decision::Bind { .. } => {}
        Decision::Wait { victims, .. } => {
            if !victims.is_empty() {
                PREEMPTIONS.inc();
                VICTIMS.observe(victims.len() as f64);
            }
            attempted("unschedulable", profile, took);
        }
        Decision::Failed { .. } => attempted("error", profile, took),
    }
}

/// Records a bound pod, with its number of attempts and its latency.
pub(crate) fn bound(profile: &str, took: Duration, attempts: u32, waited: Duration) {
    attempted("scheduled", profile, took);
    POD_ATTEMPTS.observe(f64::from(attempts));
    let label = if attempts >= 15 { "15+".to_owned() } else { attempts.to_string() };
    SLI.with_label_values(&[&label]).observe(waited.as_secs_f64());
}

/// A binding failed.
pub(crate) fn failed(profile: &str, took: Duration) {
    attempted("error", profile, took);
}

/// Updates the gauges of queue and cache sizes.
pub(crate) fn sizes(state: &State) {
    let count = |n: usize| i64::try_from(n).unwrap_or(i64::MAX);
    let queue = &state.queue;
    let (active, backoff, gated) = (queue.active_len(), queue.backing_off_len(), queue.gated_len());
    PENDING.with_label_values(&["active"]).set(count(active));
    PENDING.with_label_values(&["backoff"]).set(count(backoff));
    PENDING.with_label_values(&["gated"]).set(count(gated));
    PENDING.with_label_values(&["unschedulable"]).set(count(queue.waiting_len()));
    for ((plugin, profile), pods) in queue.refusers() {
        UNSCHEDULABLE.with_label_values(&[*plugin, profile.as_str()]).set(count(*pods));
    }
    CACHE.with_label_values(&["nodes"]).set(count(state.cache.known()));
    CACHE.with_label_values(&["pods"]).set(count(state.cache.pods()));
    CACHE.with_label_values(&["assumed_pods"]).set(count(state.assumed()));
}
