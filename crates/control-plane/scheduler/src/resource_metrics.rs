//! The scheduler's `/metrics/resources`: the requests and limits of every pod that has not finished.
//!
//! The series are computed from the pod cache during a scrape. As upstream, they follow the spec, also during a resize,
//! and leave out amounts of zero. Only the leader has them, so that a sum over all schedulers counts each pod once.

use std::sync::{Arc, Weak};

use isopod_api::kind::ApiObject;
use isopod_api::view::core::Pod;
use isopod_client::Informer;
use isopod_metrics::{Exposition, Type};
use isopod_rules::pod::is_terminal;
use isopod_scheduler_core::resources::{Resources, pod_limits, pod_requests};
use parking_lot::Mutex;

/// A handle to the pods of a running scheduler. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct ResourceMetrics(Arc<Mutex<Weak<Informer<Pod>>>>);

impl ResourceMetrics {
    /// Reports these pods for as long as the result is kept.
    pub(crate) fn report(&self, pods: &Informer<Pod>) -> Arc<Informer<Pod>> {
        let pods = Arc::new(pods.clone());
        *self.0.lock() = Arc::downgrade(&pods);
        pods
    }

    /// The body of `/metrics/resources`, once the pod cache has synced. Empty while the scheduler does not lead.
    pub async fn render(&self) -> String {
        let Some(pods) = self.0.lock().upgrade().as_deref().cloned() else { return String::new() };
        pods.wait_synced().await;
        let mut page = Page::new();
        pods.store().scan(|pod| page.add(pod)).await;
        page.finish()
    }
}

/// The two families, which are written in one pass.
struct Page {
    limits: Exposition,
    requests: Exposition,
}

impl Page {
    fn new() -> Self {
        let (mut limits, mut requests) = <(Exposition, Exposition)>::default();
        let help = "[STABLE] A pod's limit of a resource, including init containers and overhead.";
        limits.family("kube_pod_resource_limit", Type::Gauge, help);
        let help = "[STABLE] A pod's request of a resource, including init containers and overhead.";
        requests.family("kube_pod_resource_request", Type::Gauge, help);
        Self { limits, requests }
    }

    fn add(&mut self, pod: &Pod) {
        if !is_terminal(pod) {
            write(&mut self.limits, pod, &pod_limits(pod.spec()));
            write(&mut self.requests, pod, &pod_requests(pod.spec(), None, false));
        }
    }

    fn finish(self) -> String {
        self.limits.finish() + &self.requests.finish()
    }
}

fn write(out: &mut Exposition, pod: &Pod, amounts: &Resources) {
    let spec = pod.spec();
    let priority = spec.priority().map(|priority| priority.to_string()).unwrap_or_default();
    let common = [
        ("cpu", amounts.milli_cpu as f64 / 1000.0),
        ("memory", amounts.memory as f64),
        ("ephemeral-storage", amounts.ephemeral_storage as f64),
    ];
    let others = amounts.scalar.iter().map(|(name, amount)| (name.as_str(), *amount as f64));
    for (resource, amount) in common.into_iter().chain(others).filter(|(_, amount)| *amount > 0.0) {
        let labels = [
            ("namespace", pod.namespace()),
            ("node", spec.node_name()),
            ("pod", pod.name()),
            ("priority", priority.as_str()),
            ("resource", resource),
            ("scheduler", spec.scheduler_name()),
            ("unit", unit(resource)),
        ];
        out.sample(&labels, amount);
    }
}

fn unit(resource: &str) -> &'static str {
    match resource {
        "cpu" => "cores",
        "memory" | "storage" | "ephemeral-storage" => "bytes",
        _ if resource.starts_with("hugepages-") => "bytes",
        _ if resource.starts_with("attachable-volumes-") => "integer",
        _ => "",
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use isopod_api::json;
    use isopod_api::view::View;

    #[test]
    fn pod_metrics_include_init_containers_pod_level_limits_and_overhead() {
        let pod = |name: &str, phase: &str| {
            let spec = json!({"nodeName": "n", "priority": 7, "schedulerName": "s",
                "overhead": {"cpu": "10m", "memory": "1Ki"},
                "resources": {"limits": {"hugepages-2Mi": "2Mi"}},
                "initContainers": [{"name": "i", "resources": {"limits": {"cpu": "2"}}}],
                "containers": [{"name": "c",
                    "resources": {"requests": {"cpu": "250m", "a.io/b": "3"}, "limits": {"cpu": "1"}}}]});
            let pod = json!({"metadata": {"name": name, "namespace": "d"}, "spec": spec, "status": {"phase": phase}});
            Pod::from_json(pod)
        };
        let mut page = Page::new();
        page.add(&pod("p", "Running"));
        page.add(&pod("done", "Succeeded"));
        let text = page.finish().replace(r#"namespace="d",node="n",pod="p",priority="7","#, "");
        assert_eq!(
            text.lines().filter(|line| !line.starts_with('#')).collect::<Vec<_>>(),
            [
                r#"kube_pod_resource_limit{resource="cpu",scheduler="s",unit="cores"} 2.01"#,
                r#"kube_pod_resource_limit{resource="hugepages-2Mi",scheduler="s",unit="bytes"} 2097152"#,
                r#"kube_pod_resource_request{resource="cpu",scheduler="s",unit="cores"} 0.26"#,
                r#"kube_pod_resource_request{resource="memory",scheduler="s",unit="bytes"} 1024"#,
                r#"kube_pod_resource_request{resource="a.io/b",scheduler="s",unit=""} 3"#,
            ]
        );
    }
}
