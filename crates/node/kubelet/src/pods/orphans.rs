//! Removes the containers, sandboxes, directories and cgroups of orphaned pods.
//!
//! Runs after the pods are synced from the API server, until it succeeds, and whenever the runtime reports a pod
//! without a worker. A pod's volumes are removed only after its sandboxes, since its containers may still use them.
//! What a worker fails to remove is retried here too, so nothing waits for the next start of the kubelet.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use isopod_api::view::core::Pod;
use isopod_backoff::Backoff;
use isopod_cri::{RuntimeService, v1};
use isopod_kubelet_core::terminate::MIN_GRACE_SECONDS;
use tokio_util::sync::CancellationToken;

use crate::cgroups::Cgroups;
use crate::config::Config;
use crate::logs::kept::KeptLogs;
use crate::logs::layout::PodLogs;
use crate::logs::retired::RetiredLogs;
use crate::pods::{PodShared, Pods};
use crate::userns::UserRanges;
use crate::{blocking, csi, labels, volumes};

/// The dependencies of the cleanup after pods.
#[derive(isopod_thread_safe::ThreadSafe)]
pub(crate) struct Context {
    pub(crate) config: Arc<Config>,
    pub(crate) runtime: Arc<dyn RuntimeService>,
    pub(crate) pods: Arc<Pods>,
    pub(crate) cgroups: Arc<Cgroups>,
    pub(crate) volumes: Arc<volumes::Context>,
    pub(crate) user_ranges: Arc<UserRanges>,
    pub(crate) kept_logs: Arc<KeptLogs>,
    pub(crate) retired_logs: Arc<RetiredLogs>,
    pub(crate) shutdown: CancellationToken,
}

/// Waits before the next attempt. Returns false if the kubelet shuts down.
async fn pause(cx: &Context, backoff: &mut Backoff) -> bool {
    cx.shutdown.run_until_cancelled(tokio::time::sleep(backoff.next_delay())).await.is_some()
}

/// Stops and removes the sandboxes, cgroups and directories of unknown pods. Failures are retried in the background.
pub(crate) async fn clean(cx: &Arc<Context>) {
    let mut left = None;
    if pass(cx, &mut left).await {
        return;
    }
    let cx = cx.clone();
    isopod_files::blocking::spawn(async move {
        let mut backoff = csi::RETRY;
        while pause(&cx, &mut backoff).await && !pass(&cx, &mut left).await {}
    });
}

/// One attempt. `left` has the UIDs of the pods that earlier attempts could not remove, or `None` if there has been no
/// list of sandboxes yet. Returns true if nothing is left.
async fn pass(cx: &Arc<Context>, left: &mut Option<BTreeSet<String>>) -> bool {
    let failed = match runtime(cx, None).await {
        Ok(failed) => failed,
        Err(error) => {
            tracing::warn!(%error, "failed to list orphaned sandboxes");
            return false;
        }
    };
    directories(cx, |uid| {
        let is_due = left.as_ref().is_none_or(|left| left.contains(uid));
        is_due && !failed.contains(uid) && cx.pods.get(uid).is_none()
    });
    let done = failed.is_empty();
    *left = Some(failed);
    done
}

/// Stops and removes the sandboxes and containers of one pod, if it is unknown, until that succeeds.
pub(crate) async fn clean_pod(cx: &Context, uid: &str) {
    // containerd replays recent events to its first subscriber, which may be before the pods are known.
    if !cx.pods.knows_all() || cx.pods.get(uid).is_some() {
        return;
    }
    let mut backoff = csi::RETRY;
    loop {
        match runtime(cx, Some(uid)).await {
            Ok(failed) if failed.is_empty() => return,
            Ok(_) => {}
            Err(error) => tracing::warn!(uid, %error, "failed to list orphaned sandboxes"),
        }
        if !pause(cx, &mut backoff).await {
            return;
        }
    }
}

/// Removes the sandboxes of unknown pods. Returns the UIDs of the pods for which that failed.
async fn runtime(cx: &Context, uid: Option<&str>) -> Result<BTreeSet<String>, isopod_cri::Error> {
    let label_selector = uid.map(labels::selector).unwrap_or_default();
    let filter = v1::PodSandboxFilter { label_selector, ..v1::PodSandboxFilter::default() };
    let list = cx.runtime.list_pod_sandbox(v1::ListPodSandboxRequest { filter: Some(filter) }).await?;
    let mut failed = BTreeSet::new();
    for s in list.items {
        let owner = s.labels.get(labels::POD_UID).map_or("", String::as_str);
        // Sandboxes that no kubelet created, such as crictl's, are left alone.
        if owner.is_empty() || cx.pods.get(owner).is_some() {
            continue;
        }
        tracing::info!(uid = owner, sandbox = s.id, "removing an orphaned sandbox");
        if let Err(error) = remove_sandbox(cx, s.id.clone()).await
            && !error.is_not_found()
        {
            tracing::warn!(uid = owner, sandbox = s.id, %error, "failed to remove orphaned sandbox");
            failed.insert(owner.to_owned());
        }
    }
    Ok(failed)
}

async fn remove_sandbox(cx: &Context, id: String) -> Result<(), isopod_cri::Error> {
    let filter = v1::ContainerFilter { pod_sandbox_id: id.clone(), ..v1::ContainerFilter::default() };
    let listed = cx.runtime.list_containers(v1::ListContainersRequest { filter: Some(filter) }).await?;
    let stops = listed.containers.into_iter().filter(|c| c.pod_sandbox_id == id).map(|c| {
        cx.runtime.stop_container(v1::StopContainerRequest { container_id: c.id, timeout: MIN_GRACE_SECONDS })
    });
    // Stopping the sandbox kills those for which this fails.
    futures::future::join_all(stops).await;
    cx.runtime.stop_pod_sandbox(v1::StopPodSandboxRequest { pod_sandbox_id: id.clone() }).await?;
    cx.runtime.remove_pod_sandbox(v1::RemovePodSandboxRequest { pod_sandbox_id: id }).await?;
    Ok(())
}

/// Removes the directory of a pod whose volumes are released, keeps its logs, and retires its log directories.
pub(super) async fn remove_files(
    cx: &Context,
    uid: &str,
    pod: Option<Arc<Pod>>,
    logs: Vec<String>,
) -> Result<(), volumes::Error> {
    let (kept, owner) = (cx.kept_logs.clone(), uid.to_owned());
    let turn = cx.kept_logs.turn.lock().await;
    blocking::run(move || {
        kept.keep(&owner, pod.as_deref());
        Ok::<_, volumes::Error>(())
    })
    .await?;
    drop(turn);
    cx.retired_logs.add(logs);
    let dir = cx.config.pod_dir(uid);
    blocking::run(move || volumes::remove_pod_dir(&dir)).await?;
    cx.user_ranges.release(uid);
    Ok(())
}

/// Removes the files that a worker could not, once it has ended.
pub(super) async fn remove_after_worker(cx: Arc<Context>, pod: Arc<PodShared>, logs: Vec<String>) {
    let mut changed = cx.pods.subscribe();
    let has_worker = || cx.pods.get(&pod.uid).is_some_and(|known| Arc::ptr_eq(&known, &pod));
    while has_worker() && changed.changed().await.is_ok() {}
    remove(cx, pod.uid.clone(), logs).await;
}

/// Removes a pod's volumes and directories, until that succeeds. Its CSI drivers may not be available yet.
async fn remove(cx: Arc<Context>, uid: String, logs: Vec<String>) {
    let mut backoff = csi::RETRY;
    while cx.pods.get(&uid).is_none() {
        let attempt = async {
            volumes::release(&cx.volumes, &uid).await?;
            remove_files(&cx, &uid, None, logs.clone()).await
        };
        let Err(error) = attempt.await else { return };
        tracing::warn!(uid, %error, "failed to remove orphaned pod directory");
        if !pause(&cx, &mut backoff).await {
            return;
        }
    }
}

/// Retries the removal of a pod's cgroup, until it succeeds or the pod runs again, as a static pod may.
pub(super) async fn remove_cgroup(cx: Arc<Context>, uid: String) {
    let mut backoff = csi::RETRY;
    while pause(&cx, &mut backoff).await
        && cx.pods.has_ended(&uid)
        && !cx.cgroups.remove_orphans(|other| other != uid).is_empty()
    {}
}

fn directories(cx: &Arc<Context>, is_gone: impl Fn(&str) -> bool) {
    let pods = std::fs::read_dir(cx.config.data_dir.join("pods")).into_iter().flatten().flatten();
    // The log directories of each pod, whose names end with its UID.
    let mut found: BTreeMap<String, Vec<String>> =
        pods.map(|entry| (entry.file_name().to_string_lossy().into_owned(), Vec::new())).collect();
    for name in PodLogs::of(&cx.config).directories() {
        let uid = name.rsplit('_').next().filter(|uid| is_plain_name(uid)).map(str::to_owned);
        if let Some(uid) = uid {
            found.entry(uid).or_default().push(name);
        }
    }
    let busy = cx.cgroups.remove_orphans(|uid| !is_gone(uid));
    for (uid, logs) in found.into_iter().filter(|(uid, _)| is_gone(uid)) {
        // A busy cgroup of a pod that has no directory here may be another kubelet's.
        if busy.contains(&uid) {
            isopod_files::blocking::spawn(remove_cgroup(cx.clone(), uid.clone()));
        }
        isopod_files::blocking::spawn(remove(cx.clone(), uid, logs));
    }
}

/// Whether a UID names one entry of the directory of all pods, and not that directory or its parent.
fn is_plain_name(uid: &str) -> bool {
    !matches!(uid, "" | "." | "..")
}
