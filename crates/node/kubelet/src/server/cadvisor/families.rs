//! cAdvisor's metric families, and how each follows from what was measured of a cgroup.

use std::collections::BTreeMap;

use isopod_kubelet_core::cgroup::QUOTA_PERIOD_US;
use isopod_kubelet_core::observed::Limits;
use isopod_metrics::{Exposition, Labels, Type};
use jiff::Timestamp;
use nix::unistd::{SysconfVar, sysconf};

use super::super::traffic::{Column, Interface};
use super::file_systems::{Counter, FileSystem};
use crate::cgroups::{BlockIo, Stat, Usage};
use crate::node::facts::Disk;
use crate::pods::scraped::{Processes, WritableLayer};

/// What one set of labels describes: the node, a pod, its network, or a container.
#[derive(Default)]
pub(super) struct Subject {
    pub(super) labels: Labels,
    pub(super) used: Usage,
    pub(super) started_at: Option<Timestamp>,
    pub(super) limits: Option<Limits>,
    pub(super) layer: Option<WritableLayer>,
    pub(super) processes: Option<Processes>,
    pub(super) interfaces: Vec<Interface>,
    /// Only the node has them.
    pub(super) file_systems: Vec<FileSystem>,
}

/// A family's name after `container_`, where its value comes from, and its help text.
type Family<Source> = (&'static str, Source, &'static str);

const OF_CGROUP: &[Family<Stat>] = &[
    ("cpu_system_seconds_total", Stat::CpuSystem, "CPU time in the kernel."),
    ("cpu_user_seconds_total", Stat::CpuUser, "CPU time in user mode."),
    ("memory_cache", Stat::Cache, "Page cache, in bytes."),
    ("memory_failcnt", Stat::LimitHits, "Times that memory usage reached the limit."),
    ("memory_kernel_usage", Stat::KernelMemory, "Memory that the kernel has allocated, in bytes."),
    ("memory_mapped_file", Stat::MappedFile, "Mapped files, in bytes."),
    ("memory_max_usage_bytes", Stat::MemoryPeak, "Peak memory usage."),
    ("memory_rss", Stat::Rss, "Anonymous memory, in bytes."),
    ("memory_swap", Stat::Swap, "Swap usage, in bytes."),
    ("memory_total_active_file_bytes", Stat::ActiveFile, "Page cache that was used recently."),
    ("memory_total_inactive_file_bytes", Stat::InactiveFile, "Page cache that was not used recently."),
    ("memory_usage_bytes", Stat::Memory, "Memory usage, including page cache."),
    ("memory_working_set_bytes", Stat::WorkingSet, "Memory usage without inactive page cache."),
    ("oom_events_total", Stat::OomKills, "Processes that were killed for lack of memory."),
    ("pressure_cpu_stalled_seconds_total", Stat::CpuStalled, "Time in which all tasks waited for CPU."),
    ("pressure_cpu_waiting_seconds_total", Stat::CpuWaiting, "Time in which a task waited for CPU."),
    ("pressure_io_stalled_seconds_total", Stat::IoStalled, "Time in which all tasks waited for I/O."),
    ("pressure_io_waiting_seconds_total", Stat::IoWaiting, "Time in which a task waited for I/O."),
    (
        "pressure_memory_stalled_seconds_total",
        Stat::MemoryStalled,
        "Time in which all tasks waited for memory.",
    ),
    ("pressure_memory_waiting_seconds_total", Stat::MemoryWaiting, "Time in which a task waited for memory."),
    ("spec_memory_reservation_limit_bytes", Stat::MemoryReservation, "Reserved memory; 0 if there is none."),
    ("spec_memory_swap_limit_bytes", Stat::SwapLimit, "Swap limit; 0 if there is none."),
    ("threads", Stat::Threads, "Threads."),
    ("threads_max", Stat::ThreadsMax, "Limit of threads; 0 if there is none."),
];

/// As in cAdvisor, only cgroups with a CPU quota have these.
const OF_QUOTA: &[Family<Stat>] = &[
    ("cpu_cfs_burst_periods_total", Stat::BurstPeriods, "CPU quota periods with a burst."),
    ("cpu_cfs_burst_seconds_total", Stat::Burst, "CPU time above the quota."),
    ("cpu_cfs_periods_total", Stat::Periods, "CPU quota periods in which the cgroup ran."),
    ("cpu_cfs_throttled_periods_total", Stat::ThrottledPeriods, "CPU quota periods with throttling."),
    ("cpu_cfs_throttled_seconds_total", Stat::Throttled, "Time for which the cgroup was throttled."),
];

/// Selects a value of a `T`.
type Field<T> = fn(&T) -> u64;
/// The same for one that may be unknown.
type OptionalField<T> = fn(&T) -> Option<u64>;

/// The value of a cgroup on a block device, and that of the whole device for the node.
const OF_BLOCK_IO: &[Family<(OptionalField<BlockIo>, Option<Counter>)>] = &[
    ("fs_reads_bytes_total", (|io| Some(io.read_bytes), None), "Bytes read from a block device."),
    ("fs_reads_total", (|io| Some(io.reads), Some(Counter::Reads)), "Reads from a block device."),
    ("fs_writes_bytes_total", (|io| Some(io.written_bytes), None), "Bytes written to a block device."),
    ("fs_writes_total", (|io| Some(io.writes), Some(Counter::Writes)), "Writes to a block device."),
    ("fs_io_cost_usage_seconds_total", (|io| io.costs[0], None), "Device time that was charged for I/O."),
    ("fs_io_cost_wait_seconds_total", (|io| io.costs[1], None), "Time waited for I/O budget."),
    ("fs_io_cost_indebt_seconds_total", (|io| io.costs[2], None), "Time in I/O debt."),
    ("fs_io_cost_indelay_seconds_total", (|io| io.costs[3], None), "Time delayed for I/O debt."),
];

const OF_DEVICE: &[Family<Counter>] = &[
    ("fs_io_current", Counter::InProgress, "I/O operations in progress."),
    ("fs_io_time_seconds_total", Counter::IoTime, "Time in which the device was busy."),
    ("fs_io_time_weighted_seconds_total", Counter::WeightedIoTime, "Busy time, weighted by queue length."),
    ("fs_read_seconds_total", Counter::ReadTime, "Time spent reading."),
    ("fs_reads_merged_total", Counter::ReadsMerged, "Reads that were merged."),
    ("fs_sector_reads_total", Counter::SectorsRead, "Sectors read."),
    ("fs_sector_writes_total", Counter::SectorsWritten, "Sectors written."),
    ("fs_write_seconds_total", Counter::WriteTime, "Time spent writing."),
    ("fs_writes_merged_total", Counter::WritesMerged, "Writes that were merged."),
];

/// The value of a container's writable layer, and that of a file system of the node.
const OF_SPACE: &[Family<(OptionalField<WritableLayer>, Field<Disk>)>] = &[
    ("fs_inodes_free", (|_| None, |disk| disk.inodes_free), "Free inodes."),
    ("fs_inodes_total", (|_| None, |disk| disk.inodes), "Inodes."),
    (
        "fs_limit_bytes",
        (|layer| Some(layer.capacity_bytes), |disk| disk.capacity),
        "Size of the file system.",
    ),
    (
        "fs_usage_bytes",
        (|layer| Some(layer.used_bytes), |disk| disk.used),
        "Size of the writable layer, or used space of the node's file system.",
    ),
];

const OF_PROCESSES: &[Family<OptionalField<Processes>>] = &[
    ("file_descriptors", |processes| processes.descriptors.map(|open| open.all), "Open file descriptors."),
    ("processes", |processes| Some(processes.count), "Processes."),
    ("sockets", |processes| processes.descriptors.map(|open| open.sockets), "Open sockets."),
];

const OF_INTERFACE: &[Family<Column>] = &[
    ("network_receive_bytes_total", Column::ReceivedBytes, "Bytes received."),
    ("network_receive_errors_total", Column::ReceiveErrors, "Receive errors."),
    ("network_receive_packets_dropped_total", Column::ReceiveDrops, "Received packets that were dropped."),
    ("network_receive_packets_total", Column::ReceivedPackets, "Packets received."),
    ("network_transmit_bytes_total", Column::SentBytes, "Bytes sent."),
    ("network_transmit_errors_total", Column::SendErrors, "Transmit errors."),
    ("network_transmit_packets_dropped_total", Column::SendDrops, "Outgoing packets that were dropped."),
    ("network_transmit_packets_total", Column::SentPackets, "Packets sent."),
];

/// A cgroup keeps the default period if the runtime sets none.
fn cpu_period(limits: &Limits) -> u64 {
    if limits.cpu_period_us == 0 { QUOTA_PERIOD_US.unsigned_abs() } else { limits.cpu_period_us }
}

/// The memory limit as the cgroup has it: the kernel rounds it down to whole pages.
fn memory_limit(limits: Limits) -> u64 {
    let page_bytes = sysconf(SysconfVar::PAGE_SIZE).ok().flatten().unwrap_or(4096).unsigned_abs();
    limits.memory_bytes - limits.memory_bytes % page_bytes
}

const OF_LIMITS: &[Family<Field<Limits>>] = &[
    ("spec_cpu_period", cpu_period, "CPU quota period, in microseconds."),
    ("spec_cpu_quota", |limits| limits.cpu_quota_us, "CPU time per period, in microseconds."),
    ("spec_cpu_shares", |limits| limits.cpu_shares, "CPU shares."),
];

/// Writes samples that were all taken at one time.
struct Writer<'a> {
    out: &'a mut Exposition,
    millis: i64,
    /// What divides a value to give the unit of the current family.
    divisor: f64,
}

impl Writer<'_> {
    /// Starts a family, whose name gives its type and unit.
    fn family(&mut self, name: &str, help: &str) {
        let is_counter = name.ends_with("_total") && name != "fs_inodes_total" || name == "memory_failcnt";
        self.out.family(
            &format!("container_{name}"),
            if is_counter { Type::Counter } else { Type::Gauge },
            help,
        );
        self.divisor = if name.ends_with("_seconds_total") { 1e9 } else { 1.0 };
    }

    fn sample(&mut self, subject: &Subject, own: &[(&str, &str)], value: Option<u64>) {
        if let Some(value) = value {
            self.out.sample_of(&subject.labels, own, value as f64 / self.divisor, self.millis);
        }
    }
}

/// Writes all `container_*` families. `device_name` turns `MAJOR:MINOR` into the `device` label.
pub(super) fn write(
    out: &mut Exposition,
    subjects: &[Subject],
    now: Timestamp,
    device_name: fn(&str) -> String,
) {
    let mut w = Writer { out, millis: now.as_millisecond(), divisor: 1.0 };
    write_cgroups(&mut w, subjects);
    write_devices(&mut w, subjects, device_name);
    write_processes(&mut w, subjects);
    write_specs(&mut w, subjects, now);
}

fn write_cgroups(w: &mut Writer<'_>, subjects: &[Subject]) {
    w.family("cpu_usage_seconds_total", "CPU time.");
    subjects.iter().for_each(|s| w.sample(s, &[("cpu", "total")], s.used.get(Stat::Cpu)));
    for (name, stat, help) in OF_CGROUP {
        w.family(name, help);
        subjects.iter().for_each(|s| w.sample(s, &[], s.used.get(*stat)));
    }
    let has_quota = |s: &&Subject| {
        s.limits.is_some_and(|limits| limits.cpu_quota_us > 0) || s.used.get(Stat::Periods) > Some(0)
    };
    for (name, stat, help) in OF_QUOTA {
        w.family(name, help);
        subjects.iter().filter(has_quota).for_each(|s| w.sample(s, &[], s.used.get(*stat)));
    }
    w.family("memory_failures_total", "Page faults.");
    for (kind, stat) in [("pgfault", Stat::PageFaults), ("pgmajfault", Stat::MajorPageFaults)] {
        // cAdvisor has the same value in both scopes.
        for scope in ["container", "hierarchy"] {
            let own = [("failure_type", kind), ("scope", scope)];
            subjects.iter().for_each(|s| w.sample(s, &own, s.used.get(stat)));
        }
    }
}

fn write_devices(w: &mut Writer<'_>, subjects: &[Subject], device_name: fn(&str) -> String) {
    let mut names = BTreeMap::new();
    for s in subjects {
        for device in s.used.block_io.iter().map(|io| &io.device).chain(s.layer.iter().map(|l| &l.device)) {
            names.entry(device).or_insert_with(|| device_name(device));
        }
    }
    let file_systems = || subjects.iter().flat_map(|s| s.file_systems.iter().map(move |fs| (s, fs)));
    for (name, (value, counter), help) in OF_BLOCK_IO {
        w.family(name, help);
        for s in subjects {
            for io in &s.used.block_io {
                w.sample(s, &[("device", &names[&io.device])], value(io));
            }
        }
        for (s, fs) in file_systems() {
            w.sample(s, &[("device", &fs.device)], counter.and_then(|counter| fs.get(counter)));
        }
    }
    for (name, counter, help) in OF_DEVICE {
        w.family(name, help);
        file_systems().for_each(|(s, fs)| w.sample(s, &[("device", &fs.device)], fs.get(*counter)));
    }
    w.family("blkio_device_usage_total", "Bytes read from or written to a block device.");
    for s in subjects {
        for io in &s.used.block_io {
            let (major, minor) = io.device.split_once(':').unwrap_or_default();
            for (operation, bytes) in [("Read", io.read_bytes), ("Write", io.written_bytes)] {
                let device = names[&io.device].as_str();
                let own = [("device", device), ("major", major), ("minor", minor), ("operation", operation)];
                w.sample(s, &own, Some(bytes));
            }
        }
    }
    for (name, (of_layer, of_disk), help) in OF_SPACE {
        w.family(name, help);
        for (s, layer) in subjects.iter().filter_map(|s| Some((s, s.layer.as_ref()?))) {
            w.sample(s, &[("device", &names[&layer.device])], of_layer(layer));
        }
        file_systems().for_each(|(s, fs)| w.sample(s, &[("device", &fs.device)], Some(of_disk(&fs.space))));
    }
    for (name, column, help) in OF_INTERFACE {
        w.family(name, help);
        for s in subjects {
            s.interfaces.iter().for_each(|i| w.sample(s, &[("interface", &i.name)], Some(i.get(*column))));
        }
    }
}

fn write_processes(w: &mut Writer<'_>, subjects: &[Subject]) {
    for (name, value, help) in OF_PROCESSES {
        w.family(name, help);
        subjects.iter().for_each(|s| w.sample(s, &[], s.processes.as_ref().and_then(value)));
    }
    w.family("ulimits_soft", "Soft limit of the container's first process; -1 if there is none.");
    for (s, limit) in subjects.iter().filter_map(|s| Some((s, s.processes?.open_files_max?))) {
        w.out.sample_of(&s.labels, &[("ulimit", "max_open_files")], limit as f64, w.millis);
    }
}

fn write_specs(w: &mut Writer<'_>, subjects: &[Subject], now: Timestamp) {
    for (name, value, help) in OF_LIMITS {
        w.family(name, help);
        subjects.iter().for_each(|s| w.sample(s, &[], s.limits.as_ref().map(value).filter(|set| *set > 0)));
    }
    w.family("spec_memory_limit_bytes", "Memory limit; 0 if there is none.");
    subjects.iter().for_each(|s| w.sample(s, &[], s.limits.map(memory_limit)));
    let seconds = |at: Timestamp| at.as_second().unsigned_abs();
    w.family("start_time_seconds", "Start time of the container, in Unix seconds.");
    subjects.iter().for_each(|s| w.sample(s, &[], s.started_at.map(seconds)));
    w.family("last_seen", "When the container was last seen running, in Unix seconds.");
    subjects.iter().for_each(|s| w.sample(s, &[], s.started_at.map(|_| seconds(now))));
}

#[cfg(test)]
mod tests {
    use super::super::super::traffic;
    use super::*;

    fn samples(subject: Subject) -> Vec<String> {
        let mut out = Exposition::default();
        let subject = Subject { labels: Labels::new(&[("id", "/c")]), ..subject };
        write(&mut out, &[subject], Timestamp::UNIX_EPOCH, |numbers| format!("/dev/{numbers}"));
        let text = out.finish();
        text.lines().filter_map(|line| Some(line.strip_prefix("container_")?.replace('"', ""))).collect()
    }

    #[test]
    fn only_measured_stats_are_exported_and_times_are_in_seconds() {
        let mut used = Usage::default();
        used.set(Stat::Cpu, Some(1_500_000_000));
        used.set(Stat::Cache, Some(4096));
        used.block_io.push(BlockIo {
            device: "8:0".into(),
            reads: 1,
            read_bytes: 2,
            writes: 3,
            written_bytes: 4,
            costs: [None; 4],
        });
        let expected = [
            "cpu_usage_seconds_total{id=/c,cpu=total} 1.5 0",
            "memory_cache{id=/c} 4096 0",
            "fs_reads_bytes_total{id=/c,device=/dev/8:0} 2 0",
            "fs_reads_total{id=/c,device=/dev/8:0} 1 0",
            "fs_writes_bytes_total{id=/c,device=/dev/8:0} 4 0",
            "fs_writes_total{id=/c,device=/dev/8:0} 3 0",
            "blkio_device_usage_total{id=/c,device=/dev/8:0,major=8,minor=0,operation=Read} 2 0",
            "blkio_device_usage_total{id=/c,device=/dev/8:0,major=8,minor=0,operation=Write} 4 0",
        ];
        assert_eq!(samples(Subject { used, ..Subject::default() }), expected);
    }

    #[test]
    fn each_local_file_system_of_the_node_is_exported_once_with_its_devices_counters() {
        let mounts = isopod_host::mounts::parse(
            b"1 0 8:1 / / rw - ext4 /dev/sda1 rw\n2 1 8:1 /a /b rw - ext4 /dev/sda1 rw\n\
              3 1 0:5 / /nfs rw - nfs4 server:/ rw\n4 1 8:16 / /k/pods/1/v rw - xfs /dev/sdb rw\n",
        );
        let diskstats = "8 0 sda 9 9 9 9 9 9 9 9 9 9 9\n 8 1 sda1 1 2 3 4000 5 6 7 8000 9 10500 11000 0 0\n";
        let space = |_: &std::path::Path| Disk {
            capacity: 100,
            available: 50,
            used: 40,
            inodes: 30,
            inodes_free: 20,
        };
        let file_systems = super::super::file_systems::of_mounts(&mounts, diskstats, space);
        let lines = samples(Subject { file_systems, ..Subject::default() }).join(", ");
        assert_eq!(
            lines.replace("{id=/c,device=/dev/sda1}", "").replace(" 0,", ","),
            "fs_reads_total 1, fs_writes_total 5, fs_io_current 9, fs_io_time_seconds_total 10.5, \
             fs_io_time_weighted_seconds_total 11, fs_read_seconds_total 4, fs_reads_merged_total 2, \
             fs_sector_reads_total 3, fs_sector_writes_total 7, fs_write_seconds_total 8, fs_writes_merged_total 6, \
             fs_inodes_free 20, fs_inodes_total 30, fs_limit_bytes 100, fs_usage_bytes 40 0"
        );
    }

    #[test]
    fn limits_are_exported_as_the_cgroup_has_them() {
        let limits = Some(Limits { memory_bytes: (1 << 16) + 1, ..Limits::default() });
        let expected = ["spec_cpu_period{id=/c} 100000 0", "spec_memory_limit_bytes{id=/c} 65536 0"];
        assert_eq!(samples(Subject { limits, ..Subject::default() }), expected);
    }

    #[test]
    fn throttling_needs_a_quota() {
        let has_periods = |cpu_quota_us| {
            let mut used = Usage::default();
            used.set(Stat::Periods, Some(0));
            let limits = Some(Limits { cpu_quota_us, ..Limits::default() });
            let lines = samples(Subject { used, limits, ..Subject::default() });
            lines.iter().any(|line| line.starts_with("cpu_cfs_periods_total"))
        };
        assert_eq!([0, 50_000].map(has_periods), [false, true]);
    }

    #[test]
    fn interface_counters_are_exported_as_network_metrics() {
        let interfaces = traffic::parse("  eth0: 1 2 3 4 0 0 0 0 5 6 7 8 0 0 0 0\n");
        let expected = [
            "network_receive_bytes_total{id=/c,interface=eth0} 1 0",
            "network_receive_errors_total{id=/c,interface=eth0} 3 0",
            "network_receive_packets_dropped_total{id=/c,interface=eth0} 4 0",
            "network_receive_packets_total{id=/c,interface=eth0} 2 0",
            "network_transmit_bytes_total{id=/c,interface=eth0} 5 0",
            "network_transmit_errors_total{id=/c,interface=eth0} 7 0",
            "network_transmit_packets_dropped_total{id=/c,interface=eth0} 8 0",
            "network_transmit_packets_total{id=/c,interface=eth0} 6 0",
        ];
        assert_eq!(samples(Subject { interfaces, ..Subject::default() }), expected);
    }
}
