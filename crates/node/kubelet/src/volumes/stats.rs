//! Usage of PVC-backed volumes, for the stats summary and the volume metrics.

use std::sync::Arc;

use futures::future::join_all;
use isopod_api::{Value, json};
use jiff::{SignedDuration, Timestamp};

use crate::csi::{self, Amounts, Usage};
use crate::node::facts;
use crate::pods::PodShared;

/// How long volume stats are cached, as upstream.
const AGE_MAX: SignedDuration = SignedDuration::from_secs(60);

/// The last stats and their time. Locked while drivers are queried, so that concurrent requests share one query.
pub(crate) type UsageCache = tokio::sync::Mutex<Option<(Timestamp, Arc<Vec<VolumeUsage>>)>>;

/// The usage of one volume of a pod.
#[derive(Debug)]
pub(crate) struct VolumeUsage {
    pub(crate) pod: String,
    namespace: String,
    volume: String,
    claim: String,
    usage: Usage,
}

impl VolumeUsage {
    /// The volume's entry in the stats summary.
    pub(crate) fn summary(&self, now: Timestamp) -> Value {
        let (bytes, inodes) = (self.usage.bytes, self.usage.inodes);
        json!({
            "name": self.volume,
            "pvcRef": {"name": self.claim, "namespace": self.namespace},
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
        let labels = [("namespace", self.namespace.as_str()), ("persistentvolumeclaim", self.claim.as_str())];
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
    let now = cx.clock.now();
    let mut cache = cache.lock().await;
    if let Some((at, known)) = &*cache
        && now.duration_since(*at) < AGE_MAX
    {
        return known.clone();
    }
    let pods = cx.pods.list();
    let found = join_all(pods.iter().map(|pod| of_pod(cx, pod))).await;
    let found = Arc::new(found.into_iter().flatten().collect::<Vec<_>>());
    // An empty result is not cached, so that the volumes of new pods show up at once.
    *cache = (!found.is_empty()).then(|| (now, found.clone()));
    found
}

async fn of_pod(cx: &csi::Context, pod: &PodShared) -> Vec<VolumeUsage> {
    let view = pod.view();
    let mut out = Vec::new();
    for (volume, claimed) in view.volumes.claims.iter().filter(|_| !view.over) {
        let path = view.volumes.paths.get(volume).or_else(|| view.volumes.devices.get(volume));
        let usage = match (&claimed.driver, path) {
            (Some((driver, handle)), Some(path)) => csi::usage(cx, driver, handle, path).await,
            (None, Some(path)) => Some(of_disk(&facts::disk(path))),
            _ => None,
        };
        let Some(usage) = usage else { continue };
        out.push(VolumeUsage {
            pod: pod.uid.clone(),
            namespace: pod.pod().metadata.namespace.clone().unwrap_or_default(),
            volume: volume.clone(),
            claim: claimed.claim.clone(),
            usage,
        });
    }
    out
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
