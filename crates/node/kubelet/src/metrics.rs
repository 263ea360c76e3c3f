//! The kubelet's own metrics, under upstream's names.

use std::sync::LazyLock;
use std::time::Duration;

use k8s_openapi::api::core::v1::{ContainerStateTerminated, ContainerStatus, PodStatus};
use prometheus::{
    Gauge, Histogram, HistogramVec, IntCounter, IntCounterVec, IntGauge, histogram_opts, register_gauge,
    register_histogram, register_histogram_vec, register_int_counter, register_int_counter_vec,
    register_int_gauge,
};

const ONCE: &str = "registered once, by this static";

/// Pods that were preempted at admission, by the first resource that was short.
pub(crate) static PREEMPTIONS: LazyLock<IntCounterVec> = LazyLock::new(|| {
    register_int_counter_vec!("kubelet_preemptions", "Pods preempted, by resource", &["preemption_signal"])
        .expect(ONCE)
});

static TERMINATED: LazyLock<IntCounterVec> = LazyLock::new(|| {
    let labels = ["container_type", "exit_code", "reason"];
    register_int_counter_vec!(
        "kubelet_terminated_containers_total",
        "Containers that have terminated",
        &labels
    )
    .expect(ONCE)
});

/// Time from first sight of a pod to its first status with a running container.
pub(crate) static POD_START: LazyLock<Histogram> = LazyLock::new(|| {
    let buckets = vec![0.05, 0.1, 0.2, 0.3, 0.5, 1.0, 2.0, 5.0, 10.0, 30.0, 60.0, 120.0, 300.0, 600.0];
    let opts = histogram_opts!(
        "kubelet_pod_start_duration_seconds",
        "Seconds from first sight of a pod to its containers running",
        buckets
    );
    register_histogram!(opts).expect(ONCE)
});

/// Pods with a running sandbox.
pub(crate) static RUNNING_PODS: LazyLock<IntGauge> = LazyLock::new(|| {
    register_int_gauge!("kubelet_running_pods", "Pods that have a running sandbox").expect(ONCE)
});

/// Start of the last graceful node shutdown, in Unix seconds.
pub(crate) static SHUTDOWN_START: LazyLock<Gauge> = LazyLock::new(|| {
    register_gauge!(
        "kubelet_graceful_shutdown_start_time_seconds",
        "Last graceful shutdown start time since unix epoch in seconds"
    )
    .expect(ONCE)
});
/// End of the last graceful node shutdown; zero while it is in progress.
pub(crate) static SHUTDOWN_END: LazyLock<Gauge> = LazyLock::new(|| {
    register_gauge!(
        "kubelet_graceful_shutdown_end_time_seconds",
        "Last graceful shutdown end time since unix epoch in seconds"
    )
    .expect(ONCE)
});

/// Evictions by signal.
pub(crate) static EVICTIONS: LazyLock<IntCounterVec> = LazyLock::new(|| {
    register_int_counter_vec!("kubelet_evictions", "Pods evicted, by signal", &["eviction_signal"])
        .expect(ONCE)
});

static USER_NAMESPACED: LazyLock<IntCounter> = LazyLock::new(|| {
    register_int_counter!(
        "kubelet_started_user_namespaced_pods_total",
        "Sandboxes of pods with hostUsers: false that were to be started"
    )
    .expect(ONCE)
});
static USER_NAMESPACED_ERRORS: LazyLock<IntCounter> = LazyLock::new(|| {
    register_int_counter!(
        "kubelet_started_user_namespaced_pods_errors_total",
        "Those of them that could not be started"
    )
    .expect(ONCE)
});

/// Counts the start of a pod with a user namespace.
pub(crate) fn user_namespaced_pod(started: bool) {
    USER_NAMESPACED.inc();
    if !started {
        USER_NAMESPACED_ERRORS.inc();
    }
}

/// Counts a pod with a user namespace whose sandbox started, but one of whose containers did not.
pub(crate) fn user_namespaced_pod_failed() {
    USER_NAMESPACED_ERRORS.inc();
}

/// Counts the containers that have terminated between two statuses of a pod.
pub(crate) fn terminated_containers(old: &PodStatus, new: &PodStatus) {
    for (kind, old, new) in [
        ("init_container", &old.init_container_statuses, &new.init_container_statuses),
        ("container", &old.container_statuses, &new.container_statuses),
        ("ephemeral_container", &old.ephemeral_container_statuses, &new.ephemeral_container_statuses),
    ] {
        for now in new.iter().flatten() {
            let before = old.iter().flatten().find(|s| s.name == now.name);
            // An instance that is restarted after a back-off goes straight to the last state.
            for ended in terminations(now) {
                let same = |known: &ContainerStateTerminated| known.container_id == ended.container_id;
                if !before.into_iter().flat_map(terminations).any(same) {
                    let (code, reason) =
                        (ended.exit_code.to_string(), ended.reason.as_deref().unwrap_or_default());
                    TERMINATED.with_label_values(&[kind, code.as_str(), reason]).inc();
                }
            }
        }
    }
}

fn terminations(status: &ContainerStatus) -> impl Iterator<Item = &ContainerStateTerminated> {
    [&status.state, &status.last_state].into_iter().filter_map(|state| state.as_ref()?.terminated.as_ref())
}

static CSI_CALLS: LazyLock<HistogramVec> = LazyLock::new(|| {
    let buckets = vec![0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 15.0, 25.0, 50.0, 120.0, 300.0, 600.0];
    let labels = ["driver_name", "method_name", "grpc_status_code"];
    let opts = histogram_opts!("csi_operations_seconds", "Seconds that calls of CSI drivers took", buckets);
    register_histogram_vec!(opts, &labels).expect(ONCE)
});

/// Records a CSI call.
pub(crate) fn csi_call(driver: &str, method: &str, code: isopod_plugin_api::Code, took: Duration) {
    let code = if code == isopod_plugin_api::Code::Ok { "OK".to_owned() } else { format!("{code:?}") };
    CSI_CALLS.with_label_values(&[driver, method, &code]).observe(took.as_secs_f64());
}

static PLUGIN_TIMES: LazyLock<HistogramVec> = LazyLock::new(|| {
    let text = "Duration of execution in seconds for credential provider plugin";
    let opts = histogram_opts!("kubelet_credential_provider_plugin_duration", text);
    register_histogram_vec!(opts, &["plugin_name"]).expect(ONCE)
});
static PLUGIN_ERRORS: LazyLock<IntCounterVec> = LazyLock::new(|| {
    let text = "Number of errors from credential provider plugin";
    register_int_counter_vec!("kubelet_credential_provider_plugin_errors_total", text, &["plugin_name"])
        .expect(ONCE)
});

/// Records a run of a credential provider.
pub(crate) fn credential_provider(name: &str, took: Duration, answered: bool) {
    PLUGIN_TIMES.with_label_values(&[name]).observe(took.as_secs_f64());
    if !answered {
        PLUGIN_ERRORS.with_label_values(&[name]).inc();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_termination_counts_once() {
        let status = |field: &str| {
            let mut container = isopod_api::json!({"name": "c", "image": "", "imageID": "", "ready": false, "restartCount": 0});
            container[field] =
                isopod_api::json!({"terminated": {"containerID": "1", "exitCode": 139, "reason": "Error"}});
            isopod_api::object::typed::<PodStatus>(&isopod_api::json!({"containerStatuses": [container]}))
                .unwrap()
        };
        terminated_containers(&PodStatus::default(), &status("state"));
        terminated_containers(&status("state"), &status("lastState"));
        assert_eq!(TERMINATED.with_label_values(&["container", "139", "Error"]).get(), 1);
    }
}
