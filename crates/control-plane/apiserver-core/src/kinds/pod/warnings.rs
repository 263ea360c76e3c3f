//! Warnings about pods and pod templates that are valid but probably mistaken.

use std::collections::BTreeSet;

use isopod_api::field::Path;
use isopod_api::quantity::Quantity;
use isopod_api::{Value, names};

use super::overlaps;
use crate::kinds::deprecated::{NODE_LABELS, VOLUMES};
use crate::kinds::ip::{ip_warning, item_warnings};
use crate::kinds::podspec::{APPARMOR_PREFIX, CONTAINER_LISTS, SECCOMP_POD, SECCOMP_PREFIX, apparmor_field};
use crate::kinds::shared::{annotation, at, int_at, list_at, str_at};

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

/// Warnings about a new pod. An update can fix almost none of them, so it gets none.
pub(super) fn pod(pod: &Value, old: Option<&Value>) -> Vec<String> {
    if old.is_some() {
        return Vec::new();
    }
    let mut warnings = Vec::from_iter(name_warning(pod, "the Pod's hostname"));
    of_spec(pod, &Path::root(), &mut warnings);
    warnings
}

/// Warnings about the addresses in a pod's status.
pub(super) fn status(pod: &Value) -> Vec<String> {
    ["status.podIPs", "status.hostIPs"]
        .into_iter()
        .flat_map(|list| item_warnings(pod, list, &Path::new(list)))
        .collect()
}

/// Warnings about the template at a path of a workload, and about the workload's name, which its pods inherit.
pub(in crate::kinds) fn workload_warnings(new: &Value, old: Option<&Value>, path: &str) -> Vec<String> {
    let name = name_warning(new, "Pod names and hostnames").filter(|_| old.is_none());
    name.into_iter().chain(template_warnings(new, old, path)).collect()
}

/// Warnings about the template at a path, unless it is unchanged.
pub(in crate::kinds) fn template_warnings(new: &Value, old: Option<&Value>, path: &str) -> Vec<String> {
    let mut warnings = Vec::new();
    if let Some(template) =
        at(new, path).filter(|template| old.and_then(|old| at(old, path)) != Some(*template))
    {
        of_spec(template, &Path::new(path), &mut warnings);
    }
    warnings
}

fn name_warning(object: &Value, used_in: &str) -> Option<String> {
    let name = str_at(object, "metadata.name");
    let wrong = names::is_dns1123_label(name);
    let why = "which can result in surprising behavior; a DNS label is recommended";
    (!name.is_empty() && !wrong.is_empty())
        .then(|| format!("metadata.name: this is used in {used_in}, {why}: [{}]", wrong.join(" ")))
}

/// The items of the list at a dotted path, each with its path.
fn each<'v>(object: &'v Value, path: &Path, list: &str) -> Vec<(Path, &'v Value)> {
    list_at(object, list).iter().enumerate().map(|(i, item)| (path.child(list).index(i), item)).collect()
}

fn of_spec(pod: &Value, path: &Path, warnings: &mut Vec<String>) {
    let (value, spec) = (&pod["spec"], path.child("spec"));
    let containers: Vec<_> = CONTAINER_LISTS.iter().flat_map(|list| each(value, &spec, list)).collect();
    node_labels(value, &spec, warnings);
    annotations(pod, path, &containers, warnings);
    for (place, volume) in each(value, &spec, "volumes") {
        for (kind, what) in VOLUMES.iter().filter(|(kind, _)| volume.get(kind).is_some()) {
            warnings.push(format!("{}: {what}", place.child(kind)));
        }
        let template = "ephemeral.volumeClaimTemplate.spec";
        if let Some(claim) = at(volume, template) {
            warnings.extend(claim_warnings(claim, &place.child(template)));
        }
        overlaps::files(volume, warnings);
    }
    for (list, key) in [("hostAliases", "ip"), ("imagePullSecrets", "name")] {
        let mut seen = BTreeSet::new();
        for (place, item) in each(value, &spec, list) {
            let (place, text) = (place.child(key), str_at(item, key));
            if !seen.insert(text) {
                warnings.push(format!("{place}: duplicate {key} {text:?}"));
            }
            if key == "ip" {
                warnings.extend(ip_warning(&place, text));
            } else if text.is_empty() {
                warnings.push(format!("{place}: invalid empty name \"\""));
            }
        }
    }
    fractions_of_bytes(value, &spec, &["overhead"], BYTES, warnings);
    for (place, container) in &containers {
        fractions_of_bytes(container, place, AMOUNTS, BYTES, warnings);
        repeated_variables(container, place, warnings);
    }
    overlaps::ports(&containers, warnings);
    if int_at(value, "terminationGracePeriodSeconds") < 0 {
        let at = spec.child("terminationGracePeriodSeconds");
        warnings.push(format!("{at}: must be >= 0; negative values are invalid and will be treated as 1"));
    }
    null_selectors(value, &spec, warnings);
    for (place, server) in each(value, &spec, "dnsConfig.nameservers") {
        warnings.extend(ip_warning(&place, server.as_str().unwrap_or_default()));
    }
}

/// Deprecated node labels, and invalid label values in preferred node affinity.
fn node_labels(spec: &Value, path: &Path, warnings: &mut Vec<String>) {
    for (key, what) in NODE_LABELS.iter().filter(|(key, _)| spec["nodeSelector"].get(key).is_some()) {
        warnings.push(format!("{}: {what}", path.child("nodeSelector").key(key)));
    }
    let deprecated = |owner: &Value, place: &Path, field: &str| {
        let (key, what) = NODE_LABELS.iter().find(|(key, _)| *key == str_at(owner, field))?;
        Some(format!("{}: {key} is {what}", place.child(field)))
    };
    for (terms, expressions) in [
        (
            "affinity.nodeAffinity.requiredDuringSchedulingIgnoredDuringExecution.nodeSelectorTerms",
            "matchExpressions",
        ),
        (
            "affinity.nodeAffinity.preferredDuringSchedulingIgnoredDuringExecution",
            "preference.matchExpressions",
        ),
    ] {
        let terms = each(spec, path, terms).into_iter();
        for (place, expression) in terms.flat_map(|(place, term)| each(term, &place, expressions)) {
            warnings.extend(deprecated(expression, &place, "key"));
            for (place, value) in each(expression, &place, "values") {
                let value = value.as_str().unwrap_or_default();
                warnings.extend(
                    names::is_label_value(value)
                        .iter()
                        .map(|why| format!("{place}: {value} is invalid, {why}")),
                );
            }
        }
    }
    for (place, constraint) in each(spec, path, "topologySpreadConstraints") {
        warnings.extend(deprecated(constraint, &place, "topologyKey"));
    }
}

/// Obsolete annotations. Those for security profiles are accepted next to the field, which manifests for several
/// versions need.
fn annotations(pod: &Value, path: &Path, containers: &[(Path, &Value)], warnings: &mut Vec<String>) {
    if at(pod, "metadata.annotations").is_none() {
        return;
    }
    let mut warn = |key: &str, what: &str| {
        if annotation(pod, key).is_some() {
            warnings.push(format!("{}: {what}", path.child("metadata.annotations").key(key)));
        }
    };
    ANNOTATIONS.iter().for_each(|(key, what)| warn(key, what));
    if at(pod, "spec.securityContext.seccompProfile").is_none() {
        warn(SECCOMP_POD, SECCOMP);
    }
    let inherited = at(pod, "spec.securityContext.appArmorProfile");
    for (_, container) in containers {
        let name = str_at(container, "name");
        if at(container, "securityContext.seccompProfile").is_none() {
            warn(&format!("{SECCOMP_PREFIX}{name}"), SECCOMP);
        }
        let key = format!("{APPARMOR_PREFIX}{name}");
        let is_inherited =
            inherited.is_some() && annotation(pod, &key).and_then(apparmor_field).as_ref() == inherited;
        // In a pod, the field may have been copied from the annotation.
        let has_field = *path != Path::root() && at(container, "securityContext.appArmorProfile").is_some();
        if !is_inherited && !has_field {
            warn(&key, APPARMOR);
        }
    }
}

fn repeated_variables(container: &Value, path: &Path, warnings: &mut Vec<String>) {
    let mut seen = BTreeSet::new();
    for (i, variable) in list_at(container, "env").iter().enumerate() {
        let (name, value) = (str_at(variable, "name"), str_at(variable, "value"));
        if seen.insert(name) {
            continue;
        }
        // A later definition may build on an earlier one of the same name.
        let reference = format!("$({name})");
        if value == reference || !value.contains(&reference) {
            let at = path.child("env").index(i);
            warnings.push(format!(
                "{at}: hides previous definition of {name:?}, which may be dropped when using apply"
            ));
        }
    }
}

const AMOUNTS: &[&str] = &["resources.limits", "resources.requests"];
const BYTES: &[&str] = &["memory", "ephemeral-storage"];

/// Warnings about the spec of a PVC.
pub(in crate::kinds) fn claim_warnings(spec: &Value, path: &Path) -> Vec<String> {
    let mut warnings = Vec::new();
    fractions_of_bytes(spec, path, AMOUNTS, &["storage"], &mut warnings);
    warnings
}

fn fractions_of_bytes(
    owner: &Value,
    path: &Path,
    maps: &[&str],
    resources: &[&str],
    warnings: &mut Vec<String>,
) {
    for map in maps {
        for resource in resources {
            let quantity =
                at(owner, map).and_then(|map| map.get(resource)?.as_str()?.parse::<Quantity>().ok());
            if let Some(quantity) = quantity.filter(|q| q.milli_value() % 1000 != 0) {
                let at = path.child(map).key(resource);
                warnings.push(format!(
                    "{at}: fractional byte value \"{quantity}\" is invalid, must be an integer"
                ));
            }
        }
    }
}

fn null_selectors(spec: &Value, path: &Path, warnings: &mut Vec<String>) {
    let mut look = |term: &Value, at: Path| {
        if term.get("labelSelector").is_none() {
            warnings.push(format!("{}: {NULL_SELECTOR}", at.child("labelSelector")));
        }
    };
    for (i, constraint) in list_at(spec, "topologySpreadConstraints").iter().enumerate() {
        look(constraint, path.child("topologySpreadConstraints").index(i));
    }
    for kind in ["podAffinity", "podAntiAffinity"] {
        let Some(affinity) = spec.get("affinity").and_then(|a| a.get(kind)) else { continue };
        let at = path.child("affinity").child(kind);
        let required = "requiredDuringSchedulingIgnoredDuringExecution";
        for (i, term) in list_at(affinity, required).iter().enumerate() {
            look(term, at.child(required).index(i));
        }
        let preferred = "preferredDuringSchedulingIgnoredDuringExecution";
        for (i, term) in list_at(affinity, preferred).iter().enumerate() {
            look(&term["podAffinityTerm"], at.child(preferred).index(i).child("podAffinityTerm"));
        }
    }
}
