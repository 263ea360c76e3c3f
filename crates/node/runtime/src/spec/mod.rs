//! Converts a CRI container configuration to an OCI runtime spec (`config.json`).
//!
//! Pure, apart from inspecting host devices and the runtime's own privileges, which are passed in as [`Node`].

mod devices;
mod mounts;
mod namespaces;
mod process;
mod resources;
mod seccomp;
mod seccomp_file;
mod security;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::path::PathBuf;

use isopod_cri::v1::{ContainerConfig, LinuxContainerSecurityContext, NamespaceMode, PodSandboxConfig};
use serde_json::{Value, json};

pub(crate) use devices::Node;
pub use devices::rules as device_rules;
pub(crate) use isopod_shim::protocol::StagedMount;
pub(crate) use namespaces::{Namespaces, PidNamespace};
pub(crate) use resources::{limits, update_resources};
pub use seccomp::default as default_seccomp;
pub(crate) use seccomp::has_default_seccomp;

use crate::Error;
use crate::images::{ImageConfig, User};
use isopod_shim::userns::Mapping;

/// The inputs of an OCI spec.
pub(crate) struct Input<'a> {
    pub(crate) container: &'a ContainerConfig,
    pub(crate) sandbox: &'a PodSandboxConfig,
    pub(crate) image: &'a ImageConfig,
    pub(crate) user: &'a User,
    pub(crate) node: &'a Node,
    /// The host name that the container sees.
    pub(crate) hostname: String,
    pub(crate) rootfs: PathBuf,
    pub(crate) cgroup: String,
    pub(crate) namespaces: Namespaces,
    /// Files of the sandbox to mount by target, unless the container mounts something there itself.
    pub(crate) files: BTreeMap<&'static str, PathBuf>,
    pub(crate) shm: PathBuf,
    pub(crate) cgroup_mounts: CgroupMounts,
    /// Mounts whose source is a mounted image: target and source.
    pub(crate) image_mounts: Vec<(String, PathBuf)>,
    /// The volumes that the image declares: target and source.
    pub(crate) volumes: Vec<(String, PathBuf)>,
    pub(crate) staging: Staging,
    /// The ID mapping of the pod's user namespace.
    pub(crate) users: Option<&'a Mapping>,
    /// The pod's shim outlived an upgrade, and has libcontainer prepare root filesystems.
    pub(crate) legacy_shim: bool,
    /// The OCI runtime sets a missing `HOME` from the container's `/etc/passwd`.
    pub(crate) finds_home: bool,
}

/// What a container sees at `/sys/fs/cgroup` on cgroup v1, if its pod's shim is too old to mount cgroups itself.
#[derive(Debug, Clone)]
pub(crate) struct CgroupMounts {
    /// A directory with an empty mount point for each controller.
    pub(crate) places: PathBuf,
    /// The container's cgroups by controller, which exist once it is created. Empty on cgroup v2, or if the OCI
    /// runtime mounts them.
    pub(crate) groups: Vec<(String, PathBuf)>,
}

/// Where the OCI runtime finds the sources of mounts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Staging {
    /// At their host paths, for an external OCI runtime.
    None,
    /// Below this directory, if the kubelet checked any of them.
    Checked(PathBuf),
    /// In a minimal root with the container's other files, since the pod's root user creates the container and cannot
    /// enter the host's directories. See `shim/bare_root.rs`.
    BareRoot,
}

/// The security context of a container, or the default one.
pub(crate) fn security(container: &ContainerConfig) -> LinuxContainerSecurityContext {
    container.linux.as_ref().and_then(|linux| linux.security_context.clone()).unwrap_or_default()
}

/// The container's PID namespace mode.
pub(crate) fn pid_mode(container: &ContainerConfig) -> NamespaceMode {
    let options = security(container).namespace_options.unwrap_or_default();
    NamespaceMode::try_from(options.pid).unwrap_or_default()
}

/// Builds the OCI spec, and the list of mounts to stage for it.
pub(crate) fn build(input: &Input<'_>) -> Result<(Value, Vec<StagedMount>), Error> {
    let security = security(input.container);
    let (namespaces, mut staged) = input.namespaces.render();
    let (mounts, of_mounts) = mounts::mounts(input, &security)?;
    staged.extend(of_mounts);
    let mut rootfs = input.rootfs.clone();
    if input.staging == Staging::BareRoot {
        staged.extend(devices::staged(input.container, &security)?);
        let target = PathBuf::from("/rootfs");
        staged.push(StagedMount::plain(std::mem::replace(&mut rootfs, target.clone()), target));
    }
    let mut linux = json!({
        "namespaces": namespaces,
        "cgroupsPath": input.cgroup,
        "resources": resources::resources(input.container, &security, input.node)?,
        "devices": devices::nodes(input.container, &security)?,
        "maskedPaths": security::masked_paths(&security),
        "readonlyPaths": security::readonly_paths(&security),
    });
    if let Some(propagation) = mounts::rootfs_propagation(input) {
        linux["rootfsPropagation"] = json!(propagation);
    }
    if let Some(profile) = seccomp::profile(&security, input.node)? {
        linux["seccomp"] = profile;
    }
    let mut spec = json!({
        "ociVersion": "1.2.0",
        "root": {"path": rootfs, "readonly": security.readonly_rootfs},
        "annotations": annotations(input),
    });
    // `json!` would copy these, and the seccomp profile alone has hundreds of strings.
    spec["process"] = process::process(input, &security)?;
    spec["mounts"] = mounts.into();
    spec["linux"] = linux;
    Ok((spec, staged))
}

/// The annotations by which hooks and external OCI runtimes identify a pod's container.
fn annotations(input: &Input<'_>) -> BTreeMap<&'static str, String> {
    let pod = input.sandbox.metadata.clone().unwrap_or_default();
    let container = input.container.metadata.clone().unwrap_or_default();
    BTreeMap::from([
        ("io.kubernetes.cri.container-type", "container".to_owned()),
        ("io.kubernetes.cri.container-name", container.name),
        ("io.kubernetes.cri.sandbox-name", pod.name),
        ("io.kubernetes.cri.sandbox-namespace", pod.namespace),
        ("io.kubernetes.cri.sandbox-uid", pod.uid),
    ])
}
