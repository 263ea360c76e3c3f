//! Warnings about pods and pod templates that are valid but probably mistaken.
//!
//! The cursors of validation supply the field paths; no errors are reported through them.

use std::collections::BTreeSet;

use isopod_api::field::Path;
use isopod_api::view::core::{
    Container, PersistentVolumeClaimSpec, Pod, PodSpec, PodTemplateSpec, VolumeResourceRequirements,
};
use isopod_api::view::{At, Cursor, QuantityString, Str, StringMap, View, check, check_update};
use isopod_api::{Value, names};

use super::overlaps;
use crate::kinds::deprecated::{NODE_LABELS, VOLUMES, node_label};
use crate::kinds::ip::{canonical_ip, ip_warning};
use crate::kinds::podspec::{APPARMOR_PREFIX, SECCOMP_POD, SECCOMP_PREFIX, all_containers, apparmor_field};

const ANNOTATIONS: &[(&str, &str)] = &[
    (
        "scheduler.alpha.kubernetes.io/critical-pod",
        "non-functional in v1.16+; use the \"priorityClassName\" field instead",
    ),
    ("security.alpha.kubernetes.io/sysctls", "non-functional in v1.11+; use the \"sysctls\" field instead"),
    (
        "security.alpha.kubernetes.io/unsafe-sysctls",
        "non-functional in v1.11+; use the \"sysctls\" field instead",
    ),
];
const SECCOMP: &str = "non-functional in v1.27+; use the \"seccompProfile\" field instead";
const APPARMOR: &str = "deprecated since v1.30; use the \"appArmorProfile\" field instead";
const NULL_SELECTOR: &str = "a null labelSelector results in matching no pod";

/// Finds the pod template in an object.
type TemplateOf<T> = for<'v> fn(&At<'v, T>) -> At<'v, PodTemplateSpec>;

/// Warnings about a new pod. An update can fix almost none of them, so it gets none.
pub(super) fn pod(pod: &Value, old: Option<&Value>) -> Vec<String> {
    if old.is_some() {
        return Vec::new();
    }
    let mut warnings = Vec::from_iter(name_warning(pod, "the Pod's hostname"));
    check(PodTemplateSpec::of(pod), |pod| of_spec(&pod, &mut warnings));
    warnings
}

/// Warnings about the addresses in a pod's status.
pub(super) fn status(pod: &Value) -> Vec<String> {
    let mut warnings = Vec::new();
    check(Pod::of(pod), |pod| {
        let of_pod = pod.status().pod_ips().items().map(|item| item.ip());
        let of_host = pod.status().host_ips().items().map(|item| item.ip());
        // Nearly all addresses are canonical, and need no path.
        let unusual = of_pod.chain(of_host).filter(|ip| !canonical_ip(ip.str()).is_empty());
        warnings.extend(unusual.filter_map(|ip| ip_warning(&ip.location(), ip.str())));
    });
    warnings
}

/// Warnings about the template of a workload, and about the workload's name, which its pods inherit.
pub(in crate::kinds) fn workload_warnings<T: View>(
    new: &Value,
    old: Option<&Value>,
    template: TemplateOf<T>,
) -> Vec<String> {
    let name = name_warning(new, "Pod names and hostnames").filter(|_| old.is_none());
    name.into_iter().chain(template_warnings(new, old, template)).collect()
}

/// Warnings about the template of an object, unless it is unchanged.
pub(in crate::kinds) fn template_warnings<T: View>(
    new: &Value,
    old: Option<&Value>,
    template: TemplateOf<T>,
) -> Vec<String> {
    let mut warnings = Vec::new();
    check_update(T::of(new), T::of(old.unwrap_or_default()), |new, old| {
        let (new, old) = (template(&new), template(&old));
        if new.is_set() && new.view() != old.view() {
            of_spec(&new, &mut warnings);
        }
    });
    warnings
}

fn name_warning(object: &Value, used_in: &str) -> Option<String> {
    let name = object.metadata().name();
    let wrong = names::is_dns1123_label(name);
    let why = "which can result in surprising behavior; a DNS label is recommended";
    (!name.is_empty() && !wrong.is_empty())
        .then(|| format!("metadata.name: this is used in {used_in}, {why}: [{}]", wrong.join(" ")))
}

/// Formats a warning about a field.
fn warning(field: &Cursor<'_>, text: &str) -> String {
    format!("{}: {text}", field.location())
}

fn of_spec(pod: &At<'_, PodTemplateSpec>, warnings: &mut Vec<String>) {
    let spec = pod.spec();
    node_labels(&spec, warnings);
    annotations(pod, warnings);
    for volume in spec.volumes().items() {
        for (kind, what) in VOLUMES.iter().filter(|(kind, _)| volume.json().get(kind).is_some()) {
            warnings.push(warning(&volume.elsewhere(kind), what));
        }
        let claim = volume.ephemeral().volume_claim_template().spec();
        if claim.is_set() {
            warnings.extend(claim_warnings(claim.view(), &claim.location()));
        }
        overlaps::files(volume.view(), warnings);
    }
    let mut ips = BTreeSet::new();
    for ip in spec.host_aliases().items().map(|alias| alias.ip()) {
        if !ips.insert(ip.str()) {
            warnings.push(warning(&ip, &format!("duplicate ip {:?}", ip.str())));
        }
        warnings.extend(ip_warning(&ip.location(), ip.str()));
    }
    let mut secrets = BTreeSet::new();
    for name in spec.image_pull_secrets().items().map(|secret| secret.name()) {
        if !secrets.insert(name.str()) {
            warnings.push(warning(&name, &format!("duplicate name {:?}", name.str())));
        }
        if name.is_empty() {
            warnings.push(warning(&name, "invalid empty name \"\""));
        }
    }
    fractions_of_bytes(spec.view().overhead(), || spec.overhead().location(), BYTES, warnings);
    for container in all_containers(&spec) {
        for amounts in [container.resources().limits(), container.resources().requests()] {
            fractions_of_bytes(amounts.view(), || amounts.location(), BYTES, warnings);
        }
        repeated_variables(&container, warnings);
    }
    overlaps::ports(&spec, warnings);
    let grace = spec.termination_grace_period_seconds();
    if grace.int().is_some_and(|seconds| seconds < 0) {
        warnings.push(warning(&grace, "must be >= 0; negative values are invalid and will be treated as 1"));
    }
    null_selectors(&spec, warnings);
    for server in spec.dns_config().nameservers().items() {
        warnings.extend(ip_warning(&server.location(), server.str()));
    }
}

/// Deprecated node labels, and invalid label values in preferred node affinity.
fn node_labels(spec: &At<'_, PodSpec>, warnings: &mut Vec<String>) {
    for (key, what) in NODE_LABELS.iter().filter(|(key, _)| spec.view().node_selector().contains_key(key)) {
        warnings.push(warning(&spec.node_selector().entry(key), what));
    }
    let deprecated =
        |key: At<'_, Str>| Some(warning(&key, &format!("{} is {}", key.str(), node_label(key.str())?)));
    let affinity = spec.affinity().node_affinity();
    let required =
        affinity.required_during_scheduling_ignored_during_execution().node_selector_terms().items();
    let preferred = affinity.preferred_during_scheduling_ignored_during_execution().items();
    let terms = required.chain(preferred.map(|term| term.preference()));
    for expression in terms.flat_map(|term| term.match_expressions().items()) {
        warnings.extend(deprecated(expression.key()));
        for value in expression.values().items() {
            for why in names::is_label_value(value.str()) {
                warnings.push(warning(&value, &format!("{} is invalid, {why}", value.str())));
            }
        }
    }
    for constraint in spec.topology_spread_constraints().items() {
        warnings.extend(deprecated(constraint.topology_key()));
    }
}

/// Obsolete annotations. Those for security profiles are accepted next to the field, which manifests for several
/// versions need.
fn annotations(pod: &At<'_, PodTemplateSpec>, warnings: &mut Vec<String>) {
    let (annotations, pod_context) = (pod.metadata().annotations(), pod.view().spec().security_context());
    if !annotations.is_set() {
        return;
    }
    let mut warn = |key: &str, what: &str| {
        if annotations.view().get(key).is_some() {
            warnings.push(format!("{}: {what}", annotations.location().key(key)));
        }
    };
    ANNOTATIONS.iter().for_each(|(key, what)| warn(key, what));
    if !pod_context.seccomp_profile().is_set() {
        warn(SECCOMP_POD, SECCOMP);
    }
    for container in all_containers(&pod.spec()).map(|container| container.view()) {
        let (name, context) = (container.name(), container.security_context());
        if !context.seccomp_profile().is_set() {
            warn(&format!("{SECCOMP_PREFIX}{name}"), SECCOMP);
        }
        let key = format!("{APPARMOR_PREFIX}{name}");
        let profile = annotations.view().get(&key).and_then(apparmor_field);
        let is_inherited = profile.as_ref() == Some(pod_context.app_armor_profile());
        // In a pod, the field may have been copied from the annotation.
        let has_field = pod.location() != Path::root() && context.app_armor_profile().is_set();
        if !is_inherited && !has_field {
            warn(&key, APPARMOR);
        }
    }
}

fn repeated_variables(container: &At<'_, Container>, warnings: &mut Vec<String>) {
    let mut seen = BTreeSet::new();
    for variable in container.env().items() {
        let (name, value) = (variable.name().str(), variable.value().str());
        if seen.insert(name) {
            continue;
        }
        // A later definition may build on an earlier one of the same name.
        let reference = format!("$({name})");
        if value == reference || !value.contains(&reference) {
            let at = variable.location();
            warnings.push(format!(
                "{at}: hides previous definition of {name:?}, which may be dropped when using apply"
            ));
        }
    }
}

const BYTES: &[&str] = &["memory", "ephemeral-storage"];

/// Warnings about the spec of a PVC.
pub(in crate::kinds) fn claim_warnings(spec: &PersistentVolumeClaimSpec, path: &Path) -> Vec<String> {
    let mut warnings = Vec::new();
    for amounts in [VolumeResourceRequirements::LIMITS, VolumeResourceRequirements::REQUESTS] {
        let path = || path.child(PersistentVolumeClaimSpec::RESOURCES.name()).child(amounts.name());
        fractions_of_bytes(spec.resources().field(amounts), path, &["storage"], &mut warnings);
    }
    warnings
}

fn fractions_of_bytes(
    amounts: &StringMap<QuantityString>,
    path: impl Fn() -> Path,
    resources: &[&str],
    warnings: &mut Vec<String>,
) {
    for resource in resources {
        if let Some(quantity) = amounts.entry(resource).get().filter(|q| q.milli_value() % 1000 != 0) {
            let at = path().key(resource);
            warnings
                .push(format!("{at}: fractional byte value \"{quantity}\" is invalid, must be an integer"));
        }
    }
}

fn null_selectors(spec: &At<'_, PodSpec>, warnings: &mut Vec<String>) {
    let affinities = [spec.affinity().pod_affinity(), spec.affinity().pod_anti_affinity().cast()];
    let terms = affinities.iter().flat_map(|affinity| {
        let required = affinity.required_during_scheduling_ignored_during_execution().items();
        let preferred = affinity.preferred_during_scheduling_ignored_during_execution().items();
        required.chain(preferred.map(|term| term.pod_affinity_term()))
    });
    let of_constraints =
        spec.topology_spread_constraints().items().map(|constraint| constraint.label_selector());
    let selectors = of_constraints.chain(terms.map(|term| term.label_selector()));
    warnings.extend(
        selectors.filter(|selector| !selector.is_set()).map(|selector| warning(&selector, NULL_SELECTOR)),
    );
}
