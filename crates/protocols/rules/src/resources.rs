//! A pod's effective requests and limits, as upstream's `component-helpers/resource`.
//!
//! The amount of a resource is the containers' [`peak`], or the pod-level amount if there is one (KEP-2837), plus the
//! overhead.

use isopod_api::release::changes::kubelet::RESIZE_COUNTS_LARGEST_TOTAL;
use isopod_api::resource_list::{Quantities, ResourceList, Total, peak};
use isopod_api::view::core::{Container, PodSpec, PodStatus, ResourceRequirements};
use isopod_api::view::{Field, QuantityString, StringMap, View};

use crate::{pod, resource_names};

/// Which of the two lists of a container or pod is meant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// `requests`.
    Requests,
    /// `limits`.
    Limits,
}

impl Kind {
    /// The name of the list's field.
    pub fn name(self) -> &'static str {
        self.field().name()
    }

    /// The list's field.
    pub fn field(self) -> Field<ResourceRequirements, StringMap<QuantityString>> {
        match self {
            Self::Requests => ResourceRequirements::REQUESTS,
            Self::Limits => ResourceRequirements::LIMITS,
        }
    }

    fn of(self, resources: &ResourceRequirements) -> Option<&StringMap<QuantityString>> {
        resources.field(self.field()).if_set()
    }
}

/// What counts besides the spec.
#[derive(Default)]
pub struct Options<'a> {
    /// The pod's status, to account for an in-place resize of its containers (KEP-1287).
    pub status: Option<&'a PodStatus>,
    /// Whether `status` also accounts for a resize of the pod-level resources (KEP-5419).
    pub pod_level_resize: bool,
    /// The amounts to assume for a container that does not name these resources.
    pub assumed: ResourceList<'a>,
}

/// A pod's requests according to its spec.
pub fn requests(spec: &PodSpec) -> ResourceList<'_> {
    total(spec, Kind::Requests, &Options::default())
}

/// A pod's limits according to its spec. A container without a limit adds nothing.
pub fn limits(spec: &PodSpec) -> ResourceList<'_> {
    total(spec, Kind::Limits, &Options::default())
}

/// A pod's requests or limits, without the overhead of its RuntimeClass.
pub fn without_overhead<'a>(spec: &'a PodSpec, kind: Kind, options: &Options<'a>) -> ResourceList<'a> {
    let mut sum = of_containers(spec, kind, options);
    if let Some(declared) = kind.of(spec.resources()) {
        let status = options.status.filter(|_| options.pod_level_resize);
        let reported = status.and_then(|status| Reported::of_pod(status, kind));
        let amounts = effective(Some(declared), kind, status.zip(reported));
        for (name, _) in declared.quantities().filter(|(name, _)| resource_names::is_pod_level(name)) {
            sum.set(name, amounts.get(name).unwrap_or_default());
        }
    }
    sum
}

/// A pod's requests or limits.
pub fn total<'a>(spec: &'a PodSpec, kind: Kind, options: &Options<'a>) -> ResourceList<'a> {
    let mut sum = without_overhead(spec, kind, options);
    for (name, overhead) in spec.overhead().quantities() {
        let amount = sum.get(name).unwrap_or_default();
        // Overhead does not create a limit where there is none.
        if kind == Kind::Requests || !amount.is_zero() {
            sum.set(name, amount.add(overhead));
        }
    }
    sum
}

/// The requests or limits of a pod's containers, without pod-level resources and overhead.
pub fn of_containers<'a>(spec: &'a PodSpec, kind: Kind, options: &Options<'a>) -> ResourceList<'a> {
    if let Some(status) = options.status.filter(|_| RESIZE_COUNTS_LARGEST_TOTAL.is_on()) {
        return largest_total(spec, kind, status, &options.assumed);
    }
    add_up(spec, &options.assumed, |container, keeps_running| {
        let status = options.status.filter(|_| keeps_running);
        let reported = status.and_then(|status| Reported::of_container(status, container, kind));
        effective(kind.of(container.resources()), kind, status.zip(reported))
    })
}

/// The largest of the containers' desired, allocated and actual totals. A resize that moves resources from one container
/// to another so needs no more of them.
fn largest_total<'a>(
    spec: &'a PodSpec,
    kind: Kind,
    status: &'a PodStatus,
    assumed: &ResourceList<'a>,
) -> ResourceList<'a> {
    let is_feasible = !is_infeasible(status);
    let desired = |container: &'a Container| -> Option<&'a StringMap<QuantityString>> {
        kind.of(container.resources()).filter(|_| is_feasible)
    };
    let allocated = |container: &'a Container| -> Option<&'a StringMap<QuantityString>> {
        let reported =
            Reported::of_container(status, container, kind).and_then(|reported| reported.allocated);
        reported.filter(|_| kind == Kind::Requests).or_else(|| desired(container))
    };
    let actual = |container: &'a Container| -> Option<&'a StringMap<QuantityString>> {
        let reported = Reported::of_container(status, container, kind).and_then(|reported| reported.actual);
        reported.or_else(|| allocated(container))
    };
    let mut most = add_up(spec, assumed, |container, _| ResourceList::parse(desired(container)));
    // Most pods are not being resized, and comparing is cheaper than parsing.
    let mut all = spec.containers().iter().chain(spec.init_containers());
    if all.any(|c| actual(c) != desired(c) || allocated(c) != desired(c)) {
        most.raise(&add_up(spec, assumed, |container, _| ResourceList::parse(allocated(container))));
        most.raise(&add_up(spec, assumed, |container, _| ResourceList::parse(actual(container))));
    }
    most
}

/// The peak of the containers' amounts. `amounts_of` gets a container, and whether it keeps running.
fn add_up<'a>(
    spec: &'a PodSpec,
    assumed: &ResourceList<'a>,
    amounts_of: impl Fn(&'a Container, bool) -> ResourceList<'a>,
) -> ResourceList<'a> {
    let of = |container: &'a Container, keeps_running: bool| -> ResourceList<'a> {
        let mut amounts = amounts_of(container, keeps_running);
        for (name, amount) in assumed.iter() {
            if amounts.get(name).is_none() {
                amounts.set(name, amount);
            }
        }
        amounts
    };
    let init = spec.init_containers().iter().map(|container| {
        let is_sidecar = pod::is_sidecar(container);
        (is_sidecar, of(container, is_sidecar))
    });
    peak(spec.containers().iter().map(|container| of(container, true)), init)
}

/// Whether a pod has requests or limits at pod level.
pub fn has_pod_level(spec: &PodSpec) -> bool {
    let lists = [Kind::Requests, Kind::Limits].into_iter().filter_map(|kind| kind.of(spec.resources()));
    lists.flat_map(|list| list.quantities()).any(|(name, _)| resource_names::is_pod_level(name))
}

/// The largest of the desired, actual and allocated amounts. An infeasible resize never takes effect, so its desired
/// amounts do not count.
fn effective<'a>(
    declared: Option<&'a StringMap<QuantityString>>,
    kind: Kind,
    reported: Option<(&PodStatus, Reported<'a>)>,
) -> ResourceList<'a> {
    let Some((status, Reported { actual, allocated })) = reported else {
        return ResourceList::parse(declared);
    };
    let allocated = allocated.filter(|_| kind == Kind::Requests);
    // Most pods are not being resized, and comparing is cheaper than parsing.
    if actual == declared && (allocated.is_none() || allocated == declared) {
        return ResourceList::parse(declared);
    }
    let mut most = ResourceList::parse(declared.filter(|_| !is_infeasible(status)));
    most.raise(&ResourceList::parse(actual));
    most.raise(&ResourceList::parse(allocated));
    most
}

/// The resources of a container or pod according to its status.
struct Reported<'a> {
    actual: Option<&'a StringMap<QuantityString>>,
    allocated: Option<&'a StringMap<QuantityString>>,
}

impl<'a> Reported<'a> {
    /// `None` unless the container's actual resources are reported.
    fn of_container(status: &'a PodStatus, container: &Container, kind: Kind) -> Option<Self> {
        let name = container.name();
        let mut all = status.container_statuses().iter().chain(status.init_container_statuses());
        let own = all.find(|own| own.name() == name)?;
        Some(Self {
            actual: kind.of(own.resources().if_set()?),
            allocated: own.allocated_resources().if_set(),
        })
    }

    /// The same for the pod as a whole.
    fn of_pod(status: &'a PodStatus, kind: Kind) -> Option<Self> {
        let actual = kind.of(status.resources().if_set()?);
        Some(Self { actual, allocated: status.allocated_resources().if_set() })
    }
}

/// Whether the kubelet has found that the pending resize can never fit.
pub fn is_infeasible(status: &PodStatus) -> bool {
    let pending = status.conditions().iter().find(|condition| condition.type_() == "PodResizePending");
    pending.is_some_and(|condition| condition.reason() == "Infeasible")
}

#[cfg(test)]
mod tests {
    use isopod_api::quantity::Quantity;
    use isopod_api::{Value, json};

    use super::*;

    fn text(list: &ResourceList<'_>) -> String {
        list.iter().map(|(name, amount)| format!("{name}={amount}")).collect::<Vec<_>>().join(",")
    }

    fn cpu(amount: &str) -> Value {
        json!({"requests": {"cpu": amount}, "limits": {"cpu": amount}})
    }

    #[test]
    fn init_containers_count_with_the_sidecars_before_them() {
        // An `s` marks a sidecar.
        for (init, regular, want) in [
            ("", "", ""),
            ("", "1 2", "cpu=3"),
            ("4 2", "1 2", "cpu=4"),
            ("2", "1 2", "cpu=3"),
            ("s1 s2 s3", "1", "cpu=7"),
            ("5 s1", "1", "cpu=5"),
            ("s1 5", "1", "cpu=6"),
            ("5 s1 s2 5 s3", "1", "cpu=8"),
        ] {
            let container = |word: &str| {
                let policy = word.starts_with('s').then_some("Always");
                json!({"restartPolicy": policy, "resources": cpu(word.trim_start_matches('s'))})
            };
            let list = |words: &str| words.split_whitespace().map(container).collect::<Vec<Value>>();
            let spec = json!({"initContainers": list(init), "containers": list(regular)});
            assert_eq!(text(&requests(spec.view())), want, "{spec}");
            assert_eq!(text(&limits(spec.view())), want, "{spec}");
        }
    }

    #[test]
    fn pod_level_amounts_replace_the_containers_for_supported_resources() {
        let spec = json!({"resources": {"requests": {"cpu": "4", "ephemeral-storage": "9"}},
            "containers": [{"resources": {"requests": {"cpu": "1", "ephemeral-storage": "2", "memory": "3"}}}]});
        assert_eq!(text(&requests(spec.view())), "cpu=4,ephemeral-storage=2,memory=3");
        assert!(has_pod_level(spec.view()) && !has_pod_level(json!({"resources": {}}).view()));
    }

    #[test]
    fn overhead_adds_to_every_request_but_only_to_nonzero_limits() {
        let spec = json!({"overhead": {"cpu": "100m", "ephemeral-storage": "5", "memory": "7"},
            "containers": [{"resources": {"limits": {"cpu": "1", "memory": "0"}}}]});
        assert_eq!(text(&requests(spec.view())), "cpu=100m,ephemeral-storage=5,memory=7");
        assert_eq!(text(&limits(spec.view())), "cpu=1100m,memory=0");
    }

    #[test]
    fn fractions_of_a_byte_are_summed_before_rounding() {
        let container = json!({"resources": {"requests": {"memory": "1.1Gi"}}});
        let spec = json!({"containers": [container, container]});
        assert_eq!(requests(spec.view()).get("memory").unwrap().value(), 2_362_232_013);
    }

    #[test]
    fn resize_counts_the_largest_of_desired_actual_and_allocated() {
        for (desired, actual, allocated, reason, request, limit) in [
            ("2", "2", "2", "", "cpu=2", "cpu=2"),
            ("1", "2", "1", "", "cpu=2", "cpu=2"),
            ("1", "1", "3", "", "cpu=3", "cpu=1"),
            ("4", "2", "2", "Deferred", "cpu=4", "cpu=4"),
            ("4", "1", "2", "Infeasible", "cpu=2", "cpu=1"),
        ] {
            let own =
                json!({"name": "c", "resources": cpu(actual), "allocatedResources": {"cpu": allocated}});
            let status = json!({"conditions": [{"type": "PodResizePending", "reason": reason}],
                "containerStatuses": [own], "resources": cpu(actual), "allocatedResources": {"cpu": allocated}});
            let containers = json!({"containers": [{"name": "c", "resources": cpu(desired)}]});
            let pod_level = json!({"resources": cpu(desired)});
            let options =
                Options { status: Some(status.view()), pod_level_resize: true, ..Options::default() };
            for spec in [&containers, &pod_level] {
                assert_eq!(text(&total(spec.view(), Kind::Requests, &options)), request, "{spec} {status}");
                assert_eq!(text(&total(spec.view(), Kind::Limits, &options)), limit, "{spec} {status}");
            }
        }
    }

    #[test]
    fn status_is_ignored_for_init_containers_and_by_default_at_pod_level() {
        let status =
            json!({"resources": cpu("9"), "initContainerStatuses": [{"name": "i", "resources": cpu("9")}]});
        let init = |policy: &str| json!({"initContainers": [{"name": "i", "restartPolicy": policy, "resources": cpu("1")}]});
        for (spec, want) in
            [(init("Never"), "cpu=1"), (init("Always"), "cpu=9"), (json!({"resources": cpu("1")}), "cpu=1")]
        {
            let options = Options { status: Some(status.view()), ..Options::default() };
            assert_eq!(text(&total(spec.view(), Kind::Requests, &options)), want, "{spec}");
        }
    }

    #[test]
    fn assumed_amounts_apply_only_to_containers_that_do_not_name_the_resource() {
        let spec = json!({"containers": [{"resources": cpu("0")}, {"resources": cpu("1")}, {}]});
        let mut options = Options::default();
        options.assumed.set("cpu", Quantity::from_milli(100));
        assert_eq!(text(&total(spec.view(), Kind::Requests, &options)), "cpu=1100m");
    }

    #[test]
    fn a_resize_between_containers_needs_no_more_from_v1_37() {
        use isopod_api::release::{Release, Selection};
        isopod_testkit::own_process!();
        let cpu = |amount: &str| isopod_api::json!({"requests": {"cpu": amount}});
        let milli = |[a, b]: [&str; 2], reason: &str| {
            let spec = isopod_api::json!({"containers": [
                {"name": "a", "resources": cpu(a)}, {"name": "b", "resources": cpu(b)}]});
            let status = isopod_api::json!({
                "conditions": [{"type": "PodResizePending", "status": "True", "reason": reason}],
                "containerStatuses": [{"name": "a", "resources": cpu("2")}, {"name": "b", "resources": cpu("1")}],
            });
            let options = Options { status: Some(status.view()), ..Options::default() };
            let sum = total(spec.view(), Kind::Requests, &options);
            sum.get("cpu").unwrap().milli_value()
        };
        for (release, want) in [(Release::V1_36, [4000, 7000, 3000]), (Release::V1_37, [3000, 6000, 3000])] {
            Selection::of(release).apply();
            let found = [
                milli(["1", "2"], "Deferred"),
                milli(["1", "5"], "Deferred"),
                milli(["1", "5"], "Infeasible"),
            ];
            assert_eq!(found, want, "{release}");
        }
    }
}
