//! The `/metrics/slis` endpoint: the results of health checks, in a registry of their own as in upstream.

use std::sync::LazyLock;

use prometheus::core::Collector;
use prometheus::{IntCounterVec, IntGauge, IntGaugeVec, Registry, opts};

static REGISTRY: LazyLock<Registry> = LazyLock::new(Registry::new);

static LAST: LazyLock<IntGaugeVec> = LazyLock::new(|| {
    let opts = opts!("kubernetes_healthcheck", "Result of the last run of a health check: 1 if it passed.");
    register(IntGaugeVec::new(opts, &["name", "type"]))
});

static TOTAL: LazyLock<IntCounterVec> = LazyLock::new(|| {
    let opts = opts!("kubernetes_healthchecks_total", "Runs of health checks, by result.");
    register(IntCounterVec::new(opts, &["name", "type", "status"]))
});

static STARTED: LazyLock<IntGauge> = LazyLock::new(|| {
    register(IntGauge::new("process_start_time_seconds", "Start time of the process, in Unix seconds."))
});

fn register<C: Collector + Clone + 'static>(made: prometheus::Result<C>) -> C {
    let metric = made.expect("the metric is described correctly");
    REGISTRY.register(Box::new(metric.clone())).expect("the metric is registered once");
    metric
}

/// Records the result of the check `name` of an endpoint such as `readyz`.
pub(crate) fn observe(name: &str, endpoint: &str, passed: bool) {
    LAST.with_label_values(&[name, endpoint]).set(i64::from(passed));
    TOTAL.with_label_values(&[name, endpoint, if passed { "success" } else { "error" }]).inc();
}

/// The metrics as text.
pub(crate) fn render(started: jiff::Timestamp) -> String {
    STARTED.set(started.as_second());
    prometheus::TextEncoder::new().encode_to_string(&REGISTRY.gather()).unwrap_or_default()
}
