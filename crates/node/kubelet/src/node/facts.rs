//! Machine information and capacity, read from the kernel unless the machine is described.

use std::fs;
use std::path::Path;

use isopod_api::quantity::{self, Format};
use isopod_api::release::Release;
use isopod_api::release::changes::kubelet::DECIMAL_EPHEMERAL_STORAGE;
use isopod_api::view::core::{DaemonEndpoint, NodeDaemonEndpoints, NodeSwapStatus, NodeSystemInfo};
use isopod_api::view::{QuantityString, StringMap, View};
use isopod_kubelet_core::cpuset::CpuSet;
use isopod_kubelet_core::reserve;
use isopod_kubelet_core::resources::Amounts;

use super::outer_cgroup::OuterCgroup;
use crate::config::Config;

fn text(path: &str) -> String {
    fs::read_to_string(path).map(|s| s.trim().to_owned()).unwrap_or_default()
}

/// A value of /proc/meminfo, in bytes.
pub(crate) fn meminfo(key: &str) -> Option<u64> {
    meminfos([key])[0]
}

/// Values of one reading of /proc/meminfo, in bytes.
pub(crate) fn meminfos<const N: usize>(keys: [&str; N]) -> [Option<u64>; N] {
    let table = fs::read_to_string("/proc/meminfo").unwrap_or_default();
    keys.map(|key| {
        let line = table.lines().find(|l| l.split(':').next() == Some(key))?;
        let kib: u64 = line.split_whitespace().nth(1)?.parse().ok()?;
        Some(kib * 1024)
    })
}

/// The node's memory in bytes: the host's, or that of the node's container if it has a limit.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct NodeMemory {
    pub(crate) capacity: u64,
    /// What can still be allocated. A host that runs out leaves a container less than its limit. The kernel leaves out
    /// the pools of huge pages, which upstream subtracts under `HugepageAwareEviction`.
    pub(crate) available: u64,
    /// Memory in use, with page cache.
    pub(crate) usage: u64,
    pub(crate) working_set: u64,
    /// Anonymous memory.
    pub(crate) rss: u64,
}

/// `None` if /proc/meminfo cannot be read.
pub(crate) fn memory() -> Option<NodeMemory> {
    let [total, available, free, rss] = meminfos(["MemTotal", "MemAvailable", "MemFree", "AnonPages"]);
    let (total, available) = (total?, available?);
    Some(match OuterCgroup::of_node().memory(total) {
        Some(own) => NodeMemory {
            capacity: own.limit,
            available: own.limit.saturating_sub(own.working_set).min(available),
            usage: own.usage,
            working_set: own.working_set,
            rss: own.rss,
        },
        None => NodeMemory {
            capacity: total,
            available,
            usage: total.saturating_sub(free.unwrap_or(0)),
            working_set: total.saturating_sub(available),
            rss: rss.unwrap_or(0),
        },
    })
}

/// The memory capacity that a node here reports, in bytes.
#[must_use]
pub fn memory_capacity() -> Option<u64> {
    memory().map(|memory| memory.capacity)
}

/// Size, free bytes, inodes and free inodes of the file system that holds a path.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Disk {
    pub(crate) capacity: u64,
    pub(crate) available: u64,
    /// Blocks that are reserved for root are neither available nor used.
    pub(crate) used: u64,
    pub(crate) inodes: u64,
    pub(crate) inodes_free: u64,
}

/// Calls `statvfs` on the path or, if it does not exist yet, on its nearest existing ancestor.
pub(crate) fn disk(path: &Path) -> Disk {
    let existing = path.ancestors().find(|p| p.exists()).unwrap_or(Path::new("/"));
    match nix::sys::statvfs::statvfs(existing) {
        Ok(s) => Disk {
            capacity: s.blocks() * s.fragment_size(),
            available: s.blocks_available() * s.fragment_size(),
            used: s.blocks().saturating_sub(s.blocks_free()) * s.fragment_size(),
            inodes: s.files(),
            inodes_free: s.files_available(),
        },
        Err(_) => Disk::default(),
    }
}

/// The online CPUs that the node may use.
pub(crate) fn online_cpus() -> CpuSet {
    OuterCgroup::of_node().cpus(host_cpus())
}

fn host_cpus() -> CpuSet {
    let online: CpuSet = text("/sys/devices/system/cpu/online").parse().unwrap_or_default();
    let count = || std::thread::available_parallelism().map_or(1, |n| n.get());
    if online.is_empty() { (0..u32::try_from(count()).unwrap_or(1)).collect() } else { online }
}

fn cpus() -> u64 {
    online_cpus().len() as u64
}

/// The node's CPU capacity in millicores.
fn cpu_milli() -> u64 {
    OuterCgroup::of_node().cpu_quota_milli().unwrap_or(u64::MAX).min(cpus() * 1000)
}

/// The cumulative CPU time of the node's container in nanoseconds, if it has less CPU than the host.
pub(crate) fn limited_cpu_nanos() -> Option<u64> {
    let is_limited = cpu_milli() < host_cpus().len() as u64 * 1000;
    is_limited.then(|| OuterCgroup::of_node().cpu_nanos()).flatten()
}

/// The sysfs directory of the machine's huge pages.
pub(crate) const HUGE_PAGES: &str = "/sys/kernel/mm/hugepages";

/// Bytes of huge pages by resource name, from a directory such as [`HUGE_PAGES`].
pub(crate) fn huge_pages_of(dir: &Path) -> Amounts {
    let size = |name: &str| name.strip_prefix("hugepages-")?.strip_suffix("kB")?.parse::<u64>().ok();
    let mut out = Amounts::new();
    for entry in fs::read_dir(dir).into_iter().flatten().filter_map(Result::ok) {
        let Some(kib) = size(&entry.file_name().to_string_lossy()) else { continue };
        let count = fs::read_to_string(entry.path().join("nr_hugepages")).unwrap_or_default();
        let bytes = (kib * 1024).saturating_mul(count.trim().parse().unwrap_or(0));
        out.insert(huge_page_name(kib), i64::try_from(bytes).unwrap_or(i64::MAX));
    }
    out
}

fn huge_page_name(kib: u64) -> String {
    match kib {
        k if k % (1 << 20) == 0 => format!("hugepages-{}Gi", k >> 20),
        k if k % (1 << 10) == 0 => format!("hugepages-{}Mi", k >> 10),
        k => format!("hugepages-{k}Ki"),
    }
}

type Resources = StringMap<QuantityString>;

/// The number of processes and threads.
pub(crate) fn pids_used() -> Option<u64> {
    text("/proc/loadavg").split_whitespace().nth(3)?.split('/').nth(1)?.parse().ok()
}

/// The kernel's limit on processes and threads.
pub(crate) fn pids_max() -> Option<u64> {
    let files = ["/proc/sys/kernel/pid_max", "/proc/sys/kernel/threads-max"];
    files.iter().filter_map(|file| text(file).parse().ok()).min()
}

/// The node's capacity.
pub(crate) fn capacity(config: &Config) -> Amounts {
    let number = |value: u64| i64::try_from(value).unwrap_or(i64::MAX);
    let (mut out, cpus, amounts) = match &config.machine {
        Some(machine) => {
            let cpus = u64::from(machine.cpus);
            (Amounts::new(), cpus, [cpus * 1000, machine.memory_bytes, machine.storage_bytes])
        }
        None => {
            let (memory, disk) = (memory().unwrap_or_default(), disk(&config.data_dir));
            let amounts = [cpu_milli(), memory.capacity, disk.capacity / 1024 * 1024];
            (huge_pages_of(Path::new(HUGE_PAGES)), cpus(), amounts)
        }
    };
    out.extend(
        ["cpu", "memory", "ephemeral-storage"].map(str::to_owned).into_iter().zip(amounts.map(number)),
    );
    let by_cores = Some(number(cpus) * i64::from(config.pods_per_core)).filter(|pods| *pods > 0);
    out.insert("pods".to_owned(), by_cores.unwrap_or(i64::MAX).min(i64::from(config.max_pods)));
    out
}

/// Formats an amount for the node status. The form is canonical, or the stored status would always differ from it.
fn status_quantity(name: &str, amount: i64) -> String {
    let is_binary = name == "memory"
        || name.starts_with("hugepages-")
        || (name == "ephemeral-storage" && !DECIMAL_EPHEMERAL_STORAGE.is_on());
    if name == "cpu" || (is_binary && amount > 0 && amount % 1024 == 0) {
        reserve::text(name, amount)
    } else {
        quantity::Quantity::from_value(amount, Format::DecimalSi).to_string()
    }
}

/// The node's capacity and allocatable.
pub(crate) fn resources(config: &Config) -> (Resources, Resources) {
    let capacity = capacity(config);
    let [kube, system] = config.reserve.amounts();
    let free = reserve::kept_free(&capacity, &config.eviction.thresholds);
    let allocatable = reserve::allocatable(&capacity, [&kube, &system], &free);
    let tell = |amounts: Amounts| -> Resources {
        amounts.iter().map(|(name, amount)| (name, status_quantity(name, *amount))).collect()
    };
    (tell(capacity), tell(allocatable))
}

/// The architecture as a `GOARCH` name.
pub(crate) fn arch() -> &'static str {
    match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    }
}

/// Read once: an empty one, as without free descriptors, would look like a reboot.
fn boot_id() -> String {
    static BOOT_ID: std::sync::OnceLock<String> = std::sync::OnceLock::new();
    BOOT_ID.get_or_init(|| text("/proc/sys/kernel/random/boot_id")).clone()
}

/// The node's `nodeInfo`; `runtime` is the container runtime's name and version.
pub(crate) fn node_info(config: &Config, runtime: &(String, String)) -> NodeSystemInfo {
    match &config.machine {
        Some(machine) => software(runtime).with(NodeSystemInfo::BOOT_ID, &machine.boot_id),
        None => system(runtime),
    }
}

/// The part of `nodeInfo` that does not depend on the machine.
fn software(runtime: &(String, String)) -> NodeSystemInfo {
    let version =
        isopod_metrics::ProcessInfo::get().map_or(Release::current().git_version(), |info| info.git_version);
    NodeSystemInfo::default()
        .with(NodeSystemInfo::ARCHITECTURE, arch())
        .with(NodeSystemInfo::CONTAINER_RUNTIME_VERSION, format!("{}://{}", runtime.0, runtime.1))
        .with(NodeSystemInfo::KUBE_PROXY_VERSION, "")
        .with(NodeSystemInfo::KUBELET_VERSION, version)
        .with(NodeSystemInfo::OPERATING_SYSTEM, "linux")
        // The API server stores these even if they are empty, which must not count as a change.
        .with(NodeSystemInfo::KERNEL_VERSION, "")
        .with(NodeSystemInfo::MACHINE_ID, "")
        .with(NodeSystemInfo::OS_IMAGE, "")
        .with(NodeSystemInfo::SYSTEM_UUID, "")
}

/// Identity and software of the host.
pub(crate) fn system(runtime: &(String, String)) -> NodeSystemInfo {
    let kernel =
        nix::sys::utsname::uname().map(|u| u.release().to_string_lossy().into_owned()).unwrap_or_default();
    let os = fs::read_to_string("/etc/os-release").unwrap_or_default();
    let os_image = os
        .lines()
        .find_map(|l| l.strip_prefix("PRETTY_NAME="))
        .map_or("Linux", |v| v.trim_matches('"'))
        .to_owned();
    let machine_id = text("/etc/machine-id");
    let uuid = text("/sys/class/dmi/id/product_uuid");
    let swap = meminfo("SwapTotal").filter(|bytes| *bytes > 0);
    software(runtime)
        .with(NodeSystemInfo::BOOT_ID, boot_id())
        .with(NodeSystemInfo::KERNEL_VERSION, kernel)
        .with(NodeSystemInfo::MACHINE_ID, &machine_id)
        .with(NodeSystemInfo::OS_IMAGE, os_image)
        .with(NodeSystemInfo::SYSTEM_UUID, if uuid.is_empty() { machine_id } else { uuid })
        .with(
            NodeSystemInfo::SWAP,
            swap.map(|bytes| NodeSwapStatus::default().with(NodeSwapStatus::CAPACITY, bytes)),
        )
}

/// Where the kubelet's server listens.
pub(crate) fn endpoints(port: u16) -> NodeDaemonEndpoints {
    let endpoint = DaemonEndpoint::default().with(DaemonEndpoint::PORT, port);
    NodeDaemonEndpoints::default().with(NodeDaemonEndpoints::KUBELET_ENDPOINT, endpoint)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_capacity_is_read_and_formatted_as_quantities() {
        assert!(cpus() > 0 && meminfo("MemTotal").unwrap() > 0);
        assert!(disk(Path::new("/nonexistent/x")).capacity > 0);
        assert_eq!(
            (huge_page_name(2048).as_str(), huge_page_name(1 << 20).as_str()),
            ("hugepages-2Mi", "hugepages-1Gi")
        );
        let texts = [("cpu", 1500), ("cpu", 2000), ("memory", 4096), ("memory", 4097), ("pods", 2048)];
        let texts = texts.map(|(name, amount)| status_quantity(name, amount));
        assert_eq!(texts, ["1500m", "2", "4Ki", "4097", "2048"]);
    }

    #[test]
    fn status_quantities_are_as_the_api_server_stores_them() {
        let amounts = [("memory", 2 << 30), ("hugepages-2Mi", 4 << 20), ("hugepages-1Gi", 0), ("pods", 1000)];
        assert_eq!(amounts.map(|(name, amount)| status_quantity(name, amount)), ["2Gi", "4Mi", "0", "1k"]);
    }

    #[test]
    fn node_version_and_storage_format_follow_the_release() {
        isopod_testkit::own_process!();
        for (release, storage) in [(Release::V1_34, "3Ki"), (Release::V1_37, "3072")] {
            isopod_api::release::Selection::of(release).apply();
            assert_eq!(status_quantity("ephemeral-storage", 3072), storage);
            assert_eq!(system(&Default::default()).kubelet_version(), release.git_version());
        }
    }
}
