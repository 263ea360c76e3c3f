//! The feature gates that can be switched: those that upstream disables by default, and those that only validation reads.
//!
//! Fields of a disabled feature are dropped from new objects or rejected, as by upstream's `DropDisabled…` functions
//! and validation options. Unlike upstream, dropping a field returns a warning. Fields that the stored object already
//! uses are kept and may be changed, so disabling a gate does not block updates.
//!
//! Some of the former are enabled by default here ([`Gates::DEFAULT`]), because isopod implements their features.
//!
//! Each gated field is one line in a table. Rules on values are functions at the end of the file, except where a gate
//! changes a rule of a kind, which then reads it from its [`Context`](super::Context).

use isopod_api::Value;
use isopod_api::field::{Error, ErrorList, Path};

use super::inert::{is_field_set, pod_spec};
use super::shared::{at, list_at, str_at};

macro_rules! gates {
    ($($name:ident)*) => {
        /// A feature gate that can be switched, by upstream's name.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Gate {
            $(#[doc = concat!("`", stringify!($name), "`.")] $name,)*
        }

        impl Gate {
            /// Every gate, by name.
            pub const ALL: &[(&'static str, Gate)] = &[$((stringify!($name), Gate::$name)),*];
        }
    };
}

gates! {
    ClusterTrustBundleProjection
    ContainerStopSignals
    CoordinatedLeaderElection
    CrossNamespaceVolumeDataSource
    DRAListTypeAttributes
    DRANodeAllocatableResources
    DRAWorkloadResourceClaims
    GangScheduling
    GenericWorkload
    ImageVolumeWithDigest
    MaxUnavailableStatefulSet
    MutablePodResourcesForSuspendedJobs
    PodCertificateRequest
    RelaxedServiceNameValidation
    SELinuxMount
    StrictIPCIDRValidation
    TaintTolerationComparisonOperators
    TopologyAwareWorkloadScheduling
    VolumeLimitScaling
    WorkloadAwarePreemption
}

impl Gate {
    /// The gate with this name.
    pub fn named(name: &str) -> Option<Gate> {
        Gate::ALL.iter().find(|(known, _)| *known == name).map(|(_, gate)| *gate)
    }

    /// Its name.
    pub fn name(self) -> &'static str {
        Gate::ALL[self as usize].0
    }
}

/// Which gates are on.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Gates(u32);

impl Gates {
    /// No gate is on.
    pub const NONE: Gates = Gates(0);

    /// The gates that isopod enables by default. Upstream enables only the first three.
    pub const DEFAULT: Gates = Gates::NONE
        .with(Gate::MutablePodResourcesForSuspendedJobs, true)
        .with(Gate::RelaxedServiceNameValidation, true)
        .with(Gate::StrictIPCIDRValidation, true)
        .with(Gate::ContainerStopSignals, true)
        .with(Gate::GenericWorkload, true)
        .with(Gate::SELinuxMount, true)
        .with(Gate::TaintTolerationComparisonOperators, true);

    /// A copy with one gate enabled or disabled.
    #[must_use]
    pub const fn with(self, gate: Gate, on: bool) -> Gates {
        let bit = 1 << gate as u32;
        Gates(if on { self.0 | bit } else { self.0 & !bit })
    }

    /// Whether a gate is on.
    pub const fn has(self, gate: Gate) -> bool {
        self.0 & (1 << gate as u32) != 0
    }
}

/// A field behind a feature gate.
struct Line {
    group: &'static str,
    kind: &'static str,
    /// The field path, as in `kubectl explain`; `*` matches every key of a map.
    field: &'static str,
    /// The value that belongs to the feature; empty if any value does.
    holds: &'static str,
    /// The field's default as JSON, for which no warning is given.
    default: &'static str,
    gate: Gate,
}

const fn line(group: &'static str, kind: &'static str, field: &'static str, gate: Gate) -> Line {
    Line { group, kind, field, holds: "", default: "", gate }
}

const DEVICES: &str = "resource.k8s.io";
const SCHEDULING: &str = "scheduling.k8s.io";

const FIELDS: &[Line] = &[
    Line {
        holds: "namespace",
        ..line("", "PersistentVolumeClaim", "spec.dataSourceRef", Gate::CrossNamespaceVolumeDataSource)
    },
    line("", "Pod", "status.nodeAllocatableResourceClaimStatuses", Gate::DRANodeAllocatableResources),
    line("", "Pod", "status.containerStatuses.volumeMounts.volumeStatus", Gate::ImageVolumeWithDigest),
    line("", "Pod", "status.initContainerStatuses.volumeMounts.volumeStatus", Gate::ImageVolumeWithDigest),
    Line {
        default: "1",
        ..line(
            "apps",
            "StatefulSet",
            "spec.updateStrategy.rollingUpdate.maxUnavailable",
            Gate::MaxUnavailableStatefulSet,
        )
    },
    line("coordination.k8s.io", "Lease", "spec.preferredHolder", Gate::CoordinatedLeaderElection),
    line("coordination.k8s.io", "Lease", "spec.strategy", Gate::CoordinatedLeaderElection),
    line(
        DEVICES,
        "ResourceSlice",
        "spec.devices.nodeAllocatableResourceMappings",
        Gate::DRANodeAllocatableResources,
    ),
    line(DEVICES, "ResourceSlice", "spec.devices.attributes.*.bools", Gate::DRAListTypeAttributes),
    line(DEVICES, "ResourceSlice", "spec.devices.attributes.*.ints", Gate::DRAListTypeAttributes),
    line(DEVICES, "ResourceSlice", "spec.devices.attributes.*.strings", Gate::DRAListTypeAttributes),
    line(DEVICES, "ResourceSlice", "spec.devices.attributes.*.versions", Gate::DRAListTypeAttributes),
    line(SCHEDULING, "PodGroup", "spec.disruptionMode", Gate::WorkloadAwarePreemption),
    line(SCHEDULING, "PodGroup", "spec.priority", Gate::WorkloadAwarePreemption),
    line(SCHEDULING, "PodGroup", "spec.priorityClassName", Gate::WorkloadAwarePreemption),
    line(SCHEDULING, "PodGroup", "spec.resourceClaims", Gate::DRAWorkloadResourceClaims),
    line(SCHEDULING, "PodGroup", "spec.schedulingConstraints", Gate::TopologyAwareWorkloadScheduling),
    line(SCHEDULING, "Workload", "spec.podGroupTemplates.disruptionMode", Gate::WorkloadAwarePreemption),
    line(SCHEDULING, "Workload", "spec.podGroupTemplates.priority", Gate::WorkloadAwarePreemption),
    line(SCHEDULING, "Workload", "spec.podGroupTemplates.priorityClassName", Gate::WorkloadAwarePreemption),
    line(SCHEDULING, "Workload", "spec.podGroupTemplates.resourceClaims", Gate::DRAWorkloadResourceClaims),
    line(
        SCHEDULING,
        "Workload",
        "spec.podGroupTemplates.schedulingConstraints",
        Gate::TopologyAwareWorkloadScheduling,
    ),
    line("storage.k8s.io", "CSIDriver", "spec.preventPodSchedulingIfMissing", Gate::VolumeLimitScaling),
];

/// Fields of pod specs, in pods and in templates.
const PODS: &[(&str, Gate)] = &[
    ("containers.lifecycle.stopSignal", Gate::ContainerStopSignals),
    ("initContainers.lifecycle.stopSignal", Gate::ContainerStopSignals),
    ("schedulingGroup", Gate::GenericWorkload),
    ("volumes.projected.sources.clusterTrustBundle", Gate::ClusterTrustBundleProjection),
    ("volumes.projected.sources.podCertificate", Gate::PodCertificateRequest),
];

/// Drops the fields of disabled gates that the stored object does not already use, with a warning for each.
pub fn drop_disabled(
    (group, kind): (&str, &str),
    new: &mut Value,
    old: Option<&Value>,
    gates: Gates,
) -> Vec<String> {
    let mut warnings = Vec::new();
    let mut drop = |gate: Gate, root: &str, field: &str, holds: &str, default: &str| {
        let part = if root.is_empty() { Some(&*new) } else { at(new, root) };
        let marked = |part: &Value| {
            is_field_set(part, field) && (holds.is_empty() || is_field_set(part, &format!("{field}.{holds}")))
        };
        if gates.has(gate) || !part.is_some_and(marked) {
            return;
        }
        let stored = old.and_then(|old| if root.is_empty() { Some(old) } else { at(old, root) });
        if stored.is_some_and(|stored| is_field_set(stored, field)) {
            return;
        }
        let place = if root.is_empty() { field.to_owned() } else { format!("{root}.{field}") };
        let is_default =
            serde_json::from_str(default).is_ok_and(|default: Value| at(new, &place) == Some(&default));
        remove(new, &place);
        // These may be defaults that the client did not send.
        if group != SCHEDULING && !is_default {
            warnings.push(format!("{place}: dropped, since the feature gate {} is off", gate.name()));
        }
    };
    for line in FIELDS.iter().filter(|line| (line.group, line.kind) == (group, kind)) {
        drop(line.gate, "", line.field, line.holds, line.default);
    }
    if let Some(root) = pod_spec(group, kind) {
        PODS.iter().for_each(|(field, gate)| drop(*gate, root, field, "", ""));
    }
    warnings
}

/// Removes a field, and its parent if that becomes empty and is not a list item.
fn remove(object: &mut Value, field: &str) {
    let (name, rest) = field.split_once('.').unwrap_or((field, ""));
    let Some(map) = object.as_object_mut() else { return };
    match map.get_mut(name) {
        _ if name == "*" => map.values_mut().for_each(|value| remove(value, rest)),
        Some(Value::Array(items)) if !rest.is_empty() => items.iter_mut().for_each(|item| remove(item, rest)),
        Some(value) if !rest.is_empty() => {
            let filled = value.as_object().is_some_and(|map| !map.is_empty());
            remove(value, rest);
            if filled && value.as_object().is_some_and(isopod_api::Map::is_empty) {
                map.remove(name);
            }
        }
        _ => drop(map.remove(name)),
    }
}

/// Errors for values that a disabled gate forbids and the stored object does not already use.
pub fn faults((group, kind): (&str, &str), new: &Value, old: Option<&Value>, gates: Gates) -> ErrorList {
    let mut errors = ErrorList::new();
    let places = match (group, kind) {
        ("node.k8s.io", "RuntimeClass") => Some("scheduling"),
        _ => pod_spec(group, kind),
    };
    let Some(place) = places else { return errors };
    let (Some(spec), stored) = (at(new, place), old.and_then(|old| at(old, place))) else { return errors };
    let path = place.split('.').fold(Path::root(), |path, name| path.child(name));
    if !gates.has(Gate::TaintTolerationComparisonOperators) && !stored.is_some_and(compares) {
        for (index, toleration) in list_at(spec, "tolerations").iter().enumerate() {
            let operator = str_at(toleration, "operator");
            if COMPARISONS.contains(&operator) {
                let place = path.child("tolerations").index(index).child("operator");
                errors.push(Error::not_supported(&place, operator, &["Equal", "Exists", "Lt", "Gt"]));
            }
        }
    }
    let policy = "securityContext.seLinuxChangePolicy";
    if !gates.has(Gate::SELinuxMount)
        && str_at(spec, policy) == "MountOption"
        && !stored.is_some_and(|stored| is_field_set(stored, policy))
    {
        let place = path.child("securityContext").child("seLinuxChangePolicy");
        errors.push(Error::not_supported(&place, "MountOption", &["Recursive"]));
    }
    errors
}

/// Operators of tolerations that compare numbers.
const COMPARISONS: [&str; 2] = ["Gt", "Lt"];

fn compares(spec: &Value) -> bool {
    list_at(spec, "tolerations").iter().any(|t| COMPARISONS.contains(&str_at(t, "operator")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kinds::check::texts;
    use isopod_api::json;

    #[test]
    fn feature_gates_round_trip_by_name_and_toggle() {
        for (name, gate) in Gate::ALL {
            assert_eq!((Gate::named(name), gate.name()), (Some(*gate), *name));
            let on = Gates::NONE.with(*gate, true);
            assert!(on.has(*gate) && on.with(*gate, false) == Gates::NONE);
        }
        assert!(Gate::ALL.len() < 32);
        assert_eq!(Gate::named("AllAlpha"), None);
    }

    #[test]
    fn every_gated_field_exists_in_the_schema() {
        let facts = isopod_api::facts::builtin();
        let pods = PODS.iter().map(|(field, _)| ("", "Pod", format!("spec.{field}")));
        let others = FIELDS.iter().map(|line| (line.group, line.kind, line.field.to_owned()));
        for (group, kind, path) in others.chain(pods) {
            let known = facts.resources().iter().find(|r| r.group == group && r.kind == kind);
            let mut node = known.expect(kind).schema.root();
            for name in path.split('.').filter(|name| *name != "*") {
                while let Some(element) = node.element() {
                    node = element;
                }
                let field = node.fields().find(|field| field.json() == name);
                node = field.unwrap_or_else(|| panic!("{kind} has no {path}: {name}")).node();
            }
        }
    }

    /// The field is there in every StatefulSet, since it has a default.
    #[test]
    fn dropping_a_defaulted_gated_field_gives_no_warning() {
        let warnings = |most: u32| {
            let rolling = json!({"partition": 0, "maxUnavailable": most});
            let mut new = json!({"spec": {"updateStrategy": {"rollingUpdate": rolling}}});
            let warnings = drop_disabled(("apps", "StatefulSet"), &mut new, None, Gates::DEFAULT);
            assert_eq!(new["spec"]["updateStrategy"]["rollingUpdate"], json!({"partition": 0}));
            warnings.len()
        };
        assert_eq!((warnings(1), warnings(2)), (0, 1));
    }

    /// Builds an object with a value at a path of the table.
    fn object_with_field(field: &str, value: Value) -> Value {
        let (name, rest) = field.split_once('.').unwrap_or((field, ""));
        let lists = [
            "attributes",
            "containerStatuses",
            "containers",
            "devices",
            "initContainerStatuses",
            "initContainers",
            "podGroupTemplates",
            "sources",
            "volumeMounts",
            "volumes",
        ];
        let inner = if rest.is_empty() { value } else { object_with_field(rest, value) };
        match name {
            "*" => json!({"any": inner, "kept": {"string": "x"}}),
            _ if lists.contains(&name) && !rest.is_empty() && !rest.starts_with('*') => {
                json!({name: [{"name": "a"}, inner], "kept": 1})
            }
            _ => json!({name: inner, "kept": 1}),
        }
    }

    #[test]
    fn gated_fields_are_dropped_unless_stored_or_enabled() {
        let pods = PODS
            .iter()
            .map(|(field, gate)| ("apps", "Deployment", format!("spec.template.spec.{field}"), "", *gate));
        let others = FIELDS.iter().map(|l| (l.group, l.kind, l.field.to_owned(), l.holds, l.gate));
        for (group, kind, field, holds, gate) in others.chain(pods) {
            let value = if holds.is_empty() { json!("v") } else { json!({holds: "v"}) };
            let with = object_with_field(&field, value);
            let mut new = with.clone();
            let warnings = drop_disabled((group, kind), &mut new, None, Gates::NONE);
            let told = [format!("{field}: dropped, since the feature gate {} is off", gate.name())];
            assert_eq!(warnings, told[usize::from(group == SCHEDULING)..]);
            assert!(!is_field_set(&new, &field) && new["kept"] == 1, "{field}: {new}");
            for (old, gates) in [(Some(&with), Gates::NONE), (None, Gates::NONE.with(gate, true))] {
                let mut new = with.clone();
                assert_eq!(drop_disabled((group, kind), &mut new, old, gates), [""; 0]);
                assert_eq!(new, with);
            }
        }
    }

    #[test]
    fn dropping_a_gated_field_removes_its_emptied_parent() {
        let mut pod = json!({"spec": {"containers": [{"name": "a", "lifecycle": {"stopSignal": "SIGUSR1"}}],
            "volumes": [{"projected": {"sources": [{"podCertificate": {}}, {"podCertificate": {"keyType": "x"}}]}}]}});
        drop_disabled(("", "Pod"), &mut pod, None, Gates::NONE);
        assert_eq!(
            pod,
            json!({"spec": {"containers": [{"name": "a"}], "volumes": [{"projected": {"sources": [{}, {}]}}]}})
        );
        let claim = json!({"spec": {"dataSourceRef": {"name": "s"}}});
        let mut same = claim.clone();
        drop_disabled(("", "PersistentVolumeClaim"), &mut same, None, Gates::NONE);
        assert_eq!(same, claim);
    }

    #[test]
    fn gated_values_are_refused_unless_stored_or_enabled() {
        let job = |operator: &str| {
            json!({"spec": {"template": {"spec": {"tolerations": [{"operator": "Exists"},
            {"key": "a", "operator": operator, "value": "1"}]}}}})
        };
        let selinux = |policy: &str| json!({"spec": {"securityContext": {"seLinuxChangePolicy": policy}}});
        for (kind, wrong, right, gate, fault) in [
            (
                ("batch", "Job"),
                job("Gt"),
                job("Equal"),
                Gate::TaintTolerationComparisonOperators,
                "spec.template.spec.tolerations[1].operator: Unsupported value: \"Gt\": supported values: \"Equal\", \"Exists\", \"Lt\", \"Gt\"",
            ),
            (
                ("", "Pod"),
                selinux("MountOption"),
                json!({"spec": {}}),
                Gate::SELinuxMount,
                "spec.securityContext.seLinuxChangePolicy: Unsupported value: \"MountOption\": supported values: \"Recursive\"",
            ),
        ] {
            let found = |new: &Value, old, gates| texts(&faults(kind, new, old, gates));
            assert_eq!(found(&wrong, None, Gates::NONE), [fault]);
            assert_eq!(found(&wrong, Some(&right), Gates::NONE), [fault]);
            assert_eq!(found(&wrong, Some(&wrong), Gates::NONE), [""; 0]);
            assert_eq!(found(&wrong, None, Gates::NONE.with(gate, true)), [""; 0]);
            assert_eq!(found(&right, None, Gates::NONE), [""; 0]);
        }
    }
}
