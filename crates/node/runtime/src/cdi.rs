//! Container Device Interface (CDI): vendors describe in spec files what a container needs to use a device, and
//! containers request the device by name (`vendor.com/class=device`).
//!
//! Implements the CDI specification up to 1.0. Edits that this runtime does not support are rejected, not ignored. A
//! spec's edits are applied on top of the container's own configuration.

use std::collections::BTreeMap;
use std::fs::{DirBuilder, Permissions};
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::{Path, PathBuf};

use isopod_cri::v1::{ContainerConfig, Device, KeyValue, Mount, MountPropagation};
use isopod_rules::messages::runtime::CDI_DEVICE;
use nix::sys::stat::{Mode, SFlag, makedev, mknod, stat};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::Error;
use isopod_shim::error::Context;

/// The CDI spec directories; a later one takes precedence.
pub(crate) const DIRECTORIES: [&str; 2] = ["/etc/cdi", "/var/run/cdi"];
/// Size limit of a CDI spec.
const BYTES_MAX: u64 = 16 << 20;

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Description {
    cdi_version: String,
    kind: String,
    #[serde(default)]
    devices: Vec<CdiDevice>,
    #[serde(default)]
    container_edits: Edits,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct CdiDevice {
    name: String,
    #[serde(default)]
    container_edits: Edits,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Edits {
    env: Vec<String>,
    device_nodes: Vec<DeviceNode>,
    mounts: Vec<MountEdit>,
    hooks: Vec<Hook>,
    #[serde(rename = "additionalGids")]
    additional_gids: Vec<u32>,
    intel_rdt: Option<Value>,
    net_devices: Vec<Value>,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct DeviceNode {
    path: String,
    host_path: Option<String>,
    permissions: Option<String>,
    #[serde(rename = "type")]
    kind: Option<String>,
    major: Option<u64>,
    minor: Option<u64>,
    file_mode: Option<u32>,
    uid: Option<u32>,
    gid: Option<u32>,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct MountEdit {
    host_path: String,
    container_path: String,
    #[serde(default)]
    options: Vec<String>,
    #[serde(rename = "type")]
    kind: Option<String>,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Hook {
    hook_name: String,
    path: String,
    #[serde(default)]
    args: Vec<String>,
    #[serde(default)]
    env: Vec<String>,
    timeout: Option<i64>,
}

/// The readable CDI specs in a directory, sorted by file name.
fn read(directory: &Path) -> Vec<Description> {
    let entries = std::fs::read_dir(directory).into_iter().flatten().filter_map(Result::ok);
    let is_description = |path: &PathBuf| {
        matches!(path.extension().and_then(|kind| kind.to_str()), Some("json" | "yaml" | "yml"))
            && std::fs::metadata(path).is_ok_and(|about| about.is_file() && about.len() <= BYTES_MAX)
    };
    let mut paths: Vec<PathBuf> = entries.map(|entry| entry.path()).filter(is_description).collect();
    paths.sort();
    let parse = |path: PathBuf| {
        let text = isopod_files::trusted::read_entry(&path).map_err(|error| error.to_string());
        let read =
            text.and_then(|text| isopod_api::yaml::from_slice(&text).map_err(|error| error.to_string()));
        read.inspect_err(|error| tracing::warn!(path = %path.display(), error, "failed to load CDI spec"))
            .ok()
    };
    paths.into_iter().filter_map(parse).collect()
}

/// The container edits for the named devices, with each spec's common edits once.
fn wanted(names: &[&str], directories: &[&Path]) -> Result<Vec<Edits>, Error> {
    let all: Vec<Vec<Description>> = directories.iter().rev().map(|directory| read(directory)).collect();
    let (mut out, mut general) = (Vec::new(), Vec::<*const Description>::new());
    let mut missing = Vec::new();
    for name in names {
        let (kind, device) = name.split_once('=').unwrap_or((name, ""));
        let found = all.iter().find_map(|of_directory| {
            let mut found = of_directory.iter().filter(|description| description.kind == kind);
            found.find_map(|all| Some((all, all.devices.iter().find(|known| known.name == device)?)))
        });
        let Some((description, device)) = found else {
            missing.push(*name);
            continue;
        };
        if !description.cdi_version.starts_with("0.") && !description.cdi_version.starts_with("1.") {
            let version = &description.cdi_version;
            return Err(Error::Invalid(format!(
                "{CDI_DEVICE} injection failed: unknown version {version:?}"
            )));
        }
        if !general.contains(&std::ptr::from_ref(description)) {
            general.push(description);
            out.push(description.container_edits.clone());
        }
        out.push(device.container_edits.clone());
    }
    if missing.is_empty() {
        return Ok(out);
    }
    let missing = missing.join(", ");
    Err(Error::Invalid(format!("{CDI_DEVICE} injection failed: unresolvable CDI devices {missing}")))
}

fn mount(edit: MountEdit) -> Result<Mount, Error> {
    if let Some(kind) = edit.kind.as_deref().filter(|kind| !matches!(*kind, "" | "none" | "bind")) {
        return Err(Error::Invalid(format!(
            "{CDI_DEVICE} injection failed: mounts of type {kind:?} are not supported"
        )));
    }
    let has = |option: &str| edit.options.iter().any(|known| known == option);
    let propagation = match () {
        () if has("rshared") || has("shared") => MountPropagation::PropagationBidirectional,
        () if has("rslave") || has("slave") => MountPropagation::PropagationHostToContainer,
        () => MountPropagation::PropagationPrivate,
    };
    Ok(Mount {
        readonly: has("ro"),
        propagation: propagation as i32,
        container_path: edit.container_path,
        host_path: edit.host_path,
        ..Mount::default()
    })
}

/// The file that a container's device is copied from. A spec that gives the type and number needs no such file on the
/// host, so one is created in `spare_dir`, which only root may enter, unless the host has it.
fn source(node: &DeviceNode, spare_dir: &Path, index: usize) -> Result<String, Error> {
    let on_host = node.host_path.clone().unwrap_or_else(|| node.path.clone());
    let kind = match node.kind.as_deref() {
        Some("b") => SFlag::S_IFBLK,
        Some("c" | "u") => SFlag::S_IFCHR,
        Some("p") => {
            return Err(Error::Invalid(format!("{CDI_DEVICE} injection failed: FIFOs are not supported")));
        }
        _ => return Ok(on_host),
    };
    let Some(major) = node.major.filter(|major| *major != 0) else { return Ok(on_host) };
    let number = makedev(major, node.minor.unwrap_or(0));
    if stat(on_host.as_str())
        .is_ok_and(|found| found.st_mode & SFlag::S_IFMT.bits() == kind.bits() && found.st_rdev == number)
    {
        return Ok(on_host);
    }
    let path = spare_dir.join(index.to_string());
    let create = || -> std::io::Result<()> {
        DirBuilder::new().recursive(true).mode(0o700).create(spare_dir)?;
        mknod(&path, kind, Mode::empty(), number)?;
        std::fs::set_permissions(&path, Permissions::from_mode(node.file_mode.unwrap_or(0o666) & 0o777))
    };
    create().what(|| format!("create the {CDI_DEVICE} {}", node.path))?;
    Ok(path.to_string_lossy().into_owned())
}

/// The edits that the CRI's configuration cannot express.
#[derive(Debug, Default)]
pub(crate) struct SpecEdits {
    hooks: BTreeMap<String, Vec<Value>>,
    nodes: Vec<DeviceNode>,
}

impl SpecEdits {
    pub(crate) fn has_poststop_hook(&self) -> bool {
        self.hooks.contains_key("poststop")
    }

    /// Edits an OCI spec. As with containerd, a device belongs to the container's user unless the CDI spec has an owner.
    pub(crate) fn apply(&self, spec: &mut Value) {
        if !self.hooks.is_empty() {
            spec["hooks"] = json!(self.hooks);
        }
        let user = spec["process"]["user"].clone();
        let devices = spec.pointer_mut("/linux/devices").and_then(Value::as_array_mut);
        for device in devices.into_iter().flatten() {
            let Some(node) = self.nodes.iter().rfind(|node| device["path"] == node.path) else { continue };
            for (field, id) in [("uid", node.uid), ("gid", node.gid)] {
                device[field] = id.map_or_else(|| user[field].clone(), Value::from);
            }
            if let Some(mode) = node.file_mode {
                device["fileMode"] = (mode & 0o777).into();
            }
        }
    }
}

/// Applies the edits of a container's CDI devices. Returns those for its `config.json`.
pub(crate) fn inject(
    config: &mut ContainerConfig,
    directories: &[&Path],
    spare_dir: &Path,
) -> Result<SpecEdits, Error> {
    let mut left = SpecEdits::default();
    if config.cdi_devices.is_empty() {
        return Ok(left);
    }
    let names = config.cdi_devices.clone();
    let names: Vec<&str> = names.iter().map(|device| device.name.as_str()).collect();
    for edits in wanted(&names, directories)? {
        if edits.intel_rdt.is_some() || !edits.net_devices.is_empty() {
            return Err(Error::invalid(
                "CDI device injection failed: intelRdt and netDevices are not supported",
            ));
        }
        for variable in edits.env {
            let (key, value) = variable.split_once('=').unwrap_or((&variable, ""));
            config.envs.retain(|known| known.key != key);
            config.envs.push(KeyValue { key: key.to_owned(), value: value.as_bytes().to_vec() });
        }
        for node in edits.device_nodes {
            let host_path = source(&node, spare_dir, config.devices.len())?;
            let permissions = node.permissions.clone().unwrap_or_else(|| "rwm".to_owned());
            config.devices.push(Device { host_path, container_path: node.path.clone(), permissions });
            left.nodes.push(node);
        }
        for edit in edits.mounts {
            config.mounts.push(mount(edit)?);
        }
        if !edits.additional_gids.is_empty() {
            let context = config.linux.get_or_insert_default().security_context.get_or_insert_default();
            context.supplemental_groups.extend(edits.additional_gids.into_iter().map(i64::from));
        }
        for hook in edits.hooks {
            let known =
                ["prestart", "createRuntime", "createContainer", "startContainer", "poststart", "poststop"];
            if !known.contains(&hook.hook_name.as_str()) {
                let name = hook.hook_name;
                return Err(Error::Invalid(format!(
                    "CDI device injection failed: invalid hook name {name:?}"
                )));
            }
            let mut oci_hook = json!({"path": hook.path, "args": hook.args, "env": hook.env});
            if let Some(seconds) = hook.timeout {
                oci_hook["timeout"] = seconds.into();
            }
            left.hooks.entry(hook.hook_name).or_default().push(oci_hook);
        }
    }
    Ok(left)
}

#[cfg(test)]
mod tests {
    use super::*;
    use isopod_cri::v1::CdiDevice;

    fn container(names: &[&str]) -> ContainerConfig {
        let cdi_devices = names.iter().map(|name| CdiDevice { name: (*name).to_owned() }).collect();
        let envs = vec![KeyValue { key: "GPU".into(), value: b"none".to_vec() }];
        ContainerConfig { cdi_devices, envs, ..ContainerConfig::default() }
    }

    #[test]
    fn a_spec_that_others_can_write_is_skipped() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("a.yaml");
        std::fs::write(&path, "cdiVersion: 0.6.0\nkind: x.com/gpu\ndevices: []\n").unwrap();
        assert_eq!(read(dir.path()).len(), 1);
        std::fs::set_permissions(&path, std::os::unix::fs::PermissionsExt::from_mode(0o666)).unwrap();
        assert_eq!(read(dir.path()).len(), 0);
    }

    #[test]
    fn a_cdi_device_with_type_and_number_needs_no_file_on_the_host() {
        let dir = tempfile::tempdir().unwrap();
        let spare = dir.path().join("spare");
        let node = |path: &str| -> DeviceNode {
            serde_json::from_value(json!({"path": path, "type": "c", "major": 1, "minor": 3})).unwrap()
        };
        assert_eq!(source(&node("/dev/null"), &spare, 0).unwrap(), "/dev/null");
        let created = stat(source(&node("/missing"), &spare, 1).unwrap().as_str()).unwrap();
        assert_eq!((created.st_mode, created.st_rdev), (SFlag::S_IFCHR.bits() | 0o666, makedev(1, 3)));
        assert_eq!(stat(&spare).unwrap().st_mode & 0o777, 0o700);
    }

    #[test]
    fn cdi_devices_inject_their_container_edits() {
        let (first, second) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let (dirs, spare) = ([first.path(), second.path()], first.path().join("spare"));
        std::fs::write(
            first.path().join("a.yaml"),
            "cdiVersion: 0.6.0\nkind: x.com/gpu\ndevices:\n- name: zero\n  containerEdits:\n    env: [OLD=1]\n\
             - name: one\n  containerEdits:\n    env: [GPU=1]\n    deviceNodes: [{path: /dev/gpu1, hostPath: /dev/null, gid: 44, fileMode: 432}]\n\
             containerEdits:\n  env: [ALL=1]\n  mounts: [{hostPath: /lib/x, containerPath: /x, options: [ro, rbind]}]\n",
        )
        .unwrap();
        let hook = json!({"hookName": "createContainer", "path": "/bin/hook", "args": ["hook", "a"]});
        let edits = json!({"env": ["NEW=1"], "hooks": [hook], "additionalGids": [44]});
        let newer = json!({"cdiVersion": "1.0.0", "kind": "x.com/gpu", "devices": [{"name": "zero", "containerEdits": edits}]});
        std::fs::write(second.path().join("b.json"), newer.to_string()).unwrap();
        std::fs::write(second.path().join("broken.json"), "{").unwrap();

        let mut config = container(&["x.com/gpu=one"]);
        let spec = |uid, gid, mode| {
            let other = json!({"path": "/dev/other", "uid": 0, "gid": 6});
            let devices = [json!({"path": "/dev/gpu1", "uid": uid, "gid": gid, "fileMode": mode}), other];
            json!({"process": {"user": {"uid": 1000, "gid": 1000}}, "linux": {"devices": devices}})
        };
        let mut edited = spec(0, 0, 0o666);
        inject(&mut config, &dirs, &spare).unwrap().apply(&mut edited);
        assert_eq!(edited, spec(1000, 44, 0o660));
        let envs: Vec<String> = config
            .envs
            .iter()
            .map(|env| format!("{}={}", env.key, String::from_utf8_lossy(&env.value)))
            .collect();
        assert_eq!(envs, ["ALL=1", "GPU=1"]);
        assert_eq!((config.mounts[0].host_path.as_str(), config.mounts[0].readonly), ("/lib/x", true));
        let device = &config.devices[0];
        assert_eq!((device.host_path.as_str(), device.container_path.as_str()), ("/dev/null", "/dev/gpu1"));

        // The same device in the later directory wins.
        let mut config = container(&["x.com/gpu=zero"]);
        inject(&mut config, &dirs, &spare).unwrap().apply(&mut edited);
        let wanted = json!({"createContainer": [{"path": "/bin/hook", "args": ["hook", "a"], "env": []}]});
        assert_eq!(edited["hooks"], wanted);
        assert!(config.envs.iter().any(|env| env.key == "NEW"));
        assert_eq!(config.linux.unwrap().security_context.unwrap().supplemental_groups, [44]);

        let error = inject(&mut container(&["x.com/gpu=two", "y=z"]), &dirs, &spare).unwrap_err();
        let text = "CDI device injection failed: unresolvable CDI devices x.com/gpu=two, y=z";
        assert_eq!(error.to_string(), text);
    }
}
