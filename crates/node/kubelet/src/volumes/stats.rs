//! Usage of volumes, for the stats summary and the volume metrics.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use isopod_api::{Value, json};
use isopod_kubelet_core::spec;
use jiff::{SignedDuration, Timestamp};
use parking_lot::Mutex;

use crate::csi::{self, Amounts, Usage};
use crate::node::facts;
use crate::pods::PodShared;

/// How long volume stats are cached, as upstream.
const AGE_MAX: SignedDuration = SignedDuration::from_secs(60);

/// How long the file system of a volume may take to report its usage.
const ANSWER: Duration = Duration::from_secs(5);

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
    volume: String,
    claim: Option<String>,
    usage: Usage,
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
            "volumeHealthStats": self.usage.abnormal.as_ref().map(|_| json!({"abnormal": true})),
        })
    }

    /// The metric labels, and the values in the order of [`METRICS`].
    pub(crate) fn metrics(&self) -> ([(&str, &str); 2], [u64; 6]) {
        let (bytes, inodes) = (self.usage.bytes, self.usage.inodes);
        let labels = [
            ("namespace", self.namespace.as_str()),
            ("persistentvolumeclaim", self.claim.as_deref().unwrap_or_default()),
        ];
        let values = [bytes.available, bytes.total, bytes.used, inodes.total, inodes.available, inodes.used];
        (labels, values)
    }
}

/// The names and help texts of the volume metrics.
pub(crate) const METRICS: [(&str, &str); 6] = [
    ("kubelet_volume_stats_available_bytes", "Number of available bytes in the volume"),
    ("kubelet_volume_stats_capacity_bytes", "Capacity in bytes of the volume"),
    ("kubelet_volume_stats_used_bytes", "Number of used bytes in the volume"),
    ("kubelet_volume_stats_inodes", "Maximum number of inodes in the volume"),
    ("kubelet_volume_stats_inodes_free", "Number of free inodes in the volume"),
    ("kubelet_volume_stats_inodes_used", "Number of used inodes in the volume"),
];

/// The usage of all PVC-backed volumes on this node.
pub(crate) async fn of_claims(cache: &UsageCache, cx: &csi::Context) -> Arc<Vec<VolumeUsage>> {
    cached(&cache.claims, cx, |pod| claims_of_pod(cx, pod)).await
}

/// The usage of PVC-backed volumes, and of those whose files are in the pods' directories.
pub(crate) async fn of_all(cache: &UsageCache, cx: &csi::Context) -> Vec<VolumeUsage> {
    let (claims, files) = tokio::join!(of_claims(cache, cx), cached(&cache.files, cx, files_of_pod));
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

async fn files_of_pod(pod: Arc<PodShared>) -> Vec<VolumeUsage> {
    let (view, object) = (pod.view(), pod.pod());
    let mut out = Vec::new();
    for v in spec::of(&object).volumes.iter().flatten().filter(|_| !view.over) {
        let is_own = v.empty_dir.is_some()
            || v.config_map.is_some()
            || v.secret.is_some()
            || v.downward_api.is_some()
            || v.projected.is_some();
        let Some(path) = view.volumes.paths.get(&v.name).filter(|_| is_own) else { continue };
        let Some(usage) = measure(path.clone(), of_directory, ANSWER).await else { continue };
        let namespace = object.metadata.namespace.clone().unwrap_or_default();
        out.push(VolumeUsage { pod: pod.uid.clone(), namespace, volume: v.name.clone(), claim: None, usage });
    }
    out
}

async fn claims_of_pod(cx: &csi::Context, pod: Arc<PodShared>) -> Vec<VolumeUsage> {
    let view = pod.view();
    let mut out = Vec::new();
    for (volume, claimed) in view.volumes.claims.iter().filter(|_| !view.over) {
        let path = view.volumes.paths.get(volume).or_else(|| view.volumes.devices.get(volume));
        let usage = match (&claimed.driver, path) {
            (Some((driver, handle)), Some(path)) => csi::usage(cx, driver, handle, path).await,
            (None, Some(path)) => measure(path.clone(), |path| of_disk(&facts::disk(path)), ANSWER).await,
            _ => None,
        };
        let Some(usage) = usage else { continue };
        out.push(VolumeUsage {
            pod: pod.uid.clone(),
            namespace: pod.pod().metadata.namespace.clone().unwrap_or_default(),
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
    let (mut usage, held) = (of_disk(&facts::disk(path)), super::usage::of(path).unwrap_or_default());
    (usage.bytes.used, usage.inodes.used) = (held.bytes.unsigned_abs(), held.files.unsigned_abs());
    usage
}

fn of_disk(disk: &facts::Disk) -> Usage {
    let amounts =
        |total: u64, available: u64| Amounts { total, available, used: total.saturating_sub(available) };
    Usage {
        bytes: amounts(disk.capacity, disk.available),
        inodes: amounts(disk.inodes, disk.inodes_free),
        abnormal: None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_file_system_that_hangs_is_asked_once() {
        let (answer, answered) = std::sync::mpsc::sync_channel(1);
        let hangs = move |_: &Path| answered.recv().unwrap_or_default();
        assert_eq!(measure("/hangs".into(), hangs, Duration::ZERO).await, None);
        let at_once = |_: &Path| Usage::default();
        assert_eq!(measure("/hangs".into(), at_once, Duration::MAX).await, None);
        assert!(measure("/other".into(), at_once, Duration::MAX).await.is_some());
        answer.send(Usage::default()).unwrap();
    }
}
