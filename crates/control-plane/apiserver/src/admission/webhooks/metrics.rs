//! Admission webhook metrics, with upstream's names. The webhook names in labels come from webhook configurations.

use std::sync::LazyLock;
use std::time::Duration;

use prometheus::{HistogramVec, IntCounterVec, histogram_opts, opts};

use crate::layers::{AdmissionPhase, Operation};
use crate::metrics::register;

static DURATION: LazyLock<HistogramVec> = LazyLock::new(|| {
    let opts = histogram_opts!(
        "apiserver_admission_webhook_admission_duration_seconds",
        "Time that a webhook took, by name, operation, type and whether the request was rejected.",
        vec![0.005, 0.025, 0.1, 0.5, 1.0, 2.5, 10.0, 25.0]
    );
    register(HistogramVec::new(opts, &["name", "type", "operation", "rejected"]))
});

static REJECTED: LazyLock<IntCounterVec> = LazyLock::new(|| {
    let opts = opts!(
        "apiserver_admission_webhook_rejection_count",
        "Requests that a webhook has rejected, or that failed since it could not be called."
    );
    register(IntCounterVec::new(opts, &["name", "type", "operation", "error_type", "rejection_code"]))
});

static FAILED_OPEN: LazyLock<IntCounterVec> = LazyLock::new(|| {
    let opts = opts!(
        "apiserver_admission_webhook_fail_open_count",
        "Requests that went on although a webhook could not be called."
    );
    register(IntCounterVec::new(opts, &["name", "type"]))
});

/// How a call ended.
#[derive(Debug)]
pub(super) enum CallOutcome {
    /// The request was allowed.
    Allowed,
    /// It was rejected with this code.
    Denied(u16),
    /// The call failed, and so does the request.
    Failed,
    /// The call failed open.
    Ignored,
}

pub(super) fn observe(
    name: &str,
    phase: AdmissionPhase,
    operation: Operation,
    end: &CallOutcome,
    took: Duration,
) {
    let kind = match phase {
        AdmissionPhase::Mutating => "admit",
        AdmissionPhase::Validating => "validating",
    };
    let (operation, rejected) =
        (operation.name(), matches!(end, CallOutcome::Denied(_) | CallOutcome::Failed));
    let labels = [name, kind, operation, if rejected { "true" } else { "false" }];
    DURATION.with_label_values(&labels).observe(took.as_secs_f64());
    match end {
        CallOutcome::Allowed => {}
        CallOutcome::Ignored => FAILED_OPEN.with_label_values(&[name, kind]).inc(),
        CallOutcome::Denied(code) => {
            REJECTED.with_label_values(&[name, kind, operation, "no_error", &code.to_string()]).inc();
        }
        CallOutcome::Failed => {
            REJECTED.with_label_values(&[name, kind, operation, "calling_webhook_error", "500"]).inc();
        }
    }
}
