//! Scheduler metrics, with upstream's names, labels and buckets.

use crate::Scheduler;
use crate::state::{Decision, State};
use isopod_metrics::{IntGauge, Sampler, Target, exponential};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

isopod_metrics::metrics! {
    target = Scheduler;
    ATTEMPTS: IntCounterVec = Stable(
        "scheduler_schedule_attempts_total",
        "Attempts to schedule pods, by result.",
        ["result", "profile"],
    );
    ATTEMPT: HistogramVec = Stable(
        "scheduler_scheduling_attempt_duration_seconds",
        "Time to select a node and bind the pod.",
        ["result", "profile"],
        exponential(0.001, 2.0, 15),
    );
    ALGORITHM: Histogram = Alpha(
        "scheduler_scheduling_algorithm_duration_seconds",
        "Time to select a node.",
        [],
        exponential(0.001, 2.0, 15),
    );
    SLI: HistogramVec = Beta(
        "scheduler_pod_scheduling_sli_duration_seconds",
        "Time from when a pod is queued without scheduling gates to its binding, over all attempts.",
        ["attempts"],
        exponential(0.01, 2.0, 20),
    );
    POD_ATTEMPTS: Histogram = Stable(
        "scheduler_pod_scheduling_attempts",
        "Attempts that a bound pod needed.",
        [],
        exponential(1.0, 2.0, 5),
    );
    PENDING: IntGaugeVec = Stable("scheduler_pending_pods", "Pods that wait for a node, by queue.", ["queue"]);
    INCOMING: IntCounterVec = Stable(
        "scheduler_queue_incoming_pods_total",
        "Pods that entered a queue, by the event that moved them.",
        ["queue", "event"],
    );
    UNSCHEDULABLE: IntGaugeVec = Beta(
        "scheduler_unschedulable_pods",
        "Unschedulable pods, counted for each plugin that rejected them.",
        ["plugin", "profile"],
    );
    CACHE: IntGaugeVec = Alpha("scheduler_cache_size", "Cached nodes, pods and assumed pods.", ["type"]);
    TASKS: IntGaugeVec = Beta("scheduler_goroutines", "Concurrent tasks, by operation.", ["operation"]);
    PREEMPTIONS: IntCounter = Stable(
        "scheduler_preemption_attempts_total",
        "Searches for preemption victims, whether or not they found any.",
    );
    VICTIMS: Histogram = Stable(
        "scheduler_preemption_victims",
        "Pods that one preemption evicts.",
        [],
        exponential(1.0, 2.0, 7),
    );
}

static BINDINGS: LazyLock<IntGauge> = LazyLock::new(|| TASKS.with_label_values(&["binding"]));

/// The values of the label `attempts`, from one attempt on.
const ATTEMPT_LABELS: [&str; 15] =
    ["1", "2", "3", "4", "5", "6", "7", "8", "9", "10", "11", "12", "13", "14", "15+"];

/// Counts as a running binding until it is dropped.
pub(crate) struct Binding(());

impl Binding {
    pub(crate) fn start() -> Self {
        BINDINGS.inc();
        Self(())
    }
}

impl Drop for Binding {
    fn drop(&mut self) {
        BINDINGS.dec();
    }
}

/// Samples a scheduler's queue and cache at each scrape. Dropping it removes their gauges, so that a former leader
/// does not report pods that are no longer its own.
pub(crate) struct StateGauges {
    _sampler: Sampler,
}

impl StateGauges {
    pub(crate) fn new(scheduler: &Arc<Scheduler>) -> Self {
        LazyLock::force(&BINDINGS);
        let scheduler = scheduler.clone();
        Self { _sampler: Target::Scheduler.on_scrape(move || sample(&mut scheduler.state.lock())) }
    }
}

impl Drop for StateGauges {
    fn drop(&mut self) {
        PENDING.reset();
        UNSCHEDULABLE.reset();
        CACHE.reset();
    }
}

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
                VICTIMS.observe(victims.len() as f64);
            }
            attempted("unschedulable", profile, took);
        }
        Decision::Failed { .. } => attempted("error", profile, took),
    }
}

/// Records a bound pod. `history` has its number of attempts and its latency, unless it was deleted meanwhile.
pub(crate) fn bound(profile: &str, took: Duration, history: Option<(u32, Duration)>) {
    attempted("scheduled", profile, took);
    if let Some((attempts, waited)) = history {
        POD_ATTEMPTS.observe(f64::from(attempts));
        let label = ATTEMPT_LABELS[(attempts as usize).clamp(1, ATTEMPT_LABELS.len()) - 1];
        SLI.with_label_values(&[label]).observe(waited.as_secs_f64());
    }
}

/// A binding failed.
pub(crate) fn failed(profile: &str, took: Duration) {
    attempted("error", profile, took);
}

fn sample(state: &mut State) {
    for ((queue, trigger), pods) in state.queue.take_arrivals() {
        INCOMING.with_label_values(&[queue.name(), trigger.to_string().as_str()]).inc_by(pods);
    }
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
