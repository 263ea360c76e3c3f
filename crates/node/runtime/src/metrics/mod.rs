//! Pod and container metrics under cAdvisor's names, for kubelets and tools that read them through the CRI.
//!
//! CRI metric values are integers, so CPU time is reported in whole seconds.

mod cgroup_files;
mod families;

use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;

use isopod_cri::v1::{ContainerMetrics, LinuxContainerResources, Metric, PodSandboxMetrics, UInt64Value};
use isopod_host::mounts::device_name;
use nix::sys::stat::{major, minor};

use cgroup_files::CgroupFiles;
pub(crate) use families::descriptors;
use families::{LABELS, PREFIX};

use crate::client::blocking;
use crate::clock::now;
use crate::images::Usage;
use crate::runtime::{Container, Inner, Sandbox};
use crate::usage::interface_counters;
use isopod_shim::cgroup::Cgroups;
use isopod_shim::error::Error;

/// The kernel's defaults for a cgroup: the quota period in microseconds, and the shares.
const CPU_PERIOD: u64 = 100_000;
const CPU_SHARES: u64 = 1024;

/// The network families by their column in `/proc/net/dev`.
const NETWORK: [(&str, usize); 8] = [
    ("network_receive_bytes_total", 0),
    ("network_receive_packets_total", 1),
    ("network_receive_errors_total", 2),
    ("network_receive_packets_dropped_total", 3),
    ("network_transmit_bytes_total", 8),
    ("network_transmit_packets_total", 9),
    ("network_transmit_errors_total", 10),
    ("network_transmit_packets_dropped_total", 11),
];

/// The metrics of one pod or container.
struct Series {
    labels: Vec<String>,
    at: i64,
    found: Vec<Metric>,
}

impl Series {
    fn new(labels: [&str; LABELS.len()]) -> Self {
        Self { labels: labels.map(str::to_owned).into(), at: now(), found: Vec::new() }
    }

    fn add(&mut self, name: &str, own_labels: &[&str], value: u64) {
        let mut label_values = self.labels.clone();
        label_values.extend(own_labels.iter().map(|label| (*label).to_owned()));
        self.found.push(Metric {
            name: format!("{PREFIX}{name}"),
            timestamp: self.at,
            metric_type: families::kind(name) as i32,
            label_values,
            value: Some(UInt64Value { value }),
        });
    }

    fn times(&mut self, started_at: i64) {
        for (name, nanos) in [("start_time_seconds", started_at), ("last_seen", self.at)] {
            self.add(name, &[], nanos.unsigned_abs() / 1_000_000_000);
        }
    }

    /// Adds the usage of a cgroup, and returns its processes.
    fn cgroup(&mut self, cgroups: &Cgroups, group: &str) -> Vec<i32> {
        let Ok(stats) = cgroups.stats(group) else { return Vec::new() };
        self.add("memory_usage_bytes", &[], stats.memory_usage_bytes);
        self.add("memory_working_set_bytes", &[], stats.working_set_bytes);
        self.add("memory_rss", &[], stats.rss_bytes);
        self.add("memory_swap", &[], stats.swap_bytes);
        for scope in ["container", "hierarchy"] {
            self.add("memory_failures_total", &["pgfault", scope], stats.page_faults);
            self.add("memory_failures_total", &["pgmajfault", scope], stats.major_page_faults);
        }
        let read = |file: &str| {
            let dir = cgroups.dir(file.split('.').next().unwrap_or_default(), group);
            dir.and_then(|dir| std::fs::read_to_string(dir.join(file)).ok()).unwrap_or_default()
        };
        let files = CgroupFiles { v2: cgroups.is_v2(), read: &read };
        for (name, value) in files.values() {
            self.add(name, &[], value);
        }
        for io in files.block_io() {
            let (operation, bytes, requests) = match io.write {
                true => ("Write", "fs_writes_bytes_total", "fs_writes_total"),
                false => ("Read", "fs_reads_bytes_total", "fs_reads_total"),
            };
            let device = device_name(&io.device);
            let (major, minor) = io.device.split_once(':').unwrap_or_default();
            self.add("blkio_device_usage_total", &[&device, major, minor, operation], io.bytes);
            self.add(bytes, &[&device], io.bytes);
            self.add(requests, &[&device], io.requests);
        }
        let pids = cgroups.pids(group);
        self.add("processes", &[], pids.len() as u64);
        pids
    }

    fn open_files(&mut self, pids: &[i32]) {
        let (mut all, mut sockets) = (0, 0);
        for pid in pids {
            for entry in std::fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten().flatten() {
                let Ok(target) = std::fs::read_link(entry.path()) else { continue };
                all += 1;
                sockets += u64::from(target.as_os_str().as_encoded_bytes().starts_with(b"socket:"));
            }
        }
        self.add("file_descriptors", &[], all);
        self.add("sockets", &[], sockets);
    }

    fn limits(&mut self, resources: &LinuxContainerResources) {
        let set = |value: i64| (value > 0).then_some(value.unsigned_abs());
        self.add("spec_cpu_period", &[], set(resources.cpu_period).unwrap_or(CPU_PERIOD));
        self.add("spec_cpu_shares", &[], set(resources.cpu_shares).unwrap_or(CPU_SHARES));
        if let Some(quota) = set(resources.cpu_quota) {
            self.add("spec_cpu_quota", &[], quota);
        }
        self.add("spec_memory_limit_bytes", &[], set(resources.memory_limit_in_bytes).unwrap_or(0));
        self.add("spec_memory_swap_limit_bytes", &[], set(resources.memory_swap_limit_in_bytes).unwrap_or(0));
    }

    fn writable_layer(&mut self, dir: &Path, usage: Usage) {
        let (Ok(metadata), Ok(filesystem)) = (std::fs::metadata(dir), rustix::fs::statvfs(dir)) else {
            return;
        };
        let device = device_name(&format!("{}:{}", major(metadata.dev()), minor(metadata.dev())));
        self.add("fs_usage_bytes", &[&device], usage.bytes);
        self.add("fs_inodes_used", &[&device], usage.inodes);
        self.add("fs_limit_bytes", &[&device], filesystem.f_blocks.saturating_mul(filesystem.f_frsize));
        self.add("fs_inodes_total", &[&device], filesystem.f_files);
        self.add("fs_inodes_free", &[&device], filesystem.f_ffree);
    }

    /// Adds the interfaces of the network namespace that a process is in.
    fn network(&mut self, pid: i32) {
        let text = std::fs::read_to_string(format!("/proc/{pid}/net/dev")).unwrap_or_default();
        for (interface, counters) in text.lines().filter_map(interface_counters) {
            for (name, column) in NETWORK {
                self.add(name, &[interface], counters[column]);
            }
        }
    }
}

impl Inner {
    /// The metrics of a sandbox and its running containers.
    pub(crate) async fn sandbox_metrics(&self, sandbox: Arc<Sandbox>) -> Result<PodSandboxMetrics, Error> {
        let mut running = Vec::new();
        for container in self.containers_of(&sandbox.id) {
            if container.is_running() {
                let disk = self.disk(&container).await;
                running.push((container, disk));
            }
        }
        let cgroups = self.cgroups.clone();
        blocking(move || {
            let containers = running.iter().map(|(container, disk)| of_container(&cgroups, container, *disk));
            Ok(PodSandboxMetrics {
                pod_sandbox_id: sandbox.id.clone(),
                metrics: of_sandbox(&cgroups, &sandbox),
                container_metrics: containers.collect(),
            })
        })
        .await
    }
}

fn of_sandbox(cgroups: &Cgroups, sandbox: &Sandbox) -> Vec<Metric> {
    let pod = sandbox.config.metadata.clone().unwrap_or_default();
    let (record, group) = (sandbox.record.lock().clone(), sandbox.cgroup_parent());
    let mut series = Series::new(["", &group, "", &sandbox.id, &pod.namespace, &pod.name]);
    series.times(record.created_at);
    series.cgroup(cgroups, &group);
    if record.netns.is_some() {
        series.network(record.shim_pid);
    }
    series.found
}

fn of_container(cgroups: &Cgroups, container: &Container, disk: Usage) -> ContainerMetrics {
    let pod = container.sandbox.config.metadata.clone().unwrap_or_default();
    let config = container.config.read().clone();
    let record = container.record.lock().clone();
    let name = config.metadata.unwrap_or_default().name;
    let image = config.image.unwrap_or_default();
    let image = if image.user_specified_image.is_empty() { image.image } else { image.user_specified_image };
    let mut series = Series::new([&name, &record.cgroup, &image, &container.id, &pod.namespace, &pod.name]);
    series.times(record.started_at);
    let pids = series.cgroup(cgroups, &record.cgroup);
    series.open_files(&pids);
    series.limits(&config.linux.and_then(|linux| linux.resources).unwrap_or_default());
    series.writable_layer(&container.dir, disk);
    ContainerMetrics { container_id: container.id.clone(), metrics: series.found }
}
