//! Environment variables and where their values come from.

use isopod_api::field::Error;
use isopod_api::names;
use isopod_api::release::Gate;
use isopod_api::view::core::{
    DownwardAPIVolumeFile, EnvFromSource, EnvVar, ObjectFieldSelector, ResourceFieldSelector, Volume,
};
use isopod_api::view::{At, Cursor, List, View};

use crate::kinds::meta;

const ENV_FIELDS: &[&str] = &[
    "metadata.name",
    "metadata.namespace",
    "metadata.uid",
    "spec.nodeName",
    "spec.serviceAccountName",
    "status.hostIP",
    "status.hostIPs",
    "status.podIP",
    "status.podIPs",
];
const VOLUME_FIELDS: &[&str] =
    &["metadata.annotations", "metadata.labels", "metadata.name", "metadata.namespace", "metadata.uid"];
/// Known pod fields that the downward API supports neither in environment variables nor in volumes.
const OTHER_FIELDS: &[&str] = &["spec.restartPolicy", "spec.schedulerName", "status.phase"];
const RESOURCES: &[&str] = &[
    "limits.cpu",
    "limits.ephemeral-storage",
    "limits.memory",
    "requests.cpu",
    "requests.ephemeral-storage",
    "requests.memory",
];
const CPU_DIVISORS: &[&str] = &["1m", "1"];
const BYTE_DIVISORS: &[&str] =
    &["1", "1k", "1M", "1G", "1T", "1P", "1E", "1Ki", "1Mi", "1Gi", "1Ti", "1Pi", "1Ei"];

/// Validates `env`.
pub(super) fn variables(variables: &At<'_, List<EnvVar>>) {
    for variable in variables.items() {
        variable.name().needs(names::is_env_var_name);
        if variable.value_from().is_set() {
            value_from(&variable);
        }
    }
}

fn value_from(variable: &At<'_, EnvVar>) {
    let from = variable.value_from();
    let (field, resource, file) = (from.field_ref(), from.resource_field_ref(), from.file_key_ref());
    let (config_map, secret) = (from.config_map_key_ref(), from.secret_key_ref());
    if field.is_set() {
        field_selector(&field, ENV_FIELDS);
    }
    if resource.is_set() {
        resource_selector(&resource, false);
    }
    for reference in [config_map.clone(), secret.cast()].into_iter().filter(|r| r.is_set()) {
        reference.name().must_follow(names::is_dns1123_subdomain);
        reference.key().needs(names::is_config_map_key);
    }
    if file.is_set() {
        file.key().needs(names::is_env_var_name);
        file.volume_name().needs(names::is_dns1123_label);
        if file.path().needs_text() {
            super::container::no_backsteps(&file.path());
        }
    }
    match [&*field, &*resource, &*config_map, &*secret, &*file].iter().filter(|s| s.is_set()).count() {
        0 if !Gate::EnvFiles.is_on() => from.invalid_as(
            "",
            "must specify one of: `fieldRef`, `resourceFieldRef`, `configMapKeyRef` or `secretKeyRef`",
        ),
        0 => from.invalid_as(
            "",
            "must specify one of: `fieldRef`, `resourceFieldRef`, `configMapKeyRef`, `secretKeyRef` or `fileKeyRef`",
        ),
        _ if !variable.value().is_empty() => {
            from.invalid_as("", "may not be specified when `value` is not empty");
        }
        1 => {}
        _ => from.invalid_as("", "may not have more than one field specified at a time"),
    }
}

/// Environment files must be in an `emptyDir` volume, which containers can write.
pub(super) fn files(variables: &At<'_, List<EnvVar>>, volumes: &At<'_, List<Volume>>) {
    for variable in variables.items() {
        let file = variable.value_from().file_key_ref();
        let volume = file.volume_name();
        if !file.is_set() {
            continue;
        }
        match volumes.view().iter().rfind(|known| known.field(Volume::NAME).get() == Some(volume.str())) {
            None => volume.not_found(),
            Some(source) if !source.has(Volume::EMPTY_DIR) => {
                volume.invalid("referenced volume must be of type emptyDir");
            }
            Some(_) => {}
        }
    }
}

/// Validates `envFrom`.
pub(super) fn sources(sources: &At<'_, List<EnvFromSource>>) {
    for source in sources.items() {
        source.prefix().follows(names::is_env_var_name);
        let references = [
            source.config_map_ref().as_local_object_reference(),
            source.secret_ref().as_local_object_reference(),
        ];
        for reference in references.iter().filter(|r| r.is_set()) {
            // Upstream validates this name as a prefix, which may end in a dash.
            reference.name().needs(|name| meta::subdomain(name, true));
        }
        match references.iter().filter(|r| r.is_set()).count() {
            0 => sources.invalid_as("", "must specify one of: `configMapRef` or `secretRef`"),
            1 => {}
            _ => sources.invalid_as("", "may not have more than one field specified at a time"),
        }
    }
}

/// `metadata.labels['a']` as field and subscript.
fn subscripted(path: &str) -> Option<(&str, &str)> {
    path.strip_suffix("']")?.split_once("['")
}

/// A reference to a field of the pod.
fn field_selector(selector: &At<'_, ObjectFieldSelector>, allowed: &[&str]) {
    let (version, path) = (selector.api_version(), selector.field_path());
    if !version.needs_text() || !path.needs_text() {
        return;
    }
    if version.str() != "v1" {
        return path
            .invalid(format!("error converting fieldPath: unsupported pod version: {}", version.str()));
    }
    if let Some((field, subscript)) = subscripted(path.str()) {
        let key = match field {
            "metadata.annotations" => subscript.to_lowercase(),
            "metadata.labels" => subscript.to_owned(),
            _ => {
                let detail = format!(
                    "error converting fieldPath: field label does not support subscript: {}",
                    path.str()
                );
                return path.invalid(detail);
            }
        };
        names::is_qualified_name(&key).into_iter().for_each(|m| selector.invalid_as(subscript, m));
        return;
    }
    let known = [ENV_FIELDS, VOLUME_FIELDS, OTHER_FIELDS].concat();
    let field = if path.str() == "spec.host" { "spec.nodeName" } else { path.str() };
    if !known.contains(&field) {
        path.invalid(format!("error converting fieldPath: field label not supported: {field}"));
    } else if !allowed.contains(&field) {
        path.report(Error::not_supported(&path.location(), field, allowed));
    }
}

/// A reference to a container's resource.
fn resource_selector(selector: &At<'_, ResourceFieldSelector>, in_volume: bool) {
    let resource = selector.resource();
    if in_volume && selector.container_name().is_empty() {
        selector.container_name().required("");
    } else if resource.needs_text() {
        let huge = ["limits.hugepages-", "requests.hugepages-"].iter().any(|p| resource.str().starts_with(p));
        if !huge {
            resource.one_of(RESOURCES);
        }
    }
    let divisor = selector.divisor();
    if divisor.quantity().is_none_or(|d| d.is_zero()) {
        return;
    }
    let (_, kind) = resource.str().split_once('.').unwrap_or_default();
    let (allowed, shown, what) = match kind {
        "cpu" => (CPU_DIVISORS, CPU_DIVISORS.join(" and "), "cpu"),
        "memory" => (BYTE_DIVISORS, BYTE_DIVISORS.join(", "), "memory"),
        "ephemeral-storage" => (BYTE_DIVISORS, BYTE_DIVISORS.join(", "), "local ephemeral storage"),
        kind if kind.starts_with("hugepages-") => (BYTE_DIVISORS, BYTE_DIVISORS.join(", "), "hugepages"),
        _ => return,
    };
    if !allowed.iter().any(|a| a.parse().ok() == divisor.quantity()) {
        let detail = format!("only divisor's values {shown} are supported with the {what} resource");
        divisor.invalid_as(resource.str(), detail);
    }
}

/// Validates the items of a downward API volume or projection. Some errors have the path of the `source`.
pub(super) fn downward_items(source: &Cursor<'_>, items: &At<'_, List<DownwardAPIVolumeFile>>) {
    for item in items.items() {
        super::volume::file(&item.path());
        let (field, resource) = (item.field_ref(), item.resource_field_ref());
        match (field.is_set(), resource.is_set()) {
            (true, true) => {
                let detail = "fieldRef and resourceFieldRef can not be specified simultaneously";
                field_selector(&field, VOLUME_FIELDS);
                source.invalid_as("resource", detail);
            }
            (true, false) => field_selector(&field, VOLUME_FIELDS),
            (false, true) => resource_selector(&resource, true),
            (false, false) => source.required("one of fieldRef and resourceFieldRef is required"),
        }
        super::volume::mode(&item.mode());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kinds::texts;
    use isopod_api::view::check;
    use isopod_api::view::core::{Container, PodSpec};
    use isopod_api::{Value, json};

    #[test]
    fn invalid_env_divisors_and_references_are_refused() {
        let of = |resource: &str, divisor: &str| {
            let selector = json!({"resource": resource, "divisor": divisor});
            texts(&check(Container::of(&json!({})), |root| {
                resource_selector(&root.elsewhere("s").holding(selector.view()), false)
            }))
        };
        for (resource, divisor) in [
            ("limits.cpu", "1m"),
            ("limits.memory", "1Mi"),
            ("limits.cpu", "0"),
            ("requests.hugepages-2Mi", "1"),
        ] {
            assert_eq!(of(resource, divisor), Vec::<String>::new());
        }
        assert_eq!(
            of("limits.cpu", "2"),
            [
                "s.divisor: Invalid value: \"limits.cpu\": only divisor's values 1m and 1 are supported with the cpu resource"
            ]
        );
        assert_eq!(
            of("requests.ephemeral-storage", "3"),
            [
                "s.divisor: Invalid value: \"requests.ephemeral-storage\": only divisor's values 1, 1k, 1M, 1G, 1T, 1P, 1E, 1Ki, 1Mi, 1Gi, 1Ti, 1Pi, 1Ei are supported with the local ephemeral storage resource"
            ]
        );
        let reference = json!([{"name": "A", "valueFrom": {"configMapKeyRef": {"name": "", "key": "k"}}}]);
        let found =
            texts(&check(Container::of(&json!({"env": reference})), |object| variables(&object.env())));
        assert!(
            found[0].starts_with("env[0].valueFrom.configMapKeyRef.name: Invalid value: \"\": "),
            "{found:?}"
        );
    }

    #[test]
    fn env_file_key_refs_are_validated() {
        let of = |reference: Value| {
            let env = json!({"env": [{"name": "A", "valueFrom": {"fileKeyRef": reference}}],
                "volumes": [{"name": "work", "emptyDir": {}}, {"name": "secret", "secret": {}}]});
            texts(&check(Container::of(&env), |object| {
                variables(&object.env());
                files(&object.env(), &object.clone().any().typed::<PodSpec>().volumes());
            }))
            .join("\n")
            .replace("env[0].valueFrom.fileKeyRef.", "")
        };
        let file =
            |volume: &str, path: &str, key: &str| of(json!({"volumeName": volume, "path": path, "key": key}));
        assert_eq!(file("work", "a/b.env", "KEY"), "");
        assert!(file("work", "../b.env", "A=B").starts_with("key: Invalid value: \"A=B\": "));
        assert!(
            file("work", "../b.env", "A")
                .contains("path: Invalid value: \"../b.env\": must not contain '..'")
        );
        assert_eq!(
            file("secret", "", "A"),
            "path: Required value\nvolumeName: Invalid value: \"secret\": referenced volume must be of type emptyDir"
        );
        assert_eq!(file("none", "f", "A"), "volumeName: Not found: \"none\"");
    }
}
