//! Usage of volumes, for the stats summary and the volume metrics.
//!
//! Unlike upstream, a volume that takes too long to measure is left out, so that a file server that hangs does not
//! block the response; storage limits are still enforced. `hostPath` and `nfs` PersistentVolumes have stats too, since
//! their file systems can fill up like any other.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{Seek, SeekFrom};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use isopod_api::kind::ApiObject;
use isopod_api::view::View;
use isopod_api::{Value, json};
use jiff::{SignedDuration, Timestamp};
use parking_lot::Mutex;

use super::mounted::MountedVolumes;
use crate::csi::{self, Amounts, Usage};
use crate::pods::PodShared;

/// How long volume stats are cached, as upstream.
const AGE_MAX: SignedDuration = SignedDuration::from_secs(60);

/// How long the file system of a volume may take to report its usage.
const STATS_TIMEOUT: Duration = Duration::from_secs(5);

/// The volumes that are being measured, so that a file server that hangs costs one thread for each.
static MEASURING: Mutex<BTreeSet<PathBuf>> = Mutex::new(BTreeSet::new());

/// The last stats and their time. Locked while volumes are measured, so that concurrent requests share one query.
type CachedUsage = tokio::sync::Mutex<Option<(Timestamp, Arc<Vec<VolumeUsage>>)>>;

/// The last stats of the node's volumes.
#[derive(Default)]
pub(crate) struct UsageCache {
    claims: CachedUsage,
    files: CachedUsage,
}

/// The usage of one volume of a pod.
#[derive(Clone, Debug)]
pub(crate) struct VolumeUsage {
    pub(crate) pod: String,
    namespace: String,
    pub(crate) volume: String,
    claim: Option<String>,
    pub(crate) usage: Usage,
}

impl VolumeUsage {
    /// The volume's entry in the stats summary.
    pub(crate) fn summary(&self, now: Timestamp) -> Value {
        let (bytes, inodes) = (self.usage.bytes, self.usage.inodes);
        json!({
            "name": self.volume,
            "pvcRef": self.claim.as_ref().map(|name| json!({"name": name, "namespace": self.namespace})),
            "time": now.to_string(),
            "availableBytes": bytes.available,
            "capacityBytes": bytes.total,
            "usedBytes": bytes.used,
            "inodesFree": inodes.available,
            "inodes": inodes.total,
            "inodesUsed": inodes.used,
            "volumeHealthStats": self.usage.condition.as_ref().map(|c| json!({"abnormal": c.abnormal})),
        })
    }
}

/// The labels of a PVC's metrics.
type ClaimLabels<'a> = [(&'static str, &'a str); 2];

/// The values of [`METRICS`] for each PVC, once however many pods use it.
pub(crate) fn metrics(volumes: &[VolumeUsage]) -> BTreeMap<ClaimLabels<'_>, [Option<u64>; 7]> {
    let mut out = BTreeMap::new();
    for volume in volumes {
        let Usage { bytes, inodes, condition } = &volume.usage;
        let claim = volume.claim.as_deref().unwrap_or_default();
        let values = [
            Some(bytes.available),
            Some(bytes.total),
            Some(bytes.used),
            Some(inodes.total),
            Some(inodes.available),
            Some(inodes.used),
            condition.as_ref().map(|condition| u64::from(condition.abnormal)),
        ];
        out.insert([("namespace", volume.namespace.as_str()), ("persistentvolumeclaim", claim)], values);
    }
    out
}

/// The names and help texts of the volume metrics.
pub(crate) const METRICS: [(&str, &str); 7] = [
    ("kubelet_volume_stats_available_bytes", "Number of available bytes in the volume"),
    ("kubelet_volume_stats_capacity_bytes", "Capacity in bytes of the volume"),
    ("kubelet_volume_stats_used_bytes", "Number of used bytes in the volume"),
    ("kubelet_volume_stats_inodes", "Maximum number of inodes in the volume"),
    ("kubelet_volume_stats_inodes_free", "Number of free inodes in the volume"),
    ("kubelet_volume_stats_inodes_used", "Number of used inodes in the volume"),
    (
        "kubelet_volume_stats_health_status_abnormal",
        "1 if the driver reports the volume as unhealthy, else 0",
    ),
];

/// The usage of all PVC-backed volumes on this node.
pub(crate) async fn of_claims(cache: &UsageCache, cx: &csi::Context) -> Arc<Vec<VolumeUsage>> {
    cached(&cache.claims, cx, |pod| claims_of_pod(cx, pod)).await
}

/// The usage of PVC-backed volumes, of inline CSI volumes, and of those whose files are in the pods' directories.
pub(crate) async fn of_all(cache: &UsageCache, cx: &csi::Context) -> Vec<VolumeUsage> {
    let (claims, files) =
        tokio::join!(of_claims(cache, cx), cached(&cache.files, cx, |pod| files_of_pod(cx, pod)));
    claims.iter().chain(files.iter()).cloned().collect()
}

async fn cached<F: Future<Output = Vec<VolumeUsage>>>(
    cache: &CachedUsage,
    cx: &csi::Context,
    of_pod: impl Fn(Arc<PodShared>) -> F,
) -> Arc<Vec<VolumeUsage>> {
    let now = cx.clock.now();
    let mut cache = cache.lock().await;
    if let Some((at, known)) = &*cache
        && now.duration_since(*at) < AGE_MAX
    {
        return known.clone();
    }
    let pods = cx.pods.list();
    let found = join_all(pods.into_iter().map(of_pod)).await;
    let found = Arc::new(found.into_iter().flatten().collect::<Vec<_>>());
    // An empty result is not cached, so that the volumes of new pods show up at once.
    *cache = (!found.is_empty()).then(|| (now, found.clone()));
    found
}

/// The volumes of a pod that is not terminating.
fn mounted(pod: &PodShared) -> Option<Arc<MountedVolumes>> {
    pod.with_view(|view| (!view.lifecycle.progress().is_over()).then(|| view.volumes.clone()))
}

async fn files_of_pod(cx: &csi::Context, pod: Arc<PodShared>) -> Vec<VolumeUsage> {
    let Some(volumes) = mounted(&pod) else { return Vec::new() };
    let object = pod.pod();
    let mut out = Vec::new();
    for v in object.spec().volumes() {
        let is_own = v.empty_dir().is_set()
            || v.config_map().is_set()
            || v.secret().is_set()
            || v.downward_api().is_set()
            || v.projected().is_set();
        let Some(path) = volumes.paths.get(v.name()) else { continue };
        let usage = match v.csi().if_set() {
            Some(inline) => {
                let handle = isopod_rules::csi_translation::inline_handle(&pod.uid, v.name());
                csi::usage(cx, inline.driver(), &handle, path).await
            }
            None if is_own => measure(path.clone(), of_directory, STATS_TIMEOUT).await,
            None => None,
        };
        let Some(usage) = usage else { continue };
        let namespace = object.namespace().to_owned();
        out.push(VolumeUsage {
            pod: pod.uid.clone(),
            namespace,
            volume: v.name().to_owned(),
            claim: None,
            usage,
        });
    }
    out
}

/// The current usage of a pod's PVC-backed volumes.
pub(crate) async fn claims_of_pod(cx: &csi::Context, pod: Arc<PodShared>) -> Vec<VolumeUsage> {
    let Some(volumes) = mounted(&pod) else { return Vec::new() };
    let mut out = Vec::new();
    for (volume, claimed) in &volumes.claims {
        let path = volumes.paths.get(volume).or_else(|| volumes.devices.get(volume));
        let usage = match (&claimed.driver, path) {
            (Some((driver, handle)), Some(path)) => csi::usage(cx, driver, handle, path).await,
            (None, Some(path)) => {
                let is_raw = volumes.devices.contains_key(volume);
                let read: fn(&Path) -> Usage = if is_raw { of_device } else { of_file_system };
                measure(path.clone(), read, STATS_TIMEOUT).await
            }
            _ => None,
        };
        let Some(usage) = usage else { continue };
        out.push(VolumeUsage {
            pod: pod.uid.clone(),
            namespace: pod.pod().namespace().to_owned(),
            volume: volume.clone(),
            claim: Some(claimed.claim.clone()),
            usage,
        });
    }
    out
}

/// Reads the usage of a volume on a blocking thread. `None` if this or an earlier read has not returned in time.
async fn measure(
    path: PathBuf,
    read: impl FnOnce(&Path) -> Usage + Send + 'static,
    limit: Duration,
) -> Option<Usage> {
    if !MEASURING.lock().insert(path.clone()) {
        return None;
    }
    let measured = tokio::task::spawn_blocking(move || {
        let usage = read(&path);
        MEASURING.lock().remove(&path);
        usage
    });
    tokio::time::timeout(limit, measured).await.ok()?.ok()
}

/// What the files below a directory use, and what its file system has.
fn of_directory(path: &Path) -> Usage {
    let (mut usage, held) = (of_file_system(path), isopod_dir_tree::held(path).unwrap_or_default());
    (usage.bytes.used, usage.inodes.used) = (held.bytes.unsigned_abs(), held.files.unsigned_abs());
    usage
}

/// Blocks that are reserved for root are neither available nor used.
pub(crate) fn of_file_system(path: &Path) -> Usage {
    let Ok(found) = nix::sys::statvfs::statvfs(path) else { return Usage::default() };
    let bytes = |blocks: u64| blocks * found.fragment_size();
    let (files, free) = (found.files(), found.files_free());
    Usage {
        bytes: Amounts {
            total: bytes(found.blocks()),
            available: bytes(found.blocks_available()),
            used: bytes(found.blocks().saturating_sub(found.blocks_free())),
        },
        inodes: Amounts { total: files, available: free, used: files.saturating_sub(free) },
        condition: None,
    }
}

/// Of a raw block device, only the size is known.
fn of_device(path: &Path) -> Usage {
    let total = File::open(path).and_then(|mut device| device.seek(SeekFrom::End(0))).unwrap_or_default();
    Usage { bytes: Amounts { total, ..Amounts::default() }, ..Usage::default() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn hung_file_system_is_not_measured_again_while_it_hangs() {
        let (answer, answered) = std::sync::mpsc::sync_channel(1);
        let hangs = move |_: &Path| answered.recv().unwrap_or_default();
        assert_eq!(measure("/hangs".into(), hangs, Duration::ZERO).await, None);
        let at_once = |_: &Path| Usage::default();
        assert_eq!(measure("/hangs".into(), at_once, Duration::MAX).await, None);
        assert!(measure("/other".into(), at_once, Duration::MAX).await.is_some());
        answer.send(Usage::default()).unwrap();
    }

    #[test]
    fn a_shared_claim_has_one_sample_of_each_metric() {
        let of = |pod: &str, claim: &str, abnormal: Option<bool>| {
            let condition = abnormal
                .map(|abnormal| isopod_plugin_api::csi::VolumeCondition { abnormal, message: String::new() });
            let usage = Usage { condition, ..Usage::default() };
            VolumeUsage {
                pod: pod.into(),
                namespace: "d".into(),
                volume: "v".into(),
                claim: Some(claim.into()),
                usage,
            }
        };
        let volumes = [
            of("p", "a", Some(true)),
            of("q", "a", Some(true)),
            of("p", "b", Some(false)),
            of("p", "c", None),
        ];
        let health: Vec<_> = metrics(&volumes).into_values().map(|values| values[6]).collect();
        assert_eq!(health, [Some(1), Some(0), None]);
    }

    /// A file has a size as a device does.
    #[test]
    fn a_raw_volume_has_the_size_of_its_device() {
        let file = tempfile::NamedTempFile::new().unwrap();
        file.as_file().set_len(4096).unwrap();
        assert_eq!(of_device(file.path()).bytes, Amounts { total: 4096, available: 0, used: 0 });
    }
}
