//! A pod's requests and limits as whole numbers, for admission and cgroups.

use std::collections::BTreeMap;

use isopod_api::quantity::Quantity;
use isopod_api::resource_list::{ResourceList, peak};
use isopod_api::view::core::{Container, Pod, ResourceRequirements};
use isopod_api::view::{QuantityString, StringMap, View};
use isopod_rules::pod::long_running;

use crate::spec;

/// Why the page size of a `HugePages` volume cannot be determined.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HugePagesError {
    /// The medium names no size, and the containers request more than one.
    #[error("medium \"HugePages\" is ambiguous: containers request pages of several sizes")]
    Ambiguous,
    /// The medium names no size, and no container requests huge pages.
    #[error("no container of the pod requests huge pages")]
    NoneRequested,
    /// No container requests pages of this size.
    #[error("no container of the pod requests huge pages {0}")]
    SizeNotRequested(String),
}

/// Amounts by resource name, in milli-units for `cpu` and in units for all others.
pub type Amounts = BTreeMap<String, i64>;

/// Amount of one resource in the unit of [`Amounts`]; an unreadable quantity counts as none, since the API
/// server refuses such pods.
#[must_use]
pub fn amount(name: &str, q: &QuantityString) -> i64 {
    parse_amount(name, q.text())
}

/// Like [`amount`], for the text of a quantity.
#[must_use]
pub fn parse_amount(name: &str, text: &str) -> i64 {
    text.parse().map_or(0, |q| in_units(name, q))
}

pub(crate) fn in_units(name: &str, q: Quantity) -> i64 {
    if name == "cpu" { q.milli_value() } else { q.value() }
}

/// A list of quantities as amounts.
#[must_use]
pub fn amounts(list: &StringMap<QuantityString>) -> Amounts {
    list.iter().map(|(name, q)| (name.to_owned(), amount(name, q))).collect()
}

/// The page size of a `HugePages` volume: `wanted`, or else the only size that the pod's containers request.
///
/// # Errors
/// The containers request no such pages, or several sizes.
pub fn huge_page_bytes(pod: &Pod, wanted: &str) -> Result<i64, HugePagesError> {
    let containers = spec::init(pod).iter().chain(spec::main(pod));
    let names = containers.flat_map(|c| requests(c).into_keys().chain(limits(c).into_keys()));
    let sizes: std::collections::BTreeSet<String> =
        names.filter_map(|name| name.strip_prefix("hugepages-").map(str::to_owned)).collect();
    let mut fitting = sizes.iter().filter(|size| wanted.is_empty() || *size == wanted);
    match (fitting.next(), fitting.next()) {
        (Some(size), None) => Ok(parse_amount("memory", size)),
        (Some(_), Some(_)) => Err(HugePagesError::Ambiguous),
        _ if wanted.is_empty() => Err(HugePagesError::NoneRequested),
        _ => Err(HugePagesError::SizeNotRequested(wanted.to_owned())),
    }
}

/// Requests of one container.
#[must_use]
pub fn requests(c: &Container) -> Amounts {
    amounts(c.resources().requests())
}

/// Limits of one container.
#[must_use]
pub fn limits(c: &Container) -> Amounts {
    amounts(c.resources().limits())
}

/// A container's own resources, which are `{}` if the field is absent, as the API server returns them.
#[must_use]
pub fn declared(c: &Container) -> ResourceRequirements {
    c.resources().if_set().cloned().unwrap_or_default()
}

/// A container's effective resources in a pod with pod-level resources: it inherits the CPU and memory limits that it
/// does not set (KEP-2837).
#[must_use]
pub fn inherited(pod: &ResourceRequirements, own: &ResourceRequirements) -> ResourceRequirements {
    let mut all = own.if_set().cloned().unwrap_or_default();
    for name in ["cpu", "memory"] {
        if let Some(limit) = pod.limits().get(name)
            && amount(name, own.limits().entry(name)) == 0
        {
            all.limits_mut().insert(name, limit);
        }
    }
    all
}

fn rounded(list: &ResourceList<'_>) -> Amounts {
    list.iter().map(|(name, amount)| (name.to_owned(), in_units(name, amount))).collect()
}

/// The most that the pod's containers need at one time, if each needs what `of` returns.
pub fn total(pod: &Pod, of: impl Fn(&Container) -> Amounts) -> Amounts {
    peak(spec::main(pod).iter().map(&of), spec::init(pod).iter().map(|c| (spec::is_sidecar(c), of(c))))
}

/// Requests of the whole pod, overhead included.
#[must_use]
pub fn pod_requests(pod: &Pod) -> Amounts {
    rounded(&isopod_rules::resources::requests(pod.spec()))
}

/// Limits of the whole pod. A resource without a pod-level limit is absent where one container has no limit for it,
/// since then the pod has none.
#[must_use]
pub fn pod_limits(pod: &Pod) -> Amounts {
    let spec = pod.spec();
    let pod_level = amounts(spec.resources().limits());
    let mut sum = rounded(&isopod_rules::resources::limits(spec));
    sum.retain(|name, _| {
        pod_level.contains_key(name)
            || long_running(spec).all(|c| limits(c).get(name).is_some_and(|v| *v != 0))
    });
    sum
}

#[cfg(test)]
mod tests {
    use super::*;
    use isopod_api::view::core::PodSpec;
    use isopod_api::{Value, json};

    fn container(requests: Value, limits: Value) -> Container {
        Container::from_json(json!({"name": "c", "resources": {"requests": requests, "limits": limits}}))
    }

    fn pod(init: Vec<Container>, main: Vec<Container>) -> Pod {
        let spec = PodSpec::default().with(PodSpec::INIT_CONTAINERS, init).with(PodSpec::CONTAINERS, main);
        Pod::default().with(Pod::SPEC, spec)
    }

    #[test]
    fn pod_requests_take_the_init_container_maximum_and_add_sidecars() {
        let sidecar =
            container(json!({"cpu": "100m"}), Value::Null).with(Container::RESTART_POLICY, "Always");
        let p = pod(
            vec![sidecar, container(json!({"cpu": "1"}), Value::Null)],
            vec![container(json!({"cpu": "300m", "memory": "1Mi"}), Value::Null)],
        );
        let r = pod_requests(&p);
        assert_eq!((r["cpu"], r["memory"]), (1100, 1 << 20));
        assert!(pod_limits(&p).is_empty());
    }

    #[test]
    fn overhead_is_added_only_to_limits_that_are_set() {
        let mut p = pod(vec![], vec![container(Value::Null, json!({"memory": "1Ki"}))]);
        p.spec_mut().set(PodSpec::OVERHEAD, json!({"cpu": "250m", "memory": "1Ki"}));
        assert_eq!(pod_limits(&p), Amounts::from([("memory".to_owned(), 2048)]));
        p.spec_mut().resources_mut().limits_mut().insert("cpu", "1");
        assert_eq!(pod_limits(&p)["cpu"], 1250);
    }
}
