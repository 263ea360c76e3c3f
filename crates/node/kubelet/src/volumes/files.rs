//! Volumes whose files the kubelet keeps in the pod's directory: `emptyDir`, and those projected from API objects.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use isopod_api::view::View;
use isopod_api::view::core::{EmptyDirVolumeSource, Node, Pod, Volume as Source};
use isopod_kubelet_core::{cgroup, resources};
use jiff::Timestamp;

use super::atomic::{self, Payload};
use super::ownership::{self, fs_group};
use super::payload::{self, PayloadBuilder, ProjectedPayload};
use super::{Context, Error, mounts, place};
use crate::fs_error::FsError;

/// The plugin directory of projected volumes.
const PROJECTED: &str = "kubernetes.io~projected";

/// Creates or updates the volume. Returns its path, and when a token in it is due for renewal.
pub(super) async fn set_up(
    cx: &Context,
    pod: &Pod,
    dir: &Path,
    v: &Source,
) -> Result<(PathBuf, Option<Timestamp>), Error> {
    let maker = PayloadBuilder { cx, pod };
    let fs_group = fs_group(pod);
    if let Some(e) = v.empty_dir().if_set() {
        let path = place(dir, "kubernetes.io~empty-dir", v.name());
        let size = memory_size(&cx.node.borrow(), pod, Some(e));
        empty_dir(&path, e, size, pod)?;
        return Ok((path, None));
    }
    let mut projection = ProjectedPayload::default();
    let (plugin, on_tmpfs) = if let Some(c) = v.config_map().if_set() {
        let mode = payload::default_mode(c.default_mode());
        projection.payload = maker.config_map(c.name(), c.items(), mode, c.optional() == Some(true)).await?;
        ("kubernetes.io~configmap", false)
    } else if let Some(s) = v.secret().if_set() {
        let mode = payload::default_mode(s.default_mode());
        let name = s.secret_name();
        projection.payload = maker.secret(name, s.items(), mode, s.optional() == Some(true)).await?;
        ("kubernetes.io~secret", true)
    } else if let Some(d) = v.downward_api().if_set() {
        let mode = payload::default_mode(d.default_mode());
        projection.payload = maker.downward(d.items(), mode)?;
        ("kubernetes.io~downward-api", true)
    } else if let Some(p) = v.projected().if_set() {
        projection = maker.projected(p, &place(dir, PROJECTED, v.name())).await?;
        (PROJECTED, true)
    } else {
        return Err(Error::NoPlugin(v.name().to_owned()));
    };
    if let Some(namespace) = isopod_host::userns::current() {
        projection
            .payload
            .values()
            .filter_map(|file| file.uid)
            .try_for_each(|uid| namespace.require_user(uid))?;
    }
    let path = place(dir, plugin, v.name());
    fs::create_dir_all(&path).map_err(FsError::prepare(&path))?;
    if on_tmpfs && cx.config.is_on_host() {
        let size = memory_size(&cx.node.borrow(), pod, None);
        mounts::tmpfs(&path, size)?;
    }
    write_payload(&path, on_tmpfs, &projection.payload, fs_group, cx.clock.now())?;
    Ok((path, projection.renew_at))
}

fn write_payload(
    path: &Path,
    on_tmpfs: bool,
    payload: &Payload,
    gid: Option<u32>,
    now: Timestamp,
) -> Result<(), Error> {
    let context = FsError::prepare(path);
    // The mode of an `emptyDir` of the same medium, as upstream. Containers mount these volumes read-only.
    let mut mode = if on_tmpfs { 0o1777 } else { 0o777 };
    if gid.is_some() {
        std::os::unix::fs::chown(path, None, gid).map_err(context)?;
        mode |= 0o2000;
    }
    fs::set_permissions(path, fs::Permissions::from_mode(mode)).map_err(context)?;
    atomic::write(path, payload, gid, now).map_err(context)?;
    Ok(())
}

/// The size of a memory-backed volume: the smallest of its `sizeLimit`, the pod's memory limit and node allocatable.
fn memory_size(node: &Node, pod: &Pod, e: Option<&EmptyDirVolumeSource>) -> Option<u64> {
    let own = e.map(|e| resources::amount("memory", e.size_limit()));
    let of_pod = Some(cgroup::pod_limits(pod).memory_bytes);
    let of_node = Some(resources::amount("memory", node.status().allocatable().entry("memory")));
    [own, of_pod, of_node].into_iter().flatten().filter(|v| *v > 0).min().map(i64::unsigned_abs)
}

fn empty_dir(path: &Path, e: &EmptyDirVolumeSource, size: Option<u64>, pod: &Pod) -> Result<(), Error> {
    let context = FsError::prepare(path);
    let medium = e.medium();
    // A memory-backed volume is empty after a reboot, although its directory exists.
    let fresh = !path.exists() || !medium.is_empty() && !mounts::is_mount_point(path);
    fs::create_dir_all(path).map_err(context)?;
    match medium {
        "" => {}
        "Memory" => mounts::tmpfs(path, size)?,
        other => match other.strip_prefix("HugePages") {
            Some(size) => {
                let bytes = resources::huge_page_bytes(pod, size.trim_start_matches('-'))?;
                mounts::huge_pages(path, bytes)?;
            }
            None => return Err(Error::UnknownMedium(other.to_owned())),
        },
    }
    if fresh {
        // The root of a tmpfs is sticky unless one asks for something else, which upstream does not.
        let mode = if medium == "Memory" { 0o1777 } else { 0o777 };
        fs::set_permissions(path, fs::Permissions::from_mode(mode)).map_err(context)?;
        if let Some(gid) = fs_group(pod) {
            ownership::apply(path, gid, false, false).map_err(context)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use isopod_api::{Value, json};

    #[test]
    fn memory_is_limited_as_the_pod_cgroup_is() {
        let node = Node::from_json(json!({"metadata": {}, "status": {"allocatable": {"memory": "8Gi"}}}));
        let limited = json!({"name": "c", "resources": {"limits": {"memory": "2Gi"}}});
        let check = |init: Value, volume: Value| {
            let pod = json!({"metadata": {}, "spec": {"containers": [limited], "initContainers": init}});
            let (pod, volume): (Pod, EmptyDirVolumeSource) = (View::from_json(pod), View::from_json(volume));
            memory_size(&node, &pod, Some(&volume)).unwrap() >> 30
        };
        assert_eq!(check(json!([]), json!({"sizeLimit": "1Gi"})), 1);
        assert_eq!(check(json!([]), json!({"sizeLimit": "4Gi"})), 2);
        assert_eq!(check(json!([{"name": "unlimited"}]), json!({})), 8);
    }
}
