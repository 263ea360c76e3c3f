//! The CRI configuration of a container: command, environment, mounts, limits, security.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use isopod_api::keys::MOUNT_IDENTITIES;
use isopod_api::kind::ApiObject;
use isopod_api::view::core::{Container, MountPropagationMode, Node, Pod, VolumeMount};
use isopod_api::view::{List, Str, View};
use isopod_cri::{RuntimeService, v1};
use isopod_kubelet_core::ImageFacts;
use isopod_kubelet_core::env::{expand, missing};
use isopod_kubelet_core::{cgroup, hosts, huge_pages, resources};
use tokio::sync::watch;

use crate::cgroups::Cgroups;
use crate::config::Config;
use crate::downward::Addresses;
use crate::fs_error::FsError;
use crate::node::facts;
use crate::node::placement::Placement;
use crate::pods::Pods;
use crate::userns::UserRanges;
use crate::volumes::subpath::{self, SubPathMount};
use crate::volumes::{self, MountedVolumes, PayloadHold, host_path, nested, recursive_read_only};
use crate::{blocking, environment, labels, security, userns};

/// The dependencies of a container's configuration.
#[derive(isopod_thread_safe::ThreadSafe)]
pub(crate) struct Context {
    pub(crate) config: Arc<Config>,
    pub(crate) runtime: Arc<dyn RuntimeService>,
    pub(crate) pods: Arc<Pods>,
    pub(crate) node: watch::Sender<Arc<Node>>,
    pub(crate) cgroups: Arc<Cgroups>,
    pub(crate) placement: Arc<Placement>,
    pub(crate) user_ranges: Arc<UserRanges>,
    pub(crate) environment: environment::Context,
}

impl Context {
    /// The Node as last written or seen.
    fn node(&self) -> Arc<Node> {
        self.node.borrow().clone()
    }
}

/// Why the CRI configuration of a container cannot be built (`CreateContainerConfigError`).
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error("failed to resolve recursive read-only mode: {0}")]
    RecursiveReadOnly(#[from] recursive_read_only::Error),
    #[error("volume {volume:?} of the device {path} is not mapped")]
    DeviceNotMapped { volume: String, path: String },
    #[error("volume {volume:?} of the mount at {path} is not mounted")]
    VolumeNotMounted { volume: String, path: String },
    #[error("missing value for {name:?} in subPathExpr {expression:?}")]
    SubPathVariable { name: String, expression: String },
    #[error(transparent)]
    EncodeMountIdentities(serde_json::Error),
    #[error(transparent)]
    NonRoot(#[from] security::NonRootError),
    #[error(transparent)]
    Environment(#[from] environment::Error),
    #[error(transparent)]
    UserNamespace(#[from] userns::Error),
    #[error(transparent)]
    Volume(#[from] volumes::Error),
    #[error(transparent)]
    Fs(#[from] FsError),
}

/// The inputs of a container's configuration.
pub(crate) struct Request<'a> {
    pub(crate) pod: &'a Pod,
    pub(crate) container: &'a Container,
    pub(crate) attempt: u32,
    /// Id of the pod's sandbox.
    pub(crate) sandbox: &'a str,
    pub(crate) image: &'a ImageFacts,
    pub(crate) volumes: &'a MountedVolumes,
    /// ID of the target container, whose PID namespace is joined.
    pub(crate) target_id: Option<String>,
}

/// The host path of a container's termination message.
pub(crate) fn message_file(config: &Config, uid: &str, container: &str, attempt: u32) -> PathBuf {
    config.pod_dir(uid).join("containers").join(container).join(attempt.to_string())
}

/// The log of a container instance, relative to the pod's log directory.
pub(crate) fn log_path(container: &str, attempt: u32) -> String {
    format!("{container}/{attempt}.log")
}

/// Keeps the files that [`make`] binds as sub-paths from being removed by an update. The holds must last until the
/// container has started.
pub(crate) fn hold_sub_paths(r: &Request<'_>) -> Vec<PayloadHold> {
    let mut holds = Vec::new();
    for m in r.container.volume_mounts() {
        let whole = m.sub_path().is_empty() && m.sub_path_expr().is_empty();
        if !whole && is_read_only_kind(r.pod, m.name()) {
            holds.extend(r.volumes.paths.get(m.name()).map(|volume| PayloadHold::new(volume)));
        }
    }
    holds
}

/// Builds the CRI configuration of a container.
///
/// # Errors
/// The error is reported as `CreateContainerConfigError`.
pub(crate) async fn make(cx: &Context, r: &Request<'_>) -> Result<v1::ContainerConfig, Error> {
    let (pod, c) = (r.pod, r.container);
    security::verify_non_root(pod, c, r.image)?;
    let env = environment::of(&cx.environment, pod, c, r.volumes).await?;
    let lookup = |name: &str| env.iter().find(|(k, _)| k == name).map(|(_, v)| v.clone());
    let words = |list: &List<Str>| -> Vec<String> { list.iter().map(|w| expand(w, lookup)).collect() };
    let (command, args) = (words(c.command()), words(c.args()));
    let users = cx.user_ranges.of(pod)?;
    let mut parts = Vec::new();
    let mut mounts = mounts(cx, r, &lookup, &mut parts)?;
    let recursive = recursive_read_only::resolve(&*cx.runtime, r.sandbox, c).await?;
    for (mount, recursive) in mounts.iter_mut().zip(recursive) {
        mount.recursive_read_only = recursive;
    }
    if cx.config.is_on_host() {
        subpath::bind_all(parts).await?;
    }
    let projected = r.volumes.paths.iter().filter(|(name, _)| is_read_only_kind(pod, name));
    let projected: Vec<&Path> = projected.map(|(_, path)| path.as_path()).collect();
    nested::create_mount_points(&mounts, &projected).await?;
    for mount in &mut mounts {
        // An ID-mapped mount, so that files have the same owners in the container as on the node.
        (mount.uid_mappings, mount.gid_mappings) = (users.uids.clone(), users.gids.clone());
    }
    let mut annotations = labels::annotations(pod, c, r.attempt);
    annotations.extend(identities(r).await?);
    let log_dir = crate::sandbox_config::log_directory(&cx.config, pod).join(c.name());
    fs::create_dir_all(&log_dir).map_err(FsError::create(&log_dir))?;
    let by_default = cx.config.seccomp_default;
    let mut context = security::container(pod, c, r.image, r.target_id.clone(), users, by_default);
    context.supplemental_groups.extend(&r.volumes.groups);
    security::locate_seccomp(&mut context, &cx.config.data_dir, crate::config::WELL_KNOWN_DIR.as_ref());
    let user_image = c.image().to_owned();
    Ok(v1::ContainerConfig {
        metadata: Some(v1::ContainerMetadata { name: c.name().to_owned(), attempt: r.attempt }),
        image: Some(v1::ImageSpec {
            image: r.image.reference.clone(),
            user_specified_image: user_image,
            ..v1::ImageSpec::default()
        }),
        command,
        args,
        working_dir: c.working_dir().to_owned(),
        mounts,
        devices: devices(r)?,
        labels: labels::of_container(pod, c),
        annotations,
        log_path: log_path(c.name(), r.attempt),
        stdin: c.stdin(),
        stdin_once: c.stdin_once(),
        tty: c.tty(),
        linux: Some(v1::LinuxContainerConfig {
            resources: Some(limits(cx, pod, c)),
            security_context: Some(context),
        }),
        stop_signal: stop_signal(c),
        envs: env.into_iter().map(|(key, value)| v1::KeyValue { key, value: value.into_bytes() }).collect(),
        ..v1::ContainerConfig::default()
    })
}

fn stop_signal(c: &Container) -> i32 {
    let name = c.lifecycle().stop_signal().text();
    v1::Signal::from_str_name(&name.replace('+', "PLUS").replace('-', "MINUS")).map_or(0, |s| s as i32)
}

fn memory_capacity(cx: &Context) -> i64 {
    resources::amount("memory", cx.node().status().capacity().entry("memory"))
}

/// How much swap a container may use.
pub(crate) fn swap_bytes(cx: &Context, pod: &Pod, c: &Container) -> i64 {
    if !cx.config.limited_swap || !cx.cgroups.is_v2() {
        return 0;
    }
    let total = facts::meminfo("SwapTotal").and_then(|bytes| i64::try_from(bytes).ok()).unwrap_or(0);
    cgroup::swap_bytes(pod, c, memory_capacity(cx), total)
}

/// Limits and weights of a container.
pub(crate) fn limits(cx: &Context, pod: &Pod, c: &Container) -> v1::LinuxContainerResources {
    let l = cgroup::container_limits(pod, c);
    let (memory, swap) = (memory_capacity(cx), swap_bytes(cx, pod, c));
    let huge_pages = huge_pages::of_container(pod, c, &cx.node()).into_iter();
    let uid = pod.uid();
    let (cpuset_cpus, cpuset_mems) = cx.placement.sets(uid, c.name());
    // Containers with exclusive CPUs get no CFS quota.
    let bandwidth =
        cx.cgroups.bandwidth(l.quota_us).filter(|_| cx.placement.own_cpus(uid, c.name()).is_empty());
    let (cpu_quota, cpu_period) = bandwidth.unwrap_or_default();
    let mut unified = cx.cgroups.unified(cx.config.single_process_oom_kill, swap);
    unified.extend(cx.cgroups.container_memory(pod, c, &cx.node()));
    v1::LinuxContainerResources {
        cpuset_cpus,
        cpuset_mems,
        cpu_period,
        cpu_quota,
        cpu_shares: l.shares,
        memory_limit_in_bytes: l.memory_bytes,
        oom_score_adj: cgroup::oom_score_adj(pod, c, memory),
        // No swap beyond the memory limit, except what `unified` grants on cgroup v2.
        memory_swap_limit_in_bytes: if swap > 0 { 0 } else { l.memory_bytes },
        unified,
        hugepage_limits: huge_pages
            .map(|(page_size, limit)| v1::HugepageLimit { page_size, limit })
            .collect(),
    }
}

/// The container's `volumeMounts` in their order, then the kubelet's own mounts.
fn mounts(
    cx: &Context,
    r: &Request<'_>,
    lookup: &impl Fn(&str) -> Option<String>,
    parts: &mut Vec<SubPathMount>,
) -> Result<Vec<v1::Mount>, Error> {
    let mut out = Vec::new();
    for (i, m) in r.container.volume_mounts().iter().enumerate() {
        out.push(volume_mount(cx, r, m, i, lookup, parts)?);
    }
    let uid = r.pod.uid();
    let taken =
        |path: &str| r.container.volume_mounts().iter().any(|m| m.mount_path().trim_end_matches('/') == path);
    if !taken("/etc/hosts") {
        out.push(plain(etc_hosts(cx, r.pod)?, "/etc/hosts".into(), false));
    }
    let message_path = r.container.termination_message_path();
    if !message_path.is_empty() {
        let file = message_file(&cx.config, uid, r.container.name(), r.attempt);
        make_writable(&file).map_err(FsError::create(&file))?;
        out.push(plain(file, message_path.to_owned(), false));
    }
    Ok(out)
}

/// The container's raw block volumes.
fn devices(r: &Request<'_>) -> Result<Vec<v1::Device>, Error> {
    let list = r.container.volume_devices().iter().map(|d| {
        let path = r.volumes.devices.get(d.name());
        let path = path.ok_or_else(|| Error::DeviceNotMapped {
            volume: d.name().to_owned(),
            path: d.device_path().to_owned(),
        })?;
        let permissions = if r.volumes.read_only.contains(d.name()) { "r" } else { "mrw" };
        Ok(v1::Device {
            container_path: absolute(d.device_path()),
            host_path: path.to_string_lossy().into_owned(),
            permissions: permissions.to_owned(),
        })
    });
    list.collect()
}

/// The current identities of typed `hostPath` volumes. The runtime refuses to mount anything else in their place.
async fn identities(r: &Request<'_>) -> Result<BTreeMap<String, String>, Error> {
    let mut asked = Vec::new();
    for m in r.container.volume_mounts() {
        let whole = m.sub_path().is_empty() && m.sub_path_expr().is_empty();
        if let (true, Some(kind), Some(path)) =
            (whole, r.volumes.host_types.get(m.name()), r.volumes.paths.get(m.name()))
        {
            asked.push((absolute(m.mount_path()), path.clone(), kind.clone()));
        }
    }
    if asked.is_empty() {
        return Ok(BTreeMap::new());
    }
    let found: BTreeMap<String, Option<host_path::Identity>> = blocking::run(move || {
        let look = |(at, path, kind): (String, PathBuf, String)| {
            host_path::prepare(&path, &kind).map(|found| (at, found))
        };
        asked.into_iter().map(look).collect::<Result<_, _>>()
    })
    .await?;
    let text = serde_json::to_string(&found).map_err(Error::EncodeMountIdentities)?;
    Ok(MOUNT_IDENTITIES.entries(&text))
}

/// A mount that only this pod uses, which the runtime relabels with the pod's SELinux label.
fn plain(host: PathBuf, container_path: String, readonly: bool) -> v1::Mount {
    v1::Mount {
        container_path,
        host_path: host.to_string_lossy().into_owned(),
        readonly,
        selinux_relabel: true,
        ..v1::Mount::default()
    }
}

/// An empty file that any user of the container may write.
fn make_writable(file: &Path) -> std::io::Result<()> {
    if let Some(parent) = file.parent() {
        fs::create_dir_all(parent)?;
    }
    let f = fs::OpenOptions::new().create(true).truncate(true).write(true).open(file)?;
    f.set_permissions(fs::Permissions::from_mode(0o666))
}

fn volume_mount(
    cx: &Context,
    r: &Request<'_>,
    m: &VolumeMount,
    index: usize,
    lookup: &impl Fn(&str) -> Option<String>,
    parts: &mut Vec<SubPathMount>,
) -> Result<v1::Mount, Error> {
    if let Some(image) = r.image.volumes.get(m.name()) {
        return Ok(image_mount(m, image, &expanded_sub_path(m, lookup)?));
    }
    let volume = r.volumes.paths.get(m.name()).ok_or_else(|| Error::VolumeNotMounted {
        volume: m.name().to_owned(),
        path: m.mount_path().to_owned(),
    })?;
    let sub = expanded_sub_path(m, lookup)?;
    let host = if sub.is_empty() {
        volume.clone()
    } else {
        let uid = r.pod.uid();
        let target = cx
            .config
            .pod_dir(uid)
            .join("volume-subpaths")
            .join(m.name())
            .join(r.container.name())
            .join(index.to_string());
        let is_projected = is_read_only_kind(r.pod, m.name());
        parts.push(SubPathMount {
            volume: volume.clone(),
            sub_path: if is_projected { volumes::payload_path(volume, sub) } else { sub },
            target: target.clone(),
            mount: format!("volumeMount {:?} of container {:?}", m.name(), r.container.name()),
        });
        target
    };
    let propagation = match m.mount_propagation().get() {
        Some(MountPropagationMode::Bidirectional) => v1::MountPropagation::PropagationBidirectional,
        Some(MountPropagationMode::HostToContainer) => v1::MountPropagation::PropagationHostToContainer,
        _ => v1::MountPropagation::PropagationPrivate,
    };
    let readonly =
        m.read_only() || r.volumes.read_only.contains(m.name()) || is_read_only_kind(r.pod, m.name());
    Ok(v1::Mount {
        propagation: propagation as i32,
        selinux_relabel: r.volumes.labelled.contains(m.name()),
        ..plain(host, absolute(m.mount_path()), readonly)
    })
}

fn absolute(path: &str) -> String {
    if path.starts_with('/') { path.to_owned() } else { format!("/{path}") }
}

fn expanded_sub_path(m: &VolumeMount, lookup: &impl Fn(&str) -> Option<String>) -> Result<String, Error> {
    let text = m.sub_path_expr();
    if text.is_empty() {
        return Ok(m.sub_path().to_owned());
    }
    if let Some(name) = missing(text, lookup).first() {
        return Err(Error::SubPathVariable { name: name.to_string(), expression: text.to_owned() });
    }
    let expanded = expand(text, lookup);
    subpath::check(&expanded)?;
    Ok(expanded)
}

/// A mount that the runtime makes from an image; always read-only.
fn image_mount(m: &VolumeMount, image: &str, sub_path: &str) -> v1::Mount {
    v1::Mount {
        container_path: absolute(m.mount_path()),
        readonly: true,
        image: Some(v1::ImageSpec { image: image.to_owned(), ..v1::ImageSpec::default() }),
        image_sub_path: sub_path.to_owned(),
        ..v1::Mount::default()
    }
}

/// Whether the kubelet writes the volume's content, so that a container's writes would be lost or misleading.
fn is_read_only_kind(pod: &Pod, volume: &str) -> bool {
    pod.spec().volumes().iter().any(|v| {
        v.name() == volume
            && (v.config_map().is_set()
                || v.secret().is_set()
                || v.downward_api().is_set()
                || v.projected().is_set())
    })
}

/// The name of the hosts file in a pod's directory.
pub(crate) const HOSTS_FILE: &str = "etc-hosts";

/// Writes the pod's hosts file and returns its path.
fn etc_hosts(cx: &Context, pod: &Pod) -> Result<PathBuf, Error> {
    let uid = pod.uid();
    let path = cx.config.pod_dir(uid).join(HOSTS_FILE);
    let host_file = if pod.spec().host_network() {
        fs::read_to_string("/etc/hosts").unwrap_or_default()
    } else {
        String::new()
    };
    let ips = Addresses::of(&cx.config, &cx.pods, uid).pod_ips;
    let text = hosts::file(pod, &ips, &cx.config.cluster_domain, &host_file);
    let fail = FsError::write(&path);
    // Written in place, since running containers hold a mount of this very file.
    if fs::read_to_string(&path).is_ok_and(|old| old == text) {
        return Ok(path);
    }
    fs::write(&path, text).map_err(fail)?;
    fs::set_permissions(&path, fs::Permissions::from_mode(0o644)).map_err(fail)?;
    Ok(path)
}
