//! Mounts in containerd's order: the default filesystems, then the bind mounts, parents first.
//!
//! A volume therefore replaces a default filesystem at its own path, and covers those below it, as `/sys` covers the
//! container's cgroups.
//!
//! A `HostToContainer` volume on a private mount of the host is mounted without propagation, where containerd refuses
//! the container. DaemonSets that set it by default, such as node-exporter, thus also run on hosts without systemd.
//! Unlike in containerd, a `Bidirectional` volume does not make the container's cgroup mounts propagate to the host
//! too, since only that volume may change the host's mounts.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::path::{Component, Path, PathBuf};

use isopod_api::keys::MOUNT_IDENTITIES;
use isopod_cri::v1::{ContainerConfig, LinuxContainerSecurityContext, Mount, MountPropagation};
use isopod_host::cgroups::CGROUP_MOUNT;
use serde_json::{Value, json};

use super::{CgroupMounts, Input, StagedMount, Staging};
use crate::Error;
use isopod_shim::error::Context;
use isopod_shim::userns::Mapping;

/// Where a legacy shim expects a volume that belongs at `/dev`; it moves it there itself.
const LEGACY_DEV: &str = "/dev/.node";

/// Collects the mount sources to stage.
struct Stage<'a> {
    dir: Option<&'a Path>,
    staged: Vec<StagedMount>,
}

impl Stage<'_> {
    /// Returns the source path for the OCI runtime.
    fn put(&mut self, source: PathBuf, identity: Option<(u64, u64)>, mapped: bool) -> PathBuf {
        let Some(dir) = self.dir else { return source };
        let target = dir.join(self.staged.len().to_string());
        self.staged.push(StagedMount { source, target: target.clone(), identity, mapped });
        target
    }
}

pub(super) fn mounts(
    input: &Input<'_>,
    security: &LinuxContainerSecurityContext,
) -> Result<(Vec<Value>, Vec<StagedMount>), Error> {
    let identities = identities(input.container)?;
    // The runtime's own sources are staged only in a minimal root.
    let (of_runtime, of_pod) = match &input.staging {
        Staging::None => (None, None),
        // All or none, since the staging namespace of an older shim receives no further host mounts.
        Staging::Checked(dir) => (None, (!identities.is_empty()).then_some(dir.as_path())),
        Staging::BareRoot => (Some(Path::new("/m")), Some(Path::new("/v"))),
    };
    let mut own = Stage { dir: of_runtime, staged: Vec::new() };
    let mut stage = Stage { dir: of_pod, staged: Vec::new() };
    let moves_dev = input.legacy_shim && matches!(input.staging, Staging::Checked(_));
    // With their targets.
    let mut binds: Vec<(String, Value)> = Vec::new();
    let mut image_mounts = input.image_mounts.iter();
    for mount in &input.container.mounts {
        let target = clean_target(&mount.container_path)?;
        let (target, entry) = if mount.image.is_some() {
            let Some((_, source)) = image_mounts.next() else { continue };
            // Mapped already, as the layers are.
            let entry = bind(&target, &own.put(source.clone(), None, false), &["rbind", "rprivate", "ro"]);
            (target, entry)
        } else {
            let mapped = Mapping::maps(input.users, &mount.uid_mappings, &mount.gid_mappings)?;
            let identity = identities.get(&mount.container_path).copied();
            let source = source(mount, &target, identity)?;
            if mount.propagation == MountPropagation::PropagationBidirectional as i32 {
                let table = isopod_host::mounts::read().what(|| "read the mount table".to_owned())?;
                require_shared(&source.canonicalize().unwrap_or_else(|_| source.clone()), &table)?;
            }
            let source = stage.put(source, identity, mapped);
            let target = if moves_dev && target == "/dev" { LEGACY_DEV.to_owned() } else { target };
            let entry = from_cri(mount, &target, &source)?;
            (target, entry)
        };
        binds.retain(|(earlier, _)| *earlier != target);
        binds.push((target, entry));
    }
    let dev_is_volume = has(&binds, "/dev");
    // A volume at `/dev` brings its own terminals, devices and message queues, but not its `/dev/shm`.
    let is_in_dev_volume = |target: &str| dev_is_volume && target.starts_with("/dev/");
    let mut add = |target: &str, source: PathBuf, options: &[&str]| {
        if !has(&binds, target) {
            binds.push((target.to_owned(), bind(target, &source, options)));
        }
    };
    for (target, source) in &input.files {
        let access = if security.readonly_rootfs { "ro" } else { "rw" };
        add(target, own.put(source.clone(), None, true), &["rbind", "rprivate", access]);
    }
    add("/dev/shm", own.put(input.shm.clone(), None, true), &["rbind", "rprivate", "rw"]);
    for (target, source) in &input.volumes {
        // Their files belong to the pod's users on disk.
        add(&clean_target(target)?, own.put(source.clone(), None, false), &["rbind", "rprivate", "rw"]);
    }
    if input.node.nested.is_some() {
        for (target, source) in super::devices::renamed(input.container)? {
            let target = clean_target(&target)?;
            if !is_in_dev_volume(&target) {
                add(&target, source, &["bind", "private", "rw"]);
            }
        }
    }
    binds.sort_by_key(|(target, _)| target.matches('/').count());
    let access = if security.privileged { "rw" } else { "ro" };
    let defaults =
        base(access).into_iter().filter(|(target, _)| !has(&binds, target) && !is_in_dev_volume(target));
    let mut mounts: Vec<Value> = defaults.map(|(_, entry)| entry).collect();
    if !has(&binds, CGROUP_MOUNT) {
        mounts.extend(cgroups(&input.cgroup_mounts, access, &mut own));
    }
    mounts.extend(binds.into_iter().map(|(_, entry)| entry));
    own.staged.append(&mut stage.staged);
    Ok((mounts, own.staged))
}

fn has(mounts: &[(String, Value)], target: &str) -> bool {
    mounts.iter().any(|(known, _)| known == target)
}

/// The mounts at and below `/sys/fs/cgroup`.
fn cgroups(CgroupMounts { places, groups }: &CgroupMounts, access: &str, own: &mut Stage<'_>) -> Vec<Value> {
    if groups.is_empty() {
        return vec![entry(
            CGROUP_MOUNT,
            "cgroup",
            "cgroup",
            &["nosuid", "noexec", "nodev", "relatime", access],
        )];
    }
    let options = |access| ["bind", "private", "nosuid", "noexec", "nodev", access];
    // All containers share this directory.
    let top = bind(CGROUP_MOUNT, &own.put(places.clone(), None, true), &options("ro"));
    let below =
        groups.iter().map(|(name, group)| bind(&format!("{CGROUP_MOUNT}/{name}"), group, &options(access)));
    std::iter::once(top).chain(below).collect()
}

/// The device and inode of each mount source that the kubelet checked, by container path.
fn identities(container: &ContainerConfig) -> Result<BTreeMap<String, (u64, u64)>, Error> {
    match MOUNT_IDENTITIES.get(&container.annotations) {
        Some(text) => serde_json::from_str(text)
            .map_err(|e| Error::Invalid(format!("annotation {}: {e}", MOUNT_IDENTITIES.name))),
        None => Ok(BTreeMap::new()),
    }
}

/// The host path of a mount. A missing one is created as a directory, as in containerd, unless the kubelet checked it.
fn source(mount: &Mount, target: &str, identity: Option<(u64, u64)>) -> Result<PathBuf, Error> {
    if !mount.host_path.starts_with('/') {
        return Err(Error::Invalid(format!(
            "host path {:?} of mount {target} is not absolute",
            mount.host_path
        )));
    }
    let source = PathBuf::from(&mount.host_path);
    match std::fs::metadata(&source) {
        Ok(found) if identity.is_some_and(|wanted| wanted != (found.dev(), found.ino())) => {
            Err(Error::Precondition(format!("{} was replaced after it was checked", source.display())))
        }
        Ok(_) => Ok(source),
        Err(e) if e.kind() != std::io::ErrorKind::NotFound || identity.is_some() => {
            Err(e).what(|| format!("read {}", source.display()))
        }
        Err(_) => {
            std::fs::create_dir_all(&source).what(|| format!("create {}", source.display()))?;
            Ok(source)
        }
    }
}

/// On a private mount, a container's mounts would never reach the host, and a CSI driver's volumes would be empty
/// directories. The message starts as containerd's does.
fn require_shared(source: &Path, table: &[isopod_host::mounts::Mount]) -> Result<(), Error> {
    match isopod_host::mounts::containing(table, source) {
        Some(mount) if !mount.is_shared => Err(Error::Precondition(format!(
            "path {source:?} is mounted on {:?} but it is not a shared mount, which Bidirectional propagation needs: \
             run `mount --make-rshared {}` on the node",
            mount.point,
            mount.point.display()
        ))),
        _ => Ok(()),
    }
}

fn entry(target: &str, kind: &str, source: &str, options: &[&str]) -> Value {
    json!({"destination": target, "type": kind, "source": source, "options": options})
}

fn base(access: &str) -> Vec<(&'static str, Value)> {
    let entry =
        |target, kind: &str, source: &str, options: &[&str]| (target, entry(target, kind, source, options));
    vec![
        entry("/proc", "proc", "proc", &["nosuid", "noexec", "nodev"]),
        entry("/dev", "tmpfs", "tmpfs", &["nosuid", "strictatime", "mode=755", "size=65536k"]),
        entry(
            "/dev/pts",
            "devpts",
            "devpts",
            &["nosuid", "noexec", "newinstance", "ptmxmode=0666", "mode=0620", "gid=5"],
        ),
        entry("/dev/mqueue", "mqueue", "mqueue", &["nosuid", "noexec", "nodev"]),
        entry("/sys", "sysfs", "sysfs", &["nosuid", "noexec", "nodev", access]),
    ]
}

fn bind(target: &str, source: &Path, options: &[&str]) -> Value {
    json!({"destination": target, "type": "bind", "source": source, "options": options})
}

fn from_cri(mount: &Mount, target: &str, source: &Path) -> Result<Value, Error> {
    let propagation = match MountPropagation::try_from(mount.propagation) {
        Ok(MountPropagation::PropagationHostToContainer) => "rslave",
        Ok(MountPropagation::PropagationBidirectional) => "rshared",
        _ => "rprivate",
    };
    let access = match (mount.readonly, mount.recursive_read_only) {
        // What the host mounts there later would be writable.
        (true, true) if propagation != "rprivate" => {
            return Err(Error::Invalid(format!(
                "mount {target}: recursive_read_only needs private propagation"
            )));
        }
        (true, true) => "rro",
        (true, false) => "ro",
        (false, true) => {
            return Err(Error::Invalid(format!("mount {target}: recursive_read_only needs readonly")));
        }
        (false, false) => "rw",
    };
    Ok(bind(target, source, &["rbind", propagation, access]))
}

/// The target as an absolute path without `.` and `..`.
fn clean_target(path: &str) -> Result<String, Error> {
    let mut clean = String::new();
    for component in Path::new(path).components() {
        match component {
            Component::Normal(part) => {
                clean.push('/');
                clean.push_str(&part.to_string_lossy());
            }
            Component::RootDir | Component::CurDir => {}
            Component::ParentDir | Component::Prefix(_) => match clean.rfind('/') {
                Some(parent) => clean.truncate(parent),
                None => return Err(Error::Invalid(format!("mount target {path:?} is above the root"))),
            },
        }
    }
    match clean.is_empty() {
        true => Err(Error::Invalid(format!("mount target {path:?} is the root"))),
        false => Ok(clean),
    }
}

/// The root mount must propagate for any mount below it to do so.
pub(super) fn rootfs_propagation(input: &Input<'_>) -> Option<&'static str> {
    let asks = |kind: MountPropagation| input.container.mounts.iter().any(|m| m.propagation == kind as i32);
    // libcontainer knows only the names without the `r`.
    if asks(MountPropagation::PropagationBidirectional) {
        Some(if input.legacy_shim { "shared" } else { "rshared" })
    } else if asks(MountPropagation::PropagationHostToContainer) {
        Some(if input.legacy_shim { "slave" } else { "rslave" })
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bidirectional_propagation_is_refused_on_a_private_mount() {
        let table = isopod_host::mounts::parse(
            b"1 0 8:1 / / rw - ext4 a rw\n2 1 8:2 / /var rw shared:1 - ext4 b rw\n",
        );
        require_shared(Path::new("/var/lib/kubelet"), &table).unwrap();
        let refused = require_shared(Path::new("/mnt"), &table).unwrap_err().to_string();
        assert!(
            refused.contains(r#"path "/mnt" is mounted on "/" but it is not a shared mount"#),
            "{refused}"
        );
    }

    #[test]
    fn mount_identities_are_read_from_either_spelling_of_their_annotation() {
        for key in ["isopod.io/mount-identities", "isopod.dev/mount-identities"] {
            let annotations = [(key.to_owned(), r#"{"/data": [1, 2]}"#.to_owned())].into();
            let container = ContainerConfig { annotations, ..ContainerConfig::default() };
            assert_eq!(identities(&container).unwrap()["/data"], (1, 2), "{key}");
        }
    }
}
