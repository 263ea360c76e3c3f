//! cgroup resource limits.
//!
//! A container's cgroup limits its huge pages, so that it cannot use up those of another container in the pod.
//! containerd by default leaves that to the pod's cgroup. The driver is always `cgroupfs`, since hosts may lack
//! systemd.

use isopod_cri::v1::{ContainerConfig, LinuxContainerResources, LinuxContainerSecurityContext};
use serde_json::{Map, Value, json};

use super::devices::{Node, rules};
use crate::Error;
use isopod_shim::cgroup::Limits;

pub(super) fn resources(
    container: &ContainerConfig,
    security: &LinuxContainerSecurityContext,
    node: &Node,
) -> Result<Value, Error> {
    let mut out = Map::new();
    out.insert("devices".to_owned(), json!(rules(container, security)?));
    let Some(resources) = container.linux.as_ref().and_then(|linux| linux.resources.as_ref()) else {
        return Ok(Value::Object(out));
    };
    let mut cpu = Map::new();
    if resources.cpu_shares > 0 {
        cpu.insert("shares".to_owned(), json!(resources.cpu_shares));
    }
    if resources.cpu_quota != 0 {
        cpu.insert("quota".to_owned(), json!(resources.cpu_quota));
    }
    if resources.cpu_period > 0 {
        cpu.insert("period".to_owned(), json!(resources.cpu_period));
    }
    for (name, list) in [("cpus", &resources.cpuset_cpus), ("mems", &resources.cpuset_mems)] {
        if !list.is_empty() {
            cpu.insert(name.to_owned(), json!(list));
        }
    }
    cpu.retain(|name, _| {
        node.may_use_controller(if name == "cpus" || name == "mems" { "cpuset" } else { "cpu" })
    });
    if !cpu.is_empty() {
        out.insert("cpu".to_owned(), Value::Object(cpu));
    }
    let mut memory = Map::new();
    if resources.memory_limit_in_bytes != 0 {
        memory.insert("limit".to_owned(), json!(resources.memory_limit_in_bytes));
    }
    let both = memory_and_swap(resources);
    if both != 0 && node.swap_accounting {
        memory.insert("swap".to_owned(), json!(both));
    }
    if !memory.is_empty() && node.may_use_controller("memory") {
        out.insert("memory".to_owned(), Value::Object(memory));
    }
    let huge: Vec<Value> = resources
        .hugepage_limits
        .iter()
        .filter(|_| node.hugetlb)
        .map(|limit| json!({"pageSize": limit.page_size, "limit": limit.limit}))
        .collect();
    if !huge.is_empty() {
        out.insert("hugepageLimits".to_owned(), json!(huge));
    }
    let mut unified = resources.unified.clone();
    let memory = resources.memory_limit_in_bytes;
    if node.cgroup_v2 && node.swap_accounting && memory > 0 && both == memory {
        // No swap: the OCI runtime would treat the difference, zero, as unset.
        unified.entry("memory.swap.max".to_owned()).or_insert_with(|| "0".to_owned());
    }
    unified.retain(|name, _| node.may_use_controller(name));
    if !unified.is_empty() {
        out.insert("unified".to_owned(), json!(unified));
    }
    Ok(Value::Object(out))
}

/// The limit on memory and swap together. As with containerd, a memory limit alone allows no swap.
fn memory_and_swap(resources: &LinuxContainerResources) -> i64 {
    match resources.memory_swap_limit_in_bytes {
        0 if !resources.unified.contains_key("memory.swap.max") => resources.memory_limit_in_bytes,
        both => both,
    }
}

/// Replaces the limits in the OCI spec of a container that has not started.
pub(crate) fn update_resources(
    spec: &mut Value,
    container: &ContainerConfig,
    node: &Node,
) -> Result<(), Error> {
    let mut updated = resources(container, &super::security(container), node)?;
    // The spec also has the devices that CDI added.
    updated["devices"] = spec["linux"]["resources"]["devices"].take();
    spec["linux"]["resources"] = updated;
    Ok(())
}

/// The limits of an update.
pub(crate) fn limits(resources: &LinuxContainerResources, swap_accounting: bool) -> Limits {
    Limits {
        cpu_shares: u64::try_from(resources.cpu_shares).unwrap_or(0),
        cpu_quota: resources.cpu_quota,
        cpu_period: u64::try_from(resources.cpu_period).unwrap_or(0),
        cpus: resources.cpuset_cpus.clone(),
        mems: resources.cpuset_mems.clone(),
        memory: resources.memory_limit_in_bytes,
        memory_swap: if swap_accounting { memory_and_swap(resources) } else { 0 },
        unified: resources.unified.clone(),
    }
}

#[cfg(test)]
mod tests {
    use isopod_cri::v1::LinuxContainerConfig;
    use isopod_host::userns::{Delegation, IdMap, UserNamespace};

    use super::*;

    fn node(delegated: Option<Delegation>) -> Node {
        let ids = || IdMap::parse("0 100000 65536");
        let nested =
            delegated.map(|cgroup| &*Box::leak(Box::new(UserNamespace { uids: ids(), gids: ids(), cgroup })));
        Node {
            capabilities: caps::all(),
            swap_accounting: true,
            cgroup_v2: true,
            hugetlb: false,
            seccomp: true,
            kernel: (6, 1),
            oom_score: 100,
            nested,
        }
    }

    #[test]
    fn undelegated_limits_are_dropped_only_in_a_user_namespace() {
        let wanted = LinuxContainerResources {
            cpu_shares: 2,
            cpuset_cpus: "0".to_owned(),
            memory_limit_in_bytes: 9,
            memory_swap_limit_in_bytes: 9,
            ..Default::default()
        };
        let linux = Some(LinuxContainerConfig { resources: Some(wanted), ..Default::default() });
        let container = ContainerConfig { linux, ..Default::default() };
        let check = |delegated, expected: Value| {
            let mut found = resources(&container, &Default::default(), &node(delegated)).unwrap();
            found.as_object_mut().unwrap().remove("devices");
            assert_eq!(found, expected);
        };
        let only = |controller: &str| Some(Delegation::Subtree(vec![controller.to_owned()]));
        let (memory, unified) = (json!({"limit": 9, "swap": 9}), json!({"memory.swap.max": "0"}));
        check(None, json!({"cpu": {"shares": 2, "cpus": "0"}, "memory": memory, "unified": unified}));
        check(only("memory"), json!({"memory": memory, "unified": unified}));
        check(only("cpu"), json!({"cpu": {"shares": 2}}));
        check(Some(Delegation::Unavailable), json!({}));
    }

    #[test]
    fn a_memory_limit_allows_no_swap_unless_some_is_granted() {
        let mut wanted = LinuxContainerResources { memory_limit_in_bytes: 9, ..Default::default() };
        assert_eq!((limits(&wanted, true).memory_swap, limits(&wanted, false).memory_swap), (9, 0));
        wanted.unified.insert("memory.swap.max".to_owned(), "5".to_owned());
        assert_eq!(memory_and_swap(&wanted), 0);
    }

    #[test]
    fn a_user_namespace_cannot_lower_the_oom_score() {
        let nested = node(Some(Delegation::Unavailable));
        assert_eq!([-997, 1000].map(|score| nested.attainable_oom_score(score)), [100, 1000]);
        assert_eq!(node(None).attainable_oom_score(-997), -997);
    }
}
