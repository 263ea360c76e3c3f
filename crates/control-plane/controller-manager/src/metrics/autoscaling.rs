//! Metrics of the HorizontalPodAutoscaler (HPA) controller.
//!
//! The label `error` is never upstream's `spec`, since the API server rejects the HPAs that would cause it.

use std::cmp::Ordering;
use std::time::Duration;

use isopod_metrics::exponential;

isopod_metrics::metrics! {
    target = ControllerManager;
    RECONCILIATIONS: IntCounterVec = Beta(
        "horizontal_pod_autoscaler_controller_reconciliations_total",
        "Reconciliations of HPAs, by how they changed the scale and by error.",
        ["action", "error"],
    );
    RECONCILIATION_SECONDS: HistogramVec = Beta(
        "horizontal_pod_autoscaler_controller_reconciliation_duration_seconds",
        "Time to reconcile an HPA.",
        ["action", "error"],
        exponential(0.001, 2.0, 15),
    );
    COMPUTATIONS: IntCounterVec = Beta(
        "horizontal_pod_autoscaler_controller_metric_computation_total",
        "Evaluations of an HPA's metrics, by the change that they propose and by error.",
        ["action", "error", "metric_type"],
    );
    COMPUTATION_SECONDS: HistogramVec = Beta(
        "horizontal_pod_autoscaler_controller_metric_computation_duration_seconds",
        "Time to query one metric of an HPA.",
        ["action", "error", "metric_type"],
        exponential(0.001, 2.0, 15),
    );
}

fn action(direction: Ordering) -> &'static str {
    match direction {
        Ordering::Greater => "scale_up",
        Ordering::Less => "scale_down",
        Ordering::Equal => "none",
    }
}

fn error(failed: bool) -> &'static str {
    if failed { "internal" } else { "none" }
}

/// Records a pass. `direction` compares the replicas after it with those before.
pub(crate) fn reconciled(direction: Ordering, failed: bool, took: Duration) {
    let labels = [action(direction), error(failed)];
    RECONCILIATIONS.with_label_values(&labels).inc();
    RECONCILIATION_SECONDS.with_label_values(&labels).observe(took.as_secs_f64());
}

/// Records the evaluation of one metric; `proposal` is `None` if it failed.
pub(crate) fn computed(metric_type: &str, proposal: Option<Ordering>, took: Duration) {
    let labels = [action(proposal.unwrap_or(Ordering::Equal)), error(proposal.is_none()), metric_type];
    COMPUTATIONS.with_label_values(&labels).inc();
    COMPUTATION_SECONDS.with_label_values(&labels).observe(took.as_secs_f64());
}
