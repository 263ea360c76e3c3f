//! Annotations of pods and pod templates that the API server validates: mirror pod, deletion cost, and the annotations
//! that preceded the fields for tolerations, seccomp and AppArmor.

use isopod_api::Value;
use isopod_api::view::core::{AppArmorProfile, AppArmorProfileType, Container, PodSpec, SeccompProfile};
use isopod_api::view::{At, Cursor, Str, StringMap, View};
use isopod_rules::pod::MIRROR;

use super::container::descending_path;
use super::{all_containers, spread};

/// The prefix of the deprecated AppArmor annotations, followed by a container's name.
pub(in crate::kinds) const APPARMOR_PREFIX: &str = "container.apparmor.security.beta.kubernetes.io/";
/// The obsolete annotation for the seccomp profile of a pod.
pub(in crate::kinds) const SECCOMP_POD: &str = "seccomp.security.alpha.kubernetes.io/pod";
/// The prefix of the obsolete seccomp annotations, followed by a container's name.
pub(in crate::kinds) const SECCOMP_PREFIX: &str = "container.seccomp.security.alpha.kubernetes.io/";
/// The deletion cost: a ReplicaSet deletes the pod with the lowest first.
const DELETION_COST: &str = "controller.kubernetes.io/pod-deletion-cost";
const TOLERATIONS: &str = "scheduler.alpha.kubernetes.io/tolerations";
const LOCALHOST: &str = "localhost/";

/// Validates annotations. In a new pod and in a template, the security profiles `must_agree` with their fields.
pub(in crate::kinds) fn annotations(
    annotations: &At<'_, StringMap<Str>>,
    spec: &At<'_, PodSpec>,
    must_agree: bool,
) {
    for (key, value) in annotations.entries() {
        if key == MIRROR && spec.node_name().is_empty() {
            value.invalid("must set spec.nodeName if mirror pod annotation is set");
        } else if key == TOLERATIONS {
            if let Some(list) = json_annotation::<Vec<Value>>(annotations, key) {
                spread::tolerations(&annotations.elsewhere(key).holding(Value::from(list).view()));
            }
        } else if key == SECCOMP_POD || key.starts_with(SECCOMP_PREFIX) {
            let profile = match key.strip_prefix(SECCOMP_PREFIX) {
                Some(name) => {
                    container_named(spec, name).map(|owner| owner.security_context().seccomp_profile())
                }
                None => Some(spec.security_context().seccomp_profile()),
            };
            seccomp(&annotations.elsewhere(key).holding(value.view()), profile.filter(|_| must_agree));
        } else if let Some(container) = key.strip_prefix(APPARMOR_PREFIX) {
            apparmor(&value, container, spec, must_agree);
        }
    }
}

/// Parses an annotation that holds JSON, and reports it if it is malformed. `None` also if it is absent or empty.
pub(in crate::kinds) fn json_annotation<T: serde::de::DeserializeOwned>(
    annotations: &Cursor<'_>,
    key: &str,
) -> Option<T> {
    let text = annotations.json().get(key)?.as_str().filter(|text| !text.is_empty())?;
    let parsed = serde_json::from_str::<Option<T>>(text);
    parsed.map_err(|error| annotations.invalid_as(key, error.to_string())).ok().flatten()
}

/// The deletion cost must be a 32-bit integer without a plus sign or leading zeros.
pub(in crate::kinds) fn deletion_cost(annotations: &At<'_, StringMap<Str>>) {
    let cost = annotations.entry(DELETION_COST);
    let text = cost.str();
    let canonical = text == "0" || text.starts_with(|c: char| c == '-' || ('1'..='9').contains(&c));
    if cost.is_set() && !(canonical && text.parse::<i32>().is_ok()) {
        cost.invalid("must be a 32bit integer");
    }
}

fn container_named<'v>(spec: &At<'v, PodSpec>, name: &str) -> Option<At<'v, Container>> {
    all_containers(spec).find(|container| container.name().str() == name)
}

/// Validates a seccomp annotation, and compares it with the `profile` of its container or pod.
fn seccomp(annotation: &Cursor<'_>, profile: Option<At<'_, SeccompProfile>>) {
    let text = if annotation.str() == "docker/default" { "runtime/default" } else { annotation.str() };
    if let Some(path) = text.strip_prefix(LOCALHOST) {
        descending_path(&annotation.holding(Value::from(path).view::<Str>()));
    } else if profile_type(text).is_none() {
        annotation.invalid("must be a valid seccomp profile");
    }
    if let Some(profile) = profile {
        // Both types of profile have the same fields and values.
        must_match(text, &profile.cast(), "seccomp");
    }
}

fn apparmor(annotation: &Cursor<'_>, name: &str, spec: &At<'_, PodSpec>, must_agree: bool) {
    let (text, container) = (annotation.str(), container_named(spec, name));
    if container.is_none() {
        annotation.invalid_as(name, "container not found");
    }
    if !text.is_empty() && profile_type(text).is_none() {
        annotation.invalid(format!("invalid AppArmor profile name: {text:?}"));
    }
    if let Some(container) = container.filter(|_| must_agree && spec.os().name().str() != "windows") {
        let own = container.security_context().app_armor_profile();
        let effective = own.view().if_set().unwrap_or(spec.view().security_context().app_armor_profile());
        must_match(text, &own.holding(effective), "apparmor");
    }
}

/// The `type` of the profile field that an annotation stands for.
fn profile_type(annotation: &str) -> Option<AppArmorProfileType> {
    match annotation {
        "runtime/default" => Some(AppArmorProfileType::RuntimeDefault),
        "unconfined" => Some(AppArmorProfileType::Unconfined),
        _ => annotation.starts_with(LOCALHOST).then_some(AppArmorProfileType::Localhost),
    }
}

/// The `appArmorProfile` that an annotation stands for, if it is a valid one.
pub(in crate::kinds) fn apparmor_field(annotation: &str) -> Option<AppArmorProfile> {
    let mut field = AppArmorProfile::default().with(AppArmorProfile::TYPE, profile_type(annotation)?);
    if let Some(name) = annotation.strip_prefix(LOCALHOST) {
        if name.is_empty() || name.trim() != name || name.len() > super::security::APPARMOR_BYTES_MAX {
            return None;
        }
        field.set(AppArmorProfile::LOCALHOST_PROFILE, name);
    }
    Some(field)
}

fn must_match(annotation: &str, profile: &At<'_, AppArmorProfile>, what: &str) {
    let (kind, local) = (profile.type_(), profile.localhost_profile());
    let Some(declared) = kind.view().get() else { return };
    if profile_type(annotation) != Some(declared) {
        kind.forbidden(format!("{what} type in annotation and field must match"));
    } else if annotation.strip_prefix(LOCALHOST).is_some_and(|name| name != local.str()) {
        local.forbidden(format!("{what} profile in annotation and field must match"));
    }
}
