//! Resource requests, limits and the QoS class of a pod.

use std::collections::BTreeMap;

use isopod_api::quantity::Quantity;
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
    let Ok(q) = q.0.parse::<Quantity>() else { return 0 };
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

fn add(to: &mut Amounts, from: &Amounts) {
    for (name, v) in from {
        *to.entry(name.clone()).or_default() += v;
    }
}

fn raise(to: &mut Amounts, from: &Amounts) {
    for (name, v) in from {
        let e = to.entry(name.clone()).or_default();
        *e = (*e).max(*v);
    }
}

/// The sum over main containers and sidecars or, if that is more, the largest init container plus the sidecars started
/// before it.
pub fn total(pod: &Pod, of: impl Fn(&Container) -> Amounts) -> Amounts {
    let mut sum = Amounts::new();
    for c in spec::main(pod) {
        add(&mut sum, &of(c));
    }
    let (mut sidecars, mut peak) = (Amounts::new(), Amounts::new());
    for c in spec::init(pod) {
        let mut need = of(c);
        if spec::is_sidecar(c) {
            add(&mut sidecars, &need);
            need.clone_from(&sidecars);
        } else {
            add(&mut need, &sidecars);
        }
        raise(&mut peak, &need);
    }
    add(&mut sum, &sidecars);
    raise(&mut sum, &peak);
    sum
}

/// Requests of the whole pod, overhead included; requests at pod level replace the sum.
#[must_use]
pub fn pod_requests(pod: &Pod) -> Amounts {
    let mut sum = total(pod, requests);
    let level = spec::of(pod).resources.as_ref();
    sum.extend(amounts(level.and_then(|r| r.requests.as_ref())));
    add(&mut sum, &amounts(spec::of(pod).overhead.as_ref()));
    sum
}

/// Limits of the whole pod. A resource is absent where one container has no limit for it, since then the
/// pod has none.
#[must_use]
pub fn pod_limits(pod: &Pod) -> Amounts {
    let mut sum = total(pod, limits);
    let unlimited = |name: &str| {
        let sidecars = spec::init(pod).iter().filter(|c| spec::is_sidecar(c));
        spec::main(pod).iter().chain(sidecars).any(|c| limits(c).get(name).is_none_or(|v| *v == 0))
    };
    sum.retain(|name, _| !unlimited(name));
    sum.extend(amounts(spec::of(pod).resources.as_ref().and_then(|r| r.limits.as_ref())));
    // The overhead limits nothing by itself.
    for (name, overhead) in amounts(spec::of(pod).overhead.as_ref()) {
        sum.entry(name).and_modify(|limit| *limit += overhead);
    }
    sum
}

/// Whether a pod has requests or limits at pod level.
#[must_use]
pub fn has_pod_level(pod: &Pod) -> bool {
    let lists = spec::of(pod).resources.iter().flat_map(|r| [&r.requests, &r.limits]);
    lists.flatten().any(|list| !list.is_empty())
}

/// The QoS class: `Guaranteed`, `Burstable` or `BestEffort`.
#[must_use]
pub fn qos_class(pod: &Pod) -> &'static str {
    if let Some(r) = &spec::of(pod).resources
        && has_pod_level(pod)
    {
        return class([r].into_iter());
    }
    let all = spec::init(pod).iter().chain(spec::main(pod));
    static NONE: std::sync::LazyLock<ResourceRequirements> =
        std::sync::LazyLock::new(ResourceRequirements::default);
    class(all.map(|c| c.resources.as_ref().unwrap_or(&NONE)))
}

fn class<'a>(all: impl Iterator<Item = &'a ResourceRequirements>) -> &'static str {
    let (mut any, mut guaranteed) = (false, true);
    for r in all {
        let (requests, limits) = (amounts(r.requests.as_ref()), amounts(r.limits.as_ref()));
        for name in ["cpu", "memory"] {
            let request = requests.get(name).copied().unwrap_or(0);
            let limit = limits.get(name).copied().unwrap_or(0);
            any |= request > 0 || limit > 0;
            guaranteed &= limit > 0 && (request == limit || !requests.contains_key(name));
        }
    }
    match (any, guaranteed) {
        (false, _) => "BestEffort",
        (true, true) => "Guaranteed",
        (true, false) => "Burstable",
    }
}

/// The class that the API recorded, or the computed one.
#[must_use]
pub fn qos_of(pod: &Pod) -> &str {
    let recorded = pod.status.as_ref().and_then(|s| s.qos_class.as_deref());
    recorded.unwrap_or_else(|| qos_class(pod))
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
    fn qos_class_follows_cpu_and_memory_requests_and_limits() {
        let c = container;
        let both = [("cpu", "1"), ("memory", "1Gi")];
        for (main, want) in [
            (vec![c(&[], &[])], "BestEffort"),
            (vec![c(&both, &both)], "Guaranteed"),
            (vec![c(&[], &both)], "Guaranteed"),
            (vec![c(&both, &both), c(&[], &[])], "Burstable"),
            (vec![c(&[("cpu", "100m")], &[])], "Burstable"),
            (vec![c(&[("example.com/x", "1")], &[("example.com/x", "1")])], "BestEffort"),
        ] {
            assert_eq!(qos_class(&pod(vec![], main.clone())), want, "{main:?}");
        }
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
