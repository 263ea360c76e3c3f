//! Devices and host capabilities. The latter are detected once, since they do not change while the runtime runs.

use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};

use caps::{CapSet, CapsHashSet};
use isopod_cri::v1::{ContainerConfig, LinuxContainerSecurityContext};
use isopod_host::userns::UserNamespace;
use isopod_rules::messages::runtime::READ_DEVICE;
use serde_json::{Value, json};

use super::StagedMount;
use crate::Error;
use isopod_shim::cgroup::Cgroups;
use isopod_shim::error::Context;

/// Devices that the OCI runtime gives to every container.
const STANDARD: &[&str] = &["/dev/null", "/dev/zero", "/dev/full", "/dev/random", "/dev/urandom", "/dev/tty"];

/// The node's features and the runtime's privileges.
#[derive(Debug, Clone)]
pub(crate) struct Node {
    /// The capabilities that the runtime can grant.
    pub(crate) capabilities: CapsHashSet,
    /// Swap accounting is enabled.
    pub(crate) swap_accounting: bool,
    /// The host uses cgroup v2.
    pub(crate) cgroup_v2: bool,
    /// The hugetlb controller is available.
    pub(crate) hugetlb: bool,
    /// The kernel supports seccomp.
    pub(crate) seccomp: bool,
    /// Major and minor version of the kernel.
    pub(crate) kernel: (u32, u32),
    /// The runtime's own OOM score adjustment.
    pub(crate) oom_score: i32,
    /// The user namespace that the runtime is root in; `None` if it is root on the host.
    pub(crate) nested: Option<&'static UserNamespace>,
}

impl Node {
    /// Detects the node's features.
    pub(crate) fn detect(cgroups: &Cgroups) -> Result<Self, Error> {
        let capabilities = caps::read(None, CapSet::Permitted)
            .map_err(|e| Error::Precondition(format!("failed to read own capabilities: {e}")))?;
        let memory = cgroups.dir("memory", "/");
        let swap_accounting = match (&memory, cgroups.is_v2()) {
            (Some(dir), false) => dir.join("memory.memsw.limit_in_bytes").exists(),
            // The cgroup v2 root has no swap files; child cgroups have them if swap accounting is on.
            (_, true) => Path::new("/proc/swaps").exists(),
            (None, false) => false,
        };
        let hugetlb = match cgroups.is_v2() {
            true => cgroups
                .v2
                .as_ref()
                .is_some_and(|root| isopod_host::cgroups::files::has_controller(root, "hugetlb")),
            false => cgroups.v1.contains_key("hugetlb"),
        };
        let score = std::fs::read_to_string("/proc/self/oom_score_adj").unwrap_or_default();
        Ok(Self {
            capabilities,
            swap_accounting,
            cgroup_v2: cgroups.is_v2(),
            hugetlb,
            seccomp: Path::new("/proc/sys/kernel/seccomp").exists(),
            kernel: crate::checks::kernel_release().1,
            oom_score: score.trim().parse().unwrap_or(0),
            nested: isopod_host::userns::current(),
        })
    }

    /// Whether limits are set for a cgroup controller, given by its name or by that of one of its files.
    pub(crate) fn may_use_controller(&self, name: &str) -> bool {
        self.nested.is_none_or(|namespace| namespace.cgroup.has(name))
    }

    /// The OOM score adjustment closest to `wanted` that the runtime may set; lowering it needs CAP_SYS_RESOURCE on
    /// the host.
    pub(crate) fn attainable_oom_score(&self, wanted: i64) -> i64 {
        match self.nested.is_none() && self.capabilities.contains(&caps::Capability::CAP_SYS_RESOURCE) {
            true => wanted,
            false => wanted.max(i64::from(self.oom_score)),
        }
    }
}

/// A device of the node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Device {
    on_node: PathBuf,
    path: String,
    kind: char,
    major: u64,
    minor: u64,
    mode: u32,
    uid: u32,
    gid: u32,
}

impl Device {
    fn at(host: &Path, target: &str) -> Result<Self, Error> {
        let what = || format!("{READ_DEVICE} {}", host.display());
        let metadata = std::fs::metadata(host).what(what)?;
        let kind = match metadata.file_type() {
            t if t.is_char_device() => 'c',
            t if t.is_block_device() => 'b',
            _ => return Err(Error::Invalid(format!("{} is not a device", host.display()))),
        };
        Ok(Self {
            on_node: host.to_owned(),
            path: target.to_owned(),
            kind,
            major: nix::sys::stat::major(metadata.rdev()),
            minor: nix::sys::stat::minor(metadata.rdev()),
            mode: metadata.mode() & 0o777,
            uid: metadata.uid(),
            gid: metadata.gid(),
        })
    }

    fn node(&self) -> Value {
        json!({
            "path": self.path, "type": self.kind.to_string(), "major": self.major, "minor": self.minor,
            "fileMode": self.mode, "uid": self.uid, "gid": self.gid,
        })
    }
}

/// The devices that a container requests, with their permissions.
fn wanted(container: &ContainerConfig) -> Result<Vec<(Device, String)>, Error> {
    let mut devices = Vec::new();
    for device in &container.devices {
        let host = std::fs::canonicalize(&device.host_path)
            .what(|| format!("{READ_DEVICE} {}", device.host_path))?;
        if host.is_dir() {
            devices_below(&host, &device.container_path, 0, &mut |found| {
                devices.push((found, device.permissions.clone()));
            });
        } else {
            devices.push((Device::at(&host, &device.container_path)?, device.permissions.clone()));
        }
    }
    Ok(devices)
}

fn devices_below(dir: &Path, target: &str, depth: usize, found: &mut impl FnMut(Device)) {
    // These entries are not host hardware, or are created separately for each container.
    const SKIPPED: &[&str] =
        &["pts", "shm", "fd", "mqueue", "hugepages", ".lxc", ".lxd-mounts", ".udev", "console"];
    const DEPTH_MAX: usize = 4;
    for entry in std::fs::read_dir(dir).into_iter().flatten().flatten() {
        let name = entry.file_name().to_string_lossy().into_owned();
        let Ok(kind) = entry.file_type() else { continue };
        let target = format!("{target}/{name}");
        // LXC mounts its devices on regular files.
        let may_be_mounted = kind.is_file() && isopod_host::userns::current().is_some();
        if SKIPPED.contains(&name.as_str()) {
        } else if kind.is_dir() && depth < DEPTH_MAX {
            devices_below(&entry.path(), &target, depth + 1, found);
        } else if (kind.is_char_device() || kind.is_block_device() || may_be_mounted)
            && let Ok(device) = Device::at(&entry.path(), &target)
        {
            found(device);
        }
    }
}

/// The container's devices in addition to the default ones.
fn extra_devices(
    container: &ContainerConfig,
    security: &LinuxContainerSecurityContext,
) -> Result<Vec<Device>, Error> {
    let mut found = Vec::new();
    if security.privileged {
        devices_below(Path::new("/dev"), "/dev", 0, &mut |device| {
            // The standard devices too have the host's owner and mode, such as the group `tty`.
            if device.path != "/dev/ptmx" {
                found.push(device);
            }
        });
    }
    // Host devices must not hide an explicitly requested one, such as a block volume.
    let requested: Vec<Device> = wanted(container)?.into_iter().map(|(device, _)| device).collect();
    found.retain(|device| requested.iter().all(|wanted| wanted.path != device.path));
    found.extend(requested);
    Ok(found)
}

/// The device nodes to create; the OCI runtime creates the default ones.
pub(super) fn nodes(
    container: &ContainerConfig,
    security: &LinuxContainerSecurityContext,
) -> Result<Vec<Value>, Error> {
    Ok(extra_devices(container, security)?.iter().map(Device::node).collect())
}

/// The requested devices that have another path on the node: target and source. In a user namespace the OCI runtime
/// binds the node's device instead of creating one, and would look for it under the target's path.
pub(super) fn renamed(container: &ContainerConfig) -> Result<Vec<(String, PathBuf)>, Error> {
    let paths = wanted(container)?.into_iter().map(|(device, _)| (device.path, device.on_node));
    Ok(paths.filter(|(target, source)| Path::new(target) != source).collect())
}

/// Device nodes cannot be created in a user namespace, so the host's are bind-mounted. They keep their owners, so being
/// root in a privileged pod gives no access to disks.
pub(super) fn staged(
    container: &ContainerConfig,
    security: &LinuxContainerSecurityContext,
) -> Result<Vec<StagedMount>, Error> {
    let extra = extra_devices(container, security)?;
    let standard = STANDARD.iter().filter(|path| extra.iter().all(|device| device.path != **path));
    let standard = standard.map(|path| StagedMount::plain(path, path));
    Ok(standard.chain(extra.iter().map(|device| StagedMount::plain(&device.on_node, &device.path))).collect())
}

/// Device access rules, the same on cgroup v1 and v2 and as in runc: everything is denied except the given devices and
/// the defaults of every container.
pub fn rules(
    container: &ContainerConfig,
    security: &LinuxContainerSecurityContext,
) -> Result<Vec<Value>, Error> {
    if security.privileged {
        return Ok(vec![json!({"allow": true, "access": "rwm"})]);
    }
    let mut rules = vec![json!({"allow": false, "access": "rwm"})];
    let allow = |kind: char, major: Option<u64>, minor: Option<u64>, access: &str| {
        let mut rule = json!({"allow": true, "type": kind.to_string(), "access": access});
        for (name, number) in [("major", major), ("minor", minor)] {
            if let Some(number) = number {
                rule[name] = json!(number);
            }
        }
        rule
    };
    // As in runc, `mknod` is allowed for any device; that grants no read or write access.
    rules.extend(['c', 'b'].map(|kind| allow(kind, None, None, "m")));
    for minor in [3, 5, 7, 8, 9] {
        rules.push(allow('c', Some(1), Some(minor), "rwm"));
    }
    // `/dev/tty` and `/dev/ptmx`. The number between them is the host's console.
    for minor in [0, 2] {
        rules.push(allow('c', Some(5), Some(minor), "rwm"));
    }
    rules.push(allow('c', Some(136), None, "rwm"));
    // TUN: VPN clients create the node themselves, and no pod field can request it.
    rules.push(allow('c', Some(10), Some(200), "rwm"));
    for (device, access) in wanted(container)? {
        if access.bytes().any(|b| !b"rwm".contains(&b)) {
            return Err(Error::Invalid(format!("device permissions {access:?} may only contain r, w and m")));
        }
        let access = if access.is_empty() { "rwm" } else { &access };
        rules.push(allow(device.kind, Some(device.major), Some(device.minor), access));
    }
    Ok(rules)
}
