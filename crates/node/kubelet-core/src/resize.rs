//! In-place resize (KEP-1287, KEP-5419): compares allocated with desired resources and checks whether the node has
//! room.
//!
//! The kubelet works with the pod's allocated resources. A spec change is accepted as a whole when it fits on the node,
//! and is pending until then.

use std::collections::BTreeMap;

use isopod_api::json;
use isopod_api::release::Gate;
use isopod_api::release::changes::kubelet::RESIZE_PROGRESS_EVENTS;
use isopod_api::view::core::{Container, Node, Pod, PodSpec, PodStatus, ResourceRequirements};
use isopod_api::view::{QuantityString, StringMap, View};
use isopod_rules::qos::QosClass;
use isopod_rules::resources::Kind;

use crate::resources::{self, Amounts};
use crate::{reserve, spec};

/// The resources that can be resized in place.
const RESIZABLE: [&str; 2] = ["cpu", "memory"];

/// Resources of a pod.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Allocation {
    /// Its pod-level resources, if any.
    pub pod: Option<ResourceRequirements>,
    /// Those of its containers, by name.
    pub containers: BTreeMap<String, ResourceRequirements>,
}

impl Allocation {
    /// A container's effective resources: limits that it does not set are inherited from the pod.
    #[must_use]
    pub fn of(&self, container: &str) -> Option<ResourceRequirements> {
        self.containers.get(container).map(|own| resources::inherited(self.pod_level(), own))
    }

    fn pod_level(&self) -> &ResourceRequirements {
        self.pod.as_ref().unwrap_or_default()
    }
}

/// Whether a resize can be allocated. Messages match upstream's.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// It fits on the node.
    Fits,
    /// It fits once other pods are gone.
    Deferred(String),
    /// It can never fit on this node.
    Infeasible(String),
}

impl Verdict {
    /// Reason of the condition `PodResizePending`, and its message.
    #[must_use]
    pub fn pending(&self) -> Option<(&'static str, &str)> {
        match self {
            Self::Fits => None,
            Self::Deferred(message) => Some(("Deferred", message)),
            Self::Infeasible(message) => Some(("Infeasible", message)),
        }
    }
}

/// The resources that the spec requests.
#[must_use]
pub fn wanted(pod: &Pod) -> Allocation {
    let all = spec::init(pod).iter().chain(spec::main(pod));
    let containers = all.map(|c| (c.name().to_owned(), resources::declared(c))).collect();
    Allocation { pod: pod.spec().resources().if_set().cloned(), containers }
}

/// The pod-level allocation from before a kubelet restart: the amounts in the status, for the resources that the spec
/// names.
#[must_use]
pub fn recalled(pod: &Pod, status: &PodStatus) -> Option<ResourceRequirements> {
    let declared = pod.spec().resources().if_set()?;
    let overhead = resources::amounts(pod.spec().overhead());
    let mut level = declared.clone();
    for (kind, reported) in
        [(Kind::Requests, status.allocated_resources()), (Kind::Limits, status.resources().limits())]
    {
        let Some(list) = level.field_mut(kind.field()) else { continue };
        for (name, quantity) in declared.field(kind.field()).iter() {
            let Some(had) = reported.get(name) else { continue };
            let had = resources::amount(name, had) - overhead.get(name).copied().unwrap_or(0);
            if had != resources::amount(name, quantity) {
                list.insert(name, reserve::text(name, had));
            }
        }
    }
    Some(level)
}

/// The pod-level resources to report in the status: the allocated amounts of the requested resources.
#[must_use]
pub fn for_status(pod: &Pod) -> ResourceRequirements {
    let level = pod.spec().resources();
    let quantities = |amounts: Amounts, written: &StringMap<QuantityString>| {
        let one = |(name, amount): (String, i64)| {
            // An amount is rounded, and the spec may have a fraction of a byte.
            let same = written.get(&name).filter(|q| resources::amount(&name, q) == amount);
            let text = same.map_or_else(|| reserve::text(&name, amount), QuantityString::to_string);
            (name, text)
        };
        amounts.into_iter().map(one).collect::<StringMap<QuantityString>>()
    };
    ResourceRequirements::default()
        .with_or_omit(
            ResourceRequirements::REQUESTS,
            quantities(resources::pod_requests(pod), level.requests()),
        )
        .with_or_omit(ResourceRequirements::LIMITS, quantities(resources::pod_limits(pod), level.limits()))
}

/// The resource summary in resize events, in upstream's format.
#[must_use]
pub fn summary(pod: &Pod, error: &str) -> String {
    let list = |containers: &[Container]| {
        let one = |c: &Container| json!({"name": c.name(), "resources": resources::declared(c)});
        containers.iter().map(one).collect::<Vec<_>>()
    };
    let mut summary = json!({});
    for (name, containers) in
        [("initContainers", list(spec::init(pod))), ("containers", list(spec::main(pod)))]
    {
        if !containers.is_empty() {
            summary[name] = containers.into();
        }
    }
    if let Some(level) = pod.spec().resources().if_set()
        && Gate::InPlacePodLevelResourcesVerticalScaling.is_on()
    {
        summary["resources"] = json!(level);
    }
    if RESIZE_PROGRESS_EVENTS.is_on() {
        summary["generation"] = pod.metadata().generation().into();
    }
    if !error.is_empty() {
        summary["error"] = error.into();
    }
    summary.without_nulls().to_string()
}

/// The pod with its allocated resources in place of the requested ones.
#[must_use]
pub fn with(pod: &Pod, allocation: &Allocation) -> Pod {
    let mut pod = pod.clone();
    let allocate = |c: &mut Container| {
        if let Some(resources) = allocation.containers.get(c.name()) {
            c.set(Container::RESOURCES, resources);
        }
    };
    if let Some(spec) = pod.field_mut(Pod::SPEC) {
        spec.set(PodSpec::RESOURCES, allocation.pod.as_ref());
        spec.containers_mut().iter_mut().for_each(allocate);
        spec.init_containers_mut().iter_mut().for_each(allocate);
    }
    pod
}

fn amount(r: &ResourceRequirements, kind: Kind, name: &str) -> i64 {
    resources::amount(name, r.field(kind.field()).entry(name))
}

/// Whether two requirements differ in what can be changed in place.
#[must_use]
pub fn differ(a: &ResourceRequirements, b: &ResourceRequirements) -> bool {
    changed(a, b).next().is_some()
}

fn changed<'a>(
    a: &'a ResourceRequirements,
    b: &'a ResourceRequirements,
) -> impl Iterator<Item = &'static str> + 'a {
    RESIZABLE.into_iter().filter(|name| {
        [Kind::Requests, Kind::Limits].into_iter().any(|kind| amount(a, kind, name) != amount(b, kind, name))
    })
}

/// Whether the pod as a whole, or any container, differs.
#[must_use]
pub fn differs(a: &Allocation, b: &Allocation) -> bool {
    differ(a.pod_level(), b.pod_level())
        || a.containers.iter().any(|(name, r)| differ(r, b.containers.get(name).unwrap_or_default()))
}

/// Whether the container's `resizePolicy` requires a restart for the change.
#[must_use]
pub fn restarts(c: &Container, from: &ResourceRequirements, to: &ResourceRequirements) -> bool {
    changed(from, to).any(|name| restarts_for(c, name))
}

fn restarts_for(c: &Container, resource: &str) -> bool {
    let policy = c.resize_policy().iter().find(|p| p.resource_name() == resource);
    policy.is_some_and(|p| p.restart_policy() == "RestartContainer")
}

/// Whether a resize changes in place the memory request of a container that `has_swap` before or after. Its swap limit
/// follows from the request, and cannot be changed while it runs.
pub fn changes_swap(allocated: &Pod, desired: &Pod, has_swap: impl Fn(&Pod, &Container) -> bool) -> bool {
    spec::init(desired).iter().chain(spec::main(desired)).any(|new| {
        let Some((_, old)) = spec::find(allocated, new.name()) else { return false };
        resources::requests(old).get("memory") != resources::requests(new).get("memory")
            && !restarts_for(old, "memory")
            && (has_swap(allocated, old) || has_swap(desired, new))
    })
}

/// Why a Guaranteed pod cannot be resized under the static policies of the CPU and memory managers, if so.
#[must_use]
pub fn changes_pinned(
    allocated: &Pod,
    desired: &Pod,
    static_cpus: bool,
    static_memory: bool,
) -> Option<String> {
    let changes = |resource: &str| {
        let request = |c: &Container| resources::requests(c).get(resource).copied();
        let mut all = spec::init(desired).iter().chain(spec::main(desired));
        all.any(|new| spec::find(allocated, new.name()).is_some_and(|(_, old)| request(old) != request(new)))
    };
    let policies = [
        (static_cpus, "cpu", r#"CPU Manager policy "static""#),
        (static_memory, "memory", r#"Memory Manager policy "Static""#),
    ];
    let (.., policy) =
        policies.into_iter().find(|(is_static, resource, _)| *is_static && changes(resource))?;
    (QosClass::of(desired) == QosClass::Guaranteed)
        .then(|| format!("Resize is infeasible for Guaranteed Pods alongside {policy}"))
}

/// The limit of memory, in bytes, if it becomes smaller.
#[must_use]
pub fn shrinks_to(from: &ResourceRequirements, to: &ResourceRequirements) -> Option<i64> {
    let (old, new) = (amount(from, Kind::Limits, "memory"), amount(to, Kind::Limits, "memory"));
    (new > 0 && (old == 0 || new < old)).then_some(new)
}

/// Whether the pod's requested resources fit on the node beside the other pods.
pub fn judge<'a>(pod: &Pod, node: &Node, others: impl Iterator<Item = &'a Pod>) -> Verdict {
    let room = resources::amounts(node.status().allocatable());
    let mut used = Amounts::new();
    for p in others {
        for (k, v) in resources::pod_requests(p) {
            *used.entry(k).or_default() += v;
        }
    }
    let wanted = resources::pod_requests(pod);
    let mut verdict = Verdict::Fits;
    for name in RESIZABLE {
        let Some(capacity) = room.get(name).copied() else { continue };
        let want = wanted.get(name).copied().unwrap_or(0);
        let have = used.get(name).copied().unwrap_or(0);
        if want > capacity {
            return Verdict::Infeasible(format!(
                "Node didn't have enough capacity: {name}, requested: {want}, capacity: {capacity}"
            ));
        }
        if have + want > capacity && verdict == Verdict::Fits {
            verdict = Verdict::Deferred(format!(
                "Node didn't have enough resource: {name}, requested: {want}, used: {have}, capacity: {capacity}"
            ));
        }
    }
    verdict
}

#[cfg(test)]
mod tests {
    use super::*;
    use isopod_api::release::{Release, Selection};

    fn pod(cpu: &str, memory: &str) -> Pod {
        Pod::from_json(json!({"metadata": {}, "spec": {"containers": [
            {"name": "c", "resizePolicy": [{"resourceName": "memory", "restartPolicy": "RestartContainer"}],
             "resources": {"requests": {"cpu": cpu, "memory": memory}, "limits": {"memory": memory}}}]}}))
    }

    #[test]
    fn resize_that_does_not_fit_is_deferred_or_infeasible() {
        let node = Node::from_json(
            json!({"metadata": {}, "status": {"allocatable": {"cpu": "2", "memory": "1Gi"}}}),
        );
        let other = pod("1", "100Mi");
        let check = |cpu: &str, memory: &str| judge(&pod(cpu, memory), &node, [&other].into_iter());
        assert_eq!(check("1", "900Mi"), Verdict::Fits);
        let text = "Node didn't have enough resource: cpu, requested: 1500, used: 1000, capacity: 2000";
        assert_eq!(check("1500m", "1Mi").pending(), Some(("Deferred", text)));
        let text = "Node didn't have enough capacity: cpu, requested: 3000, capacity: 2000";
        assert_eq!(check("3", "1Mi").pending(), Some(("Infeasible", text)));
        assert!(matches!(check("1500m", "2Gi"), Verdict::Infeasible(_)));
    }

    #[test]
    fn container_resize_detects_changes_restarts_and_memory_shrinks() {
        let (a, b) = (pod("1", "100Mi"), pod("1000m", "200Mi"));
        let (from, to) = (wanted(&a), wanted(&b));
        assert!(differs(&from, &to) && !differs(&from, &wanted(&pod("1000m", "100Mi"))));
        let c = &spec::main(&a)[0];
        let (old, new) = (&from.containers["c"], &to.containers["c"]);
        assert!(restarts(c, old, new));
        assert!(!restarts(c, old, &wanted(&pod("2", "100Mi")).containers["c"]));
        assert_eq!((shrinks_to(new, old), shrinks_to(old, new)), (Some(100 << 20), None));
        assert_eq!(wanted(&with(&b, &from)), from);
    }

    /// A container without a memory limit inherits the pod's, and restarts for it if its `resizePolicy` says so.
    #[test]
    fn pod_level_resize_applies_to_containers_without_their_own_limit() {
        let pod = |cpu: &str, memory: &str| {
            let resources = json!({"requests": {"cpu": cpu}, "limits": {"cpu": cpu, "memory": memory}});
            let policy = json!([{"resourceName": "memory", "restartPolicy": "RestartContainer"}]);
            let containers = json!([{"name": "c", "resizePolicy": policy},
                {"name": "d", "resources": {"limits": {"cpu": "1", "memory": "1Mi"}}}]);
            let spec = json!({"resources": resources, "containers": containers, "overhead": {"cpu": "100m"}});
            Pod::from_json(json!({"metadata": {"generation": 2}, "spec": spec}))
        };
        let (a, b) = (pod("1", "64Mi"), pod("2", "96Mi"));
        let (from, to) = (wanted(&a), wanted(&b));
        assert!(differs(&from, &to) && from.containers == to.containers);
        let (old, new) = (from.of("c").expect("given"), to.of("c").expect("given"));
        assert!(restarts(&spec::main(&a)[0], &old, &new));
        assert_eq!(shrinks_to(&new, &old), Some(64 << 20));
        assert_eq!(from.of("d"), to.of("d"));
        assert_eq!(wanted(&with(&b, &from)), from);
        let status = for_status(&a);
        assert_eq!(
            json!(status),
            json!({"requests": {"cpu": "1100m"}, "limits": {"cpu": "1100m", "memory": "64Mi"}})
        );
        let status = PodStatus::default()
            .with(PodStatus::ALLOCATED_RESOURCES, status.requests())
            .with(PodStatus::RESOURCES, &status);
        assert!(!differ(&recalled(&b, &status).expect("it speaks of some"), &from.pod.expect("given")));
        assert!(
            summary(&a, "no").starts_with(r#"{"containers":[{"name":"c","resources":{}},"#),
            "{}",
            summary(&a, "")
        );
    }

    #[test]
    fn pod_level_quantities_are_reported_as_written() {
        let pod =
            isopod_api::yaml::from_slice(b"spec: {resources: {requests: {memory: 10m}}, containers: []}");
        assert_eq!(json!(for_status(&pod.unwrap())), json!({"requests": {"memory": "10m"}}));
    }

    #[test]
    fn swap_is_not_resized_in_place() {
        let in_place = |cpu: &str, memory: &str| {
            let mut pod = pod(cpu, memory);
            pod.spec_mut().containers_mut()[0].remove(Container::RESIZE_POLICY);
            pod
        };
        assert!(changes_swap(&in_place("1", "1Mi"), &in_place("1", "2Mi"), |_, _| true));
        assert!(!changes_swap(&in_place("1", "1Mi"), &in_place("1", "2Mi"), |_, _| false));
        assert!(!changes_swap(&in_place("1", "1Mi"), &in_place("2", "1Mi"), |_, _| true));
        assert!(!changes_swap(&pod("1", "1Mi"), &pod("1", "2Mi"), |_, _| true));
    }

    #[test]
    fn a_static_policy_pins_only_its_own_resource() {
        let guaranteed = |cpu: &str, memory: &str| {
            let mut pod = pod(cpu, memory);
            pod.status_mut().set(PodStatus::QOS_CLASS, "Guaranteed");
            pod
        };
        let refusal = |new: Pod| changes_pinned(&guaranteed("1", "1Mi"), &new, true, false);
        assert_eq!((refusal(guaranteed("1", "2Mi")), refusal(pod("2", "1Mi"))), (None, None));
        assert!(refusal(guaranteed("2", "1Mi")).unwrap().ends_with(r#"CPU Manager policy "static""#));
    }

    #[test]
    fn resize_summary_has_the_fields_of_the_release() {
        isopod_testkit::own_process!();
        let pod: Pod = isopod_api::yaml::from_slice(b"spec: {resources: {}, containers: []}").unwrap();
        for (release, want) in [
            (Release::V1_34, "{}"),
            (Release::V1_35, r#"{"generation":0}"#),
            (Release::V1_36, r#"{"generation":0,"resources":{}}"#),
        ] {
            Selection::of(release).apply();
            let found: serde_json::Value = serde_json::from_str(&summary(&pod, "")).unwrap();
            assert_eq!(found, serde_json::from_str::<serde_json::Value>(want).unwrap(), "{release}");
        }
    }
}
