//! Warnings about ports and files of a pod that overlap.
//!
//! Finding them compares all pairs, so only the first entries of a very long list are examined.

use isopod_api::Value;
use isopod_api::field::Path;

use crate::kinds::shared::{int_at, list_at, str_at};

/// Ports of a pod, or files of a volume, that are compared with each other.
const COMPARED_MAX: usize = 256;

/// Warns about ports that repeat a number or a name, within a container or across containers.
pub(super) fn ports(containers: &[(Path, &Value)], warnings: &mut Vec<String>) {
    let all = containers.iter().flat_map(|(path, container)| {
        list_at(container, "ports")
            .iter()
            .enumerate()
            .map(move |(i, port)| (path.child("ports").index(i), port))
    });
    let all: Vec<(Path, &Value)> = all.take(COMPARED_MAX).collect();
    for (i, (path, port)) in all.iter().enumerate() {
        let (name, ip, host) = (str_at(port, "name"), str_at(port, "hostIP"), int_at(port, "hostPort"));
        let (number, protocol) = (int_at(port, "containerPort"), str_at(port, "protocol"));
        if !ip.is_empty() && host == 0 {
            warnings.push(format!(
                "{path}: hostIP set without hostPort: {{Name:{name} HostPort:0 ContainerPort:{number} Protocol:{protocol} HostIP:{ip}}}"
            ));
        }
        for (first, other) in &all[..i] {
            let (other_ip, other_host) = (str_at(other, "hostIP"), int_at(other, "hostPort"));
            let what = if (int_at(other, "containerPort"), str_at(other, "protocol")) != (number, protocol) {
                continue;
            } else if (ip, host) == (other_ip, other_host) {
                "duplicate"
            } else if host == 0 || other_host == 0 {
                "overlapping"
            } else if host == other_host && ip.is_empty() != other_ip.is_empty() {
                "dangerously ambiguous"
            } else {
                continue;
            };
            warnings.push(format!("{path}: {what} port definition with {first}"));
        }
        if let Some((first, _)) = all[..i].iter().find(|(_, other)| !name.is_empty() && other["name"] == name)
        {
            warnings.push(format!(
                "{path}: duplicate port name {name:?} with {first}, services and probes that select ports by name will use {first}"
            ));
        }
    }
}

/// A file of a volume: its path, and in a projected volume its source.
type VolumeFile<'v> = (&'v str, Option<String>);

/// Warns about files of a volume that have the same path, or of which one lies below the other.
pub(super) fn files(volume: &Value, warnings: &mut Vec<String>) {
    let name = str_at(volume, "name");
    for kind in ["configMap", "secret", "downwardAPI"] {
        if let Some(source) = volume.get(kind) {
            let files = list_at(source, "items").iter().map(|item| (str_at(item, "path"), None));
            compare(name, &describe(kind, source), files.collect(), warnings);
        }
    }
    let mut files = Vec::new();
    for projection in list_at(volume, "projected.sources").iter().filter_map(Value::as_object) {
        if projection.is_empty() {
            warnings.push(format!("volume {name:?} (Projected) has no sources provided"));
        }
        for (kind, source) in projection {
            let paths = list_at(source, "items").iter().chain([source]).map(|item| str_at(item, "path"));
            files.extend(
                paths.filter(|path| !path.is_empty()).map(|path| (path, Some(describe(kind, source)))),
            );
            for (field, what) in [
                ("certificateChainPath", "chain"),
                ("keyPath", "key"),
                ("credentialBundlePath", "credential bundle"),
            ] {
                files.extend(
                    source[field].as_str().map(|path| (path, Some(format!("PodCertificate {what}")))),
                );
            }
        }
    }
    compare(name, "Projected", files, warnings);
}

fn describe(kind: &str, source: &Value) -> String {
    let name = ["name", "secretName", "signerName"].iter().find_map(|field| source[*field].as_str());
    let name = name.unwrap_or_default();
    match kind {
        "configMap" => format!("ConfigMap {name:?}"),
        "secret" => format!("Secret {name:?}"),
        "clusterTrustBundle" => format!("ClusterTrustBundle {name:?}"),
        "serviceAccountToken" => "ServiceAccountToken".to_owned(),
        _ => "DownwardAPI".to_owned(),
    }
}

fn compare(volume: &str, what: &str, mut files: Vec<VolumeFile<'_>>, warnings: &mut Vec<String>) {
    files.truncate(COMPARED_MAX);
    files.iter_mut().for_each(|(path, _)| *path = path.trim_end_matches('/'));
    let is_within =
        |a: &str, b: &str| a.strip_prefix(b).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'));
    let shown = |(path, source): &VolumeFile<'_>| match source {
        Some(source) => format!("{path:?} ({source})"),
        None => format!("{path:?}"),
    };
    for (i, file) in files.iter().enumerate() {
        for other in
            files[..i].iter().filter(|other| is_within(file.0, other.0) || is_within(other.0, file.0))
        {
            warnings.push(format!(
                "volume {volume:?} ({what}): overlapping paths: {} with {}",
                shown(file),
                shown(other)
            ));
        }
    }
}
