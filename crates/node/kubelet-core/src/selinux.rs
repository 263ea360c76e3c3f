//! Computes the SELinux context to mount a volume with, which avoids relabeling its files recursively.
//!
//! By default this matches upstream without the `SELinuxMount` feature gate: it applies only to `ReadWriteOncePod`
//! volumes of drivers that support it, unless the pod sets `seLinuxChangePolicy: Recursive`. With `MountOption` it
//! applies to all volumes of such drivers, as upstream with the gate. The containers' options decide, because the
//! runtime gives them the same labels.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::{Pod, SELinuxOptions};
use k8s_openapi::api::storage::v1::CSIDriver;

use crate::spec;

/// Containers of one pod request different SELinux labels for one mount.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("multiple SELinux labels found: {}", .0.join(","))]
pub struct ManyLabels(Vec<String>);

/// The SELinux mount context of a volume, if it gets one. `files` is the node's context for container files, such as
/// `system_u:object_r:container_file_t:s0`.
///
/// # Errors
/// Containers that mount the volume request different labels.
pub fn mount_context(
    pod: &Pod,
    volume: &str,
    driver: Option<&CSIDriver>,
    access_modes: &[String],
    files: &str,
) -> Result<Option<String>, ManyLabels> {
    let can = driver.is_some_and(|driver| driver.spec.se_linux_mount == Some(true));
    let context = spec::of(pod).security_context.as_ref();
    let wanted = match context.and_then(|c| c.se_linux_change_policy.as_deref()) {
        Some("Recursive") => false,
        Some("MountOption") => true,
        _ => access_modes == ["ReadWriteOncePod"],
    };
    if !can || !wanted {
        return Ok(None);
    }
    let of_pod = context.and_then(|context| context.se_linux_options.as_ref());
    let mut labels = BTreeSet::new();
    for (_, container) in spec::names(pod).filter_map(|name| spec::find(pod, name)) {
        if !container.volume_mounts.iter().flatten().any(|mount| mount.name == volume) {
            continue;
        }
        let own = container.security_context.as_ref().and_then(|context| context.se_linux_options.as_ref());
        labels.extend(own.or(of_pod).and_then(|options| label(options, files)));
    }
    if labels.len() > 1 {
        return Err(ManyLabels(labels.into_iter().collect()));
    }
    Ok(labels.pop_first())
}

/// The file label for a process with these options: its user and level, with the type for files. `None` if a part is
/// not valid in a label: runtimes reject it, and it could inject mount options.
fn label(options: &SELinuxOptions, files: &str) -> Option<String> {
    let is_part = |value: &String| value.chars().all(|c| c.is_ascii_alphanumeric() || "_.-:,".contains(c));
    if [&options.user, &options.level].into_iter().flatten().any(|value| !is_part(value)) {
        return None;
    }
    let asked = |option: &Option<String>| option.clone().filter(|value| !value.is_empty());
    let (user, level) = (asked(&options.user), asked(&options.level));
    if user.is_none() && level.is_none() && asked(&options.type_).is_none() && asked(&options.role).is_none()
    {
        return None;
    }
    let mut parts = files.splitn(4, ':').map(str::to_owned);
    let (own_user, role, kind, own_level) = (parts.next()?, parts.next()?, parts.next()?, parts.next()?);
    Some([user.unwrap_or(own_user), role, kind, level.unwrap_or(own_level)].join(":"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use isopod_api::object::typed;
    use isopod_api::{Value, json};

    fn check(
        of_pod: Value,
        of_container: Value,
        mode: &str,
        can: bool,
    ) -> Result<Option<String>, ManyLabels> {
        let mounts = json!([{"name": "v", "mountPath": "/v"}]);
        let pod = json!({"spec": {"securityContext": {"seLinuxOptions": of_pod}, "containers": [
            {"name": "a", "volumeMounts": mounts},
            {"name": "b", "volumeMounts": mounts, "securityContext": {"seLinuxOptions": of_container}},
            {"name": "c", "securityContext": {"seLinuxOptions": {"level": "s0:c9"}}}]}});
        let driver = typed(&json!({"spec": {"seLinuxMount": can}})).unwrap();
        let files = "system_u:object_r:container_file_t:s0";
        mount_context(&typed(&pod).unwrap(), "v", Some(&driver), &[mode.to_owned()], files)
    }

    #[test]
    fn volumes_of_one_pod_have_its_label() {
        let level = || json!({"level": "s0:c0,c1", "type": "container_t"});
        let label = "system_u:object_r:container_file_t:s0:c0,c1";
        assert_eq!(check(level(), json!(null), "ReadWriteOncePod", true), Ok(Some(label.to_owned())));
        assert_eq!(check(level(), json!(null), "ReadWriteOnce", true), Ok(None));
        assert_eq!(check(level(), json!(null), "ReadWriteOncePod", false), Ok(None));
        assert_eq!(check(json!(null), json!(null), "ReadWriteOncePod", true), Ok(None));
        assert_eq!(check(json!({"level": "s0\",suid"}), json!(null), "ReadWriteOncePod", true), Ok(None));
        let refused =
            check(level(), json!({"level": "s0:c2"}), "ReadWriteOncePod", true).unwrap_err().to_string();
        assert!(refused.starts_with("multiple SELinux labels found: system_u:"), "{refused}");

        let pod = |policy: Value| {
            typed(&json!({"spec": {
                "securityContext": {"seLinuxOptions": level(), "seLinuxChangePolicy": policy},
                "containers": [{"name": "a", "volumeMounts": [{"name": "v", "mountPath": "/v"}]}]}}))
            .unwrap()
        };
        let driver: CSIDriver = typed(&json!({"spec": {"seLinuxMount": true}})).unwrap();
        let context = |policy: Value, mode: &str| {
            mount_context(&pod(policy), "v", Some(&driver), &[mode.to_owned()], "u:r:t:s0").unwrap()
        };
        assert_eq!(context(json!("Recursive"), "ReadWriteOncePod"), None);
        assert_eq!(context(json!("MountOption"), "ReadWriteMany").unwrap(), "u:r:t:s0:c0,c1");
    }
}
