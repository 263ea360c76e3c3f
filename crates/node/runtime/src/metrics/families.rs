//! The metric families: those of cAdvisor that cri-tools expects of a runtime, with the same labels.

use isopod_cri::v1::MetricType::{Counter, Gauge};
use isopod_cri::v1::{MetricDescriptor, MetricType};

/// The prefix of all names. The rest of this module omits it.
pub(super) const PREFIX: &str = "container_";
/// The labels of all metrics. Pod-level metrics have an empty container and image.
pub(super) const LABELS: [&str; 6] = ["container", "id", "image", "name", "namespace", "pod"];

/// Names and help texts.
const FAMILIES: &[(&str, &str)] = &[
    ("blkio_device_usage_total", "Bytes transferred to or from a block device"),
    ("cpu_cfs_periods_total", "CPU quota periods in which the container ran"),
    ("cpu_cfs_throttled_periods_total", "CPU quota periods in which the container was throttled"),
    ("cpu_cfs_throttled_seconds_total", "Seconds for which the container was throttled"),
    ("cpu_system_seconds_total", "Seconds of CPU time used in the kernel"),
    ("cpu_usage_seconds_total", "Seconds of CPU time used"),
    ("cpu_user_seconds_total", "Seconds of CPU time used in user mode"),
    ("file_descriptors", "Open file descriptors"),
    ("fs_inodes_free", "Free inodes of the filesystem that holds the writable layer"),
    ("fs_inodes_total", "Inodes of the filesystem that holds the writable layer"),
    ("fs_inodes_used", "Inodes used by the writable layer"),
    ("fs_limit_bytes", "Size of the filesystem that holds the writable layer"),
    ("fs_reads_bytes_total", "Bytes read from a block device"),
    ("fs_reads_total", "Reads from a block device"),
    ("fs_usage_bytes", "Bytes used by the writable layer"),
    ("fs_writes_bytes_total", "Bytes written to a block device"),
    ("fs_writes_total", "Writes to a block device"),
    ("last_seen", "Unix time at which the container was last seen running"),
    ("memory_cache", "Page cache in bytes"),
    ("memory_failcnt", "Times that memory usage reached the limit"),
    ("memory_failures_total", "Page faults"),
    ("memory_kernel_usage", "Kernel memory in bytes"),
    ("memory_mapped_file", "Mapped files in bytes"),
    ("memory_max_usage_bytes", "Peak memory usage in bytes"),
    ("memory_rss", "Anonymous memory (RSS) in bytes"),
    ("memory_swap", "Swap usage in bytes"),
    ("memory_usage_bytes", "Memory usage in bytes, including page cache"),
    ("memory_working_set_bytes", "Working set in bytes"),
    ("network_receive_bytes_total", "Bytes received"),
    ("network_receive_errors_total", "Receive errors"),
    ("network_receive_packets_dropped_total", "Received packets that were dropped"),
    ("network_receive_packets_total", "Packets received"),
    ("network_transmit_bytes_total", "Bytes sent"),
    ("network_transmit_errors_total", "Transmit errors"),
    ("network_transmit_packets_dropped_total", "Outgoing packets that were dropped"),
    ("network_transmit_packets_total", "Packets sent"),
    ("oom_events_total", "Processes killed for lack of memory"),
    ("processes", "Processes"),
    ("sockets", "Open sockets"),
    ("spec_cpu_period", "CPU quota period in microseconds"),
    ("spec_cpu_quota", "CPU quota in microseconds per period"),
    ("spec_cpu_shares", "CPU shares"),
    ("spec_memory_limit_bytes", "Memory limit; 0 if there is none"),
    ("spec_memory_swap_limit_bytes", "Limit of memory and swap together; 0 if there is none"),
    ("start_time_seconds", "Unix time at which the container started"),
    ("threads", "Threads"),
    ("threads_max", "Limit of threads; 0 if there is none"),
];

/// The type of a family. Two of cAdvisor's names do not follow the Prometheus convention.
pub(super) fn kind(name: &str) -> MetricType {
    match name {
        "memory_failcnt" => Counter,
        "fs_inodes_total" => Gauge,
        _ if name.ends_with("_total") => Counter,
        _ => Gauge,
    }
}

/// The labels that a family has after [`LABELS`].
fn own_labels(name: &str) -> &'static [&'static str] {
    match name {
        "blkio_device_usage_total" => &["device", "major", "minor", "operation"],
        "memory_failures_total" => &["failure_type", "scope"],
        _ if name.starts_with("fs_") => &["device"],
        _ if name.starts_with("network_") => &["interface"],
        _ => &[],
    }
}

/// The descriptors of all metrics.
pub(crate) fn descriptors() -> Vec<MetricDescriptor> {
    let descriptor = |(name, help): &(&str, &str)| MetricDescriptor {
        name: format!("{PREFIX}{name}"),
        help: (*help).to_owned(),
        label_keys: LABELS.iter().chain(own_labels(name)).map(|key| (*key).to_owned()).collect(),
    };
    FAMILIES.iter().map(descriptor).collect()
}
