//! Container lifecycle: create, start, stop, remove.
//!
//! CreateContainer prepares the root filesystem and `config.json`. The OCI runtime creates the container only when it
//! is started, so that its failures are reported by StartContainer, where the kubelet expects them.
//!
//! If a creation fails and removing its files fails too, they stay until the runtime's next start, since there is no
//! record from which to retry the removal.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use isopod_cri::v1::*;
use parking_lot::{Mutex, RwLock};
use serde_json::json;
use tokio::sync::watch;

use crate::apparmor::AppArmor;
use crate::cdi;
use crate::client::blocking;
use crate::clock::now;
use crate::handlers::is_gvisor;
use crate::image_mounts;
use crate::images::{ImageConfig, ImageRecord, ImageStore, User, remove_tree, resolve_user};
use crate::index::Key;
use crate::names;
use crate::record::{ContainerRecord, save, save_container};
use crate::runtime::{Container, Inner, Sandbox, cgroup_mount_points, new_id};
use crate::sandboxes::modes;
use crate::selinux;
use crate::snapshot::{Layers, Snapshot, make_dir_inside};
use crate::spec::{
    CgroupMounts, Input, Namespaces, PidNamespace, Staging, build, has_default_seccomp, pid_mode, security,
};
use crate::stop_signal;
use isopod_shim::error::{Context, Error};
use isopod_shim::protocol::Start;
use isopod_shim::userns::Mapping;
use isopod_shim::{BARE_ROOT, BareRoot, COMPILED_FILTER, STAGED, STAGING};

/// How long to wait for a killed process to exit; after that it is assumed to be stuck in the kernel.
pub(crate) const KILL_TIMEOUT: Duration = Duration::from_secs(10);
/// The temporary mount point for all layers, in a container's directory, while its filesystems are being mounted.
const LAYERS: &str = "layers";
/// The exit code of a container that failed to start, as in containerd.
const START_ERROR_CODE: i32 = 128;

impl Inner {
    /// Prepares a container.
    pub(crate) async fn create_container(
        self: &Arc<Self>,
        sandbox_id: &str,
        mut config: ContainerConfig,
    ) -> Result<String, Error> {
        let sandbox = self.sandbox(sandbox_id)?;
        if sandbox.is_stopping() || !sandbox.is_ready() {
            return Err(Error::Precondition(format!("sandbox {} is not running", sandbox.id)));
        }
        let name = names::of_container(&config, &sandbox.config)
            .ok_or_else(|| Error::invalid("container config has no metadata"))?;
        let wanted = config.image.clone().unwrap_or_default().image;
        let held = self.images.hold()?;
        let (store, image) = self.images.get(&wanted)?;
        let store = store.clone();
        image_mounts::resolve(&self.images, &mut config)?;
        let id = new_id();
        let _reservation = self.container_names.reserve("container", name, &id, |name| {
            self.containers.read().with(&Key::Name(name.to_owned())).first().map(|other| other.id.clone())
        })?;
        let dir = self.config.root.join("containers").join(&id);
        let bundle = self.bundle_path(&id);
        let record = ContainerRecord {
            id: id.clone(),
            sandbox_id: sandbox.id.clone(),
            image_id: image.id.clone(),
            image_name: image_name(&image, &config),
            image_ref: image.digests.first().cloned().unwrap_or_else(|| image.id.clone()),
            created_at: now(),
            cgroup: format!("{}/{id}", sandbox.cgroup_parent()),
            log_path: log_path(&sandbox.config, &config),
            ..ContainerRecord::default()
        };
        let prepared = {
            let (inner, sandbox, config, dir) = (self.clone(), sandbox.clone(), config.clone(), dir.clone());
            blocking(move || inner.prepare(&sandbox, &config, &store, &image, &dir, record)).await
        };
        drop(held);
        let record = match prepared {
            Ok(record) => record,
            Err(e) => {
                let _ = unmount_all(&dir);
                let _ = remove_tree(&dir);
                let _ = remove_tree(&bundle);
                return Err(e);
            }
        };
        let container = Arc::new(Container {
            id: id.clone(),
            config: RwLock::new(config),
            sandbox: sandbox.clone(),
            dir,
            bundle,
            record: Mutex::new(record),
            ended: watch::Sender::new(false),
            changing: tokio::sync::Mutex::default(),
            cpu: Mutex::default(),
            disk: Mutex::default(),
            held_pipes: Default::default(),
        });
        self.containers.write().insert(id.clone(), container);
        self.publish(&sandbox, &id, ContainerEventType::ContainerCreatedEvent);
        Ok(id)
    }

    /// The pod's external OCI runtime; `None` for the built-in one.
    fn oci_runtime(&self, sandbox: &Sandbox) -> Result<Option<PathBuf>, Error> {
        self.config.handlers.program(&sandbox.record.lock().runtime_handler)
    }

    /// Mounts the root filesystem, resolves the user, and writes the OCI spec and the record.
    fn prepare(
        &self,
        sandbox: &Sandbox,
        config: &ContainerConfig,
        store: &ImageStore,
        image: &ImageRecord,
        dir: &Path,
        mut record: ContainerRecord,
    ) -> Result<ContainerRecord, Error> {
        let bundle = self.bundle_path(&record.id);
        for dir in [dir, &bundle] {
            std::fs::create_dir(dir).what(|| format!("create {}", dir.display()))?;
        }
        let mut config = config.clone();
        let cdi_edits = cdi::inject(&mut config, &cdi::DIRECTORIES.map(Path::new), &bundle.join("cdi"))?;
        let config = &config;
        let image_config = store.config(image)?;
        let oci_runtime = self.oci_runtime(sandbox)?;
        let users = sandbox.users()?;
        let security = security(config);
        let labels = sandbox.labels(security.selinux_options.as_ref(), security.privileged)?;
        let mapped = || users.as_ref().map(|users| (users, dir.join(LAYERS)));
        let layers = |store| Layers::open(store, self.config.snapshotter, mapped());
        let snapshot = Snapshot::new(dir);
        snapshot.mount(&layers(store)?, image, labels.as_ref())?;
        let user = user(&snapshot, config, &image_config)?;
        let image_mounts = image_mounts::mount(&self.images, dir, &layers, config, labels.as_ref())?;
        let volumes = crate::volumes::make(
            dir,
            &snapshot.rootfs(),
            &image_config.volumes,
            &config.mounts,
            users.as_ref(),
        )?;
        if let Some(labels) = &labels {
            let to_relabel =
                config.mounts.iter().filter(|mount| mount.selinux_relabel && mount.image.is_none());
            let to_relabel = to_relabel.map(|mount| Path::new(&mount.host_path));
            for source in to_relabel.chain(volumes.iter().map(|(_, source)| source.as_path())) {
                selinux::relabel(source, &labels.files)?;
            }
        }
        let namespaces = self.namespaces(sandbox, config, &record.cgroup)?;
        record.shared_pids = namespaces.pid != PidNamespace::New;
        let gvisor = oci_runtime.as_deref().is_some_and(is_gvisor);
        if gvisor && record.shared_pids {
            return Err(Error::invalid("a container under gVisor cannot share a PID namespace"));
        }
        record.stop_signal = stop_signal::of(config, &image_config);
        (record.uid, record.gid) = (user.uid, user.gid);
        let legacy_shim = oci_runtime.is_none() && !sandbox.record.lock().shim_prepares_rootfs;
        let completes_spec = oci_runtime.is_some() || sandbox.record.lock().shim_completes_spec;
        let input = Input {
            container: config,
            sandbox: &sandbox.config,
            image: &image_config,
            user: &user,
            node: &self.node,
            hostname: sandbox.hostname()?,
            rootfs: snapshot.rootfs(),
            cgroup: record.cgroup.clone(),
            namespaces,
            files: [
                ("/etc/hostname", "hostname"),
                ("/etc/hosts", "hosts"),
                ("/etc/resolv.conf", "resolv.conf"),
            ]
            .map(|(target, name)| (target, sandbox.dir.join(name)))
            .into(),
            shm: match modes(&sandbox.config).ipc == NamespaceMode::Node as i32 {
                true => PathBuf::from("/dev/shm"),
                false => sandbox.shm(),
            },
            cgroup_mounts: CgroupMounts {
                places: cgroup_mount_points(&self.config.state),
                groups: if completes_spec { Vec::new() } else { self.cgroups.v1_dirs(&record.cgroup) },
            },
            image_mounts,
            volumes,
            staging: match (&users, &oci_runtime) {
                (Some(_), _) => Staging::BareRoot,
                (None, None) => Staging::Checked(sandbox.run_dir.join(STAGING)),
                (None, Some(_)) => Staging::None,
            },
            users: users.as_ref().map(|users| &users.mapping),
            legacy_shim,
            finds_home: completes_spec && !gvisor,
        };
        let (mut spec, staged) = build(&input)?;
        if gvisor {
            // gVisor has its own hostname, and would look for a sandbox to join if it knew that this is part of a pod.
            spec["hostname"] = json!(input.hostname);
            if let Some(annotations) = spec["annotations"].as_object_mut() {
                annotations.remove("io.kubernetes.cri.container-type");
            }
        }
        cdi_edits.apply(&mut spec);
        // An external OCI runtime runs them itself.
        if oci_runtime.is_none() && cdi_edits.has_poststop_hook() {
            let due = bundle.join(isopod_shim::POSTSTOP_DUE);
            std::fs::write(&due, "").what(|| format!("create {}", due.display()))?;
        }
        if let Some(profile) = AppArmor::of_machine().profile(&security)? {
            spec["process"]["apparmorProfile"] = json!(profile);
        }
        if let Some(labels) = &labels {
            labels.apply(&mut spec, oci_runtime.is_none());
            if completes_spec {
                // For the tmpfs that holds cgroup v1 hierarchies.
                spec["linux"]["mountLabel"] = json!(labels.files);
            }
        }
        record.groups = spec["process"]["user"]["additionalGids"]
            .as_array()
            .map(|gids| gids.iter().filter_map(|gid| u32::try_from(gid.as_u64()?).ok()).collect())
            .unwrap_or_default();
        if let Some(users) = &users {
            record.node_uid = Some(node_user(&record, &users.mapping)?);
        }
        // An image's working directory may be in none of its layers; Docker creates it.
        let cwd = spec["process"]["cwd"].as_str().unwrap_or("/");
        make_dir_inside(&snapshot.rootfs(), cwd, users.as_ref())?;
        write_json(&bundle.join("config.json"), &spec)?;
        let profile = &spec["linux"]["seccomp"];
        if oci_runtime.is_none() && !profile.is_null() && has_default_seccomp(&security) {
            let path = bundle.join(COMPILED_FILTER);
            std::fs::write(&path, self.filters.program(profile)?)
                .what(|| format!("write {}", path.display()))?;
        }
        if users.is_some() {
            write_json(&bundle.join(BARE_ROOT), &BareRoot { userns: sandbox.userns(), staged })?;
        } else if !staged.is_empty() {
            write_json(&bundle.join(STAGED), &staged)?;
        }
        save_container(dir, &bundle, config)?;
        save(dir, &record)?;
        Ok(record)
    }

    fn namespaces(
        &self,
        sandbox: &Sandbox,
        config: &ContainerConfig,
        cgroup: &str,
    ) -> Result<Namespaces, Error> {
        let (shim, pause, netns) = {
            let record = sandbox.record.lock();
            (record.shim_pid, record.pause_pid, record.netns.clone())
        };
        let of_pod = modes(&sandbox.config);
        let of_shim = |kind: &str| Some(PathBuf::from(format!("/proc/{shim}/ns/{kind}")));
        let pid = match pid_mode(config) {
            NamespaceMode::Container => PidNamespace::New,
            NamespaceMode::Node => PidNamespace::Node,
            NamespaceMode::Pod => match pause {
                Some(pause) => PidNamespace::OfProcess(pause),
                None => PidNamespace::New,
            },
            NamespaceMode::Target => {
                let options = security(config).namespace_options.unwrap_or_default();
                let target = self.container(&options.target_id)?;
                if target.sandbox.id != sandbox.id || !target.is_running() {
                    return Err(Error::Precondition(format!(
                        "target container {} is not running in this pod",
                        target.id
                    )));
                }
                PidNamespace::OfProcess(target.record.lock().pid)
            }
        };
        let user = Mapping::of(&of_pod)?.map(|_| sandbox.userns());
        if user.is_some() && pid == PidNamespace::Node {
            return Err(Error::invalid("a container in a user namespace cannot use the host PID namespace"));
        }
        Ok(Namespaces {
            user,
            uts: netns.is_some().then(|| of_shim("uts")).flatten(),
            ipc: (of_pod.ipc != NamespaceMode::Node as i32).then(|| of_shim("ipc")).flatten(),
            network: netns.map(|_| crate::netns::of_shim(shim)),
            pid,
            new_cgroup: self.cgroups.is_v2() && !security(config).privileged,
            cgroup: self.cgroups.namespace_of(cgroup),
        })
    }

    /// Starts a created container; when this returns its program runs.
    pub(crate) async fn start_container(self: &Arc<Self>, container: &Arc<Container>) -> Result<(), Error> {
        let _changing = container.changing.lock().await;
        let record = container.record.lock().clone();
        if record.started_at > 0 || record.finished_at > 0 {
            return Err(Error::Precondition(format!("container {} is not in created state", container.id)));
        }
        if !container.sandbox.is_ready() {
            return Err(Error::Precondition(format!("sandbox {} is not running", container.sandbox.id)));
        }
        let start = {
            let oci_runtime = self.oci_runtime(&container.sandbox)?;
            let config = container.config.read();
            Start {
                id: container.id.clone(),
                bundle: container.bundle.display().to_string(),
                log_path: record.log_path.clone(),
                cgroup: record.cgroup.clone(),
                uid: record.node_uid.unwrap_or(record.uid),
                tty: config.tty,
                stdin: config.stdin,
                stdin_once: config.stdin_once,
                shared_pids: record.shared_pids,
                gvisor: oci_runtime.as_deref().is_some_and(is_gvisor),
                oci_runtime,
            }
        };
        match container.sandbox.shim.start(start).await {
            Ok((pid, at)) => {
                self.started(container, pid, at);
                Ok(())
            }
            // The shim may still start it, and then reports that.
            Err(e @ Error::Timeout(_)) => Err(e),
            Err(e) => {
                let mut message = format!("failed to create task for container: {e}");
                if message.contains("exec format error")
                    && let Ok((store, image)) = self.images.get(&record.image_id)
                    && let Ok(config) = store.config(&image)
                    && let Some(cause) = config.architecture_mismatch(std::env::consts::ARCH)
                {
                    message = format!("{message}: {cause}");
                }
                let at = now();
                container.update(|record| {
                    record.finished_at = at;
                    record.exit_code = START_ERROR_CODE;
                    record.reason = "StartError".to_owned();
                    record.message.clone_from(&message);
                });
                container.ended.send_replace(true);
                self.clean_up_later(container);
                self.publish(&container.sandbox, &container.id, ContainerEventType::ContainerStoppedEvent);
                Err(Error::Shim(message))
            }
        }
    }

    /// Stops a container: its stop signal, then after `timeout` seconds SIGKILL.
    pub(crate) async fn stop_container(&self, container: &Arc<Container>, timeout: i64) -> Result<(), Error> {
        if !container.is_running() {
            return Ok(());
        }
        let mut ended = container.ended.subscribe();
        let shim = &container.sandbox.shim;
        if timeout > 0 {
            // On a task of its own, since the caller may drop this call before the shim replies.
            let signalled = isopod_files::blocking::spawn(send_stop_signal_once(container.clone())).await;
            signalled.map_err(|e| Error::Shim(format!("failed to send the stop signal: {e}")))??;
            let limit = Duration::from_secs(u64::try_from(timeout).unwrap_or(0));
            if tokio::time::timeout(limit, ended.wait_for(|ended| *ended)).await.is_ok() {
                return Ok(());
            }
        }
        let kill = nix::sys::signal::Signal::SIGKILL as i32;
        shim.signal(&container.id, kill, true).await.or_else(|e| still_running(container, e))?;
        match tokio::time::timeout(KILL_TIMEOUT, ended.wait_for(|ended| *ended)).await {
            Ok(_) => Ok(()),
            Err(_) => {
                Err(Error::Timeout(format!("container {} did not exit after being killed", container.id)))
            }
        }
    }

    /// Removes a container, a running one by force.
    pub(crate) async fn remove_container(&self, container: &Arc<Container>) -> Result<(), Error> {
        self.stop_container(container, 0).await?;
        let _changing = container.changing.lock().await;
        if self.containers.read().get(&container.id).is_none() {
            return Ok(());
        }
        if container.sandbox.is_ready()
            && let Err(e) = container.sandbox.shim.remove(&container.id).await
        {
            tracing::debug!(container = container.id, "container not found in the shim: {e}");
        }
        let (dir, bundle, cgroups) = (container.dir.clone(), container.bundle.clone(), self.cgroups.clone());
        let group = container.record.lock().cgroup.clone();
        blocking(move || {
            cgroups.remove(&group)?;
            unmount_all(&dir)?;
            remove_tree(&bundle)?;
            remove_tree(&dir)
        })
        .await?;
        self.containers.write().remove(&container.id);
        self.publish(&container.sandbox, &container.id, ContainerEventType::ContainerDeletedEvent);
        Ok(())
    }

    /// Updates the resource limits of a container.
    pub(crate) async fn update_container(
        &self,
        container: &Container,
        resources: LinuxContainerResources,
    ) -> Result<(), Error> {
        let _changing = container.changing.lock().await;
        if container.has_ended() {
            return Err(Error::Precondition(format!("container {} has exited", container.id)));
        }
        if container.is_running() {
            let limits = crate::spec::limits(&resources, self.node.swap_accounting);
            self.cgroups.update(&container.record.lock().cgroup, &limits)?;
        }
        let config = {
            let mut config = container.config.write();
            let linux = config.linux.get_or_insert_default();
            merge(linux.resources.get_or_insert_default(), resources);
            config.clone()
        };
        if container.record.lock().started_at == 0 {
            let path = container.bundle.join("config.json");
            let bytes = std::fs::read(&path).what(|| format!("read {}", path.display()))?;
            let mut spec = serde_json::from_slice(&bytes).map_err(Error::invalid)?;
            crate::spec::update_resources(&mut spec, &config, &self.node)?;
            write_json(&path, &spec)?;
        }
        save_container(&container.dir, &container.bundle, &config)
    }
}

/// A failure to send a signal matters only if the container is still running.
fn still_running(container: &Container, error: Error) -> Result<(), Error> {
    if container.has_ended() { Ok(()) } else { Err(error) }
}

/// A shortened grace period is another call, and many programs abort their shutdown on a second signal.
async fn send_stop_signal_once(container: Arc<Container>) -> Result<(), Error> {
    let signal = {
        let mut record = container.record.lock();
        if std::mem::replace(&mut record.stop_signal_sent, true) {
            return Ok(());
        }
        record.stop_signal
    };
    let signalled = container.sandbox.shim.signal(&container.id, signal, false).await;
    signalled
        .or_else(|e| still_running(&container, e))
        .inspect_err(|_| container.record.lock().stop_signal_sent = false)
}

/// Unmounts everything in a container's directory.
pub(crate) fn unmount_all(dir: &Path) -> Result<(), Error> {
    Snapshot::new(dir).unmount()?;
    crate::snapshot::unmount(&dir.join(LAYERS))?;
    for entry in std::fs::read_dir(dir.join(image_mounts::IMAGES)).into_iter().flatten().flatten() {
        crate::snapshot::unmount(&entry.path())?;
    }
    Ok(())
}

fn merge(known: &mut LinuxContainerResources, change: LinuxContainerResources) {
    macro_rules! take {
        ($($field:ident != $none:expr),*) => {
            $(if change.$field != $none { known.$field = change.$field; })*
        };
    }
    take!(cpu_period != 0, cpu_quota != 0, cpu_shares != 0, memory_limit_in_bytes != 0, oom_score_adj != 0);
    take!(memory_swap_limit_in_bytes != 0, cpuset_cpus != "", cpuset_mems != "");
    known.unified.extend(change.unified);
    if !change.hugepage_limits.is_empty() {
        known.hugepage_limits = change.hugepage_limits;
    }
}

/// The image name that the user specified, if the image still has it; otherwise any of its names.
fn image_name(image: &ImageRecord, config: &ContainerConfig) -> String {
    let wanted = config.image.as_ref().map(|spec| spec.user_specified_image.as_str()).unwrap_or_default();
    let wanted = isopod_cri::Reference::parse(wanted).map(|r| r.canonical()).unwrap_or_default();
    let same = image.tags.iter().find(|tag| **tag == wanted);
    same.or(image.tags.first()).or(image.digests.first()).unwrap_or(&image.id).clone()
}

fn log_path(sandbox: &PodSandboxConfig, container: &ContainerConfig) -> String {
    match (sandbox.log_directory.as_str(), container.log_path.as_str()) {
        ("", _) | (_, "") => String::new(),
        (dir, file) => Path::new(dir).join(file).display().to_string(),
    }
}

/// The user of a container: from its configuration, or else from the image.
fn user(snapshot: &Snapshot, config: &ContainerConfig, image: &ImageConfig) -> Result<User, Error> {
    let security = security(config);
    let id = |value: i64, what: &str| match u32::try_from(value) {
        Ok(id) if id != u32::MAX => Ok(id),
        _ => Err(Error::Invalid(format!("{what} {value} is not between 0 and 4294967294"))),
    };
    let name = match (&security.run_as_user, security.run_as_username.as_str()) {
        (Some(uid), _) => id(uid.value, "run_as_user")?.to_string(),
        (None, "") => image.user.clone(),
        (None, name) => name.to_owned(),
    };
    let chosen = security.run_as_user.is_some() || !security.run_as_username.is_empty();
    let mut user = resolve_user(&snapshot.rootfs(), &name)?;
    if let Some(gid) = &security.run_as_group {
        if !chosen {
            return Err(Error::invalid("run_as_group is given without run_as_user or run_as_username"));
        }
        user.gid = id(gid.value, "run_as_group")?;
    }
    Ok(user)
}

/// The host UID of a container's process. Fails for a user or group outside the pod's ID mapping.
fn node_user(record: &ContainerRecord, mapping: &Mapping) -> Result<u32, Error> {
    let foreign = |kind: &str, id: u32| {
        let count = mapping.uids.count;
        Error::Invalid(format!("{kind} {id} is outside the {count} IDs of the pod's user namespace"))
    };
    let groups = std::iter::once(&record.gid).chain(&record.groups);
    match groups.copied().find(|gid| mapping.gids.on_node(*gid).is_none()) {
        Some(gid) => Err(foreign("group", gid)),
        None => mapping.uids.on_node(record.uid).ok_or_else(|| foreign("user", record.uid)),
    }
}

fn write_json(path: &Path, value: &impl serde::Serialize) -> Result<(), Error> {
    let bytes = serde_json::to_vec(value).map_err(Error::invalid)?;
    std::fs::write(path, bytes).what(|| format!("write {}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_container_that_names_no_user_runs_as_the_user_of_its_image() {
        let dir = tempfile::tempdir().unwrap();
        let snapshot = Snapshot::new(dir.path());
        std::fs::create_dir(snapshot.rootfs()).unwrap();
        let image = ImageConfig { user: "1000:2000".to_owned(), ..ImageConfig::default() };
        let user = user(&snapshot, &ContainerConfig::default(), &image).unwrap();
        assert_eq!((user.uid, user.gid), (1000, 2000));
    }
}
