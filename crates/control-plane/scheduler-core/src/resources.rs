//! Resource quantities: pod requests and node allocatable.

use isopod_api::quantity::{Format, Quantity};
use isopod_api::resource_list::Quantities as _;
use isopod_api::view::core::{PodSpec, PodStatus};
use isopod_api::view::{QuantityString, StringMap};
use isopod_rules::resources::{Kind, Options, limits, total};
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
pub fn value(quantity: &QuantityString) -> i64 {
    quantity.get().map_or(0, |q| q.value())
}

impl Resources {
    /// From a resource list such as `requests` or `allocatable`; `pods` is left out.
    pub fn from_list(list: &StringMap<QuantityString>) -> Self {
        Self::rounded(list.quantities())
    }
    fn rounded<'a>(amounts: impl Iterator<Item = (&'a str, Quantity)>) -> Self {
        let mut out = Resources::default();
        for (name, amount) in amounts {
            match name {
                "cpu" => out.milli_cpu = amount.milli_value(),
                "memory" => out.memory = amount.value(),
                "ephemeral-storage" => out.ephemeral_storage = amount.value(),
                "pods" => {}
                _ => {
                    out.scalar.insert(name.to_owned(), amount.value());
                }
            }
        }
        out
    }
    /// Whether every amount is zero.
    pub(crate) fn is_zero(&self) -> bool {
        [self.milli_cpu, self.memory, self.ephemeral_storage]
            .iter()
            .chain(self.scalar.values())
            .all(|n| *n == 0)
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

/// A pod's requests. With a status, they cover an in-place resize.
pub fn pod_requests(spec: &PodSpec, status: Option<&PodStatus>, assume_defaults: bool) -> Resources {
    let mut options = Options { status, pod_level_resize: true, ..Options::default() };
    if assume_defaults {
        options.assumed.set("cpu", Quantity::from_milli(DEFAULT_MILLI_CPU));
        options.assumed.set("memory", Quantity::from_value(DEFAULT_MEMORY, Format::BinarySi));
    }
    Resources::rounded(total(spec, Kind::Requests, &options).iter())
}

/// A pod's limits according to its spec.
pub fn pod_limits(spec: &PodSpec) -> Resources {
    Resources::rounded(limits(spec).iter())
}

#[cfg(test)]
mod tests {
    use super::*;
    use isopod_api::view::View;

    fn spec(json: isopod_api::Value) -> PodSpec {
        PodSpec::from_json(json)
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
