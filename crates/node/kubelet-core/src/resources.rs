//! A pod's requests and limits as whole numbers, for admission and cgroups.

use std::collections::BTreeMap;

use isopod_api::quantity::Quantity;
use isopod_api::resource_list::{ResourceList, peak};
use isopod_rules::pod::long_running;
use k8s_openapi::api::core::v1::{Container, Pod, ResourceRequirements};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity as Text;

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
pub fn amount(name: &str, q: &Text) -> i64 {
    q.0.parse::<Quantity>().map_or(0, |q| in_units(name, q))
}

fn in_units(name: &str, q: Quantity) -> i64 {
    if name == "cpu" { q.milli_value() } else { q.value() }
}

/// A list of quantities as amounts.
#[must_use]
pub fn amounts(list: Option<&BTreeMap<String, Text>>) -> Amounts {
    list.into_iter().flatten().map(|(name, q)| (name.clone(), amount(name, q))).collect()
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
        (Some(size), None) => Ok(amount("memory", &Text(size.clone()))),
        (Some(_), Some(_)) => Err(HugePagesError::Ambiguous),
        _ if wanted.is_empty() => Err(HugePagesError::NoneRequested),
        _ => Err(HugePagesError::SizeNotRequested(wanted.to_owned())),
    }
}

/// Requests of one container.
#[must_use]
pub fn requests(c: &Container) -> Amounts {
    amounts(c.resources.as_ref().and_then(|r| r.requests.as_ref()))
}

/// Limits of one container.
#[must_use]
pub fn limits(c: &Container) -> Amounts {
    amounts(c.resources.as_ref().and_then(|r| r.limits.as_ref()))
}

/// A container's effective resources in a pod with pod-level resources: it inherits the CPU and memory limits that it
/// does not set (KEP-2837).
#[must_use]
pub fn inherited(pod: Option<&ResourceRequirements>, own: &ResourceRequirements) -> ResourceRequirements {
    let mut all = own.clone();
    for name in ["cpu", "memory"] {
        let limit = |r: &ResourceRequirements| r.limits.as_ref()?.get(name).cloned();
        if limit(own).is_none_or(|limit| amount(name, &limit) == 0)
            && let Some(limit) = pod.and_then(limit)
        {
            all.limits.get_or_insert_default().insert(name.to_owned(), limit);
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
    rounded(&isopod_rules::resources::requests(spec::of(pod)))
}

/// Limits of the whole pod. A resource without a pod-level limit is absent where one container has no limit for it,
/// since then the pod has none.
#[must_use]
pub fn pod_limits(pod: &Pod) -> Amounts {
    let spec = spec::of(pod);
    let pod_level = amounts(spec.resources.as_ref().and_then(|r| r.limits.as_ref()));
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

    pub(crate) fn container(requests: &[(&str, &str)], limits: &[(&str, &str)]) -> Container {
        let map = |l: &[(&str, &str)]| {
            (!l.is_empty()).then(|| l.iter().map(|(k, v)| ((*k).to_owned(), Text((*v).to_owned()))).collect())
        };
        Container {
            name: "c".into(),
            resources: Some(ResourceRequirements {
                requests: map(requests),
                limits: map(limits),
                ..ResourceRequirements::default()
            }),
            ..Container::default()
        }
    }

    fn pod(init: Vec<Container>, main: Vec<Container>) -> Pod {
        let mut pod = Pod::default();
        let spec = pod.spec.get_or_insert_default();
        spec.containers = main;
        spec.init_containers = Some(init);
        pod
    }

    #[test]
    fn pod_requests_take_the_init_container_maximum_and_add_sidecars() {
        let mut sidecar = container(&[("cpu", "100m")], &[]);
        sidecar.restart_policy = Some("Always".into());
        let p = pod(
            vec![sidecar, container(&[("cpu", "1")], &[])],
            vec![container(&[("cpu", "300m"), ("memory", "1Mi")], &[])],
        );
        let r = pod_requests(&p);
        assert_eq!((r["cpu"], r["memory"]), (1100, 1 << 20));
        assert!(pod_limits(&p).is_empty());
    }

    #[test]
    fn overhead_is_added_only_to_limits_that_are_set() {
        let mut p = pod(vec![], vec![container(&[], &[("memory", "1Ki")])]);
        let overhead = [("cpu", "250m"), ("memory", "1Ki")].map(|(k, v)| (k.to_owned(), Text(v.to_owned())));
        p.spec.get_or_insert_default().overhead = Some(overhead.into());
        assert_eq!(pod_limits(&p), Amounts::from([("memory".to_owned(), 2048)]));
        let limits = Some([("cpu".to_owned(), Text("1".to_owned()))].into());
        let level = ResourceRequirements { limits, ..ResourceRequirements::default() };
        p.spec.get_or_insert_default().resources = Some(level);
        assert_eq!(pod_limits(&p)["cpu"], 1250);
    }
}
