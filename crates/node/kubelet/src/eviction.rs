//! Node-pressure eviction: sets the pressure conditions and evicts pods one at a time until the pressure is gone. Pods
//! that exceed their ephemeral storage limits are evicted regardless of pressure.

pub(crate) mod limits;
mod signals;
pub(crate) mod stored;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use isopod_api::kind::ApiObject;
use isopod_api::view::core::Pod;
use isopod_client::Clock;
use isopod_cri::{RuntimeService, v1};
use isopod_host::reserve::Reserve;
use isopod_kubelet_core::Ending;
use isopod_kubelet_core::evict::{self, Candidate, Resource};
use isopod_kubelet_core::stored::Disks;
use isopod_kubelet_core::thresholds::{self, Observations, Signal, Threshold, Watch};
use jiff::SignedDuration;
use tokio::sync::Notify;
use tokio_util::task::AbortOnDropHandle;

use crate::cgroups::Cgroups;
use crate::config::Config;
use crate::events::Events;
use crate::image_gc;
use crate::images;
use crate::node::conditions::Conditions;
use crate::pods::{PodShared, Pods};
use crate::{labels, metrics};

/// The monitoring interval, as upstream.
const INTERVAL: Duration = Duration::from_secs(10);
/// How long to wait for an evicted pod to terminate before checking the thresholds again.
const CLEANUP: Duration = Duration::from_secs(30);

/// The dependencies of eviction.
#[derive(isopod_thread_safe::ThreadSafe)]
pub(crate) struct Context {
    pub(crate) config: Arc<Config>,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) runtime: Arc<dyn RuntimeService>,
    pub(crate) images: Arc<images::Context>,
    pub(crate) kept_logs: Arc<crate::logs::kept::KeptLogs>,
    pub(crate) cgroups: Arc<Cgroups>,
    pub(crate) events: Events,
    pub(crate) pods: Arc<Pods>,
    pub(crate) conditions: Arc<Conditions>,
}

/// Monitors node pressure until shutdown. Notifies `changed` when a condition changes.
pub(crate) async fn run(cx: Arc<Context>, changed: Arc<Notify>) {
    let all = cx.config.limits();
    let hold =
        SignedDuration::try_from(cx.config.eviction.pressure_transition).unwrap_or(SignedDuration::ZERO);
    let mut watch = Watch::default();
    let mut published = None;
    let mut relief: Option<AbortOnDropHandle<()>> = None;
    loop {
        let (seen, disks) = signals::observe(&cx).await;
        let reserve = image_reserve(&all, &seen, disks);
        if cx.config.is_on_host() && published.replace(reserve) != Some(reserve) {
            let directory = cx.config.runtime_dir.clone();
            // An external runtime has no such directory.
            tokio::task::spawn_blocking(move || drop(reserve.publish(&directory)));
        }
        let verdict = watch.look(&all, &seen, hold, cx.clock.now());
        let before = std::mem::replace(&mut *cx.conditions.pressure.write(), verdict.pressure);
        if before != verdict.pressure {
            changed.notify_one();
        }
        if let Some(limit) = verdict.due.first().copied() {
            let name = limit.signal.resource().name();
            if !is_of_disk(limit.signal.resource()) {
                cx.events.node(true, "EvictionThresholdMet", format!("Attempting to reclaim {name}"));
                if evict_one(&cx, &limit, &seen, disks).await {
                    continue;
                }
            } else if relief.as_ref().is_none_or(AbortOnDropHandle::is_finished) {
                cx.events.node(true, "EvictionThresholdMet", format!("Attempting to reclaim {name}"));
                // Measuring disk usage may take minutes, and memory pressure must be handled meanwhile.
                let work = relieve_disk(cx.clone(), limit, all.clone());
                relief = Some(AbortOnDropHandle::new(isopod_files::blocking::spawn(work)));
            }
        }
        tokio::time::sleep(INTERVAL).await;
    }
}

/// The highest thresholds of the filesystem that has the images.
fn image_reserve(all: &[Threshold], seen: &Observations, disks: Disks) -> Reserve {
    let highest = |resource| {
        let applies = |limit: &&Threshold| {
            limit.signal.resource() == resource && (disks == Disks::Shared || is_of_images(limit.signal))
        };
        let amount =
            |limit: &Threshold| Some(limit.value.of(seen.get(&limit.signal)?.capacity).unsigned_abs());
        all.iter().filter(applies).filter_map(amount).max().unwrap_or(0)
    };
    Reserve { bytes: highest(Resource::Disk), inodes: highest(Resource::Inodes) }
}

/// Removes the logs of deleted pods, the containers of finished pods and unused images where that helps, and evicts a
/// pod if it was not enough.
async fn relieve_disk(cx: Arc<Context>, limit: Threshold, all: Vec<Threshold>) {
    let (mut seen, mut disks) = signals::observe(&cx).await;
    let same: Vec<_> = all.into_iter().filter(|t| is_of_disk(t.signal.resource())).collect();
    if (disks == Disks::Shared || !is_of_images(limit.signal)) && cx.kept_logs.clear() {
        (seen, disks) = signals::observe(&cx).await;
        if thresholds::relieved(&same, &seen) {
            return;
        }
    }
    if disks != Disks::Images || is_of_images(limit.signal) {
        // First, because containers keep their images in use.
        cx.pods.reclaim_finished(CLEANUP).await;
        if disks == Disks::Shared || is_of_images(limit.signal) {
            image_gc::free_all(&cx.images).await;
        }
        (seen, disks) = signals::observe(&cx).await;
        if thresholds::relieved(&same, &seen) {
            return;
        }
    }
    evict_one(&cx, &limit, &seen, disks).await;
}

/// Disk space and inodes share the `DiskPressure` condition.
fn is_of_disk(resource: Resource) -> bool {
    matches!(resource, Resource::Disk | Resource::Inodes)
}

fn is_of_images(signal: Signal) -> bool {
    matches!(signal, Signal::ImagefsAvailable | Signal::ImagefsInodesFree)
}

/// Evicts the highest-ranked pod and waits for it to terminate. Returns false if no pod can be evicted.
async fn evict_one(cx: &Context, limit: &Threshold, seen: &Observations, disks: Disks) -> bool {
    let (name, resource) = (limit.signal.name(), limit.signal.resource());
    let Some(found) = seen.get(&limit.signal) else { return false };
    tracing::warn!(signal = name, available = found.available, "eviction threshold met");
    let pods = usage(cx, limit.signal, disks).await;
    let candidates: Vec<Candidate<'_>> = pods
        .iter()
        .map(|(pod, used, containers)| Candidate { pod, used: *used, containers: containers.clone() })
        .collect();
    let Some(chosen) = evict::first(&candidates, resource) else {
        tracing::warn!(signal = name, "eviction threshold met, but no pod can be evicted");
        return false;
    };
    let text = evict::message(resource, limit.value.of(found.capacity), found.available, chosen);
    let grace = evict::grace_seconds(chosen.pod, limit.is_hard(), cx.config.eviction.max_pod_grace_seconds);
    let uid = chosen.pod.uid();
    let Some(p) = cx.pods.get(uid) else { return false };
    end(cx, &p, name, text, grace, Some(evict::annotations(resource, chosen)));
    if is_of_disk(resource) {
        cx.pods.wait_reclaimed(&[p], CLEANUP).await;
    } else {
        cx.pods.wait_released(&[p], CLEANUP).await;
    }
    true
}

/// Whether a pod may be evicted. Static pods are not, as upstream, because nothing would recreate them. A terminating
/// pod still holds its resources, and eviction shortens its grace period.
fn is_evictable(p: &PodShared) -> bool {
    !p.is_static && !p.progress().has_stopped() && evict::evictable(&p.pod())
}

/// Evicts a pod. `pressure` has the event's annotations if the node is the cause; exceeding a limit of the pod's own
/// is no disruption.
fn end(
    cx: &Context,
    p: &PodShared,
    signal: &str,
    message: String,
    grace_seconds: i64,
    pressure: Option<BTreeMap<String, String>>,
) {
    // It may have terminated while disk usage was measured.
    if p.progress().has_stopped() {
        return;
    }
    let disruption = pressure.is_some().then(|| message.clone());
    cx.events.evicted(&p.pod(), pressure, message.clone());
    metrics::EVICTIONS.with_label_values(&[signal]).inc();
    let grace_seconds = Some(grace_seconds);
    p.change(|d| {
        d.ending =
            Some(Ending { reason: "Evicted".into(), message, grace_seconds, rejected: false, disruption })
    });
}

async fn container_stats(cx: &Context) -> Vec<v1::ContainerStats> {
    let stats = cx.runtime.list_container_stats(v1::ListContainerStatsRequest { filter: None }).await;
    stats.map(|s| s.stats).unwrap_or_default()
}

/// A pod, its usage, and the usage of its containers by name.
type PodUsage = (Arc<Pod>, i64, Vec<(String, i64)>);

/// Usage per pod: memory and PIDs from its cgroup, disk from all of its local storage.
async fn usage(cx: &Context, signal: Signal, disks: Disks) -> Vec<PodUsage> {
    let stats = container_stats(cx).await;
    let mut out = Vec::new();
    for p in cx.pods.list().into_iter().filter(|p| is_evictable(p)) {
        let own = |s: &&v1::ContainerStats| {
            s.attributes.as_ref().and_then(|a| a.labels.get(labels::POD_UID)) == Some(&p.uid)
        };
        let memory = |s: &v1::ContainerStats| {
            let name = s.attributes.as_ref()?.metadata.as_ref()?.name.clone();
            let bytes = s.memory.as_ref().and_then(|m| m.working_set_bytes).map_or(0, |v| v.value);
            Some((name, i64::try_from(bytes).unwrap_or(i64::MAX)))
        };
        let (used, containers) = match signal.resource() {
            Resource::Memory => {
                let each: Vec<_> = stats.iter().filter(own).filter_map(memory).collect();
                let containers: i64 = each.iter().map(|(_, bytes)| bytes).sum();
                let whole = cx.cgroups.memory_of(&p.pod()).and_then(|bytes| i64::try_from(bytes).ok());
                (containers.max(whole.unwrap_or(0)), each)
            }
            Resource::Pids => (cx.cgroups.processes(&p.pod()), Vec::new()),
            resource => {
                let stored = stored::of(&cx.config, &p, &stats).await;
                let (bytes, files) = stored.on(is_of_images(signal), disks);
                let used = if resource == Resource::Disk { bytes } else { files };
                (used, stored.containers.into_iter().collect())
            }
        };
        out.push((p.pod(), used, containers));
    }
    out
}
