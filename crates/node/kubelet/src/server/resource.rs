//! `/metrics/resource`: the CPU and memory usage of pods, which metrics-server scrapes every few seconds.
//!
//! cgroups are read directly, because the runtime would measure disks and networks too. The runtime is queried only if
//! it keeps container cgroups elsewhere. As in Prometheus' Go library, `name[]` selects metrics; the others are not
//! measured.

use std::sync::Arc;

use http::Response;
use isopod_cri::v1;

use super::metrics::{Family, text};
use super::{Body, stats};
use crate::cgroups::CgroupUsage;
use crate::kubelet::Kubelet;

/// Metric families in output order, with their help texts.
const FAMILIES: [(&str, &str, &str); 7] = [
    ("node_cpu_usage_seconds_total", "counter", "Cumulative cpu time consumed by the node in core-seconds"),
    ("node_memory_working_set_bytes", "gauge", "Current working set of the node in bytes"),
    (
        "container_cpu_usage_seconds_total",
        "counter",
        "Cumulative cpu time consumed by the container in core-seconds",
    ),
    ("container_memory_working_set_bytes", "gauge", "Current working set of the container in bytes"),
    ("container_start_time_seconds", "gauge", "Start time of the container since unix epoch in seconds"),
    ("pod_cpu_usage_seconds_total", "counter", "Cumulative cpu time consumed by the pod in core-seconds"),
    ("pod_memory_working_set_bytes", "gauge", "Current working set of the pod in bytes"),
];

const ERROR: &str = "resource_scrape_error";

/// Indexes in [`FAMILIES`] of the metrics that are read from cgroups.
const OF_CONTAINERS: std::ops::Range<usize> = 2..4;
const OF_PODS: std::ops::Range<usize> = 5..7;

/// The requested metric families; all if the list is empty.
struct MetricFilter<'a>(&'a [String]);

impl MetricFilter<'_> {
    fn has(&self, name: &str) -> bool {
        self.0.is_empty() || self.0.iter().any(|wanted| wanted == name)
    }

    fn has_any(&self, places: std::ops::Range<usize>) -> bool {
        FAMILIES[places].iter().any(|(name, ..)| self.has(name))
    }
}

/// A pod whose containers run.
struct PodUse {
    namespace: String,
    name: String,
    uid: String,
    /// Its cgroup.
    group: String,
    used: Option<CgroupUsage>,
    containers: Vec<ContainerUse>,
}

struct ContainerUse {
    name: String,
    id: String,
    started_ms: Option<i64>,
    used: Option<CgroupUsage>,
}

/// Pods with the containers that run in them, not measured yet.
fn running(kubelet: &Kubelet) -> Vec<PodUse> {
    let pods = kubelet.pods.list();
    let all = pods.iter().map(|shared| {
        let (pod, view) = (shared.pod(), shared.view());
        let containers = view.observed.containers.iter().filter(|container| container.running());
        let containers = containers.map(|container| ContainerUse {
            name: container.name.clone(),
            id: container.id.clone(),
            started_ms: container.started_at.map(|at| at.as_millisecond()),
            used: None,
        });
        PodUse {
            namespace: pod.metadata.namespace.clone().unwrap_or_default(),
            name: pod.metadata.name.clone().unwrap_or_default(),
            uid: shared.uid.clone(),
            group: kubelet.cgroups.name(&pod),
            used: None,
            containers: containers.collect(),
        }
    });
    all.filter(|pod| !pod.containers.is_empty()).collect()
}

/// Reads the cgroups. Returns false if a container's cgroup is not at the expected path.
fn measure(kubelet: &Kubelet, pods: &mut [PodUse], (of_pods, of_containers): (bool, bool)) -> bool {
    let mut all = true;
    let mut round = kubelet.gauges.round(&kubelet.cgroups);
    for pod in pods {
        pod.used = of_pods.then(|| round.used(&pod.group)).flatten();
        for container in pod.containers.iter_mut().filter(|_| of_containers) {
            let group = kubelet.cgroups.of_container(&pod.group, &kubelet.runtime_version.0, &container.id);
            container.used = round.used(&group);
            all &= container.used.is_some();
        }
    }
    all
}

/// Gets from the runtime the values that the cgroups did not provide.
async fn ask(kubelet: &Kubelet, pods: &mut [PodUse]) {
    let used = |cpu: Option<&v1::CpuUsage>, memory: Option<&v1::MemoryUsage>| {
        let (cpu, memory) = (cpu?.usage_core_nano_seconds?, memory?.working_set_bytes?);
        Some((cpu.value, memory.value))
    };
    let stats = stats::by_pod(kubelet).await;
    for pod in pods {
        let Some((sandbox, containers)) = stats.get(&pod.uid) else { continue };
        let linux = sandbox.as_ref().and_then(|sandbox| sandbox.linux.as_ref());
        pod.used = pod.used.or_else(|| linux.and_then(|l| used(l.cpu.as_ref(), l.memory.as_ref())));
        for container in pod.containers.iter_mut().filter(|container| container.used.is_none()) {
            let same = |c: &&v1::ContainerStats| c.attributes.as_ref().is_some_and(|a| a.id == container.id);
            let told = containers.iter().find(same);
            container.used = told.and_then(|c| used(c.cpu.as_ref(), c.memory.as_ref()));
        }
    }
}

#[allow(clippy::cast_precision_loss, reason = "metrics are floats by definition")]
pub(super) async fn serve(kubelet: &Arc<Kubelet>, names: &[String]) -> Response<Body> {
    let wanted = MetricFilter(names);
    let now = kubelet.now();
    let node = stats::node_use(now);
    let mut pods = running(kubelet);
    let reader = Arc::clone(kubelet);
    let what = (wanted.has_any(OF_PODS), wanted.has_any(OF_CONTAINERS));
    let measured = tokio::task::spawn_blocking(move || {
        let all = measure(&reader, &mut pods, what);
        (pods, all)
    });
    let measured = measured.await;
    let failed = measured.is_err();
    let (mut pods, all) = measured.unwrap_or_default();
    if !all {
        ask(kubelet, &mut pods).await;
    }
    let at = Some(now.as_millisecond());
    let mut families =
        FAMILIES.map(|(name, kind, help)| Family::new(name, kind, &format!("[STABLE] {help}")));
    let mut tell = |index: usize, labels: &[(&str, &str)], value: f64, at: Option<i64>| {
        families[index].sample(FAMILIES[index].0, labels, value, at);
    };
    tell(0, &[], node.cpu_nanos as f64 / 1e9, at);
    tell(1, &[], node.working_set as f64, at);
    for pod in &pods {
        let of_pod = [("namespace", pod.namespace.as_str()), ("pod", pod.name.as_str())];
        for container in &pod.containers {
            let labels = [("container", container.name.as_str()), of_pod[0], of_pod[1]];
            if let Some((nanos, working_set)) = container.used {
                tell(2, &labels, nanos as f64 / 1e9, at);
                tell(3, &labels, working_set as f64, at);
            }
            if let Some(ms) = container.started_ms {
                tell(4, &labels, ms as f64 / 1e3, None);
            }
        }
        if let Some((nanos, working_set)) = pod.used {
            tell(5, &of_pod, nanos as f64 / 1e9, at);
            tell(6, &of_pod, working_set as f64, at);
        }
    }
    let mut error = Family::new(
        ERROR,
        "gauge",
        "[STABLE] 1 if there was an error while getting container metrics, 0 otherwise",
    );
    error.sample(ERROR, &[], f64::from(failed), None);
    let named = FAMILIES.iter().map(|(name, ..)| *name).zip(families).chain([(ERROR, error)]);
    text(named.filter(|(name, _)| wanted.has(name)).map(|(_, family)| family.0).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_is_asked_for_is_measured() {
        let measured = |names: &[&str]| {
            let names: Vec<String> = names.iter().map(ToString::to_string).collect();
            let wanted = MetricFilter(&names);
            (wanted.has_any(OF_CONTAINERS), wanted.has_any(OF_PODS))
        };
        assert_eq!(measured(&[]), (true, true));
        assert_eq!(
            measured(&["node_cpu_usage_seconds_total", "container_start_time_seconds"]),
            (false, false)
        );
        assert_eq!(measured(&["container_memory_working_set_bytes"]), (true, false));
        assert_eq!(measured(&["pod_cpu_usage_seconds_total"]), (false, true));
    }
}
