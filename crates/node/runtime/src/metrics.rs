//! Pod and container metrics under cAdvisor's names, for kubelets and tools that read them through the CRI.
//!
//! CRI metric values are integers, so CPU time is reported in whole seconds.

use std::sync::Arc;

use isopod_cri::v1::MetricType::{Counter, Gauge};
use isopod_cri::v1::*;

use crate::error::Error;
use crate::runtime::{Inner, Sandbox};

/// The labels of all metrics. Pod-level metrics have an empty container and image.
const LABELS: [&str; 6] = ["container", "id", "image", "name", "namespace", "pod"];
/// The additional label of network metrics.
const INTERFACE: &str = "interface";

/// Names, help texts and types.
const METRICS: [(&str, &str, MetricType); 12] = [
    ("container_cpu_usage_seconds_total", "Seconds of CPU time used", Counter),
    ("container_memory_usage_bytes", "Memory usage in bytes, including page cache", Gauge),
    ("container_memory_working_set_bytes", "Working set in bytes", Gauge),
    ("container_memory_rss", "Anonymous memory (RSS) in bytes", Gauge),
    ("container_memory_swap", "Swap usage in bytes", Gauge),
    ("container_fs_usage_bytes", "Bytes used by the container's writable layer", Gauge),
    ("container_fs_inodes_used", "Inodes used by the container's writable layer", Gauge),
    ("container_processes", "Processes and threads", Gauge),
    ("container_network_receive_bytes_total", "Bytes received", Counter),
    ("container_network_receive_errors_total", "Receive errors", Counter),
    ("container_network_transmit_bytes_total", "Bytes sent", Counter),
    ("container_network_transmit_errors_total", "Transmit errors", Counter),
];

fn is_of_interface(name: &str) -> bool {
    name.starts_with("container_network_")
}

/// The descriptors of all metrics.
pub(crate) fn descriptors() -> Vec<MetricDescriptor> {
    let descriptor = |(name, help, _): &(&str, &str, MetricType)| MetricDescriptor {
        name: (*name).to_owned(),
        help: (*help).to_owned(),
        label_keys: {
            let interface = is_of_interface(name).then_some(INTERFACE);
            LABELS.into_iter().chain(interface).map(str::to_owned).collect()
        },
    };
    METRICS.iter().map(descriptor).collect()
}

/// Metrics that share a set of label values.
struct Series {
    labels: Vec<String>,
    found: Vec<Metric>,
}

impl Series {
    fn new(labels: [&str; LABELS.len()]) -> Self {
        Self { labels: labels.map(str::to_owned).into(), found: Vec::new() }
    }

    fn add(&mut self, name: &str, at: i64, value: Option<UInt64Value>) {
        let kind = METRICS.iter().find(|(known, ..)| *known == name).map_or(Gauge, |(.., kind)| *kind);
        self.found.extend(value.map(|value| Metric {
            name: name.to_owned(),
            timestamp: at,
            metric_type: kind as i32,
            label_values: self.labels.clone(),
            value: Some(value),
        }));
    }

    fn use_of(&mut self, cpu: Option<CpuUsage>, memory: Option<MemoryUsage>) {
        if let Some(cpu) = cpu {
            let seconds = cpu.usage_core_nano_seconds.map(|nanos| nanos.value / 1_000_000_000);
            let seconds = seconds.map(|value| UInt64Value { value });
            self.add("container_cpu_usage_seconds_total", cpu.timestamp, seconds);
        }
        if let Some(memory) = memory {
            let at = memory.timestamp;
            self.add("container_memory_usage_bytes", at, memory.usage_bytes);
            self.add("container_memory_working_set_bytes", at, memory.working_set_bytes);
            self.add("container_memory_rss", at, memory.rss_bytes);
        }
    }

    fn network(&mut self, usage: NetworkUsage) {
        for interface in usage.default_interface.into_iter().chain(usage.interfaces) {
            self.labels.push(interface.name);
            for (name, value) in [
                ("container_network_receive_bytes_total", interface.rx_bytes),
                ("container_network_receive_errors_total", interface.rx_errors),
                ("container_network_transmit_bytes_total", interface.tx_bytes),
                ("container_network_transmit_errors_total", interface.tx_errors),
            ] {
                self.add(name, usage.timestamp, value);
            }
            self.labels.pop();
        }
    }
}

impl Inner {
    /// The metrics of a sandbox and its running containers.
    pub(crate) async fn sandbox_metrics(&self, sandbox: &Arc<Sandbox>) -> Result<PodSandboxMetrics, Error> {
        let stats = self.sandbox_stats(sandbox).await?.linux.unwrap_or_default();
        let metadata = sandbox.config.metadata.clone().unwrap_or_default();
        let (namespace, pod) = (metadata.namespace.as_str(), metadata.name.as_str());
        let mut whole = Series::new(["", &sandbox.cgroup_parent(), "", &sandbox.id, namespace, pod]);
        whole.use_of(stats.cpu, stats.memory);
        if let Some(process) = stats.process {
            whole.add("container_processes", process.timestamp, process.process_count);
        }
        stats.network.into_iter().for_each(|network| whole.network(network));
        let mut container_metrics = Vec::new();
        for stats in stats.containers {
            let attributes = stats.attributes.unwrap_or_default();
            let Ok(container) = self.container(&attributes.id) else { continue };
            let image = container.config.read().image.clone().unwrap_or_default();
            let image =
                if image.user_specified_image.is_empty() { image.image } else { image.user_specified_image };
            let name = attributes.metadata.unwrap_or_default().name;
            let group = container.record.lock().cgroup.clone();
            let mut own = Series::new([&name, &group, &image, &attributes.id, namespace, pod]);
            own.use_of(stats.cpu, stats.memory);
            if let Some(swap) = stats.swap {
                own.add("container_memory_swap", swap.timestamp, swap.swap_usage_bytes);
            }
            if let Some(disk) = stats.writable_layer {
                own.add("container_fs_usage_bytes", disk.timestamp, disk.used_bytes);
                own.add("container_fs_inodes_used", disk.timestamp, disk.inodes_used);
            }
            container_metrics.push(ContainerMetrics { container_id: attributes.id, metrics: own.found });
        }
        Ok(PodSandboxMetrics { pod_sandbox_id: sandbox.id.clone(), metrics: whole.found, container_metrics })
    }
}
