//! Pod volumes: set up before the first container, refreshed while the pod runs, and torn down when it ends.
//!
//! Invariants: a volume is at `<pod dir>/volumes/<plugin>/<name>`, as upstream; secrets and tokens are stored only on
//! tmpfs; a pod's directory is removed only when nothing is mounted below it.
//!
//! Upstream's `iscsi`, `fc` and `flexVolume` volumes are not supported, since CSI drivers replace them.

mod atomic;
mod block_device;
mod claims;
mod device_maps;
mod error;
mod files;
pub(crate) mod host_path;
pub(crate) mod inside;
pub(crate) mod local;
mod local_creation;
pub(crate) mod local_mount;
pub(crate) mod local_root;
mod mount_table;
mod mounted;
pub(crate) mod mounts;
pub(crate) mod nested;
mod nfs;
pub(crate) mod operations;
pub(crate) mod ownership;
mod payload;
mod payload_hold;
pub(crate) mod payload_watch;
pub(crate) mod recursive_read_only;
mod retry;
pub(crate) mod stats;
pub(crate) mod subpath;

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Instant;

use isopod_api::kind::ApiObject;
use isopod_api::view::View;
use isopod_api::view::core::{
    ConfigMap, Container, HostPathVolumeSource, Node, PersistentVolumeAccessMode, PersistentVolumeSpec, Pod,
    Secret, Volume as Source,
};
use isopod_client::{Client, Clock};
use isopod_kubelet_core::spec;
use isopod_rules::volumes::ephemeral_claim_name;
use jiff::Timestamp;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::config::Config;
use crate::fs_error::FsError;
use crate::objects::Objects;
use crate::pods::Pods;
use crate::projections::{PodCertificates, TrustBundles};
use crate::tokens::Tokens;
use crate::{blocking, csi};
pub(crate) use atomic::payload_path;
pub(crate) use error::{Error, SetupError};
pub(crate) use local_mount::LocalLocks;
pub(crate) use mounted::{ClaimVolume, MountedVolumes};
use operations::Plugin;
pub(crate) use payload_hold::PayloadHold;

/// The dependencies of volume setup and teardown.
pub(crate) struct Context {
    pub(crate) csi: Arc<csi::Context>,
    pub(crate) config_maps: Arc<Objects<ConfigMap>>,
    pub(crate) secrets: Arc<Objects<Secret>>,
    pub(crate) tokens: Arc<Tokens>,
    pub(crate) trust_bundles: TrustBundles,
    pub(crate) pod_certificates: PodCertificates,
    pub(crate) node: watch::Sender<Arc<Node>>,
    pub(crate) pods: Arc<Pods>,
    pub(crate) config: Arc<Config>,
    pub(crate) client: Client,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) local_locks: LocalLocks,
    /// When the kubelet started.
    pub(crate) started: Timestamp,
}

/// The plugin directory of `nfs` volumes.
const NFS: &str = "kubernetes.io~nfs";

/// Sets up or refreshes all volumes of the pod concurrently. `ending` cancels steps that only wait. A refresh (`again`)
/// skips ownership changes and the volumes that cannot change.
/// Image volumes are pulled with the containers that mount them.
///
/// # Errors
/// The first volume that failed. Further failures are recorded as pod events.
pub(crate) async fn set_up(
    cx: &Context,
    pod: &Pod,
    ending: &CancellationToken,
    again: bool,
) -> Result<MountedVolumes, SetupError> {
    let uid = pod.uid();
    let dir = cx.config.pod_dir(uid);
    make_pod_dir(&dir).map_err(|e| SetupError::of("", Error::CreatePodDirectory(e)))?;
    let list = pod.spec().volumes();
    let is_wanted = |v: &&Source| !v.image().is_set() && (!again || can_change(v)) && is_used(pod, v.name());
    let used: Vec<&Source> = list.iter().filter(is_wanted).collect();
    let report = |error: &SetupError| cx.csi.events.pod(pod, None, true, error.reason(), error.to_string());
    let attempt = |index: usize| counted(cx, pod, &dir, used[index], ending, again);
    let results = retry::each(used.len(), ending, attempt, report).await;
    results
        .iter()
        .filter_map(|r| r.as_ref().err())
        .skip(1)
        .filter(|_| !ending.is_cancelled())
        .for_each(report);
    let mut out = MountedVolumes::default();
    for (v, result) in used.iter().zip(results) {
        let volume = result?;
        let name = || v.name().to_owned();
        match volume.place {
            Location::Path(path) => {
                out.paths.insert(name(), path);
                if !volume.read_only && !volume.keeps_labels {
                    out.labelled.insert(name());
                }
            }
            Location::Host(path, kind) => {
                out.paths.insert(name(), path);
                if !kind.is_empty() {
                    out.host_types.insert(name(), kind);
                }
            }
            Location::Device(path) => drop(out.devices.insert(name(), path)),
        }
        if volume.read_only {
            out.read_only.insert(name());
        }
        out.groups.extend(volume.group);
        if let Some(claim) = volume.claim {
            out.claims.insert(name(), ClaimVolume { claim, driver: volume.driver });
        }
        if let Some(at) = volume.renew_at {
            out.renew_at = Some(out.renew_at.map_or(at, |r| r.min(at)));
        }
    }
    Ok(out)
}

/// Whether a volume that is set up needs refreshing.
fn can_change(v: &Source) -> bool {
    !(v.empty_dir().is_set() || v.host_path().is_set() || v.nfs().is_set())
}

/// Whether a volume is nothing but a path or a mount of the host.
fn needs_host(v: &Source) -> bool {
    v.host_path().is_set() || v.nfs().is_set() || !v.empty_dir().medium().is_empty()
}

/// Whether the only access mode of a volume is `ReadWriteOncePod`.
pub(crate) fn is_for_one_pod(spec: &PersistentVolumeSpec) -> bool {
    matches!(spec.access_modes().as_slice(), [mode] if mode == PersistentVolumeAccessMode::ReadWriteOncePod)
}

/// Whether an ephemeral container needs a volume that is not set up, because no other container uses it.
pub(crate) fn lacks_volume(pod: &Pod, mounted: &MountedVolumes) -> bool {
    let mut volumes = pod.spec().volumes().iter();
    !spec::ephemeral(pod).is_empty()
        && volumes.any(|v| !v.image().is_set() && !mounted.contains(v.name()) && is_used(pod, v.name()))
}

/// Whether a container mounts the volume, or takes a variable from it; upstream sets up only those.
fn is_used(pod: &Pod, name: &str) -> bool {
    let has_variable = |c: &Container| {
        let mut sources = c.env().iter().filter_map(|e| e.value_from().file_key_ref().if_set());
        sources.any(|f| f.volume_name() == name)
    };
    spec::all(pod).any(|(_, c)| {
        c.volume_mounts().iter().any(|m| m.name() == name)
            || c.volume_devices().iter().any(|d| d.name() == name)
            || has_variable(c)
    })
}

fn make_pod_dir(dir: &Path) -> std::io::Result<()> {
    for sub in ["volumes", "containers", "plugins"] {
        fs::create_dir_all(dir.join(sub))?;
    }
    fs::set_permissions(dir, fs::Permissions::from_mode(0o750))
}

fn place(dir: &Path, plugin: &str, name: &str) -> PathBuf {
    dir.join("volumes").join(plugin).join(name)
}

/// Where a volume's content is.
enum Location {
    Path(PathBuf),
    /// A host path with its required type, or an NFS mount. Its files are not relabelled.
    Host(PathBuf, String),
    /// A block device.
    Device(PathBuf),
}

impl Default for Location {
    fn default() -> Self {
        Self::Path(PathBuf::new())
    }
}

/// One volume that is set up.
#[derive(Default)]
struct Volume {
    place: Location,
    read_only: bool,
    claim: Option<String>,
    driver: Option<(String, String)>,
    renew_at: Option<Timestamp>,
    /// It has no SELinux labels, or got its label when it was mounted.
    keeps_labels: bool,
    /// A supplemental group for the pod's containers.
    group: Option<i64>,
}

impl Volume {
    /// An inline CSI volume.
    fn published(ready: csi::PublishedVolume, read_only: bool) -> Self {
        let (renew_at, keeps_labels) = (ready.look_again_at, !ready.relabel);
        Self { place: Location::Path(ready.path), read_only, renew_at, keeps_labels, ..Self::default() }
    }
}

/// Sets up a volume, and records that in the metrics unless it is a refresh.
async fn counted(
    cx: &Context,
    pod: &Pod,
    dir: &Path,
    v: &Source,
    ending: &CancellationToken,
    again: bool,
) -> Result<Volume, SetupError> {
    let shared = cx.pods.get(pod.uid()).filter(|_| !again);
    if let Some((shared, plugin)) = shared.as_ref().zip(Plugin::of_inline(v)) {
        shared.volume_states.want(v.name(), plugin);
    }
    let began = Instant::now();
    let result = one(cx, pod, dir, v, ending, again).await;
    if let Some(shared) = shared.filter(|_| result.is_ok() || !ending.is_cancelled()) {
        shared.volume_states.mounted(v.name(), began.elapsed(), result.is_ok());
    }
    result
}

async fn one(
    cx: &Context,
    pod: &Pod,
    dir: &Path,
    v: &Source,
    ending: &CancellationToken,
    again: bool,
) -> Result<Volume, SetupError> {
    let failed = |error| SetupError::of(v.name(), error);
    let at = |place| Volume { place, ..Volume::default() };
    if !cx.config.is_on_host() && needs_host(v) {
        return Ok(at(Location::Path(place(dir, "unmounted", v.name()))));
    }
    if let Some(h) = v.host_path().if_set() {
        return host(cx, h, ending).await.map(at).map_err(failed);
    }
    if let Some((namespace, gid)) = isopod_host::userns::current().zip(ownership::fs_group(pod)) {
        namespace.require_group(gid).map_err(|error| failed(error.into()))?;
    }
    if let Some(source) = v.csi().if_set() {
        let read_only = source.read_only() == Some(true);
        let wanted =
            csi::MountRequest { pod, volume: v.name(), read_only, source: csi::Source::Inline(source) };
        let ready = csi::set_up(&cx.csi, &wanted, ending).await?;
        return Ok(Volume::published(ready, read_only));
    }
    if let Some(found) = isopod_rules::csi_translation::inline(v, pod.namespace()) {
        let found = isopod_rules::csi_translation::translated(&found)
            .map_err(|e| failed(Error::TranslateInline(e)))?;
        let read_only = found.spec().csi().read_only();
        let source = csi::Source::Persistent(None, &found);
        let ready =
            csi::set_up(&cx.csi, &csi::MountRequest { pod, volume: v.name(), read_only, source }, ending)
                .await?;
        return Ok(Volume::published(ready, read_only));
    }
    if let Some(source) = v.nfs().if_set() {
        let (path, read_only) = (place(dir, NFS, v.name()), source.read_only());
        nfs::mount(source, read_only, &[], &path, ending).await.map_err(failed)?;
        return Ok(Volume { read_only, ..at(Location::Host(path, String::new())) });
    }
    let reference =
        |claim, read_only, own| claims::Reference { volume: v.name(), claim, read_only, own, again };
    if let Some(source) = v.persistent_volume_claim().if_set() {
        let claim = reference(source.claim_name().to_owned(), source.read_only(), false);
        return claims::set_up(cx, pod, &claim, ending).await;
    }
    if v.ephemeral().is_set() {
        let name = ephemeral_claim_name(pod.name(), v.name());
        return claims::set_up(cx, pod, &reference(name, false, true), ending).await;
    }
    let (path, renew_at) = files::set_up(cx, pod, dir, v).await.map_err(failed)?;
    Ok(Volume { renew_at, ..at(Location::Path(path)) })
}

/// Checks a host path. A pod that is ending does not wait for a file system that hangs.
async fn host(
    cx: &Context,
    source: &HostPathVolumeSource,
    ending: &CancellationToken,
) -> Result<Location, Error> {
    let kind = source.type_().to_string();
    let path = cx.config.locate(Path::new(source.path()));
    let checked = blocking::run(move || {
        host_path::prepare(&path, &kind)?;
        Ok(Location::Host(path, kind))
    });
    ending.run_until_cancelled(checked).await.unwrap_or(Err(Error::PodTerminating))
}

/// Unmounts and removes a pod's volumes, including CSI volumes. Call it until it succeeds.
pub(crate) async fn release(cx: &Context, uid: &str) -> Result<(), Error> {
    let began = Instant::now();
    let result = unmount(cx, uid).await;
    if let Some(shared) = cx.pods.get(uid) {
        shared.volume_states.unmounted(began.elapsed(), result.is_ok());
    }
    result
}

async fn unmount(cx: &Context, uid: &str) -> Result<(), Error> {
    let dir = cx.config.pod_dir(uid);
    // `subPath` bind mounts would keep drivers from unmounting.
    let parts = dir.join("volume-subpaths");
    blocking::run(move || mounts::unmount_below(&parts).map_err(Error::Mount)).await?;
    device_maps::release(&cx.config.data_dir, uid).await?;
    local_mount::release_devices(cx, &dir).await?;
    csi::release(&cx.csi, uid).await?;
    blocking::run(move || tear_down(&dir)).await
}

/// Unmounts and removes a pod's volumes. Its other files stay until the pod is removed.
fn tear_down(dir: &Path) -> Result<(), Error> {
    if !dir.exists() {
        return Ok(());
    }
    mounts::unmount_below(dir)?;
    for sub in ["volumes", "volumeDevices", "volume-subpaths"] {
        let path = dir.join(sub);
        mounts::remove_tree(&path).map_err(FsError::remove(&path))?;
    }
    Ok(())
}

/// Removes a pod's directory.
pub(crate) fn remove_pod_dir(dir: &Path) -> Result<(), Error> {
    tear_down(dir)?;
    Ok(mounts::remove_tree(dir).map_err(FsError::remove(dir))?)
}
