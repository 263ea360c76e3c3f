//! The limits that a node reaches before it has `--max-pods` pods.

use super::{Finding, Machine};
use nix::sys::resource::{Resource, getrlimit};

/// The kernel numbers a bridge's ports from 1 to 1023.
const BRIDGE_PORTS: u64 = 1023;
/// Each sysctl, with what a pod of one container takes of it.
const SYSCTLS: [(&str, u64); 7] = [
    ("kernel.pid_max", 4),
    ("fs.mount-max", 8),
    ("user.max_net_namespaces", 1),
    ("user.max_ipc_namespaces", 1),
    ("user.max_uts_namespaces", 1),
    ("user.max_pid_namespaces", 1),
    ("user.max_mnt_namespaces", 1),
];
/// The connection to its shim, and a probe or a start in progress.
const FILES_PER_POD: u64 = 6;

/// The budget of the benchmark `system:small`.
const MEMORY_MIB_MIN: u64 = 48;

/// Something that has room for a number of pods.
struct Limit {
    name: String,
    pods: u64,
    remedy: String,
}

/// A warning for each limit that is too low.
pub(super) fn findings(machine: &Machine, is_server: bool) -> Vec<Finding> {
    let wanted = u64::from(machine.max_pods);
    let mut limits = Vec::new();
    if machine.server.has_built_in_network {
        limits.extend(of_network(machine.ipv4_mask_size.filter(|_| is_server), wanted));
    }
    limits.extend(SYSCTLS.into_iter().filter_map(|(name, each)| {
        let value = std::fs::read_to_string(format!("/proc/sys/{}", name.replace('.', "/"))).ok()?;
        let remedy = format!("run `sysctl -w {name}={}`, and set it in /etc/sysctl.d", 2 * wanted * each);
        Some(Limit { name: name.to_owned(), pods: value.trim().parse::<u64>().ok()? / each, remedy })
    }));
    limits.extend(getrlimit(Resource::RLIMIT_NOFILE).ok().map(|(_, hard)| Limit {
        name: "the hard limit on open files".to_owned(),
        pods: hard / FILES_PER_POD,
        remedy: "raise the limit; with CAP_SYS_RESOURCE, isopod raises it itself".to_owned(),
    }));
    let memory = isopod_kubelet::memory_capacity().and_then(low_memory);
    warnings(limits, wanted).into_iter().chain(memory).collect()
}

fn low_memory(bytes: u64) -> Option<Finding> {
    let problem = format!("the node has {} MiB", bytes >> 20);
    let remedy =
        format!("give the machine or its container at least {MEMORY_MIB_MIN} MiB, and what the pods need");
    (bytes >> 20 < MEMORY_MIB_MIN)
        .then(|| Finding { optional: true, ..Finding::new("memory", Some(problem), remedy) })
}

fn of_network(mask_size: Option<u8>, wanted: u64) -> Vec<Limit> {
    // Less the addresses of the network, the gateway and the broadcast.
    let pods_in = |size: u8| (1u64 << 32u8.saturating_sub(size)).saturating_sub(3);
    let enough = (0..=32).rev().find(|size| pods_in(*size) >= wanted).unwrap_or(0);
    let cidr = mask_size.map(|size| Limit {
        name: format!("a pod CIDR of /{size}"),
        pods: pods_in(size),
        remedy: format!("set --node-cidr-mask-size={enough} before the node first starts"),
    });
    let remedy = "for more pods, use a CNI plugin without a bridge".to_owned();
    cidr.into_iter().chain([Limit { name: "a bridge".to_owned(), pods: BRIDGE_PORTS, remedy }]).collect()
}

fn warnings(limits: Vec<Limit>, wanted: u64) -> Vec<Finding> {
    let warning = |Limit { name, pods, remedy }| {
        let problem = format!("{name} has room for {pods} pods");
        Finding { optional: true, ..Finding::new(format!("--max-pods={wanted}"), Some(problem), remedy) }
    };
    limits.into_iter().filter(|limit| limit.pods < wanted).map(warning).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn too_little_memory_is_a_warning() {
        assert!(low_memory(48 << 20).is_none());
        let finding = low_memory(40 << 20).unwrap();
        assert!(finding.optional && finding.sentence().unwrap().starts_with("memory: the node has 40 MiB; "));
    }

    #[test]
    fn only_the_network_limits_below_max_pods_are_named() {
        let messages = |size, wanted| -> Vec<String> {
            warnings(of_network(size, wanted), wanted).iter().filter_map(Finding::sentence).collect()
        };
        assert!(messages(Some(24), 253).is_empty() && messages(Some(22), 1000).is_empty());
        assert_eq!(
            messages(Some(24), 1000),
            [
                "--max-pods=1000: a pod CIDR of /24 has room for 253 pods; set --node-cidr-mask-size=22 before the \
              node first starts"
            ]
        );
        assert_eq!(
            messages(None, 1024),
            [
                "--max-pods=1024: a bridge has room for 1023 pods; for more pods, use a CNI plugin without a bridge"
            ]
        );
    }
}
