//! Resource quantities: pod requests and node allocatable.

use isopod_api::quantity::Quantity;
use k8s_openapi::api::core::v1::{Container, PodSpec, PodStatus, ResourceRequirements};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity as ApiQuantity;
use std::borrow::Cow;
use std::collections::BTreeMap;

/// Assumed CPU request, in thousandths of a core, of a container that states none; for scores only.
pub const DEFAULT_MILLI_CPU: i64 = 100;
/// Assumed memory request, in bytes, of a container that states none; for scores only.
pub const DEFAULT_MEMORY: i64 = 200 * 1024 * 1024;

/// Amounts by resource; the common ones in fields of their own.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Resources {
    /// CPU in millicores.
    pub milli_cpu: i64,
    /// Bytes.
    pub memory: i64,
    /// Bytes.
    pub ephemeral_storage: i64,
    /// All others: huge pages in bytes, extended resources in units.
    pub scalar: BTreeMap<String, i64>,
}

/// The number in a quantity, rounded up; zero when it cannot be read (the API server validated it).
pub fn value(quantity: &ApiQuantity) -> i64 {
    quantity.0.parse::<Quantity>().map_or(0, |q| q.value())
}

/// The number in a quantity in thousandths, rounded up.
pub fn milli(quantity: &ApiQuantity) -> i64 {
    quantity.0.parse::<Quantity>().map_or(0, |q| q.milli_value())
}

type List = BTreeMap<String, ApiQuantity>;

impl Resources {
    /// From a resource list such as `requests` or `allocatable`; `pods` is left out.
    pub fn from_list(list: Option<&List>) -> Self {
        let mut out = Resources::default();
        for (name, quantity) in list.into_iter().flatten() {
            match name.as_str() {
                "cpu" => out.milli_cpu = milli(quantity),
                "memory" => out.memory = value(quantity),
                "ephemeral-storage" => out.ephemeral_storage = value(quantity),
                "pods" => {}
                _ => {
                    out.scalar.insert(name.clone(), value(quantity));
                }
            }
        }
        out
    }
    /// Adds another amount.
    pub fn add(&mut self, other: &Resources) {
        self.milli_cpu += other.milli_cpu;
        self.memory += other.memory;
        self.ephemeral_storage += other.ephemeral_storage;
        for (name, amount) in &other.scalar {
            *self.scalar.entry(name.clone()).or_default() += amount;
        }
    }
    /// Subtracts another amount.
    pub fn sub(&mut self, other: &Resources) {
        self.milli_cpu -= other.milli_cpu;
        self.memory -= other.memory;
        self.ephemeral_storage -= other.ephemeral_storage;
        for (name, amount) in &other.scalar {
            *self.scalar.entry(name.clone()).or_default() -= amount;
        }
    }
    /// Raises each amount to at least the other's.
    pub fn max(&mut self, other: &Resources) {
        self.milli_cpu = self.milli_cpu.max(other.milli_cpu);
        self.memory = self.memory.max(other.memory);
        self.ephemeral_storage = self.ephemeral_storage.max(other.ephemeral_storage);
        for (name, amount) in &other.scalar {
            let entry = self.scalar.entry(name.clone()).or_default();
            *entry = (*entry).max(*amount);
        }
    }
    /// Takes the other's amount of each pod-level resource in the list.
    fn replace(&mut self, list: &List, other: &Resources) {
        for name in list.keys() {
            match name.as_str() {
                "cpu" => self.milli_cpu = other.milli_cpu,
                "memory" => self.memory = other.memory,
                _ => {
                    self.scalar.insert(name.clone(), other.get(name));
                }
            }
        }
    }
    /// The amount of a resource by name, zero when absent.
    pub fn get(&self, name: &str) -> i64 {
        match name {
            "cpu" => self.milli_cpu,
            "memory" => self.memory,
            "ephemeral-storage" => self.ephemeral_storage,
            _ => self.scalar.get(name).copied().unwrap_or(0),
        }
    }
}

/// The requests of a container or pod during an in-place resize (KEP-1287): the largest of what its spec asks for, what
/// it runs with and what the node has allocated. A resize that the node cannot fit never takes effect.
fn effective<'a>(
    spec: Option<&'a List>,
    actuated: Option<&ResourceRequirements>,
    allocated: Option<&List>,
    status: Option<&PodStatus>,
) -> Option<Cow<'a, List>> {
    let Some(actuated) =
        actuated.map(|r| r.requests.as_ref()).filter(|list| *list != spec || allocated != spec)
    else {
        return spec.map(Cow::Borrowed);
    };
    let mut conditions = status.into_iter().flat_map(|status| status.conditions.iter().flatten());
    let infeasible =
        conditions.any(|c| c.type_ == "PodResizePending" && c.reason.as_deref() == Some("Infeasible"));
    let mut out = List::new();
    for (name, quantity) in
        [spec.filter(|_| !infeasible), actuated, allocated].into_iter().flatten().flatten()
    {
        let amount: fn(&ApiQuantity) -> i64 = if name == "cpu" { milli } else { value };
        if out.get(name).is_none_or(|had| amount(had) < amount(quantity)) {
            out.insert(name.clone(), quantity.clone());
        }
    }
    Some(Cow::Owned(out))
}

fn container_request(container: &Container, status: Option<&PodStatus>, assume_defaults: bool) -> Resources {
    let lists =
        status.into_iter().flat_map(|s| s.container_statuses.iter().chain(&s.init_container_statuses));
    let own = lists.flatten().find(|own| own.name == container.name);
    let requests = effective(
        container.resources.as_ref().and_then(|r| r.requests.as_ref()),
        own.and_then(|own| own.resources.as_ref()),
        own.and_then(|own| own.allocated_resources.as_ref()),
        status,
    );
    let mut out = Resources::from_list(requests.as_deref());
    if assume_defaults {
        let stated = |name: &str| requests.as_ref().is_some_and(|r| r.contains_key(name));
        if !stated("cpu") {
            out.milli_cpu = DEFAULT_MILLI_CPU;
        }
        if !stated("memory") {
            out.memory = DEFAULT_MEMORY;
        }
    }
    out
}

/// The larger of the running containers' sum (sidecars included) and of any init container together with the sidecars
/// started before it (KEP-753). `of` is also told whether the container keeps running.
fn peak(spec: &PodSpec, of: impl Fn(&Container, bool) -> Resources) -> Resources {
    let mut running = Resources::default();
    for container in &spec.containers {
        running.add(&of(container, true));
    }
    let mut sidecars = Resources::default();
    let mut init_peak = Resources::default();
    for container in spec.init_containers.iter().flatten() {
        let is_sidecar = container.restart_policy.as_deref() == Some("Always");
        let amount = of(container, is_sidecar);
        if is_sidecar {
            running.add(&amount);
            sidecars.add(&amount);
            init_peak.max(&sidecars);
        } else {
            let mut now = sidecars.clone();
            now.add(&amount);
            init_peak.max(&now);
        }
    }
    running.max(&init_peak);
    running
}

/// A pod's requests: the peak of its containers', plus overhead. Pod-level requests, if set, replace that peak
/// (KEP-2837).
pub fn pod_requests(spec: &PodSpec, status: Option<&PodStatus>, assume_defaults: bool) -> Resources {
    let mut running = peak(spec, |container, keeps_running| {
        container_request(container, status.filter(|_| keeps_running), assume_defaults)
    });
    if let Some(list) = spec.resources.as_ref().and_then(|r| r.requests.as_ref()) {
        let actuated = status.and_then(|status| status.resources.as_ref());
        let allocated = status.and_then(|status| status.allocated_resources.as_ref());
        let pod_level = Resources::from_list(effective(Some(list), actuated, allocated, status).as_deref());
        running.replace(list, &pod_level);
    }
    running.add(&Resources::from_list(spec.overhead.as_ref()));
    running
}

/// A pod's limits, combined like [its requests](pod_requests). Overhead is added only to resources that have a limit.
pub fn pod_limits(spec: &PodSpec) -> Resources {
    let mut limits = peak(spec, |container, _| {
        Resources::from_list(container.resources.as_ref().and_then(|r| r.limits.as_ref()))
    });
    if let Some(list) = spec.resources.as_ref().and_then(|r| r.limits.as_ref()) {
        limits.replace(list, &Resources::from_list(Some(list)));
    }
    let mut overhead = spec.overhead.clone().unwrap_or_default();
    overhead.retain(|name, _| limits.get(name) != 0);
    limits.add(&Resources::from_list(Some(&overhead)));
    limits
}

#[cfg(test)]
mod tests {
    use super::*;

    fn spec(json: isopod_api::Value) -> PodSpec {
        isopod_api::object::typed(&json).expect("a pod spec")
    }
    fn c(cpu: &str) -> isopod_api::Value {
        isopod_api::json!({"name": "c", "resources": {"requests": {"cpu": cpu}}})
    }

    #[test]
    fn pod_requests_include_init_containers_sidecars_and_overhead() {
        let mut sidecar = c("100m");
        sidecar["restartPolicy"] = "Always".into();
        let s = spec(
            isopod_api::json!({"containers": [c("200m"), c("300m")], "initContainers": [sidecar, c("1")]}),
        );
        assert_eq!(pod_requests(&s, None, false).milli_cpu, 1100);
        let s = spec(
            isopod_api::json!({"containers": [c("200m")], "initContainers": [c("100m")], "overhead": {"cpu": "5m"}}),
        );
        assert_eq!(pod_requests(&s, None, false).milli_cpu, 205);
        let s = spec(isopod_api::json!({"containers": [{"name": "c"}]}));
        assert_eq!(pod_requests(&s, None, false), Resources::default());
        assert_eq!(pod_requests(&s, None, true).memory, DEFAULT_MEMORY);
    }
}
